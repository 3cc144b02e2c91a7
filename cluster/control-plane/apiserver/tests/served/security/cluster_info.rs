//! The ConfigMap cluster-info, which clients with only a bootstrap token can read.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pki::JoinRole;
use serde_json::Value;

use crate::support::{Client, Cluster};

const MAPS: &str = "/api/v1/namespaces/kube-public/configmaps";
const INFO: &str = "/api/v1/namespaces/kube-public/configmaps/cluster-info";

/// Waits until the data of the ConfigMap is as expected.
async fn wait_for_cluster_info(admin: &Client, wished: impl Fn(&Value) -> bool) -> Value {
    let path = format!("{MAPS}?watch=true&fieldSelector=metadata.name%3Dcluster-info");
    let events =
        admin.watch(&path, |events| events.last().is_some_and(|e| wished(&e["object"]["data"]))).await;
    events.last().unwrap()["object"]["data"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_info_is_public_and_signed_with_join_tokens() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let data = wait_for_cluster_info(&admin, |data| data["kubeconfig"].is_string()).await;
    let kubeconfig = data["kubeconfig"].as_str().unwrap();
    assert!(kubeconfig.contains(&STANDARD.encode(cluster.pki.ca_pem())), "{kubeconfig}");

    let node = cluster.join_token(JoinRole::Node).await;
    let server = cluster.join_token(JoinRole::Server).await;
    let signature = format!("jws-kubeconfig-{}", node.id);
    let data = wait_for_cluster_info(&admin, |data| data[&signature].is_string()).await;
    assert!(data[format!("jws-kubeconfig-{}", server.id)].is_null(), "a server's token signs nothing public");

    // The role for anonymous access is created last.
    let roles = "/apis/rbac.authorization.k8s.io/v1/namespaces/kube-public/roles?watch=true";
    let is_there = |events: &[Value]| {
        events.iter().any(|e| e["object"]["metadata"]["name"] == "kubeadm:bootstrap-signer-clusterinfo")
    };
    admin.watch(roles, is_there).await;
    let anybody = cluster.user("system:anonymous", &["system:unauthenticated"]);
    anybody.until_code(INFO, 200).await;
    anybody.get(MAPS).await.expect(403);
    anybody.get(&format!("{MAPS}/kube-root-ca.crt")).await.expect(403);

    let secret = format!("/api/v1/namespaces/kube-system/secrets/bootstrap-token-{}", node.id);
    admin.delete(&secret).await.expect(200);
    wait_for_cluster_info(&admin, |data| data[&signature].is_null()).await;
    cluster.stop().await;
}
