//! Service accounts, for clients that are authenticated and authorized like those in pods.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use super::objects::{NAMESPACE, config_maps};
use crate::connection::client::{ApiClient, JSON};
use crate::connection::target::Target;
use crate::control_plane::{POLL_INTERVAL, START_TIMEOUT};

/// Creates a service account with a ClusterRole in the namespace. Returns the target with its token.
pub async fn account(target: &Target, name: &str, role: &str) -> Result<Target> {
    let mut admin = ApiClient::connect(&target.with_accept(JSON), 0).await?;
    let accounts = format!("/api/v1/namespaces/{NAMESPACE}/serviceaccounts");
    let object = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}});
    admin.expect(Method::POST, &accounts, object.to_string().into(), &[409]).await?;
    let group = "rbac.authorization.k8s.io";
    let binding = json!({
        "apiVersion": format!("{group}/v1"), "kind": "RoleBinding", "metadata": {"name": name},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": role},
        "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": NAMESPACE}],
    });
    let bindings = format!("/apis/{group}/v1/namespaces/{NAMESPACE}/rolebindings");
    admin.expect(Method::POST, &bindings, binding.to_string().into(), &[409]).await?;
    let request = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": 3600},
    });
    let path = format!("{accounts}/{name}/token");
    let answer = admin.expect(Method::POST, &path, request.to_string().into(), &[]).await?;
    let answer: Value = serde_json::from_slice(&answer)?;
    let token = answer["status"]["token"].as_str().context("TokenRequest without a token")?;
    let known = target.with_token(token);
    let began = Instant::now();
    // Wait until every server has received the role binding.
    for n in 0..known.servers.len() {
        let mut client = ApiClient::connect(&known, n).await?;
        while client.request(Method::GET, &format!("{}/f-0", config_maps()), Bytes::new()).await?.0 == 403 {
            ensure!(began.elapsed() < START_TIMEOUT, "the service account {name} has no permissions");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(known)
}
