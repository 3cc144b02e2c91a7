//! Join tokens of the hosts of a local cluster.

use std::time::Duration;

use anyhow::{Context, Result};
use client::Api;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams};
use pki::{JoinRole, TokenOptions};

use crate::local_cluster::layout::{Cluster, Files};
use crate::local_cluster::{connect, load_pki};
use agent::contact::credentials;
use terminal::requests;

/// Lifetime of join tokens, which the started hosts use immediately.
const TOKEN_TTL: Duration = Duration::from_secs(600);
/// Description of a join token, before the name of its host.
const TOKEN_DESCRIPTION: &str = "trireme local up: ";
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates a join token for one host.
pub fn create_token(files: &Files, cluster: &Cluster, role: JoinRole, host: &str) -> Result<String> {
    let terms = TokenOptions {
        role,
        ttl: TOKEN_TTL,
        single_use: role == JoinRole::Server,
        description: format!("{TOKEN_DESCRIPTION}{host}"),
    };
    let ca_hash = load_pki(files, cluster)?.ca_hash();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let created = runtime.block_on(async {
        let client = connect(files, cluster)?;
        requests::create_token(&client, ca_hash, &terms).await
    });
    Ok(created.with_context(|| format!("create a join token for {host}"))?.expose())
}

/// Deletes the tokens of the nodes that have joined. Unlike a server, a node does not consume its token.
pub fn delete_used(files: &Files, cluster: &Cluster) -> Result<()> {
    let joined = cluster.node_hosts().filter(|node| credentials::has_joined(&files.host(&node.name)));
    let used: Vec<Vec<u8>> =
        joined.map(|node| format!("{TOKEN_DESCRIPTION}{}", node.name).into_bytes()).collect();
    let delete = async {
        let secrets = Api::<Secret>::namespaced(connect(files, cluster)?, "kube-system");
        let tokens = ListParams::default().fields("type=bootstrap.kubernetes.io/token");
        for token in secrets.list(&tokens).await?.items {
            let description = token.data.as_ref().and_then(|data| data.get("description"));
            if description.is_some_and(|text| used.contains(&text.0)) {
                secrets.delete(&token.name_any(), &DeleteParams::default()).await?;
            }
        }
        anyhow::Ok(())
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(DELETE_TIMEOUT, delete).await })?
}
