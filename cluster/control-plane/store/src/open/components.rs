//! Components of an open store: starts them, and gives each the handles that it uses.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::clock::Clock;
use crate::clock::aligned_timer::AlignedTimer;
use crate::common::metrics::Metrics;
use crate::compaction::{Compaction, monitor_disk_space};
use crate::config::{StoreConfig, Timings};
use crate::disk::blocking::BlockingExecutor;
use crate::disk::directory_lock::DirectoryLock;
use crate::disk::disk_space::DiskSpaceMonitor;
use crate::disk::{Disk, Layout};
use crate::error::UnknownReason;
use crate::files::snapshot::SnapshotFiles;
use crate::files::wal::Wal;
use crate::leadership::Leadership;
use crate::leadership::failover::Failover;
use crate::leadership::leader_health::LeaderHealth;
use crate::leadership::quiescence::Quiescence;
use crate::leadership::raft_timer::RaftTimer;
use crate::membership::MembershipManager;
use crate::open::tasks::{
    ClusterVersionRaiser, EventDispatcher, Expiry, FaultMonitor, IsolationMonitor, KnownPeersWriter,
    LeadershipPublisher, LowDiskMonitor, QuiescenceMonitor, SlowDiskMonitor, StateComparison,
};
use crate::peer::Peers;
use crate::peer::broadcast::Broadcasts;
use crate::peer_server::{PeerServer, SnapshotReceiver};
use crate::reads::read_index::LeaderReadIndex;
use crate::reads::{LinearizableReads, ReadRound};
use crate::state::{Published, Root};
use crate::state_machine::consensus::Raft;
use crate::state_machine::pending::PendingProposals;
use crate::watch::Hub;
use crate::writes::batcher::Batcher;
use crate::writes::proposer::{Proposer, ProposerConfig};

/// Raft and the components that it works on.
pub(crate) struct Core {
    pub raft: Raft,
    pub wal: Wal,
    pub peers: Arc<Peers>,
    pub published: Arc<Published>,
    pub pending: Arc<PendingProposals>,
    pub snapshots: Arc<SnapshotFiles>,
    pub metrics: Arc<Metrics>,
    pub disk: Arc<dyn Disk>,
    pub disk_space: Arc<DiskSpaceMonitor>,
    pub blocking: BlockingExecutor,
    /// States to compare with those of the other members.
    pub selected_states: mpsc::Receiver<Arc<Root>>,
    /// Number of starts of the data directory.
    pub boot: u64,
    /// Lock of the data directory.
    pub lock: Arc<DirectoryLock>,
}

/// Components of an open store that its public interface uses.
pub(crate) struct Components {
    pub cfg: StoreConfig,
    pub raft: Raft,
    pub wal: Wal,
    pub peers: Arc<Peers>,
    pub published: Arc<Published>,
    pub hub: Arc<Hub>,
    pub proposer: Proposer,
    pub reads: LinearizableReads,
    pub membership: Arc<MembershipManager>,
    pub leader_health: Arc<LeaderHealth>,
    pub quiescence: Arc<Quiescence>,
    pub broadcasts: Broadcasts,
    pub compaction: Compaction,
    pub leadership: watch::Receiver<Leadership>,
    pub metrics: Arc<Metrics>,
    pub disk_space: Arc<DiskSpaceMonitor>,
    pub blocking: BlockingExecutor,
    /// True while a majority of the members has other objects than this one.
    pub has_wrong_state: watch::Sender<bool>,
    /// Set when the store stops or fails, with the reason.
    pub stop: watch::Sender<Option<UnknownReason>>,
    pub cancel: CancellationToken,
    pub tasks: TaskTracker,
    /// Lock of the data directory, held while it is in use.
    pub lock: Arc<DirectoryLock>,
    /// Notified when writes are refused for lack of space.
    pub space_needed: Arc<Notify>,
}

/// Starts the components that use Raft, and the background tasks.
pub(crate) fn start(
    cfg: StoreConfig,
    core: Core,
    clock: Clock,
    timer: AlignedTimer,
    cancel: CancellationToken,
) -> (Arc<Components>, PeerServer) {
    report_acknowledgements(&core.raft, &core.peers);
    let (stop, stopped) = watch::channel(None);
    let publisher = LeadershipSenders::default();
    let leadership = publisher.reported.subscribe();
    let (read_index, reads) = start_reads(&cfg.timings, &core, leadership.clone(), &cancel);
    let server = create_peer_server(&cfg, &core, &publisher, read_index, clock.clone());
    let disk = core.disk.clone();
    let components = Arc::new(Components {
        hub: start_hub(&cfg, &core),
        proposer: start_proposer(&cfg, &core, server.batcher.clone(), leadership.clone(), stopped),
        reads,
        cfg,
        raft: core.raft,
        wal: core.wal,
        peers: core.peers,
        published: core.published,
        membership: server.membership.clone(),
        leader_health: server.leader_health.clone(),
        quiescence: server.quiescence.clone(),
        broadcasts: server.broadcasts.clone(),
        compaction: server.compaction.clone(),
        leadership,
        metrics: core.metrics,
        disk_space: core.disk_space,
        blocking: core.blocking,
        has_wrong_state: watch::Sender::default(),
        stop,
        cancel,
        tasks: TaskTracker::new(),
        lock: core.lock,
        space_needed: Arc::default(),
    });
    components.start_heartbeats(server.raft_timer.clone(), timer);
    components.start_known_peers(disk.clone());
    components.start_monitors(&server, publisher, disk, timer);
    components.start_transfers(timer);
    components.start_maintenance(clock, timer);
    components.start_comparison(core.selected_states);
    (components, server)
}

/// Creates the components that handle the requests of peers.
fn create_peer_server(
    cfg: &StoreConfig,
    core: &Core,
    senders: &LeadershipSenders,
    read_index: LeaderReadIndex,
    clock: Clock,
) -> PeerServer {
    let Core { raft, peers, metrics, .. } = core;
    let timings = &cfg.timings;
    let leadership = senders.reported.subscribe();
    let quiescence = Quiescence::new(peers.clone(), timings.heartbeat, metrics.is_quiescent.clone());
    let leader_health = LeaderHealth::new(
        raft.clone(),
        peers.clone(),
        senders.raft.subscribe(),
        timings.clone(),
        core.disk_space.clone(),
        quiescence.clone(),
    );
    PeerServer {
        raft: raft.clone(),
        wal: core.wal.clone(),
        peers: peers.clone(),
        batcher: Batcher::start(
            raft.clone(),
            clock,
            contact_timeout(timings),
            quiescence.clone(),
            metrics.clone(),
        ),
        broadcasts: Broadcasts::new(peers.clone()),
        compaction: Compaction {
            raft: raft.clone(),
            wal: core.wal.clone(),
            published: core.published.clone(),
            snapshots: core.snapshots.clone(),
            peers: peers.clone(),
            disk_space: core.disk_space.clone(),
            snapshot_trail: cfg.limits.snapshot_trail,
            retained_log_bytes: cfg.limits.retained_log_bytes,
        },
        read_index,
        membership: MembershipManager::new(
            raft.clone(),
            peers.clone(),
            leadership.clone(),
            quiescence.clone(),
            timings.clone(),
        ),
        failover: Failover::new(raft.clone(), peers.clone(), leadership, leader_health.clone()),
        leader_health,
        quiescence,
        raft_timer: Arc::default(),
        snapshots: SnapshotReceiver::new(core.snapshots.clone(), core.blocking.clone()),
        metrics: metrics.clone(),
    }
}

/// Gives the address book the acknowledged log entries of members, to detect a restarted member that has lost some.
fn report_acknowledgements(raft: &Raft, peers: &Peers) {
    let metrics = raft.metrics();
    peers.address_book().set_acknowledgements(Box::new(move |member| {
        let metrics = metrics.borrow_watched();
        let acknowledged = metrics.replication.as_ref()?.get(&member).copied().flatten()?;
        // Others can still be replaced, even in the same term.
        let committed = metrics.cluster_committed?.index;
        Some((metrics.current_term, acknowledged.index.min(committed)))
    }));
}

/// Time without contact to a quorum after which a leader accepts no reads or writes.
fn contact_timeout(timings: &Timings) -> Duration {
    (timings.election_max * 2).max(timings.response())
}

fn start_hub(cfg: &StoreConfig, core: &Core) -> Arc<Hub> {
    let hub = Hub::new(&cfg.limits, core.metrics.clone());
    hub.skip_to(&core.published.root());
    hub
}

fn start_reads(
    timings: &Timings,
    core: &Core,
    leadership: watch::Receiver<Leadership>,
    cancel: &CancellationToken,
) -> (LeaderReadIndex, LinearizableReads) {
    let raft = core.raft.clone();
    let peers = core.peers.clone();
    let metrics = core.metrics.clone();
    let leader = LeaderReadIndex::start(raft, peers, contact_timeout(timings), metrics, cancel.child_token());
    let round = ReadRound {
        leader: leader.clone(),
        peers: core.peers.clone(),
        wal: core.wal.clone(),
        published: core.published.clone(),
        leadership,
        timeout: timings.read,
    };
    (leader, LinearizableReads::start(round, cancel.child_token()))
}

fn start_proposer(
    cfg: &StoreConfig,
    core: &Core,
    batcher: Batcher,
    leadership: watch::Receiver<Leadership>,
    stopped: watch::Receiver<Option<UnknownReason>>,
) -> Proposer {
    Proposer::start(ProposerConfig {
        me: cfg.id,
        boot: core.boot,
        pending: core.pending.clone(),
        batcher,
        peers: core.peers.clone(),
        leadership,
        timeout: cfg.timings.write,
        max_pending: cfg.limits.proposals_waiting,
        metrics: core.metrics.clone(),
        stopped,
    })
}

/// Senders of the current leadership.
#[derive(Default)]
struct LeadershipSenders {
    /// Leadership according to openraft.
    raft: watch::Sender<Leadership>,
    /// Leadership that this member reports.
    reported: watch::Sender<Leadership>,
}

impl Components {
    /// Ends Raft and all tasks, and closes the log. The directory stays locked.
    pub(crate) async fn close(&self) {
        if self.lock.share().is_none() {
            return;
        }
        self.stop.send_replace(Some(UnknownReason::Stopped));
        self.cancel.cancel();
        self.hub.close();
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::error!(%error, "the Raft task panicked");
        }
        self.tasks.close();
        self.tasks.wait().await;
        let wal = self.wal.clone();
        if let Err(error) = self.blocking.run(move || wal.close()).await {
            tracing::error!(%error, "cannot close the log");
        }
        self.wal.ended().await;
    }

    /// Runs a task until the store is cancelled.
    fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let task = base::tasks::named(name, task);
        let cancel = self.cancel.child_token();
        self.tasks.spawn(async move {
            cancel.run_until_cancelled(task).await;
        });
    }

    /// Starts the tasks that send heartbeats, and that begin and end quiescence.
    fn start_heartbeats(&self, raft_timer: Arc<RaftTimer>, timer: AlignedTimer) {
        let raft = &self.raft;
        let quiescence = &self.quiescence;
        let timings = &self.cfg.timings;
        self.spawn(
            "store: Raft timer",
            raft_timer.run(raft.clone(), quiescence.clone(), timings.clone(), timer),
        );
        let monitor = QuiescenceMonitor {
            raft: raft.clone(),
            peers: self.peers.clone(),
            leadership: self.leadership.clone(),
            quiescence: quiescence.clone(),
            timings: timings.clone(),
        };
        self.spawn("store: quiescence", monitor.run(timer));
        self.spawn("store: peer changes", quiescence.clone().wake_on_peer_changes());
    }

    /// Starts the tasks that monitor leader, peers and faults.
    fn start_monitors(
        self: &Arc<Self>,
        server: &PeerServer,
        leadership: LeadershipSenders,
        disk: Arc<dyn Disk>,
        timer: AlignedTimer,
    ) {
        let mut publisher = LeadershipPublisher {
            raft: self.raft.clone(),
            peers: self.peers.clone(),
            metrics: self.metrics.clone(),
            lost_quorum: self.leader_health.lost_quorum(),
            raft_leadership: leadership.raft,
            leadership: leadership.reported,
        };
        // The task holds the components: the data directory stays locked until the store is stopped, even if all
        // handles of the store were dropped before.
        let components = self.clone();
        let cancel = self.cancel.child_token();
        self.tasks.spawn(async move {
            cancel.run_until_cancelled(publisher.run()).await;
            publisher.finish();
            drop(components);
        });
        self.spawn("store: failover", server.failover.clone().run(self.cancel.child_token()));
        self.spawn("store: leader health", self.leader_health.clone().run(timer, self.cancel.child_token()));
        let isolation = IsolationMonitor {
            timings: self.cfg.timings.clone(),
            leader_health: self.leader_health.clone(),
            raft_timer: server.raft_timer.clone(),
            peers: self.peers.clone(),
            hub: self.hub.clone(),
            raft: self.raft.clone(),
            published: self.published.clone(),
            wal: self.wal.clone(),
        };
        self.spawn("store: isolation", isolation.run(timer));
        let faults = FaultMonitor {
            raft: self.raft.clone(),
            wal: self.wal.clone(),
            hub: self.hub.clone(),
            peers: self.peers.clone(),
            disk,
            layout: Layout { root: self.cfg.data_dir.clone() },
            blocking: self.blocking.clone(),
            stop: self.stop.clone(),
            cancel: self.cancel.clone(),
        };
        self.spawn("store: faults", faults.run());
        let membership = self.membership.clone();
        let advertise = self.cfg.peer_advertise.clone();
        self.spawn("store: own address", async move { membership.keep_address_current(&advertise).await });
    }

    /// Starts the tasks that transfer leadership away from a bad disk or a passive member.
    fn start_transfers(&self, timer: AlignedTimer) {
        let slow_disk = SlowDiskMonitor {
            member: self.cfg.id,
            raft: self.raft.clone(),
            leadership: self.leadership.clone(),
            wal: self.wal.clone(),
            quiescence: self.quiescence.clone(),
            membership: self.membership.clone(),
        };
        self.spawn("store: slow disk", slow_disk.run(timer));
        let low_disk = LowDiskMonitor {
            member: self.cfg.id,
            leadership: self.leadership.clone(),
            leader_health: self.leader_health.clone(),
            membership: self.membership.clone(),
        };
        self.spawn("store: low disk", low_disk.run(timer));
        if self.cfg.is_passive {
            let membership = self.membership.clone();
            self.spawn("store: handover", async move { membership.keep_handing_over().await });
        }
    }

    /// Starts the tasks that dispatch events, delete expired objects and compact the log.
    fn start_maintenance(&self, clock: Clock, timer: AlignedTimer) {
        let dispatcher = EventDispatcher {
            me: self.cfg.id,
            published: self.published.clone(),
            hub: self.hub.clone(),
            peers: self.peers.clone(),
            #[cfg(debug_assertions)]
            leadership: self.leadership.clone(),
        };
        self.spawn("store: watch dispatch", dispatcher.run());
        let expiry = Expiry {
            leadership: self.leadership.clone(),
            published: self.published.clone(),
            clock,
            proposer: self.proposer.clone(),
            space_needed: self.space_needed.clone(),
        };
        self.spawn("store: expiry", expiry.run());
        let versions = ClusterVersionRaiser {
            leadership: self.leadership.clone(),
            published: self.published.clone(),
            peers: self.peers.clone(),
            proposer: self.proposer.clone(),
            own: self.peers.own_introduction().version(),
            delay: self.cfg.timings.version_raise,
        };
        self.spawn("store: cluster version", versions.run());
        self.spawn("store: compaction", self.compaction.clone().run());
        self.spawn(
            "store: disk space",
            monitor_disk_space(self.disk_space.clone(), self.blocking.clone(), timer),
        );
    }

    /// Starts the writer of the known peers, which writes once more when the store is cancelled.
    fn start_known_peers(&self, disk: Arc<dyn Disk>) {
        let writer = KnownPeersWriter {
            peers: self.peers.clone(),
            disk,
            layout: Layout { root: self.cfg.data_dir.clone() },
            blocking: self.blocking.clone(),
            cancel: self.cancel.child_token(),
        };
        self.tasks.spawn(writer.run());
    }

    fn start_comparison(&self, selected: mpsc::Receiver<Arc<Root>>) {
        let comparison = StateComparison {
            selected,
            published: self.published.clone(),
            peers: self.peers.clone(),
            blocking: self.blocking.clone(),
            metrics: self.metrics.clone(),
            is_wrong: self.has_wrong_state.clone(),
        };
        self.spawn("store: comparison", comparison.run());
    }
}
