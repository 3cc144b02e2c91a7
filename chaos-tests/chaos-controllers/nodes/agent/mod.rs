//! Process of an agent. Real: the fencer, the witness, the schedule of stored heartbeats, the neighbours and the pod state machine.
//!
//! Models of the code around them: `uplink` (connections and heartbeats), `reporter` (the Node), `pods` (the pod manager),
//! `worker` (effects on containers), `host` (the runtime); this file: start, stop, and the caches with their copies on disk.

mod host;
mod pods;
mod reporter;
mod uplink;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use agent::contact::ContactRecord;
use agent::fencer::{Fencer, FencerConfig, WitnessService};
use agent::pod::spec;
use agent::pod::workers::PodWorkers;
use agent::{EventRecorder, Neighbours};
use client::Recorder;
use fake_api::connect;
use k8s_openapi::api::core::v1::{Node, Pod};
use tokio::task::JoinHandle;

use self::host::SimulatedHost;
use self::pods::PodManager;
use self::reporter::NodeReporter;
use self::uplink::{HEARTBEAT, Uplink};
use super::plan::{Host, Kind};
use super::world::{Listener, World, node_ip, node_name};
use crate::clock;
use crate::process::Process;

/// Time without a server after which a cache starts from its copy on disk.
const COPY_DELAY: Duration = Duration::from_secs(2);
/// Port of an agent whose Node names none.
const AGENT_PORT: u16 = 10250;

pub struct Agent {
    process: Process,
    parts: Parts,
    /// Runs from SIGTERM on.
    withdrawal: Option<JoinHandle<()>>,
}

struct Parts {
    world: Arc<World>,
    node: usize,
    uplink: Arc<Uplink>,
    neighbours: Arc<Neighbours>,
    reporter: NodeReporter,
    pods: PodManager,
    fencer: Arc<Fencer>,
    heartbeats: JoinHandle<()>,
    started: Duration,
    node_cache: CacheState,
    pod_cache: CacheState,
}

#[derive(Default)]
struct CacheState {
    /// Revision of the last list; 0 for the copy on disk.
    revision: Option<u64>,
    /// End of the backoff after a lost connection.
    resumes_at: Duration,
    backoff: Duration,
}

/// Origin of the next list of a cache.
enum Source {
    Server,
    Disk,
}

impl Agent {
    pub fn start(world: &Arc<World>, node: usize) -> Agent {
        let process = Process::new();
        clock::set_wall_error(world.conditions.lock().wall_error_s(Host::Node(node)));
        let parts = process.enter(|| Parts::start(world.clone(), node));
        clock::set_wall_error(0);
        Agent { process, parts, withdrawal: None }
    }

    pub fn run_tick(&mut self) {
        self.process.run_tick(self.wall_error_s(), &mut || self.parts.run());
    }

    /// Runs a tick after SIGTERM, in which only the fencer works. Returns whether it needs more time.
    pub fn run_stopping_tick(&mut self) -> bool {
        if !self.is_stopping() {
            self.parts.heartbeats.abort();
            let fencer = self.parts.fencer.clone();
            let withdraw = async move { fencer.withdraw_all().await };
            self.withdrawal = Some(self.process.enter(|| tokio::spawn(withdraw)));
        }
        self.process.run_tick(self.wall_error_s(), &mut || ());
        !self.withdrawal.as_ref().is_some_and(JoinHandle::is_finished)
    }

    pub fn is_stopping(&self) -> bool {
        self.withdrawal.is_some()
    }

    fn wall_error_s(&self) -> i64 {
        self.parts.world.conditions.lock().wall_error_s(Host::Node(self.parts.node))
    }
}

impl Parts {
    fn start(world: Arc<World>, node: usize) -> Parts {
        let name = node_name(node);
        let record = Arc::new(ContactRecord::default());
        let uplink = Uplink::new(world.clone(), node);
        let neighbours = Arc::new(Neighbours::with_transport(uplink.clone()));
        let host = SimulatedHost::new(world.clone(), node);
        let handles = PodWorkers::default();
        let client = connect(world.store.clone(), uplink.clone());
        let fencer = Fencer::new(FencerConfig {
            events: EventRecorder::new(Recorder::new(client.clone(), "kubelet", &name), &name),
            node_name: name,
            client,
            host: host.clone(),
            workers: handles.clone(),
            neighbours: neighbours.clone(),
            record: record.clone(),
            interval: HEARTBEAT,
            stopped_pods: prometheus::IntCounter::new("stopped", "Stopped pods.").expect("a valid name"),
            unfenced_pods: prometheus::IntGauge::new("unfenced", "Unfenced pods.").expect("a valid name"),
        });
        let heartbeats =
            tokio::spawn(uplink.clone().send_heartbeats(record.clone(), neighbours.clone(), host.clone()));
        tokio::spawn(fencer.clone().run());
        let witness = Arc::new(WitnessService::new((node_ip(node), AGENT_PORT).into(), clock::now));
        let is_direct = uplink.is_direct.clone();
        world.listeners.lock()[node] =
            Some(Listener { record, neighbours: neighbours.clone(), witness, is_direct });
        let cache = |plural| CacheState {
            backoff: world.watch_backoff(Host::Node(node), plural),
            ..CacheState::default()
        };
        Parts {
            reporter: NodeReporter { node, object: None },
            pods: PodManager::new(fencer.clone(), handles, host),
            started: clock::now(),
            node_cache: cache("nodes"),
            pod_cache: cache("pods"),
            world,
            node,
            uplink,
            neighbours,
            fencer,
            heartbeats,
        }
    }

    fn run(&mut self) {
        let world = self.world.clone();
        let node = self.node;
        let is_connected = self.uplink.is_connected();
        let mut machines = world.machines.lock();
        let machine = &mut machines[node];
        if let Some(source) = self.refresh("nodes", is_connected) {
            if let Source::Server = source {
                machine.nodes =
                    Some(world.store.list("nodes").iter().map(|node| node.typed::<Node>()).collect());
            }
            if let Some(nodes) = &machine.nodes {
                self.neighbours.update(&node_name(node), nodes);
                self.reporter.observe(nodes);
            }
        }
        if let Some(source) = self.refresh("pods", is_connected) {
            if let Source::Server = source {
                let all = world.store.list("pods");
                let name = node_name(node);
                let own = all.iter().filter(|pod| pod.text("spec.nodeName") == name);
                machine.pods = Some(own.map(|pod| pod.typed::<Pod>()).collect());
            }
            if let Some(pods) = machine.pods.clone() {
                self.pods.handle_list(&pods, matches!(source, Source::Server), machine);
            }
        }
        self.pods.run(machine, &|pod, event| world.note(format!("n{node}: {} {event}", spec::name(pod))));
        if is_connected && world.conditions.lock().stores_writes() {
            self.reporter.report(&world);
            self.pods.report(&world.store);
        }
    }

    /// Returns the source of a cache's next list, if there is one now.
    fn refresh(&mut self, plural: &'static str, is_connected: bool) -> Option<Source> {
        let cache = if plural == "nodes" { &mut self.node_cache } else { &mut self.pod_cache };
        let now = clock::now();
        if !is_connected && cache.revision.is_some() {
            cache.resumes_at = now + cache.backoff;
        }
        let is_stale = self.world.conditions.lock().has(Kind::StaleCache(Host::Node(self.node), plural));
        if is_connected && !is_stale && now >= cache.resumes_at {
            let revision = Some(self.world.store.revision_of(plural) + 1);
            return (std::mem::replace(&mut cache.revision, revision) != revision).then_some(Source::Server);
        }
        if cache.revision.is_some() || now < self.started + COPY_DELAY {
            return None;
        }
        cache.revision = Some(0);
        Some(Source::Disk)
    }
}
