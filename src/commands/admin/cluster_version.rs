//! `trireme admin cluster-version`: lowers and raises the oldest release that a server of the cluster may have.

use anyhow::{Context, Result};
use serde_json::Value;

use super::connect::Target;
use terminal::requests::{api_error, request};

#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Let the servers go back to the previous release. The version stays lowered for 24 hours.
    Lower(Target),
    /// Raise the version to the release of the servers now, also after `lower`.
    Raise(Target),
}

/// Runs the subcommand.
pub fn run(action: &Action) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        match action {
            Action::Lower(target) => {
                let version = lower(&target.client()?).await?;
                println!(
                    "Cluster version: {version}. For 24 hours, servers can start with the previous release."
                );
            }
            Action::Raise(target) => {
                println!("Cluster version: {}", change(&target.client()?, "raise").await?)
            }
        }
        Ok(())
    })
}

/// Lowers the cluster version, and returns it.
pub async fn lower(client: &kube::Client) -> Result<String> {
    change(client, "lower").await
}

async fn change(client: &kube::Client, verb: &str) -> Result<String> {
    let request = request("POST", &format!("/trireme/v1/cluster-version/{verb}"), None)?;
    let response = match client.request::<Value>(request).await {
        Err(kube::Error::Api(status)) if status.is_not_found() => {
            Err(anyhow::anyhow!("this server runs an earlier release: connect to an upgraded one"))
        }
        response => response.map_err(api_error),
    };
    let status = response.with_context(|| format!("{verb} the cluster version"))?;
    Ok(status["clusterVersion"].as_str().context("the response has no cluster version")?.to_owned())
}
