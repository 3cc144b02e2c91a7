//! State that the processes of a run share.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use agent::Neighbours;
use agent::contact::ContactRecord;
use agent::fencer::WitnessService;
use bytes::Bytes;
use fake_api::Store;
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio::time::sleep;

use super::conditions::Conditions;
use super::machine::Machine;
use super::plan::{Host, Kind, Plan};
use crate::clock;
use crate::process::TICK;
use crate::rng::SimRng;
use crate::store::simulated_store;

/// Time after which a lost SYN is sent again.
const SYN_RETRY: Duration = Duration::from_secs(1);
/// Longest backoff of a failed watch.
pub const WATCH_BACKOFF: Duration = Duration::from_secs(2);
/// Number of heartbeats that wait for a frozen server before it misses some.
const RELAYED_HEARTBEATS: usize = 128;

/// Parts of a running agent that answer other hosts.
#[derive(Clone)]
pub struct Listener {
    pub record: Arc<ContactRecord>,
    pub neighbours: Arc<Neighbours>,
    pub witness: Arc<WitnessService>,
    pub is_direct: Arc<AtomicBool>,
}

pub struct World {
    pub seed: u64,
    pub plan: Plan,
    pub store: Arc<Store>,
    pub conditions: Mutex<Conditions>,
    /// By node.
    pub listeners: Mutex<Vec<Option<Listener>>>,
    pub machines: Mutex<Vec<Machine>>,
    /// Passes the heartbeats that are not stored to the controllers.
    pub relayed: broadcast::Sender<Bytes>,
    /// Times at which the heartbeats of each node have arrived, stored or not.
    pub heartbeats: Mutex<Vec<Vec<Duration>>>,
    /// Send time of the last acknowledged heartbeat of each node.
    pub acknowledged: Mutex<Vec<Duration>>,
    /// Events of the timeline that are no changes in the API.
    pub notes: Mutex<Vec<(Duration, String)>>,
}

impl World {
    pub fn new(seed: u64, plan: Plan) -> Arc<World> {
        Arc::new(World {
            seed,
            store: simulated_store(plan.default_toleration_s),
            conditions: Mutex::new(Conditions(plan.active(Duration::ZERO))),
            machines: Mutex::new((0..plan.nodes).map(|_| Machine::default()).collect()),
            relayed: broadcast::Sender::new(RELAYED_HEARTBEATS),
            heartbeats: Mutex::new(vec![Vec::new(); plan.nodes]),
            listeners: Mutex::new(vec![None; plan.nodes]),
            acknowledged: Mutex::new(vec![Duration::ZERO; plan.nodes]),
            notes: Mutex::default(),
            plan,
        })
    }

    pub fn note(&self, text: String) {
        self.notes.lock().push((clock::now(), text));
    }

    /// Returns the time after which a host's failed watch of a resource is retried.
    pub fn watch_backoff(&self, host: Host, plural: &str) -> Duration {
        let longest_ms = WATCH_BACKOFF.as_millis() as u64;
        Duration::from_millis(SimRng::new(self.seed, &format!("{host:?} {plural}")).below(longest_ms))
    }

    /// Returns the agent of a node, if it runs.
    pub fn listener(&self, node: usize) -> Option<Listener> {
        self.listeners.lock()[node].clone().filter(|_| self.conditions.lock().runs_agent(node))
    }

    /// Returns whether the Node of a running agent is deleted. The agent neither registers it nor sends heartbeats.
    pub fn is_deregistered(&self, node: usize) -> bool {
        self.conditions.lock().has(Kind::Deregistered(node))
            && self.store.get("nodes", "", &node_name(node)).is_none()
    }

    /// Waits while the writes of the servers stall.
    pub async fn wait_for_disks(&self) {
        while self.conditions.lock().has(Kind::WriteStall) {
            sleep(TICK).await;
        }
    }

    /// Opens a TCP connection. Returns whether the other machine has accepted or refused it within `limit`.
    pub async fn connect(&self, from: Host, to: Host, limit: Duration) -> bool {
        let attempts = async {
            while !self.conditions.lock().connects(from, to) {
                sleep(SYN_RETRY).await;
            }
            let round_trip = self.conditions.lock().delay(from, to) * 2;
            sleep(round_trip).await;
        };
        tokio::time::timeout(limit, attempts).await.is_ok()
    }
}

pub fn node_name(node: usize) -> String {
    format!("n{node}")
}

/// Returns the number of the node with this name.
pub fn node_named(name: &str) -> Option<usize> {
    name.strip_prefix('n')?.parse().ok()
}

pub fn node_ip(node: usize) -> IpAddr {
    IpAddr::from([10, 0, 1, node as u8])
}

/// Returns the node of an agent's address.
pub fn node_at(address: SocketAddr) -> usize {
    match address.ip() {
        IpAddr::V4(ip) => ip.octets()[3].into(),
        IpAddr::V6(ip) => panic!("no node has the address {ip}"),
    }
}
