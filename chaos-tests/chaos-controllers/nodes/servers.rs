//! Servers: the real controllers, and their view of the API and of the machines.

use std::sync::Arc;
use std::time::Duration;

use api::Status;
use api::json::Value;
use async_trait::async_trait;
use client::machine_probe::PROBE_TIMEOUT;
use controllers::{Environment, NodeMonitoring};
use fake_api::{Author, Change, Connection, Delivery};
use http::Method;
use pki::Pki;
use tokio::sync::watch;
use tokio::time::sleep;

use super::plan::{Host, Kind};
use super::world::{WATCH_BACKOFF, World, node_at, node_named};
use crate::clock;
use crate::process::{Process, TICK};
use crate::server::{self, ServerConfig};

/// Controllers that can stop or start the pods of the workload.
const CONTROLLERS: [&str; 6] =
    ["node-lifecycle", "taint-eviction", "pod-gc", "statefulset", "replicaset", "deployment"];
/// Time of a request.
const LATENCY: Duration = Duration::from_millis(2);
/// Time without a quorum after which a server fails requests and closes watches.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts the controllers of a server.
pub fn start(world: &Arc<World>, server: usize, pki: &Pki, quiescent: watch::Receiver<bool>) -> Process {
    let network = world.clone();
    let environment = Environment {
        only: Some(CONTROLLERS.map(str::to_owned).to_vec()),
        machine_answers: Arc::new(move |address| {
            let network = network.clone();
            let node = Host::Node(node_at(address));
            Box::pin(async move { network.connect(Host::Server(server), node, PROBE_TIMEOUT).await })
        }),
        promise_clock: Arc::new(clock::now),
    };
    let identity = format!("s{server}-{}_{server}", clock::now().as_millis());
    let config = ServerConfig {
        identity,
        environment,
        pki: pki.clone(),
        quiescent,
        heartbeats: Some(Arc::new(world.relayed.subscribe())),
        node_monitoring: NodeMonitoring::default(),
    };
    server::start(&world.store, Arc::new(LocalApi { world: world.clone(), server }), config)
}

/// Returns whether a server's watch of a resource delivers nothing now.
pub fn is_stale(world: &World, server: usize, plural: &str) -> bool {
    let now = clock::now();
    world.plan.faults.iter().filter(|fault| (fault.start..fault.end + WATCH_BACKOFF).contains(&now)).any(
        |fault| match fault.kind {
            Kind::StaleCache(host, stale) => {
                (host, stale) == (Host::Server(server), plural) && now < fault.end
            }
            kind if kind == Kind::Outage || kind == Kind::NoQuorum(server) => {
                let was_closed = fault.end - fault.start >= QUORUM_TIMEOUT;
                now < fault.end
                    || (was_closed && now < fault.end + world.watch_backoff(Host::Server(server), plural))
            }
            _ => false,
        },
    )
}

/// API server in the process of the controllers.
struct LocalApi {
    world: Arc<World>,
    server: usize,
}

#[async_trait]
impl Connection for LocalApi {
    fn author(&self) -> Author {
        Author::Controllers(self.server)
    }

    async fn send(&self) -> Result<(), Status> {
        let deadline = clock::now() + QUORUM_TIMEOUT;
        sleep(LATENCY).await;
        while !self.world.conditions.lock().has_quorum(self.server) {
            if clock::now() >= deadline {
                return Err(Status::service_unavailable("no quorum"));
            }
            sleep(TICK).await;
        }
        Ok(())
    }

    async fn commit(&self) -> Result<(), Status> {
        self.world.wait_for_disks().await;
        let has_quorum = self.world.conditions.lock().has_quorum(self.server);
        if has_quorum { Ok(()) } else { Err(Status::service_unavailable("no quorum")) }
    }

    fn delivery(&self, change: &Change) -> Delivery {
        if is_stale(&self.world, self.server, &change.resource.plural) {
            Delivery::Later(TICK)
        } else {
            Delivery::Now
        }
    }

    /// Asks an agent whether another machine answers it, or when it last granted a promise.
    async fn forward(&self, _: &Method, path: &str) -> Result<Value, Status> {
        let route = path.strip_prefix("/api/v1/nodes/").and_then(|rest| rest.split_once("/proxy/"));
        let (asked, question) = route.ok_or_else(Status::no_such_path)?;
        let world = &self.world;
        let asked = node_named(asked).expect("a node");
        let is_connected = world.connect(Host::Server(self.server), Host::Node(asked), PROBE_TIMEOUT).await;
        while is_connected && world.conditions.lock().has(Kind::AgentHangs(asked)) {
            sleep(TICK).await;
        }
        let agent = world.listener(asked).filter(|_| is_connected);
        let agent = agent.ok_or_else(|| Status::service_unavailable("the agent does not respond"))?;
        if let Some(node) = question.strip_prefix("silences/") {
            let statement = agent.witness.statement(node);
            let delay = world.conditions.lock().delay(Host::Server(self.server), Host::Node(asked));
            sleep(delay).await;
            return Ok(serde_json::json!(statement).into());
        }
        let probed = question.strip_prefix("machineProbes/").ok_or_else(Status::no_such_path)?;
        let address = agent.neighbours.address(probed).ok_or_else(Status::no_such_path)?;
        Ok(world.connect(Host::Node(asked), Host::Node(node_at(address)), PROBE_TIMEOUT).await.into())
    }
}
