//! A server keeps no series and no watch for a deleted object.

use serde_json::{Value, json};

use crate::support::{Cluster, until};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
const FAIRNESS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";
const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
const COUNT: &str = "count/widgets.gone.example";

fn definition(version: &str) -> Value {
    let version = json!({"name": version, "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    json!({"metadata": {"name": "widgets.gone.example"},
        "spec": {"group": "gone.example", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"}, "versions": [version]}})
}

async fn create_widget(cluster: &Cluster, version: &str, name: &str) {
    let admin = cluster.admin();
    let widget = json!({"apiVersion": format!("gone.example/{version}"), "kind": "Widget", "metadata": {"name": name}});
    let path = format!("/apis/gone.example/{version}/namespaces/default/widgets");
    until(|| admin.post(&path, &widget), |response| response.code == 201).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_series_of_deleted_objects_are_removed() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let rule = json!({"apiGroups": ["gone.example"], "apiVersions": ["*"], "resources": ["*"], "operations": ["CREATE"]});
    let webhook = json!({"name": "gone.webhook.example", "rules": [rule], "failurePolicy": "Ignore", "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "clientConfig": {"service": {"namespace": "default", "name": "absent"}}});
    let named = |name: &str, spec: Value| json!({"metadata": {"name": name}, "spec": spec});
    let objects = [
        (DEFINITIONS.to_owned(), definition("v1")),
        (
            format!("{ADMISSION}/validatingwebhookconfigurations"),
            json!({"metadata": {"name": "gone"}, "webhooks": [webhook]}),
        ),
        (
            format!("{ADMISSION}/validatingadmissionpolicies"),
            named(
                "gone-policy",
                json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}]}),
            ),
        ),
        (
            format!("{ADMISSION}/validatingadmissionpolicybindings"),
            named("gone-binding", json!({"policyName": "gone-policy", "validationActions": ["Warn"]})),
        ),
        (
            format!("{FAIRNESS}/prioritylevelconfigurations"),
            named("gone-level", json!({"type": "Limited", "limited": {"limitResponse": {"type": "Reject"}}})),
        ),
        (
            format!("{FAIRNESS}/flowschemas"),
            named("gone-schema", json!({"priorityLevelConfiguration": {"name": "gone-level"}})),
        ),
    ];
    for (collection, object) in &objects {
        admin.post(collection, object).await.expect(201);
    }
    create_widget(&cluster, "v1", "a").await;
    let names = [
        "group=\"gone.example",
        "kind=\"gone.example",
        "gone.webhook",
        "gone-binding",
        "gone-level",
        "gone-schema",
    ];
    until(|| admin.get("/metrics"), |metrics| names.iter().all(|name| metrics.text.contains(name))).await;
    for (collection, object) in &objects {
        admin
            .delete(&format!("{collection}/{}", object["metadata"]["name"].as_str().unwrap()))
            .await
            .expect(200);
    }
    let _controllers = cluster.start_controllers();
    let left = until(
        || admin.get("/metrics"),
        |metrics| !metrics.text.contains("\"gone") && !metrics.text.contains(".gone."),
    )
    .await;
    assert!(
        left.text.contains("flow_schema=\"exempt\"") && left.text.contains("resource=\"flowschemas\""),
        "{}",
        left.text
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_counts_a_kind_that_is_defined_again_in_another_version() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    admin.post(QUOTAS, &json!({"metadata": {"name": "q"}, "spec": {"hard": {COUNT: "9"}}})).await.expect(201);
    let quota = format!("{QUOTAS}/q");
    let await_usage = async |count: &str| {
        until(|| admin.get(&quota), |quota| quota.body["status"]["used"][COUNT] == count).await
    };
    for version in ["v1", "v2"] {
        admin.post(DEFINITIONS, &definition(version)).await.expect(201);
        for name in ["a", "b"] {
            create_widget(&cluster, version, name).await;
        }
        admin.delete(&format!("/apis/gone.example/{version}/namespaces/default/widgets/a")).await.expect(200);
        await_usage("1").await;
        let path = format!("{DEFINITIONS}/widgets.gone.example");
        admin.delete(&path).await.expect(200);
        admin.until_code(&path, 404).await;
        await_usage("0").await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_keeps_its_count_while_no_version_is_served() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let mut unserved = definition("v1");
    unserved["spec"]["versions"][0]["served"] = false.into();
    admin.post(DEFINITIONS, &unserved).await.expect(201);
    admin.post(QUOTAS, &json!({"metadata": {"name": "q"}, "spec": {"hard": {COUNT: "9"}}})).await.expect(201);
    let quota = format!("{QUOTAS}/q");
    admin.merge(&format!("{quota}/status"), &json!({"status": {"used": {COUNT: "3"}}})).await.expect(200);

    let _controllers = cluster.start_controllers();
    let calculated = until(|| admin.get(&quota), |quota| quota.body["status"]["hard"][COUNT] == "9").await;
    assert_eq!(calculated.body["status"]["used"][COUNT], "3");
    admin.delete(&format!("{DEFINITIONS}/widgets.gone.example")).await.expect(200);
    until(|| admin.get(&quota), |quota| quota.body["status"]["used"][COUNT] == "0").await;
    cluster.stop().await;
}
