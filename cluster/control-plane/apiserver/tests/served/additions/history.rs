//! The history of objects: its entries, who may read them, its limits, and its encryption.

use serde_json::{Value, json};
use test_support::wait;

use crate::security::secrets::{files_containing, secret, wait_for_reencryption};
use crate::support::{Client, Cluster, loopback, until};

pub const MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub const VIEWS: &str = "/trireme/v1/namespaces";

pub async fn entries(client: &Client, object: &str) -> Vec<Value> {
    client.get(&format!("{VIEWS}/{object}/history")).await.expect(200)["items"].as_array().unwrap().clone()
}

fn verbs(entries: &[Value]) -> Vec<&str> {
    entries.iter().map(|entry| entry["verb"].as_str().unwrap()).collect()
}

/// Creates a namespace in which `jane` may do all with these resources.
pub async fn create_namespace_for_jane(admin: &Client, namespace: &str, resources: &[&str]) {
    admin.post("/api/v1/namespaces", &json!({"metadata": {"name": namespace}})).await.expect(201);
    let rbac = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}");
    let rule = json!({"apiGroups": [""], "resources": resources, "verbs": ["*"]});
    admin
        .post(&format!("{rbac}/roles"), &json!({"metadata": {"name": "r"}, "rules": [rule]}))
        .await
        .expect(201);
    let binding = json!({"metadata": {"name": "r"}, "subjects": [{"kind": "User", "name": "jane"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "r"}});
    admin.post(&format!("{rbac}/rolebindings"), &binding).await.expect(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_are_recorded_with_their_user_and_without_noise() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let jane = cluster.user("jane", &["system:masters"]);
    let sets = "/apis/apps/v1/namespaces/default/deployments";
    let labels = json!({"a": "b"});
    let template =
        json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    let web = json!({"metadata": {"name": "web"}, "spec": {"selector": {"matchLabels": labels}, "template": template}});
    admin.post(sets, &web).await.expect(201);
    let controller = cluster.user("system:kube-controller-manager", &["system:masters"]);
    for (client, path, patch) in [
        (&jane, "/scale?fieldManager=tool", json!({"spec": {"replicas": 3}})),
        (&jane, "/status", json!({"status": {"replicas": 3}})),
        (&jane, "?dryRun=All", json!({"spec": {"replicas": 4}})),
        (&jane, "", json!({"spec": {"replicas": 3}})),
        (&controller, "", json!({"metadata": {"annotations": {"revision": "1"}}})),
    ] {
        client.merge(&format!("{sets}/web{path}"), &patch).await.expect(200);
    }
    jane.delete(&format!("{sets}/web")).await.expect(200);

    let found = entries(&admin, "default/deployments.apps/web").await;
    assert_eq!(verbs(&found), ["delete", "update", "create"]);
    assert_eq!(found[0]["before"]["spec"]["template"]["spec"]["containers"][0]["image"], "a");
    assert_eq!(
        [&found[1]["user"], &found[1]["client"], &found[2]["user"]],
        ["jane", "tool", "kubernetes-admin"]
    );
    assert_eq!(
        [&found[1]["before"]["spec"], &found[1]["after"]["spec"]],
        [&json!({"replicas": 1}), &json!({"replicas": 3})]
    );
    let deleted = admin.get("/trireme/v1/deleted").await.expect(200);
    assert_eq!([&deleted["items"][0]["name"], &deleted["items"][0]["user"]], ["web", "jane"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_history_needs_the_right_to_its_object_also_in_a_namespace_with_an_old_name() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let jane = cluster.user("jane", &[]);
    let secrets = "/api/v1/namespaces/shop/secrets";
    create_namespace_for_jane(&admin, "shop", &["configmaps", "namespaces", "nodes", "*/history"]).await;
    admin.post(secrets, &secret("old", "of the first tenant", "a")).await.expect(201);
    admin.post(secrets, &secret("gone", "x", "a")).await.expect(201);
    admin.delete(&format!("{secrets}/gone")).await.expect(200);
    jane.until_code(&format!("{VIEWS}/shop/configmaps/a/history"), 200).await;
    for (path, code) in
        [("secrets/old/history", 403), ("nodes/n/history", 404), ("namespaces/default/history", 404)]
    {
        jane.get(&format!("{VIEWS}/shop/{path}")).await.expect(code);
    }
    assert_eq!(jane.get(&format!("{VIEWS}/shop/deleted")).await.expect(200)["items"], json!([]));

    admin.delete("/api/v1/namespaces/shop").await.expect(200);
    admin.until_code("/api/v1/namespaces/shop", 404).await;
    assert_eq!(entries(&admin, "shop").await[0]["contents"]["secrets"], 1);
    let deletion = format!("{VIEWS}/shop/deletion?revision={}", entries(&admin, "shop").await[0]["revision"]);
    create_namespace_for_jane(&admin, "shop", &["secrets", "namespaces", "*/history"]).await;
    jane.until_code(&format!("{VIEWS}/shop/secrets/old/history"), 200).await;
    assert!(entries(&jane, "shop/secrets/old").await.is_empty());
    jane.get(&deletion).await.expect(404);
    assert_eq!(jane.get(&format!("{VIEWS}/shop/deleted")).await.expect(200)["items"], json!([]));
    jane.delete(&format!("{VIEWS}/shop/history")).await.expect(200);
    let contents = admin.get(&deletion).await.expect(200);
    let secrets = contents["items"].as_array().unwrap().iter().filter(|item| item["resource"] == "secrets");
    assert_eq!(secrets.map(|item| &item["before"]["metadata"]["name"]).collect::<Vec<_>>(), ["old"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_the_default_roles_only_admin_sees_removed_values() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    for name in ["replaced", "gone"] {
        let map = json!({"metadata": {"name": name}, "data": {"password": "pasted"}});
        admin.post(MAPS, &map).await.expect(201);
    }
    admin.merge(&format!("{MAPS}/replaced"), &json!({"data": {"password": "none"}})).await.expect(200);
    admin.delete(&format!("{MAPS}/gone")).await.expect(200);
    let revision = entries(&admin, "default/configmaps/gone").await[0]["revision"].clone();
    let maps = format!("{VIEWS}/default/configmaps");
    for (role, code) in [("view", 403), ("edit", 403), ("admin", 200)] {
        let binding = json!({"metadata": {"name": role}, "subjects": [{"kind": "User", "name": role}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role}});
        let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
        admin.post(bindings, &binding).await.expect(201);
        let user = cluster.user(role, &["system:authenticated"]);
        user.until_code(&format!("{MAPS}/replaced"), 200).await;
        for answer in [
            user.get(&format!("{maps}/replaced/history")).await,
            user.get(&format!("{maps}/gone/history")).await,
            user.post(&format!("{maps}/replaced/undo"), &json!({"dryRun": true})).await,
        ] {
            let body = answer.expect(code).to_string();
            assert!(
                body.contains(if code == 200 { "pasted" } else { "configmaps/history" }),
                "{role}: {body}"
            );
        }
        user.get(&format!("{maps}/gone/deletion?revision={revision}")).await.expect(code);
        let deleted = user.get(&format!("{VIEWS}/default/deleted")).await.expect(200);
        assert_eq!(deleted.to_string().contains("gone"), code == 200, "{role}: {deleted}");
        assert_eq!(deleted["withheld"], u64::from(code != 200));
        user.delete(&format!("{VIEWS}/default/persistentvolumeclaims/db/history")).await.expect(403);
        user.delete(&format!("{maps}/replaced/history")).await.expect(code);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_needs_a_permission_of_its_own() {
    let cluster = Cluster::start().await;
    let (admin, jane) = (cluster.admin(), cluster.user("jane", &[]));
    create_namespace_for_jane(&admin, "shop", &["secrets", "namespaces/history", "configmaps/history"]).await;
    admin.post("/api/v1/namespaces/shop/secrets", &secret("db", "x", "a")).await.expect(201);
    jane.until_code("/api/v1/namespaces/shop/secrets/db", 200).await;
    let refusal = jane.delete(&format!("{VIEWS}/shop/secrets/db/history")).await.expect(403);
    assert!(
        refusal["message"].as_str().unwrap().contains(r#"cannot delete resource "secrets/history""#),
        "{refusal}"
    );
    jane.delete(&format!("{VIEWS}/shop/configmaps/a/history")).await.expect(200);
    assert_ne!(jane.delete(&format!("{VIEWS}/shop/history")).await.expect(200)["withheld"], 0);
    assert_eq!(verbs(&entries(&admin, "shop/secrets/db").await), ["create"]);

    let node = cluster.user("system:node:n1", &["system:nodes", "system:authenticated"]);
    for object in [
        "namespaces/shop/pods/p",
        "namespaces/kube-node-lease/leases.coordination.k8s.io/n1",
        "csinodes.storage.k8s.io/n1",
        "resourceslices.resource.k8s.io/s",
        "nodes/n1",
    ] {
        assert_eq!(node.delete(&format!("/trireme/v1/{object}/history")).await.code, 403, "{object}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_secrets_stay_encrypted_through_a_rotation_and_can_be_purged() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let secrets = "/api/v1/namespaces/default/secrets";
    let values = ["the first password", "the second password"];
    let versions = values.map(|value| secret("db", value, "a"));
    admin.post(secrets, &versions[0]).await.expect(201);
    admin.put(&format!("{secrets}/db"), &versions[1]).await.expect(200);
    admin.delete(&format!("{secrets}/db")).await.expect(200);
    let before = entries(&admin, "default/secrets/db").await;
    assert_eq!(before[1]["before"]["data"], versions[0]["data"]);

    admin.post("/trireme/v1/encryption/rotate", &json!({})).await.expect(200);
    let status = wait_for_reencryption(&admin).await;
    let mut old_keys =
        status["keys"].as_array().unwrap().iter().filter(|key| key["state"] == "old").peekable();
    assert!(old_keys.peek().is_some() && old_keys.all(|key| key["objects"] == 0), "{status}");
    assert_eq!(entries(&admin, "default/secrets/db").await, before);
    let raw = cluster.store.view(store::Consistency::Local).await.unwrap();
    assert!(raw.range("/trireme/history/", None).all(|entry| entry.expires_ms.is_some()));
    assert_eq!(files_containing(cluster.dir.path(), &values), [""; 0]);

    assert_eq!(admin.delete(&format!("{VIEWS}/default/secrets/db/history")).await.expect(200)["purged"], 3);
    assert_eq!(verbs(&entries(&admin, "default/secrets/db").await), ["purge"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_stays_within_its_size_and_age() {
    const MAX_BYTES: u64 = 200_000;
    let cluster = Cluster::start_with(|config| {
        crate::support::with_history(config, |limits| limits.max_bytes = MAX_BYTES)
    })
    .await;
    let admin = cluster.admin();
    for n in 0..60 {
        let map = json!({"metadata": {"name": format!("m{n}")}, "data": {"k": "x".repeat(10_000)}});
        admin.post(MAPS, &map).await.expect(201);
        admin.delete(&format!("{MAPS}/m{n}")).await.expect(200);
    }
    let size = async || {
        let raw = cluster.store.view(store::Consistency::Local).await.unwrap();
        wait::check(raw.range("/trireme/history/", None).map(|o| o.value.len() as u64).sum::<u64>(), |n| {
            *n <= MAX_BYTES
        })
    };
    wait::until_async("the history is trimmed", size).await;
    assert!(entries(&admin, "default/configmaps/m0").await.is_empty());
    let trimmed = format!("{VIEWS}/default/configmaps/m0/history");
    until(|| admin.delete(&trimmed), |purge| purge.body["incomplete"].is_string()).await;
    assert_eq!(verbs(&entries(&admin, "default/configmaps/m59").await), ["delete", "create"]);
    cluster.stop().await;

    let cluster = Cluster::start_with(|config| {
        crate::support::with_history(config, |limits| limits.retention = std::time::Duration::from_secs(1))
    })
    .await;
    let admin = cluster.admin();
    let path = format!("{VIEWS}/default/configmaps/a/history");
    admin.post(MAPS, &json!({"metadata": {"name": "a"}})).await.expect(201);
    until(|| admin.get(&path), |response| response.body["items"] == json!([])).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_records_nothing_deletes_only_entries_beyond_its_size() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let large = json!({"metadata": {"name": "large"}, "data": {"k": "x".repeat(10_000)}});
    admin.post(MAPS, &large).await.expect(201);
    admin.delete(&format!("{MAPS}/large")).await.expect(200);
    admin.post(MAPS, &json!({"metadata": {"name": "small"}})).await.expect(201);
    for (max_bytes, left) in [(8000, 1), (0, 0)] {
        let dir = cluster.dir.path().join(format!("api-{max_bytes}"));
        let mut config = apiserver::Config::new("s2", loopback(), "10.0.0.2:6443", dir, cluster.pki.clone());
        undo::register(&mut config, undo::HistoryLimits { retention: std::time::Duration::ZERO, max_bytes })
            .unwrap();
        let other = crate::support::start(config, cluster.store.clone()).await.unwrap();
        let counts = async || {
            let large = entries(&admin, "default/configmaps/large").await.len();
            wait::check([large, entries(&admin, "default/configmaps/small").await.len()], |counts| {
                *counts == [0, left]
            })
        };
        wait::until_async("the history is trimmed", counts).await;
        other.shutdown().await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_fails_because_of_its_entry() {
    let cluster =
        Cluster::start_within(store::Limits { total_bytes: 4 << 20, ..store::Limits::default() }).await;
    let admin = cluster.admin();
    let map = |name: &str, fill: &str, bytes| json!({"metadata": {"name": name}, "data": {"k": fill.repeat(bytes)}});
    admin.post(MAPS, &map("large", "a", 1_000_000)).await.expect(201);
    admin.put(&format!("{MAPS}/large"), &map("large", "b", 1_000_000)).await.expect(200);
    assert!(entries(&admin, "default/configmaps/large").await[0]["unreadable"].is_string());
    // The entries of these updates are larger than the store.
    admin.post(MAPS, &map("a", "a", 500_000)).await.expect(201);
    for fill in ["b", "c", "d", "e", "f"] {
        admin.put(&format!("{MAPS}/a"), &map("a", fill, 500_000)).await.expect(200);
    }
    assert!(
        admin.get("/metrics").await.text.contains("trireme_history_skipped_total{reason=\"store_full\"}")
    );
    assert!(entries(&admin, "default/configmaps/a").await.len() < 6);
    assert!(
        entries(&admin, "default/configmaps/a").await.first().is_none_or(|last| last["gapAfter"].is_string())
    );
    cluster.stop().await;
}
