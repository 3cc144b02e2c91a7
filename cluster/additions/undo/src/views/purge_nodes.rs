//! Executes the actions of a purge on the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::Status;
use api::json::{Value, flag, text};
use apiserver::{Agents, Endpoint, own_agent_of_node};
use futures::future::try_join_all;
use http::Method;
use registry::storage::View;
use tokio::time::{Instant, timeout};

use super::data::{NODES, VOLUMES, has_left, kept_path};
use super::purge_volumes::VolumeAction;

/// Time for a node to erase one volume. The node continues after it.
const ERASE_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of nodes that are asked at a time.
const PARALLEL_NODES: usize = 64;
/// Time for all checks of spared volumes. Without an answer, a volume is reported as remaining.
const CHECK_LIMIT: Duration = Duration::from_secs(8);
const RETAINED: &str = "its directory is retained on its node";

/// Outcome for the volumes. The maps have a reason for each name.
#[derive(Default)]
pub(super) struct Erasure {
    pub erased: Vec<String>,
    pub left: BTreeMap<String, String>,
    /// Volumes that need a purge of their own.
    pub remaining: BTreeMap<String, String>,
    /// Volumes on nodes that have left the cluster, and retained directories without a volume.
    pub out_of_reach: BTreeMap<String, String>,
    /// Keys of the volumes that have no data any more.
    pub gone: BTreeSet<String>,
}

pub(super) async fn erase(
    agents: &Agents,
    view: &View,
    actions: BTreeMap<String, VolumeAction>,
) -> Result<Erasure, Status> {
    let mut erasure = Erasure::default();
    let mut check_time = CHECK_LIMIT;
    for (name, action) in actions {
        match action {
            VolumeAction::Forget => {}
            VolumeAction::Leave(reason) => {
                erasure.left.insert(name, reason.to_owned());
                continue;
            }
            VolumeAction::Report(reason) => {
                erasure.remaining.insert(name, reason.to_owned());
                continue;
            }
            VolumeAction::ReportIfKept { node, directory, reason } => {
                let start = Instant::now();
                let check = ask_nodes(agents, view, Method::GET, node.as_deref(), &directory);
                match timeout(check_time, check).await {
                    Ok(Ok(all)) if all.iter().all(|answer| text(answer, "state") == "missing") => {}
                    Ok(Ok(all)) if all.iter().any(|answer| text(answer, "state") == "inPlace") => {
                        erasure.left.insert(name, RETAINED.to_owned());
                    }
                    _ => {
                        erasure.remaining.insert(name, reason.to_owned());
                    }
                }
                check_time = check_time.saturating_sub(start.elapsed());
                continue;
            }
            VolumeAction::Erase { node: Some(node), .. } if has_left(view, &node) => {
                erasure.out_of_reach.insert(
                    name.clone(),
                    format!("its node {node} is not in the cluster: run `trireme reset` on it"),
                );
            }
            VolumeAction::Erase { node, directory } => {
                // The earlier nodes of a transferred volume keep copies.
                let node = node.filter(|_| rules::volume_transfer::parse_directory(&directory).is_none());
                let outcome = ask_nodes(agents, view, Method::DELETE, node.as_deref(), &directory).await;
                let answers = outcome.map_err(|status| not_erased(&name, &status.message))?;
                if answers.iter().any(|answer| flag(answer, "erased")) {
                    erasure.erased.push(name.clone());
                }
                if answers.iter().any(|answer| flag(answer, "inPlace")) {
                    erasure
                        .out_of_reach
                        .insert(name, format!("{RETAINED}: remove local-volumes/{directory} there"));
                    continue;
                }
            }
        }
        erasure.gone.insert(format!("{VOLUMES}{name}"));
    }
    Ok(erasure)
}

/// Sends a request for the kept data of a directory to one node or to all, and returns their answers.
async fn ask_nodes(
    agents: &Agents,
    view: &View,
    method: Method,
    node: Option<&str>,
    directory: &str,
) -> Result<Vec<Value>, Status> {
    let endpoints = match node {
        Some(node) => vec![own_agent_of_node(view, node)?],
        None => all_agents(view),
    };
    let path = kept_path(directory);
    let mut answers = Vec::new();
    for batch in endpoints.chunks(PARALLEL_NODES) {
        let requests: Vec<_> = batch
            .iter()
            .map(|agent| agents.request_json(method.clone(), agent, &path, ERASE_TIMEOUT))
            .collect();
        answers.extend(try_join_all(requests).await?);
    }
    Ok(answers)
}

/// Returns the agents of all nodes. A node without one has no local volumes.
fn all_agents(view: &View) -> Vec<Endpoint> {
    view.range(NODES, None)
        .filter_map(|node| own_agent_of_node(view, node.key.strip_prefix(NODES)?).ok())
        .collect()
}

pub(super) fn not_erased(volume: &str, reason: &str) -> Status {
    Status::service_unavailable(format!(
        "cannot erase the data of persistentvolumes/{volume}: {reason}. Only the entries that lead to volumes remain: repeat the purge"
    ))
}
