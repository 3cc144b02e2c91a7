//! Process of an agent. Real: the contact monitor, its record, the neighbours, fencing and the pod state machine.
//!
//! Models of the code around them: `uplink` (connections and heartbeats), `reporter` (the Node), `pods` (the pod manager),
//! `worker` (effects on containers); this file: start, and the caches with their copies on disk.

mod pods;
mod reporter;
mod uplink;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use agent::contact::neighbours::MONITOR_GRACE;
use agent::contact::{Boot, Contact, ContactMonitor, ContactRecord, MonitorGrace};
use agent::pod::spec;
use agent::{Fencing, Layout, Neighbours};
use fake_api::connect;
use k8s_openapi::api::core::v1::{Node, Pod};
use tokio::sync::watch;

use self::pods::PodManager;
use self::reporter::NodeReporter;
use self::uplink::{HEARTBEAT, Uplink};
use super::machine::Machine;
use super::plan::{Host, Kind};
use super::world::{Listener, World, node_name};
use crate::clock;
use crate::process::Process;

/// Time without a server after which a cache starts from its copy on disk.
const COPY_DELAY: Duration = Duration::from_secs(2);

pub struct Agent {
    process: Process,
    parts: Parts,
}

struct Parts {
    world: Arc<World>,
    node: usize,
    uplink: Arc<Uplink>,
    neighbours: Arc<Neighbours>,
    reporter: NodeReporter,
    pods: PodManager,
    contact: watch::Receiver<Contact>,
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
    pub fn start(world: &Arc<World>, node: usize, machine: &Machine) -> Agent {
        let process = Process::new();
        clock::set_wall_error(world.conditions.lock().wall_error_s(Host::Node(node)));
        let parts = process.enter(|| Parts::start(world.clone(), node, machine));
        clock::set_wall_error(0);
        Agent { process, parts }
    }

    pub fn run_tick(&mut self, machine: &mut Machine) {
        let wall_error_s = self.parts.world.conditions.lock().wall_error_s(Host::Node(self.parts.node));
        self.process.run_tick(wall_error_s, &mut || self.parts.run(machine));
    }
}

impl Parts {
    fn start(world: Arc<World>, node: usize, machine: &Machine) -> Parts {
        let file = machine.contact_record.clone();
        let boot = Boot { id: format!("{:?}", machine.booted), uptime: clock::now() - machine.booted };
        let record = Arc::new(ContactRecord::resume(&file.lock(), boot));
        let uplink = Uplink::new(world.clone(), node);
        let neighbours = Arc::new(Neighbours::with_transport(uplink.clone()));
        let object = watch::Sender::new(None);
        let grace = MonitorGrace { node: object.subscribe(), minimum: MONITOR_GRACE };
        let fencing = Fencing {
            client: connect(world.store.clone(), uplink.clone()),
            node_name: node_name(node),
            workers: Default::default(),
            layout: Layout::new(&machine.data_dir),
            grace: grace.clone(),
            fenced_pods: prometheus::IntCounter::new("fenced", "Fenced pods.").expect("a valid name"),
        };
        let monitor = ContactMonitor {
            heartbeat: HEARTBEAT,
            record: record.clone(),
            neighbours: neighbours.clone(),
            grace,
        };
        let (publish, contact) = watch::channel(Contact::None);
        tokio::spawn(uplink.clone().send_heartbeats(record.clone(), neighbours.clone()));
        tokio::spawn(monitor.run(publish));
        tokio::spawn(record.clone().keep(move |text| {
            *file.lock() = text;
            std::future::ready(())
        }));
        let is_direct = uplink.is_direct.clone();
        world.listeners.lock()[node] =
            Some(Listener { record: record.clone(), neighbours: neighbours.clone(), is_direct });
        let cache = |plural| CacheState {
            backoff: world.watch_backoff(Host::Node(node), plural),
            ..CacheState::default()
        };
        Parts {
            reporter: NodeReporter { node, record: record.clone(), object },
            pods: PodManager::new(fencing, record, contact.clone()),
            started: clock::now(),
            node_cache: cache("nodes"),
            pod_cache: cache("pods"),
            world,
            node,
            uplink,
            neighbours,
            contact,
        }
    }

    fn run(&mut self, machine: &mut Machine) {
        let world = self.world.clone();
        let node = self.node;
        let is_connected = self.uplink.is_connected();
        if self.contact.has_changed().expect("the monitor runs") {
            world.note(match *self.contact.borrow_and_update() {
                Contact::Isolated(since) => {
                    format!("n{node}: isolated since {:?}", clock::since_start(since))
                }
                other => format!("n{node}: contact {other:?}"),
            });
        }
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
        if is_connected {
            self.reporter.report(&world.store);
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
