//! Metrics of the store: our own names, and etcd's where existing dashboards use them.

use std::sync::Arc;

use prometheus::{
    Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    exponential_buckets,
};

/// All metrics of a store.
pub(crate) struct Metrics {
    /// Time from proposal to apply, as seen by the caller.
    pub commit: Histogram,
    /// Duration of one fsync of the log.
    pub fsync: Histogram,
    /// Time to apply one batch of entries.
    pub apply: Histogram,
    /// Duration of one ReadIndex round.
    pub read_index: Histogram,
    /// Time to write a snapshot.
    pub snapshot: Histogram,
    /// Number of proposals in one log entry.
    pub batch: Histogram,
    pub leader_changes: IntCounter,
    pub has_leader: IntGauge,
    pub is_leader: IntGauge,
    pub is_quiescent: IntGauge,
    pub proposals: IntCounterVec,
    pub proposals_pending: IntGauge,
    pub proposals_committed: IntGauge,
    pub proposals_applied: IntGauge,
    pub revision: IntGauge,
    pub objects: IntGauge,
    pub bytes: IntGauge,
    pub max_bytes: IntGauge,
    pub history_bytes: IntGauge,
    pub history_revisions: IntGauge,
    pub history_seconds: IntGauge,
    pub sizes: Sizes,
    pub watches: WatchMetrics,
    pub log_bytes: IntGauge,
    pub log_written: IntCounter,
    pub peer_sent: IntCounter,
    pub peer_received: IntCounter,
}

impl Metrics {
    /// Creates and registers all metrics.
    pub(crate) fn new(registry: &Registry) -> Result<Arc<Metrics>, prometheus::Error> {
        let make = Maker(registry);
        let seconds = |first: f64| exponential_buckets(first, 2.0, 16);
        Ok(Arc::new(Metrics {
            commit: make.histogram(
                "trireme_store_commit_duration_seconds",
                "Time from proposal to apply",
                seconds(0.0001)?,
            )?,
            fsync: make.histogram(
                "etcd_disk_wal_fsync_duration_seconds",
                "Duration of one fsync of the log",
                seconds(0.0001)?,
            )?,
            apply: make.histogram(
                "trireme_store_apply_duration_seconds",
                "Time to apply one batch of entries",
                seconds(0.00001)?,
            )?,
            read_index: make.histogram(
                "trireme_store_read_index_duration_seconds",
                "Duration of one ReadIndex round",
                seconds(0.0001)?,
            )?,
            snapshot: make.histogram(
                "trireme_store_snapshot_duration_seconds",
                "Time to write a snapshot",
                seconds(0.001)?,
            )?,
            batch: make.histogram(
                "trireme_store_batch_proposals",
                "Number of proposals in one log entry",
                exponential_buckets(1.0, 2.0, 11)?,
            )?,
            leader_changes: make.counter("etcd_server_leader_changes_seen_total", "Leader changes seen")?,
            has_leader: make.gauge("etcd_server_has_leader", "1 when a leader is known")?,
            is_leader: make.gauge("etcd_server_is_leader", "1 when this member leads")?,
            is_quiescent: make.gauge("trireme_store_quiescent", "1 while this member is quiescent")?,
            proposals: make.counters("trireme_store_proposals_total", "Proposals by result", "result")?,
            proposals_pending: make.gauge("etcd_server_proposals_pending", "Pending proposals")?,
            proposals_committed: make
                .gauge("etcd_server_proposals_committed_total", "Last committed log index")?,
            proposals_applied: make.gauge("etcd_server_proposals_applied_total", "Last applied log index")?,
            revision: make.gauge("trireme_store_revision", "Newest revision on this member")?,
            objects: make.gauge("trireme_store_objects", "Number of objects")?,
            bytes: make.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Bytes of all objects")?,
            max_bytes: make.gauge(
                "etcd_server_quota_backend_bytes",
                "Limit of this member for the bytes of all objects",
            )?,
            history_bytes: make
                .gauge("trireme_store_history_bytes", "Bytes referenced only by the history")?,
            history_revisions: make
                .gauge("trireme_store_history_revisions", "Number of revisions in the history")?,
            history_seconds: make
                .gauge("trireme_store_history_seconds", "Time since the oldest change in the history")?,
            sizes: Sizes::new(&make)?,
            watches: WatchMetrics::new(&make)?,
            log_bytes: make.gauge("trireme_store_log_bytes", "Bytes of the log on disk")?,
            log_written: make.counter("trireme_store_log_written_bytes_total", "Bytes written to the log")?,
            peer_sent: make.counter("etcd_network_peer_sent_bytes_total", "Bytes sent to peers")?,
            peer_received: make
                .counter("etcd_network_peer_received_bytes_total", "Bytes received from peers")?,
        }))
    }
}

/// Metrics of watches.
pub(crate) struct WatchMetrics {
    pub open: IntGauge,
    pub lagged: IntCounter,
    pub ended: IntCounterVec,
    pub queues_dropped: IntCounterVec,
    pub bytes: IntGauge,
    pub events: IntCounter,
}

impl WatchMetrics {
    fn new(make: &Maker<'_>) -> Result<WatchMetrics, prometheus::Error> {
        Ok(WatchMetrics {
            open: make.gauge("trireme_store_watchers", "Open watches")?,
            lagged: make.counter(
                "trireme_store_watchers_lagged_total",
                "Watches ended because the watcher was too slow",
            )?,
            ended: make.counters("trireme_store_watches_ended_total", "Watches ended by the store", "reason")?,
            queues_dropped: make.counters(
                "trireme_store_watch_queues_dropped_total",
                "Queues of slow watchers dropped because a memory limit was reached; these continue from the history",
                "limit",
            )?,
            bytes: make.gauge(
                "trireme_store_watch_bytes",
                "Bytes of the events that watchers have not yet read, with their encodings",
            )?,
            events: make.counter("trireme_store_watch_events_total", "Events put into watch queues")?,
        })
    }
}

/// Numbers and sizes.
pub(crate) struct Sizes {
    pub voters: IntGauge,
    pub learners: IntGauge,
    /// By kind: the first two segments of a key.
    pub kind_bytes: IntGaugeVec,
    pub kind_objects: IntGaugeVec,
    pub snapshot_bytes: IntGauge,
    pub snapshot_written_bytes: IntCounter,
    pub value_files_bytes: IntGauge,
    pub disk_free: IntGauge,
    pub disk_low: IntGauge,
    pub state_differs: IntGauge,
}

impl Sizes {
    fn new(make: &Maker<'_>) -> Result<Sizes, prometheus::Error> {
        Ok(Sizes {
            disk_free: make.gauge("trireme_store_disk_free_bytes", "Free disk space at the last check")?,
            disk_low: make.gauge(
                "trireme_store_disk_low",
                "1 while the disk is nearly full and writes that grow the store are refused",
            )?,
            state_differs: make.gauge(
                "trireme_store_state_differs",
                "1 if this member has other objects than the majority, or no majority has the same objects",
            )?,
            kind_bytes: make.gauges("trireme_store_kind_bytes", "Bytes of all objects of a kind", "kind")?,
            kind_objects: make.gauges("trireme_store_kind_objects", "Number of objects of a kind", "kind")?,
            voters: make.gauge("trireme_store_voters", "Number of voters")?,
            learners: make.gauge("trireme_store_learners", "Number of learners")?,
            snapshot_bytes: make.gauge("trireme_store_snapshot_bytes", "Bytes of the snapshot on disk")?,
            snapshot_written_bytes: make
                .counter("trireme_store_snapshot_written_bytes_total", "Bytes written for snapshots")?,
            value_files_bytes: make.gauge(
                "trireme_store_value_files_bytes",
                "Bytes of the temporary files with values that are not in memory",
            )?,
        })
    }
}

struct Maker<'a>(&'a Registry);

impl Maker<'_> {
    fn histogram(&self, name: &str, help: &str, buckets: Vec<f64>) -> Result<Histogram, prometheus::Error> {
        let made = Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets))?;
        self.0.register(Box::new(made.clone()))?;
        Ok(made)
    }

    fn counter(&self, name: &str, help: &str) -> Result<IntCounter, prometheus::Error> {
        let made = IntCounter::new(name, help)?;
        self.0.register(Box::new(made.clone()))?;
        Ok(made)
    }

    fn counters(&self, name: &str, help: &str, label: &str) -> Result<IntCounterVec, prometheus::Error> {
        let made = IntCounterVec::new(Opts::new(name, help), &[label])?;
        self.0.register(Box::new(made.clone()))?;
        Ok(made)
    }

    fn gauges(&self, name: &str, help: &str, label: &str) -> Result<IntGaugeVec, prometheus::Error> {
        let made = IntGaugeVec::new(Opts::new(name, help), &[label])?;
        self.0.register(Box::new(made.clone()))?;
        Ok(made)
    }

    fn gauge(&self, name: &str, help: &str) -> Result<IntGauge, prometheus::Error> {
        let made = IntGauge::new(name, help)?;
        self.0.register(Box::new(made.clone()))?;
        Ok(made)
    }
}
