//! Replicated state machine: implements openraft's storage trait with the state and its snapshots, and publishes each
//! new state before the callers of its proposals are notified. `kind_metrics.rs` counts objects by kind.

pub(crate) mod consensus;
mod kind_metrics;
pub(crate) mod pending;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};

pub(crate) use self::kind_metrics::KindMetrics;
use crate::common::member::MemberId;
use crate::common::metrics::Metrics;
use crate::common::version::Version;
use crate::disk::blocking::BlockingExecutor;
use crate::disk::disk_space;
use crate::files::snapshot::{self, SnapshotFile, SnapshotFiles};
use crate::files::value_files::ValueMover;
use crate::raft::{Entry, LeaderId, LogId, Membership, SnapshotMeta, StoredMembership, Ticket, Types};
use crate::sabotage::{self, Sabotage};
use crate::state::{ChangedKeys, ComparisonPoints, HistoryLimits, Outcome, Published, Root, Session, State};
use pending::PendingProposals;

/// Entries applied before their state is published.
const PUBLISH_ENTRIES: usize = 64;

type Snapshot = openraft::Snapshot<LeaderId, Membership, SnapshotFile>;

/// State machine of this member.
pub(crate) struct StateMachine {
    pub id: MemberId,
    /// Newest cluster version that this member supports.
    pub version: Version,
    pub boot: u64,
    pub state: State,
    pub history: HistoryLimits,
    /// See [`crate::Limits`].
    pub incremental_snapshot_bytes: u64,
    pub values: ValueMover,
    pub published: Arc<Published>,
    pub pending: Arc<PendingProposals>,
    pub files: Arc<SnapshotFiles>,
    pub kind_metrics: KindMetrics,
    pub metrics: Arc<Metrics>,
    pub blocking: BlockingExecutor,
    pub comparison: ComparisonPoints,
}

impl StateMachine {
    /// Publishes the state, and then settles the applied proposals.
    pub(crate) fn publish(&mut self, applied: &mut Vec<(Ticket, Outcome)>) {
        self.kind_metrics.update(&self.state.root);
        self.values.select_from_changes(&self.state.root);
        self.state.trim_history(&self.history);
        self.published.publish(&self.state.root);
        let root = &self.state.root;
        self.metrics.revision.set(root.revision as i64);
        self.metrics.objects.set(root.objects.len() as i64);
        self.metrics.bytes.set(root.bytes as i64);
        self.metrics.history_bytes.set(root.history_bytes as i64);
        self.metrics.history_revisions.set((root.revision - root.oldest_revision) as i64);
        let oldest_ms = root.history.front().map_or(root.clock_ms, |change| change.at_ms);
        self.metrics.history_seconds.set((root.clock_ms.saturating_sub(oldest_ms) / 1000) as i64);
        self.metrics.proposals_applied.set(root.applied_index() as i64);
        self.pending.complete(applied.drain(..));
    }

    /// Checks that this release may serve the state.
    fn check_version(&self) -> io::Result<()> {
        let found = self.state.root.cluster_version();
        let supported = self.version;
        if found <= supported {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the cluster has version {found}, this release supports versions up to {supported}: start release {found} \
             or a newer one on this server"
        )))
    }

    fn apply_entry(&mut self, entry: &Entry, applied: &mut Vec<(Ticket, Outcome)>) -> io::Result<()> {
        let id = self.id;
        let boot = self.boot;
        if sabotage::is(Sabotage::EntrySkipped) && id == 2 && entry.log_id.index.is_multiple_of(64) {
            self.state.root.applied = Some(entry.log_id);
            return Ok(());
        }
        let before_ms = self.state.root.clock_ms;
        self.state.apply_entry(entry, boot, |ticket, outcome| {
            if ticket.member == id && ticket.boot == boot {
                applied.push((ticket, outcome));
            }
        })?;
        self.comparison.offer(before_ms, &self.state.root);
        Ok(())
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.state.root.applied, self.state.root.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let started = Instant::now();
        let mut applied = Vec::new();
        let mut responders = Vec::new();
        let mut unpublished = 0;
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            self.apply_entry(&entry, &mut applied)?;
            responders.extend(responder);
            unpublished += 1;
            if unpublished >= PUBLISH_ENTRIES {
                self.publish(&mut applied);
                responders.drain(..).for_each(|responder| responder.send(()));
                unpublished = 0;
                self.values.move_selected(&self.state.root, &self.blocking).await;
            }
        }
        self.check_version()?;
        self.publish(&mut applied);
        responders.into_iter().for_each(|responder| responder.send(()));
        self.metrics.apply.observe(started.elapsed().as_secs_f64());
        self.values.move_selected(&self.state.root, &self.blocking).await;
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let root = self.published.root();
        let is_incremental = self.files.next_is_incremental(&root, self.incremental_snapshot_bytes);
        let next = is_incremental.then(|| ChangedKeys::since(root.oldest_revision));
        SnapshotBuilder {
            root,
            is_incremental,
            changed_keys: std::mem::replace(&mut self.state.changed_keys, next),
            sessions: self.state.sessions.clone(),
            files: self.files.clone(),
            metrics: self.metrics.clone(),
            blocking: self.blocking.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        tracing::info!(last = ?meta.last_log_id, "installing a snapshot");
        let files = self.files.clone();
        let mut values = self.values.for_new_state();
        let read = move || -> io::Result<(State, ValueMover, SnapshotFile)> {
            let state = snapshot::read(&mut io::BufReader::new(snapshot.reader()), Some(&mut values))?;
            Ok((state, values, snapshot))
        };
        let (state, values, snapshot) = self.blocking.run(read).await??;
        let installed = meta.clone();
        self.blocking.run(move || files.install(&installed, &snapshot)).await??;
        (self.state, self.values) = (state, values);
        self.check_version()?;
        self.kind_metrics.recount(&self.state.root);
        self.publish(&mut Vec::new());
        let session = self.state.sessions.get(&self.id).filter(|s| s.boot == self.boot);
        self.pending.complete_by_snapshot(session);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.files.current().map(|(meta, snapshot)| openraft::Snapshot { meta, snapshot }))
    }
}

/// Writes one state to a snapshot file, concurrently with the state machine.
pub(crate) struct SnapshotBuilder {
    root: Arc<Root>,
    is_incremental: bool,
    changed_keys: Option<ChangedKeys>,
    sessions: BTreeMap<MemberId, Session>,
    files: Arc<SnapshotFiles>,
    metrics: Arc<Metrics>,
    blocking: BlockingExecutor,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let started = Instant::now();
        let root = self.root.clone();
        let sessions = self.sessions.clone();
        let files = self.files.clone();
        let meta = SnapshotMeta { last_log_id: root.applied, last_membership: root.membership.clone() };
        let written_meta = meta.clone();
        let is_incremental = self.is_incremental;
        let changed_keys = self.changed_keys.take();
        let write = move || match is_incremental {
            true => files.write_incremental(&root, &sessions, &written_meta, changed_keys),
            false => {
                let snapshot = files.write(&root, &sessions, &written_meta)?;
                snapshot.file.len().map(|len| (snapshot, len))
            }
        };
        let (snapshot, written_bytes) = match self.blocking.run(write).await? {
            Ok(written) => written,
            Err(error) if disk_space::is_full(&error) => {
                // The log is not compacted; the member continues nevertheless. openraft ignores the older snapshot,
                // or an empty one.
                tracing::error!(%error, "not enough disk space for a new snapshot");
                let empty = || (SnapshotMeta::default(), SnapshotFile::none());
                let (meta, snapshot) = self.files.current().unwrap_or_else(empty);
                return Ok(openraft::Snapshot { meta, snapshot });
            }
            Err(error) => return Err(error),
        };
        self.metrics.sizes.snapshot_bytes.set(snapshot.file.len()? as i64);
        self.metrics.sizes.snapshot_written_bytes.inc_by(written_bytes);
        self.metrics.snapshot.observe(started.elapsed().as_secs_f64());
        Ok(openraft::Snapshot { meta, snapshot })
    }
}
