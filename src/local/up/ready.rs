//! Watches the nodes until all of the cluster's are Ready.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use client::Cache;
use client::kube::Api;
use futures::StreamExt;
use k8s_openapi::api::core::v1::Node;

use super::start::tail;
use crate::host::process::Process;
use crate::local::local_cluster::layout::{Cluster, Files};
use crate::local::local_cluster::{connect, is_ready};

const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns when each node has the condition Ready=True.
pub fn wait(files: &Files, cluster: &Cluster) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let client = connect(files, cluster)?;
        let nodes: BTreeSet<String> = cluster.node_hosts().map(|node| node.name).collect();
        let mut ready = BTreeSet::new();
        let result = tokio::time::timeout(READY_TIMEOUT, async {
            tokio::select! {
                result = wait_until_ready(client, &nodes, &mut ready) => result,
                error = wait_for_exit(files, &nodes) => Err(error),
            }
        });
        match result.await {
            Ok(result) => result,
            Err(_) => {
                let missing: Vec<&String> = nodes.difference(&ready).collect();
                bail!(
                    "nodes not ready after {} s: {missing:?}. Last lines of {}:\n{}",
                    READY_TIMEOUT.as_secs(),
                    files.log(missing[0]).display(),
                    tail(&files.log(missing[0]))
                )
            }
        }
    })
}

/// Returns an error when the process of one of the nodes has exited, since that node will not become ready.
async fn wait_for_exit(files: &Files, nodes: &BTreeSet<String>) -> anyhow::Error {
    let mut tick = tokio::time::interval(Duration::from_millis(250));
    loop {
        tick.tick().await;
        // A process that was killed but does not exit counts as exited.
        let has_exited = |name: &&String| !matches!(Process::find(&files.process(name)), Ok(Some(_)));
        if let Some(name) = nodes.iter().find(has_exited) {
            let log = files.log(name);
            return anyhow::anyhow!(
                "{name} exited during its start. Last lines of {}:\n{}",
                log.display(),
                tail(&log)
            );
        }
    }
}

async fn wait_until_ready(
    client: kube::Client,
    expected: &BTreeSet<String>,
    ready: &mut BTreeSet<String>,
) -> Result<()> {
    let nodes = Cache::<Node>::builder(Api::all(client)).consistent().start();
    let mut changes = nodes.changes();
    while !expected.is_subset(ready) {
        let change = changes.next().await.context("the watch of the nodes ended")?;
        let name = change.key.name.to_string();
        if change.new.is_some_and(|node| is_ready(&node)) {
            ready.insert(name);
        } else {
            ready.remove(&name);
        }
    }
    Ok(())
}
