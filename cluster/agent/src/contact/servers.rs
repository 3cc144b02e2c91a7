//! API servers of the cluster, from the endpoints of the Service `default/kubernetes`.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};

use client::{Cache, Endpoints};
use futures::StreamExt;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use rules::nodes::LARGE_CLUSTER_NODES;
use tokio::sync::watch;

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

/// Makes the client's pings rare once the cluster is large. Heartbeats still move it away from a server that hangs.
pub async fn slow_down_pings(nodes: Cache<Node>, endpoints: watch::Sender<Endpoints>) {
    let mut changes = nodes.changes();
    while changes.next().await.is_some() {
        if nodes.len() >= LARGE_CLUSTER_NODES {
            return endpoints.send_modify(|endpoints| endpoints.has_slow_pings = true);
        }
    }
}

/// URLs of the endpoints, rotated by a hash of the node name to spread the load, then those of `join`; `None` if the
/// slice has no ready endpoints.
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
    let mut hasher = DefaultHasher::new();
    node_name.hash(&mut hasher);
    let first = hasher.finish().checked_rem(urls.len() as u64)?;
    urls.rotate_left(first as usize);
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
    fn published_servers_come_before_those_of_the_command_line() {
        let endpoint =
            |ip: &str, ready: Option<bool>| json!({"addresses": [ip], "conditions": {"ready": ready}});
        let slice: EndpointSlice = serde_json::from_value(json!({"addressType": "IPv4", "ports": [{"port": 6443}],
            "endpoints": [endpoint("10.0.0.1", Some(true)), endpoint("10.0.0.2", None), endpoint("10.0.0.3", Some(false)),
                endpoint("fd00::1", None)]}))
        .unwrap();
        let join = ["https://first:6443", "https://10.0.0.2:6443"].map(str::to_owned);
        let mut first = std::collections::BTreeSet::new();
        for node in 0..20 {
            let mut found = urls(&format!("n{node}"), &slice, &join).unwrap();
            first.insert(found[0].clone());
            assert_eq!(found.pop().as_deref(), Some("https://first:6443"));
            found.sort();
            assert_eq!(found, ["https://10.0.0.1:6443", "https://10.0.0.2:6443", "https://[fd00::1]:6443"]);
        }
        assert_eq!(first.len(), 3, "nodes begin with different servers");
        let nothing = EndpointSlice { endpoints: None, ..slice };
        assert_eq!(urls("n1", &nothing, &join), None);
    }
}
