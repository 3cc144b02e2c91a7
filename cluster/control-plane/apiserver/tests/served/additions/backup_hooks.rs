//! Permissions for the annotations that run commands in a pod.

use api::annotations::{
    AFTER_BACKUP, BACKUP_HOOK_CONTAINER, BACKUP_HOOK_TIMEOUT, BACKUP_MAX_PAUSE, BEFORE_BACKUP,
};
use serde_json::json;

use crate::support::Cluster;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const SHOP: &str = "/api/v1/namespaces/shop";

#[tokio::test(flavor = "multi_thread")]
async fn changing_a_hook_needs_the_permission_to_exec() {
    let cluster = Cluster::start().await;
    let (admin, user) = (cluster.admin(), cluster.user("ada", &["system:authenticated"]));
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    admin.post("/api/v1/namespaces", &namespace).await.expect(201);
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "ada"},
        "rules": [{"apiGroups": [""], "verbs": ["*"], "resources": ["pods", "pods/status", "pods/binding", "bindings"]}],
    });
    admin.post(&format!("{RBAC}/clusterroles"), &role).await.expect(201);
    let grant = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "ada"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "ada"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "ada"}],
    });
    admin.post(&format!("{RBAC}/clusterrolebindings"), &grant).await.expect(201);
    let path = format!("{SHOP}/pods/db");
    user.until_code(&path, 404).await;
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db", "annotations": {BEFORE_BACKUP: "sync"}},
        "spec": {"containers": [{"name": "main", "image": "i"}]},
    });
    user.post(&format!("{SHOP}/pods"), &pod).await.expect(201);
    user.merge(&path, &json!({"metadata": {"annotations": {"other": "x"}}})).await.expect(200);
    for key in [BEFORE_BACKUP, AFTER_BACKUP, BACKUP_HOOK_CONTAINER] {
        let metadata = json!({"name": "db", "annotations": {key: "x"}});
        let patch = json!({"metadata": metadata});
        user.merge(&path, &patch).await.expect(403);
        user.merge(&format!("{path}/status"), &patch).await.expect(403);
        let binding =
            json!({"apiVersion": "v1", "kind": "Binding", "metadata": metadata, "target": {"name": "n"}});
        user.post(&format!("{path}/binding"), &binding).await.expect(403);
        user.post(&format!("{SHOP}/bindings"), &binding).await.expect(403);
        admin.merge(&path, &patch).await.expect(200);
    }
    for key in [BACKUP_MAX_PAUSE, BACKUP_HOOK_TIMEOUT] {
        for (value, code) in [("5m", 200), ("301s", 422), ("0s", 422), ("soon", 422)] {
            user.merge(&path, &json!({"metadata": {"annotations": {key: value}}})).await.expect(code);
        }
    }
}
