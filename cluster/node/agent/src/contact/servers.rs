//! API servers of the cluster, from the endpoints of the Service `default/kubernetes`.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use client::{Cache, Endpoints};
use futures::StreamExt;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use rules::nodes::LARGE_CLUSTER_NODES;
use tokio::sync::watch;

/// The nodes of a large cluster resume their watches within this time for each node, up to a limit.
const RESUME_TIME_PER_NODE: Duration = Duration::from_millis(2);
const LONGEST_RESUME_TIME: Duration = Duration::from_secs(10);

/// Keeps the client's server list in step with the published endpoints, followed by the servers of `join` as a last
/// resort. Returns when the cache ends.
pub async fn follow(
    node_name: String,
    slices: Cache<EndpointSlice>,
    join: Vec<String>,
    endpoints: watch::Sender<Endpoints>,
) {
    let mut changes = slices.changes();
    while let Some(change) = changes.next().await {
        let Some(slice) =
            change.new.filter(|_| *change.key.namespace == *"default" && *change.key.name == *"kubernetes")
        else {
            continue;
        };
        let Some(urls) = urls(&node_name, &slice, &join) else { continue };
        if endpoints.borrow().urls != urls {
            tracing::info!(servers = urls.join(" "), "API servers changed");
            endpoints.send_modify(|endpoints| endpoints.urls = urls);
        }
    }
}

/// Calls [`adapt_to_cluster_size`] as nodes are added and removed. Returns when the cache ends.
pub async fn follow_cluster_size(node_name: String, nodes: Cache<Node>, endpoints: watch::Sender<Endpoints>) {
    let mut changes = nodes.changes();
    while changes.next().await.is_some() {
        let count = nodes.len();
        endpoints.send_if_modified(|endpoints| adapt_to_cluster_size(endpoints, &node_name, count));
    }
}

/// Adapts a node's client to a large cluster, and returns whether that has changed it.
///
/// Pings become rare: heartbeats still move the client away from a server that hangs. After the loss of a connection, each node
/// resumes its watches at a time of its own. The first tenth of that period is left to elections and heartbeats.
pub fn adapt_to_cluster_size(endpoints: &mut Endpoints, node_name: &str, nodes: usize) -> bool {
    let rounded = nodes - nodes % LARGE_CLUSTER_NODES;
    let period = LONGEST_RESUME_TIME.min(RESUME_TIME_PER_NODE * rounded as u32);
    let mut hasher = DefaultHasher::new();
    // Independent of the node's choice of a server.
    ("resume", node_name).hash(&mut hasher);
    let delay = period * (100 + (hasher.finish() % 900) as u32) / 1000;
    endpoints.has_slow_pings |= rounded > 0;
    std::mem::replace(&mut endpoints.resume_delay, delay) != delay
}

/// Sorts servers in a node's own order of preference. The nodes of a failed server then spread over all others.
pub fn sort_servers(urls: &mut [String], node_name: &str) {
    urls.sort_by_cached_key(|url| {
        let mut hasher = DefaultHasher::new();
        (node_name, url).hash(&mut hasher);
        hasher.finish()
    });
}

/// Returns the address in the URL of a server; `None` if it has a name.
pub(super) fn server_ip(url: &str) -> Option<IpAddr> {
    url::Url::parse(url).ok()?.host_str()?.trim_matches(['[', ']']).parse().ok()
}

/// URLs of the endpoints in the node's order, then those of `join`; `None` if the slice has no ready endpoints.
fn urls(node_name: &str, slice: &EndpointSlice, join: &[String]) -> Option<Vec<String>> {
    let port =
        slice.ports.iter().flatten().find_map(|port| port.port).and_then(|port| u16::try_from(port).ok());
    let ready = slice
        .endpoints
        .iter()
        .flatten()
        .filter(|e| e.conditions.as_ref().and_then(|c| c.ready) != Some(false));
    let addresses = ready.flat_map(|endpoint| &endpoint.addresses).filter_map(|ip| ip.parse::<IpAddr>().ok());
    let mut urls: Vec<String> = addresses
        .zip(port.into_iter().cycle())
        .map(|(ip, port)| format!("https://{}", SocketAddr::new(ip, port)))
        .collect();
    if urls.is_empty() {
        return None;
    }
    sort_servers(&mut urls, node_name);
    for url in join {
        if !urls.contains(url) {
            urls.push(url.clone());
        }
    }
    Some(urls)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_the_nodes_of_large_clusters_resume_at_different_times() {
        let mut endpoints = Endpoints::default();
        assert!(!adapt_to_cluster_size(&mut endpoints, "n", LARGE_CLUSTER_NODES - 1));
        assert!(endpoints.resume_delay.is_zero() && !endpoints.has_slow_pings);
        let mut by_second = [0; 10];
        for node in 0..900 {
            adapt_to_cluster_size(&mut endpoints, &format!("node-{node}"), 20_000);
            by_second[endpoints.resume_delay.as_secs() as usize] += 1;
        }
        assert!(by_second[0] == 0 && by_second.iter().all(|nodes| *nodes < 170), "{by_second:?}");
        assert!(endpoints.has_slow_pings);
    }

    #[test]
    fn published_servers_come_before_those_of_the_command_line() {
        let endpoint =
            |ip: &str, ready: Option<bool>| json!({"addresses": [ip], "conditions": {"ready": ready}});
        let slice: EndpointSlice = serde_json::from_value(json!({"addressType": "IPv4", "ports": [{"port": 6443}],
            "endpoints": [endpoint("10.0.0.1", Some(true)), endpoint("10.0.0.2", None), endpoint("10.0.0.3", Some(false)),
                endpoint("fd00::1", None)]}))
        .unwrap();
        let join = ["https://first:6443", "https://10.0.0.2:6443"].map(str::to_owned);
        let mut first = std::collections::BTreeSet::new();
        for node in 0..100 {
            let mut found = urls(&format!("n{node}"), &slice, &join).unwrap();
            first.insert(found[..2].to_vec());
            assert_eq!(found.pop().as_deref(), Some("https://first:6443"));
            found.sort();
            assert_eq!(found, ["https://10.0.0.1:6443", "https://10.0.0.2:6443", "https://[fd00::1]:6443"]);
        }
        assert_eq!(first.len(), 6, "nodes differ in their first and second server");
        let nothing = EndpointSlice { endpoints: None, ..slice };
        assert_eq!(urls("n1", &nothing, &join), None);
    }
}
