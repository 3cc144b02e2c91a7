//! Opens a store: reads its files, starts Raft and then the other components.
//!
//! `components` builds the parts, and `tasks` has their background work.

pub(crate) mod components;
pub(crate) mod tasks;

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::clock::aligned_timer::AlignedTimer;
use crate::clock::{Clock, log_clock};
use crate::common::metrics::Metrics;
use crate::common::version::Version;
use crate::config::{Limits, StoreConfig};
use crate::disk::blocking::BlockingExecutor;
use crate::disk::directory_lock::DirectoryLock;
use crate::disk::disk_space::DiskSpaceMonitor;
use crate::disk::{Disk, Layout, OUTDATED};
use crate::error::OpenError;
use crate::files::member_file::MemberFile;
use crate::files::snapshot::SnapshotFiles;
use crate::files::value_files::{ValueFiles, ValueLimits, ValueMover};
use crate::files::wal::{Wal, WalConfig};
use crate::peer::{
    Identity, Incarnation, Introduction, KnownPeers, LogAtStart, Network, NetworkFactory, Peers, known_peers,
};
use crate::peer_server;
use crate::state::{ComparisonPoints, HistoryLimits, Published, State};
use crate::state_machine::consensus::{Raft, raft_config};
use crate::state_machine::pending::PendingProposals;
use crate::state_machine::{KindMetrics, StateMachine};
use components::{Components, Core};

/// Interfaces to the host or to a simulator.
#[derive(Clone)]
pub struct Environment {
    /// Disk for the data directory.
    pub disk: Arc<dyn Disk>,
    /// Network between the members.
    pub network: Arc<dyn Network>,
    /// Milliseconds since the Unix epoch. The clock may jump.
    pub clock: Clock,
    /// Executor for blocking disk operations.
    pub blocking: BlockingExecutor,
}

/// Size of the log entries cached in memory, in bytes: at least those in flight.
const LOG_CACHE_BYTES: usize = 3 << 20;

/// Opens the data directory and starts all tasks.
pub(crate) async fn open(cfg: StoreConfig, env: Environment) -> Result<Arc<Components>, OpenError> {
    check(&cfg)?;
    let metrics = Metrics::new(&cfg.registry).map_err(|e| OpenError::Config { problem: e.to_string() })?;
    metrics.max_bytes.set(cfg.limits.total_bytes.try_into().unwrap_or(i64::MAX));
    let files = {
        let cfg = cfg.clone();
        let env = env.clone();
        let metrics = metrics.clone();
        let blocking = env.blocking.clone();
        let opened = blocking.run(move || open_files(&cfg, &env, metrics));
        opened.await.map_err(|e| OpenError::Raft { problem: e.to_string() })??
    };
    let addr = cfg.peer_listen.to_string();
    let listener = env.network.listen().await.map_err(|source| OpenError::Listen { addr, source })?;
    let cancel = CancellationToken::new();
    let published = Published::new();
    let own = Identity {
        id: cfg.id,
        incarnation: Incarnation { directory_id: files.member.directory_id, boot: files.member.boot },
        advertise: cfg.peer_advertise.clone(),
        introduction: Introduction {
            release: cfg.release.clone(),
            total_bytes: Some(cfg.limits.total_bytes),
            log_at_start: Some(files.log_at_start()),
            state: None,
            is_passive: cfg.is_passive,
            allows_quiescence: cfg.timings.quiescent_heartbeat.is_some(),
            recipient_lost_log: false,
        },
    };
    let peers =
        Peers::new(own, env.network.clone(), metrics.clone(), published.clone(), cancel.child_token());
    peers.address_book().add_known_peers(&files.known_peers);
    let core = start_raft(&cfg, files, peers, published, metrics, &env).await?;
    let timer = AlignedTimer::new((env.clock)());
    let clock = log_clock(env.clock, core.published.clone());
    let (components, server) = components::start(cfg, core, clock, timer, cancel);
    let cancel = components.cancel.child_token();
    components.tasks.spawn(peer_server::serve(listener, Arc::new(server), cancel));
    Ok(components)
}

async fn start_raft(
    cfg: &StoreConfig,
    files: Files,
    peers: Arc<Peers>,
    published: Arc<Published>,
    metrics: Arc<Metrics>,
    env: &Environment,
) -> Result<Core, OpenError> {
    let blocking = env.blocking.holding(&files.lock);
    let Files { lock, disk_space, member, snapshots, state, values, wal, .. } = files;
    let boot = member.boot;
    let pending = Arc::new(PendingProposals::default());
    // Another state is selected only when the last one was compared.
    let (selected, selected_states) = mpsc::channel(1);
    let interval_ms = cfg.timings.state_comparison.as_millis() as u64;
    let mut state_machine = StateMachine {
        id: cfg.id,
        version: version_of(cfg)?,
        boot,
        state,
        history: HistoryLimits {
            window: cfg.history,
            changes: cfg.limits.history_events,
            bytes: cfg.limits.history_bytes,
        },
        incremental_snapshot_bytes: cfg.limits.incremental_snapshot_bytes,
        values,
        published: published.clone(),
        pending: pending.clone(),
        files: snapshots.clone(),
        kind_metrics: KindMetrics::new(metrics.clone()),
        metrics: metrics.clone(),
        blocking: blocking.clone(),
        comparison: ComparisonPoints { interval_ms, selected },
    };
    state_machine.publish(&mut Vec::new());
    let config = Arc::new(raft_config(cfg)?);
    let network = NetworkFactory { peers: peers.clone(), blocking: blocking.clone() };
    let raft = Raft::new(cfg.id, config, network, wal.clone(), state_machine)
        .await
        .map_err(|e| OpenError::Raft { problem: e.to_string() })?;
    let disk = env.disk.clone();
    Ok(Core {
        raft,
        wal,
        peers,
        published,
        pending,
        snapshots,
        metrics,
        disk,
        disk_space,
        blocking,
        selected_states,
        boot,
        lock,
    })
}

/// Returns the version of this member's release.
fn version_of(cfg: &StoreConfig) -> Result<Version, OpenError> {
    let problem = || format!("the release {:?} does not start with a version such as 0.2", cfg.release);
    Version::parse(&cfg.release).ok_or_else(|| OpenError::Config { problem: problem() })
}

fn check(cfg: &StoreConfig) -> Result<(), OpenError> {
    let timings = &cfg.timings;
    let problem = if timings.election_min >= timings.election_max {
        "the minimum election timeout must be below the maximum"
    } else if timings.heartbeat * 2 > timings.election_min {
        "the minimum election timeout must be at least twice the heartbeat interval"
    } else if cfg.limits.segment_bytes < 64 << 10 {
        "a log segment must have at least 64 KiB"
    } else {
        return Ok(());
    };
    Err(OpenError::Config { problem: problem.to_owned() })
}

/// Contents of the data directory.
struct Files {
    lock: Arc<DirectoryLock>,
    disk_space: Arc<DiskSpaceMonitor>,
    member: MemberFile,
    known_peers: KnownPeers,
    snapshots: Arc<SnapshotFiles>,
    state: State,
    values: ValueMover,
    wal: Wal,
}

impl Files {
    fn log_at_start(&self) -> LogAtStart {
        // After a crash, the log can end before an installed snapshot, which contains the entries.
        let last_index = self.wal.last_index().max(self.state.root.applied_index());
        LogAtStart { term: self.wal.term(), last_index }
    }
}

/// Opens all files; blocking.
fn open_files(cfg: &StoreConfig, env: &Environment, metrics: Arc<Metrics>) -> Result<Files, OpenError> {
    let layout = Layout { root: cfg.data_dir.clone() };
    let disk = &env.disk;
    disk.create_dir(&layout.root).map_err(OpenError::io("create", &layout.root))?;
    let path = layout.lock();
    let lock = disk.lock(&path).map_err(OpenError::io("lock", &path))?;
    let lock = DirectoryLock::new(lock.ok_or(OpenError::Locked { path })?);
    let names = disk.list(&layout.root).map_err(OpenError::io("list", &layout.root))?;
    if names.iter().any(|name| *name == OUTDATED) {
        return Err(OpenError::Outdated { path: layout.root });
    }
    let ballast_bytes = cfg.limits.ballast_bytes;
    let disk_space =
        DiskSpaceMonitor::open(disk.clone(), layout.root.clone(), ballast_bytes, metrics.clone());
    let member = MemberFile::record_start(disk.as_ref(), &layout, cfg.id, &disk_space)?;
    let known_peers = known_peers::read(disk.as_ref(), &layout)?;
    let Limits { objects_in_memory, unused_in_memory, .. } = cfg.limits;
    let limits = ValueLimits { objects_in_memory, unused_in_memory };
    let size = metrics.sizes.value_files_bytes.clone();
    let mut values = ValueMover::new(ValueFiles::new(disk.clone(), layout.root.clone(), limits, size));
    let (snapshots, state) =
        SnapshotFiles::open(disk.clone(), layout.snapshots(), disk_space.clone(), Some(&mut values))?;
    let found = state.root.cluster_version();
    let supported = version_of(cfg)?;
    if found > supported {
        return Err(OpenError::ClusterVersion { path: layout.root, found, supported });
    }
    if let Some((_, snapshot)) = snapshots.current() {
        let len = snapshot.file.len().map_err(OpenError::io("read", &snapshot.path))?;
        metrics.sizes.snapshot_bytes.set(len as i64);
    }
    let config = WalConfig {
        disk: disk.clone(),
        dir: layout.wal(),
        member: cfg.id,
        segment_bytes: cfg.limits.segment_bytes,
        cache_bytes: LOG_CACHE_BYTES,
        snapshot_bytes: cfg.limits.snapshot_bytes,
        metrics,
        blocking: env.blocking.holding(&lock),
        disk_space: disk_space.clone(),
    };
    let wal = Wal::open(config, state.root.applied)?;
    // The parent directory, too, contains a new name if the member is new.
    for directory in layout.root.ancestors().take(2).filter(|path| !path.as_os_str().is_empty()) {
        disk.sync_dir(directory).map_err(OpenError::io("sync", directory))?;
    }
    Ok(Files { lock, disk_space, member, known_peers, snapshots, state, values, wal })
}
