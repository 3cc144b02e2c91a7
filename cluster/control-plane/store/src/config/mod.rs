//! Configuration of a store, with all limits.

mod memory;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::common::member::MemberId;

/// Settings for [`crate::Store::open`].
#[derive(Clone)]
pub struct StoreConfig {
    /// Id of this member; never reused for another one.
    pub id: MemberId,
    /// Release of this program, such as `0.2.0+3f2c1a9`: shown to users, and it limits the [`crate::Version`] of the
    /// cluster.
    pub release: String,
    /// A passive member votes and stores, but leads only until an active one has its log.
    pub is_passive: bool,
    /// Directory for the log and the snapshots; created if missing.
    pub data_dir: PathBuf,
    /// Address on which to listen for peers.
    pub peer_listen: SocketAddr,
    /// Address (host:port) advertised to peers.
    pub peer_advertise: String,
    /// Must require and verify client certificates.
    pub tls_server: Arc<rustls::ServerConfig>,
    /// Must present this member's certificate.
    pub tls_client: Arc<rustls::ClientConfig>,
    /// Server name that every peer's certificate contains.
    pub peer_server_name: String,
    /// Timeouts and intervals.
    pub timings: Timings,
    /// Size and count limits.
    pub limits: Limits,
    /// Retention of old revisions: reads and watches can start from them.
    pub history: Duration,
    /// Registry for the metrics.
    pub registry: prometheus::Registry,
}

/// Timeouts and intervals of the consensus.
#[derive(Debug, Clone)]
pub struct Timings {
    /// Heartbeat interval of the leader.
    pub heartbeat: Duration,
    /// Heartbeat interval while all members are healthy and there are few writes. `None` keeps the whole cluster from
    /// becoming [quiescent](crate::Store::quiescent).
    pub quiescent_heartbeat: Option<Duration>,
    /// Minimum election timeout.
    pub election_min: Duration,
    /// Maximum election timeout.
    pub election_max: Duration,
    /// Longest time for a request between members and its response, with an fsync, at which the cluster still works.
    pub round_trip: Duration,
    /// Timeout of a write; if its outcome is not certain then, the result is `Unknown`.
    pub write: Duration,
    /// Timeout for confirming a read; also the longest wait for a leader.
    pub read: Duration,
    /// Longest wait of one call of [`crate::Store::add_member`] for the new member to catch up.
    pub catch_up: Duration,
    /// Interval of progress notices on a watch without events.
    pub progress: Duration,
    /// Interval at which the members compare their objects; the same for all.
    pub state_comparison: Duration,
    /// Time for which all members must run a newer release before the cluster version is raised. Until then, a failed upgrade
    /// can go back without the help of the new release.
    pub version_raise: Duration,
}

impl Timings {
    /// Returns the time within which a live member answers a heartbeat: the one in flight, and then the next.
    pub(crate) fn response(&self) -> Duration {
        self.election_max.max(self.round_trip * 2)
    }

    /// Returns the number of heartbeats in `time`.
    pub(crate) fn heartbeats_in(&self, time: Duration) -> u32 {
        (time.as_millis() / self.heartbeat.as_millis().max(1)) as u32
    }
}

impl Default for Timings {
    fn default() -> Self {
        Timings {
            heartbeat: Duration::from_millis(100),
            quiescent_heartbeat: Some(Duration::from_secs(1)),
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(600),
            round_trip: Duration::from_millis(500),
            write: Duration::from_secs(5),
            read: Duration::from_secs(3),
            catch_up: Duration::from_secs(30),
            progress: Duration::from_secs(1),
            state_comparison: Duration::from_hours(1),
            version_raise: Duration::from_mins(10),
        }
    }
}

/// Limits; exceeding one gives an error that names it.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Maximum size of one object's value, in bytes.
    pub object_bytes: usize,
    /// Maximum size of all values of a transaction, in bytes.
    pub txn_bytes: usize,
    /// Maximum number of operations and preconditions in a transaction.
    pub txn_ops: usize,
    /// Maximum length of a key, in bytes.
    pub key_bytes: usize,
    /// Total size of all objects, in bytes, above which writes that grow the store are refused.
    pub total_bytes: u64,
    /// Total size of all objects, in bytes, above which new values are kept on the disk instead of in memory.
    pub objects_in_memory: u64,
    /// Size in bytes up to which the values that only the history references stay in memory. Up to the same size of all
    /// objects, their unused values stay, too.
    pub unused_in_memory: u64,
    /// Key prefixes below which small writes are accepted even above that size, and on nearly full disks: leases and registered servers.
    /// Without them no component could delete objects to free space.
    pub vital: &'static [&'static str],
    /// Maximum number of proposals that wait for the log.
    pub proposals_waiting: usize,
    /// Maximum number of events queued for one watcher; a slower one continues from the history.
    pub watch_backlog: usize,
    /// Maximum size of the objects in these events, in bytes.
    pub watcher_bytes: u64,
    /// Maximum size of the events queued for all watchers, in bytes. Events for several watchers count once. Beyond
    /// it, the watchers with the largest queues continue from the history.
    pub watchers_bytes: u64,
    /// Maximum number of events retained for watchers that resume, whatever the length of the history.
    pub history_events: usize,
    /// Maximum size, in bytes, of values that only the history references.
    pub history_bytes: u64,
    /// Maximum number of log entries in one request to a follower.
    pub append_entries: u64,
    /// Size of one log segment, in bytes.
    pub segment_bytes: u64,
    /// Size of the ballast, in bytes: disk space that is reserved, and freed when the disk is full, so that the
    /// member can still apply deletes and restart. At most a tenth of the disk. If less than this is free, the
    /// disk is nearly full.
    pub ballast_bytes: u64,
    /// Number of log entries after which a snapshot is made, whatever their size: limits the index of the log.
    pub snapshot_entries: u64,
    /// Size of the log, in bytes, after which a snapshot is made; half the size of all objects if that is more. A long
    /// history adds up to this size again.
    pub snapshot_bytes: u64,
    /// Total size of all objects, in bytes, from which a snapshot writes only those that have changed. Smaller stores
    /// keep the format that all releases read.
    pub incremental_snapshot_bytes: u64,
    /// Log entries retained before a snapshot, for members that are slightly behind.
    pub snapshot_trail: u64,
    /// Size of the newest log entries, in bytes, that are retained whether or not a snapshot contains them: a member that
    /// restarts, or has installed a snapshot, catches up from them.
    pub retained_log_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            object_bytes: 3 << 19,
            txn_bytes: 8 << 20,
            txn_ops: 1024,
            key_bytes: 2048,
            total_bytes: 8 << 30,
            objects_in_memory: 1 << 30,
            unused_in_memory: 256 << 20,
            vital: &[],
            proposals_waiting: 16_384,
            watch_backlog: 16_384,
            watcher_bytes: 16 << 20,
            watchers_bytes: 128 << 20,
            history_events: 200_000,
            history_bytes: 256 << 20,
            append_entries: 64,
            segment_bytes: 32 << 20,
            ballast_bytes: 32 << 20,
            snapshot_entries: 2_000_000,
            snapshot_bytes: 128 << 20,
            incremental_snapshot_bytes: 1 << 30,
            snapshot_trail: 1_000,
            retained_log_bytes: 128 << 20,
        }
    }
}

impl Limits {
    /// Returns the defaults, with the total size of objects limited by the memory of this process. The lowest
    /// limit of all connected members applies.
    #[must_use]
    pub fn of_this_machine() -> Limits {
        let limits = Limits::default();
        let usable = memory::usable(Path::new("/"));
        let total_bytes = usable.map_or(limits.total_bytes, |bytes| memory::share(bytes, limits.total_bytes));
        let objects_in_memory = usable.map_or(limits.objects_in_memory, memory::share_of_values);
        let unused_in_memory = limits.unused_in_memory.min(objects_in_memory);
        Limits { total_bytes, objects_in_memory, unused_in_memory, ..limits }
    }
}

/// Default retention of old revisions.
pub const DEFAULT_HISTORY: Duration = Duration::from_secs(300);
