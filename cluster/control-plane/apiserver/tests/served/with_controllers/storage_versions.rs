//! StorageVersionMigrations, with the controllers beside a server.

use serde_json::{Value, json};

use crate::support::{Client, Cluster, until};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const MIGRATIONS: &str = "/apis/storagemigration.k8s.io/v1/storageversionmigrations";
const BOATS: &str = "/apis/example.com/v1/namespaces/default/boats";

fn versions(storage: &str) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    ["v1", "v2"]
        .map(|name| json!({"name": name, "served": true, "storage": name == storage, "schema": schema}))
        .into()
}

/// Returns the last condition of a finished migration of boats.
async fn migrate(admin: &Client, name: &str) -> Value {
    let spec = json!({"resource": {"group": "example.com", "resource": "boats"}});
    admin.post(MIGRATIONS, &json!({"metadata": {"name": name}, "spec": spec})).await.expect(201);
    let path = format!("{MIGRATIONS}/{name}");
    let finished =
        until(|| admin.get(&path), |response| response.body["status"]["conditions"][1].is_object()).await;
    finished.body["status"]["conditions"][1].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_can_be_removed_only_after_all_objects_were_migrated() {
    const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let definition = format!("{DEFINITIONS}/boats.example.com");
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": {"plural": "boats", "kind": "Boat"},
        "versions": versions("v1")});
    admin
        .post(DEFINITIONS, &json!({"metadata": {"name": "boats.example.com"}, "spec": spec}))
        .await
        .expect(201);
    let boat = json!({"apiVersion": "example.com/v1", "kind": "Boat", "metadata": {"name": "argo"}});
    let before = admin.post(BOATS, &boat).await.expect(201);
    admin.merge(&definition, &json!({"spec": {"versions": versions("v2")}})).await.expect(200);
    let only_v2 = json!({"spec": {"versions": [versions("v2")[1]]}});

    let rule = json!({"apiGroups": ["example.com"], "apiVersions": ["*"], "operations": ["UPDATE"], "resources": ["boats"]});
    let policy = json!({"metadata": {"name": "p"},
        "spec": {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}]}});
    admin.post(&format!("{ADMISSION}/validatingadmissionpolicies"), &policy).await.expect(201);
    let binding =
        json!({"metadata": {"name": "p"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    admin.post(&format!("{ADMISSION}/validatingadmissionpolicybindings"), &binding).await.expect(201);
    let refused = migrate(&admin, "refused").await;
    assert!(
        refused["type"] == "Failed" && refused["message"].to_string().contains("default/argo"),
        "{refused}"
    );
    admin.merge(&definition, &only_v2).await.expect(422);

    admin.delete(&format!("{ADMISSION}/validatingadmissionpolicybindings/p")).await.expect(200);
    assert_eq!(migrate(&admin, "second").await["type"], "Succeeded");
    let after = admin.get(&format!("{BOATS}/argo")).await.expect(200);
    assert_ne!(after["metadata"]["resourceVersion"], before["metadata"]["resourceVersion"]);
    assert_eq!(after["metadata"]["generation"], 1);
    admin.merge(&definition, &only_v2).await.expect(200);
    cluster.stop().await;
}
