//! `/trireme/v1/[namespaces/NAMESPACE/]logs`: searches the logs on all nodes and in the archive, and merges the results.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::json::Value;
use api::{Status, User};
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http::StatusCode;
use http_body_util::BodyExt;
use jiff::Timestamp;
use observe::logs::{Line, MAX_LINE_BYTES, Newest, Query, archive};
use registry::request::offload;
use registry::storage::{Store, View};
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;
use tokio_util::sync::CancellationToken;

use crate::nodes::{Agents, Endpoint, reachable_agent};
use crate::reply::{self, ApiBody, Reply};
use crate::request::{Limit, Request};

/// Time limit for the response of one node. Agents end their search earlier.
const NODE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_CONCURRENT_NODES: usize = 32;
const MAX_WARNINGS: usize = 10;
/// Time after which a client has to ask again, so that it needs its permission again.
const MAX_FOLLOW_TIME: Duration = Duration::from_secs(300);

/// The logs that a search covers.
pub(crate) struct LogSources {
    /// Lists the nodes.
    pub store: Arc<Store>,
    pub agents: Arc<Agents>,
    pub archive: Option<Arc<dyn archive::Archive>>,
}

/// A node with its agent, or the reason why it is not asked.
type Node = (String, Result<Endpoint, String>);

pub(super) async fn search(
    sources: &LogSources,
    searches: &Limit,
    stop: &CancellationToken,
    request: &Request,
    user: &User,
) -> Result<Reply, Status> {
    let parameters = request.query.pairs().iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let permit = searches.acquire(user)?;
    request.stage_results.context.load.mark_heavy().await;
    let mut query = Query::parse(parameters).map_err(Status::bad_request)?;
    // Compiling the pattern is over. Later polls merge lines, and must not wait for other heavy requests.
    request.stage_results.context.load.mark_light();
    let view = sources.store.local_view().await?;
    restrict_to_namespace(&mut query, &request.info.namespace, &view)?;
    let nodes = offload::run_blocking_if(true, || nodes(&view, &query.node));
    drop(view);
    let now = Timestamp::now();
    let mut past = query.clone();
    if query.follow {
        (past.follow, past.until, query.since) = (false, Some(now), query.since.max(Some(now)));
    }
    let lines = Bytes::from(search_all(sources, &nodes, &past).await.into_lines(!query.follow));
    let followed = nodes.into_iter().filter(|(_, agent)| query.follow && agent.is_ok());
    let new = stream::select_all(followed.map(|node| follow(&sources.agents, node, &query).boxed()));
    let new = new.take_until(tokio::time::sleep(MAX_FOLLOW_TIME)).take_until(stop.clone().cancelled_owned());
    let mut reply = reply::bytes(StatusCode::OK, "application/jsonl", "");
    *reply.body_mut() = ApiBody::stream(stream::iter([lines]).chain(new).map(Ok)).keep(permit);
    Ok(reply)
}

/// Limits a search to the namespace of its path, if it has one. Logs of an earlier namespace with the same name are excluded.
fn restrict_to_namespace(query: &mut Query, namespace: &str, view: &View) -> Result<(), Status> {
    if namespace.is_empty() {
        return Ok(());
    }
    let object = view.get(&format!("/core/namespaces/{namespace}"));
    let object: Value =
        object.ok_or_else(|| Status::not_found("", "namespaces", namespace))?.parse_value()?;
    let created = object["metadata"]["creationTimestamp"].as_str().and_then(|time| time.parse().ok());
    (query.namespace, query.since) = (namespace.to_owned(), query.since.max(created));
    Ok(())
}

/// Returns the node with this name; all if it is empty.
fn nodes(view: &View, name: &str) -> Vec<Node> {
    let names = view.range("/core/nodes/", None).map(|node| node.key["/core/nodes/".len()..].to_owned());
    let names = if name.is_empty() { names.collect() } else { vec![name.to_owned()] };
    let searchable = |agent: Endpoint| match agent.is_kubelet {
        true => Err("its kubelet has no search: use `kubectl logs`".to_owned()),
        false => Ok(agent),
    };
    names.into_iter().map(|name| (name.clone(), reachable_agent(view, &name).and_then(searchable))).collect()
}

async fn search_all(sources: &LogSources, nodes: &[Node], query: &Query) -> Newest {
    let results = parking_lot::Mutex::new(Newest::new(query.limit));
    let warnings = AtomicUsize::new(0);
    let add = |line| match line {
        Line::Entry(entry) => results.lock().add(entry),
        Line::Warning { warning } if warnings.fetch_add(1, Ordering::Relaxed) < MAX_WARNINGS => {
            results.lock().warnings.push(warning)
        }
        Line::Warning { .. } => {}
    };
    let ask = |node: Node| async move {
        let name = node.0.clone();
        let lines =
            lines_of(sources.agents.clone(), node, query.clone()).for_each(|line| async move { add(line) });
        if tokio::time::timeout(NODE_TIMEOUT, lines).await.is_err() {
            add(missing(&name, &format!("no response within {} s", NODE_TIMEOUT.as_secs())));
        }
    };
    stream::iter(nodes.to_vec()).for_each_concurrent(MAX_CONCURRENT_NODES, ask).await;
    let mut results = results.into_inner();
    if let more @ 1.. = warnings.into_inner().saturating_sub(MAX_WARNINGS) {
        results.warnings.push(format!("{more} more warning{} about nodes", if more == 1 { "" } else { "s" }));
    }
    match &sources.archive {
        Some(archive) => archive::search(&**archive, query, results).await,
        None => results,
    }
}

/// Returns the new lines of a node, and a warning when they end.
fn follow(agents: &Arc<Agents>, node: Node, query: &Query) -> impl Stream<Item = Bytes> + use<> {
    let end = Line::Warning { warning: format!("node {} is no longer followed", node.0) };
    lines_of(agents.clone(), node, query.clone()).chain(stream::iter([end])).map(|line| {
        let mut bytes = Vec::new();
        line.write(&mut bytes);
        bytes.into()
    })
}

/// Returns the lines of one node. An error ends them with a warning.
fn lines_of(agents: Arc<Agents>, (node, agent): Node, query: Query) -> impl Stream<Item = Line> {
    let path = format!("/logSearch?{}", query.encode());
    let open = async move {
        let body = agents.get(&agent?, &path).await?.into_data_stream().map_err(std::io::Error::other);
        let texts = FramedRead::new(StreamReader::new(body), LinesCodec::new_with_max_length(MAX_LINE_BYTES));
        Ok::<_, String>(texts.map_err(|error| error.to_string()))
    };
    let parse =
        |text: Result<String, String>| serde_json::from_str(&text?).map_err(|error| error.to_string());
    let checked = stream::once(open).try_flatten().map(parse).scan(false, move |has_failed, line| {
        let line = match line {
            _ if *has_failed => None,
            // A node speaks only for itself, and only about the requested namespace.
            Ok(Line::Entry(entry))
                if entry.node != node
                    || !(query.namespace.is_empty() || entry.namespace == query.namespace) =>
            {
                Some(Err("it has sent lines that were not requested".to_owned()))
            }
            line => Some(line),
        };
        *has_failed = !matches!(line, Some(Ok(_)));
        std::future::ready(line.map(|line| line.unwrap_or_else(|reason| missing(&node, &reason))))
    });
    checked.boxed()
}

fn missing(node: &str, reason: &str) -> Line {
    Line::Warning { warning: format!("no logs from node {node}: {reason}") }
}
