//! Agents of other nodes: their connectivity to the API servers, and connections to these relayed through them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::well_known::ZONE_LABEL;
use client::{Cache, Endpoints, Stream};
use fencing::Witness;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use rules::nodes::{agent_address, has_agent, is_behind_nat, is_tunneled};
use tokio::sync::watch;
use tokio::time::Instant;

use super::record::Report;
use super::transport::{MutualTls, NeighbourTransport};

/// Default time without heartbeats after which the cluster considers a node unreachable.
pub const MONITOR_GRACE: Duration = Duration::from_secs(5);
/// Number of neighbours queried at once.
const SAMPLE: usize = 8;
/// Time for which the result of a query is reused.
const REUSE_FOR: Duration = Duration::from_millis(800);
/// Number of neighbours tried as relay per connection.
const MAX_RELAYS: usize = 3;

/// Agents of the other nodes.
pub struct Neighbours {
    transport: Arc<dyn NeighbourTransport>,
    /// Opens streams of volume data. Simulations have none.
    direct: Option<Arc<MutualTls>>,
    /// By node name; `None` until the Nodes are known.
    known: Mutex<Option<BTreeMap<String, Neighbour>>>,
    latest: tokio::sync::Mutex<Option<(Instant, Arc<Round>)>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Neighbour {
    address: SocketAddr,
    is_reachable: bool,
    shares_zone: bool,
    is_tunneled: bool,
    /// A node at another site has the same address, so a response from there may come from either.
    is_ambiguous: bool,
}

/// Another node that could be a witness.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub witness: Witness,
    /// Its machine also runs an API server.
    pub is_server: bool,
    pub shares_zone: bool,
    /// The servers have not marked it as unreachable.
    pub is_reachable: bool,
    /// Its uplink may fail without notice.
    pub is_tunneled: bool,
}

/// Result of one query to the neighbours.
struct Round {
    reports: Vec<(SocketAddr, Report)>,
}

impl std::fmt::Debug for Neighbours {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Neighbours").field("known", &*self.known.lock()).finish_non_exhaustive()
    }
}

impl Neighbours {
    /// Starts without neighbours. Requests use the credentials of the node's API client.
    pub fn new(credentials: watch::Receiver<Endpoints>) -> Neighbours {
        let direct = Arc::new(MutualTls { credentials });
        Neighbours { direct: Some(direct.clone()), ..Neighbours::with_transport(direct) }
    }

    /// Starts without neighbours. Requests use `transport`.
    pub fn with_transport(transport: Arc<dyn NeighbourTransport>) -> Neighbours {
        Neighbours { transport, direct: None, known: Mutex::default(), latest: tokio::sync::Mutex::default() }
    }

    /// Keeps the list in step with the Node objects. Returns when the cache ends.
    pub async fn follow(self: Arc<Self>, own_name: String, nodes: Cache<Node>) {
        let mut changes = nodes.changes();
        while changes.next().await.is_some() {
            while let Some(Some(_)) = changes.next().now_or_never() {}
            self.update(&own_name, &nodes.list());
        }
    }

    /// Replaces the list by the agents of `nodes`, except this node.
    pub fn update(&self, own_name: &str, nodes: &[Arc<Node>]) {
        let own = nodes.iter().find(|node| node.metadata.name.as_deref() == Some(own_name));
        let own_zone = own.and_then(|node| zone(node));
        let translated = nodes.iter().filter(|node| is_behind_nat(node));
        let behind_nat = BTreeSet::from_iter(translated.filter_map(|node| agent_address(node)));
        let mut counts = BTreeMap::<SocketAddr, usize>::new();
        for address in
            nodes.iter().filter_map(|node| agent_address(node)).filter(|at| behind_nat.contains(at))
        {
            *counts.entry(address).or_default() += 1;
        }
        let others = nodes.iter().filter_map(|node| {
            let name = node.metadata.name.clone().filter(|name| name != own_name)?;
            let neighbour = neighbour(node, own_zone)?;
            let is_ambiguous = counts.get(&neighbour.address).is_some_and(|count| *count > 1);
            Some((name, Neighbour { is_ambiguous, ..neighbour }))
        });
        *self.known.lock() = Some(others.collect());
    }

    /// Returns the number of known agents, including this one.
    pub fn agent_count(&self) -> usize {
        1 + self.known.lock().as_ref().map_or(0, BTreeMap::len)
    }

    /// Returns the address of another node's agent.
    pub fn address(&self, node: &str) -> Option<SocketAddr> {
        Some(self.known.lock().as_ref()?.get(node)?.address)
    }

    /// Returns the agents of all other nodes; `None` until the Nodes are known.
    pub fn candidates(&self) -> Option<Vec<Candidate>> {
        let servers = self.transport.server_ips();
        let candidate = |(name, neighbour): (&String, &Neighbour)| Candidate {
            witness: Witness { node: name.clone(), address: neighbour.address },
            is_server: servers.contains(&neighbour.address.ip()),
            shares_zone: neighbour.shares_zone,
            is_reachable: neighbour.is_reachable,
            is_tunneled: neighbour.is_tunneled,
        };
        Some(self.known.lock().as_ref()?.iter().map(candidate).collect())
    }

    /// Sends a request to the agent of another node, over a new connection. The caller limits the time.
    pub async fn send(
        &self,
        node: &str,
        request: http::request::Builder,
    ) -> io::Result<http::Response<hyper::body::Incoming>> {
        let unknown = || io::Error::other(format!("no agent of node {node} is known"));
        let (direct, address) = self.direct.as_ref().zip(self.address(node)).ok_or_else(unknown)?;
        tunnel::upgrade::send(direct.connect(node, address).await?, &address.to_string(), request).await
    }

    /// Fails for an address that nodes at different sites share: the servers would ask the one that has promised nothing.
    pub async fn ask_for_promise(&self, witness: SocketAddr) -> io::Result<()> {
        let is_shared = |other: &Neighbour| other.is_ambiguous && other.address == witness;
        if self.known.lock().iter().flat_map(BTreeMap::values).any(is_shared) {
            return Err(io::Error::other("nodes at different sites have this address"));
        }
        self.transport.promise(witness).await
    }

    /// Queries the neighbours in parallel: all of them, or a sample if there are many. A recent result is reused.
    async fn query(&self) -> Arc<Round> {
        let mut latest = self.latest.lock().await;
        if let Some((at, round)) = &*latest
            && at.elapsed() < REUSE_FOR
        {
            return round.clone();
        }
        let known =
            self.known.lock().iter().flat_map(BTreeMap::values).map(|neighbour| neighbour.address).collect();
        let offset = jiff::Timestamp::now().as_second().unsigned_abs() as usize;
        let queries = sample(known, offset).into_iter().map(|address| async move {
            match self.transport.report(address).await {
                Ok(report) => Some((address, report)),
                Err(error) => {
                    tracing::debug!(%address, %error, "neighbour did not respond");
                    None
                }
            }
        });
        let reports = futures::future::join_all(queries).await.into_iter().flatten().collect();
        let round = Arc::new(Round { reports });
        *latest = Some((Instant::now(), round.clone()));
        round
    }
}

impl client::Detour for Neighbours {
    fn open(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        Box::pin(async {
            let round = self.query().await;
            let candidates = round
                .reports
                .iter()
                .filter(|(_, report)| report.is_direct && report.has_contact(MONITOR_GRACE));
            let mut last_error = io::Error::other("no other node has contact to an API server");
            for (address, _) in candidates.take(MAX_RELAYS) {
                match self.transport.relay(*address).await {
                    Ok(stream) => return Ok(stream),
                    Err(error) => last_error = error,
                }
            }
            Err(last_error)
        })
    }
}

/// Returns `None` for a kubelet, and for a node without an internal address.
fn neighbour(node: &Node, own_zone: Option<&String>) -> Option<Neighbour> {
    let address = agent_address(node).filter(|_| has_agent(node))?;
    let is_reachable =
        !rules::placement::taints(node).iter().any(|taint| taint.key == api::well_known::UNREACHABLE_TAINT);
    Some(Neighbour {
        address,
        is_reachable,
        shares_zone: zone(node) == own_zone,
        is_tunneled: is_tunneled(node),
        is_ambiguous: false,
    })
}

fn zone(node: &Node) -> Option<&String> {
    node.metadata.labels.as_ref()?.get(ZONE_LABEL)
}

/// Returns at most `SAMPLE` of `known`, evenly spaced by address: nodes on the same switch mostly have similar
/// addresses. `offset` varies the selection.
fn sample(mut known: Vec<SocketAddr>, offset: usize) -> Vec<SocketAddr> {
    if known.len() <= SAMPLE {
        return known;
    }
    known.sort_unstable();
    let count = known.len();
    (0..SAMPLE).map(|i| known[(i * count / SAMPLE + offset) % count]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::net::IpAddr;

    #[test]
    fn agent_addresses_come_from_the_node_objects() {
        let internal =
            || json!([{"type": "Hostname", "address": "n"}, {"type": "InternalIP", "address": "10.0.0.7"}]);
        for (addresses, port, taint, expected) in [
            (internal(), 1234, "mine", Some(("10.0.0.7:1234", true))),
            (internal(), 0, "node.kubernetes.io/unreachable", Some(("10.0.0.7:10250", false))),
            (json!([]), 0, "mine", None),
        ] {
            let mut node: Node = serde_json::from_value(json!({"metadata": {"name": "n"},
                "spec": {"taints": [{"key": taint, "effect": "NoSchedule"}]},
                "status": {"addresses": addresses, "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}}))
            .unwrap();
            assert_eq!(neighbour(&node, None), None, "a kubelet");
            let info = node.status.get_or_insert_default().node_info.get_or_insert_default();
            info.container_runtime_version = "trireme://0.3.0".to_owned();
            let expected = expected.map(|(address, is_reachable)| Neighbour {
                address: address.parse().unwrap(),
                is_reachable,
                shares_zone: true,
                is_tunneled: false,
                is_ambiguous: false,
            });
            assert_eq!(neighbour(&node, None), expected, "{addresses} {port}");
        }
    }

    #[tokio::test]
    async fn no_promise_is_taken_from_an_address_that_several_sites_have() {
        // The Node of a replaced machine, which is not behind NAT, may still have the address of its successor.
        for (names, is_behind_nat, is_refused) in
            [(["a", "b"], true, true), (["a", "own"], true, true), (["a", "b"], false, false)]
        {
            let node = |name| {
                let labels = json!({rules::nodes::BEHIND_NAT_LABEL: is_behind_nat.to_string()});
                let status = json!({"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
                    "daemonEndpoints": {"kubeletEndpoint": {"Port": 1}},
                    "nodeInfo": {"containerRuntimeVersion": "trireme://0.6.0"}});
                let node = json!({"metadata": {"name": name, "labels": labels}, "status": status});
                Arc::new(serde_json::from_value(node).unwrap())
            };
            let neighbours = Neighbours::new(watch::channel(Endpoints::default()).1);
            neighbours.update("own", &names.map(node));
            let error = neighbours.ask_for_promise("127.0.0.1:1".parse().unwrap()).await.unwrap_err();
            assert_eq!(error.to_string().contains("different sites"), is_refused, "{names:?}: {error}");
        }
    }

    #[test]
    fn samples_are_spread_and_rotate() {
        let known: Vec<SocketAddr> =
            (0..100u8).rev().map(|n| SocketAddr::new(IpAddr::from([10, 0, n / 25, n % 25]), 1)).collect();
        let one = sample(known.clone(), 7);
        let networks: std::collections::BTreeSet<String> =
            one.iter().map(|a| a.ip().to_string().split('.').nth(2).unwrap().to_owned()).collect();
        assert_eq!((one.len(), networks.len()), (SAMPLE, 4));
        assert_ne!(sample(known.clone(), 8), one);
        assert_eq!(sample(known[..3].to_vec(), 8), known[..3]);
    }
}
