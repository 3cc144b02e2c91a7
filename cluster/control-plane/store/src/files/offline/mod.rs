//! Operations on files while no member uses them: verifying a snapshot, and creating a cluster from one, from the
//! objects of another store, or from the remains of a cluster that lost its quorum.
//!
//! The new cluster has one member, with a new id and data directory: members of the old cluster can neither reach
//! it nor connect to it, and so cannot damage it later. Only `rewind` keeps the members, for copies of a whole cluster.

mod read_only;
pub mod rewind;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::vote::RaftLeaderId;

use self::read_only::ReadOnlyDisk;
pub use self::rewind::rewind;
use crate::common::member::MemberId;
use crate::common::metrics::Metrics;
use crate::config::Limits;
use crate::disk::blocking::BlockingExecutor;
use crate::disk::disk_space::DiskSpaceMonitor;
use crate::disk::{Disk, HostDisk, Layout};
use crate::error::OpenError;
use crate::files::member_file::MemberFile;
use crate::files::snapshot::{self, SnapshotFiles};
use crate::files::value_files::ValueMover;
use crate::files::wal::{self, OfflineLog, WalConfig};
use crate::object::{Head, Object, Pairs, Put, Revision, expiry, spliced};
use crate::raft::{LeaderId, LogId, Membership, Peer, StoredMembership, Vote};
use crate::sabotage::{self, Sabotage};
use crate::state::State;
use crate::state::view::View;

/// Number of revisions that a restored cluster skips if the clock is behind.
pub const MIN_SKIPPED_REVISIONS: Revision = 1_000_000_000;
/// Revisions per millisecond of the clock: a restored cluster continues at the microseconds since the Unix epoch. No cluster
/// writes that fast, so its revision stays below the clock. That stays below 2^53, up to which JavaScript counts, until 2255.
const REVISIONS_PER_MS: Revision = 1_000;

/// Extension of the new directory while a cluster is recovered.
const RECOVERED: &str = "recovered";

/// Summary of a snapshot's contents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotSummary {
    /// Newest revision.
    pub revision: Revision,
    /// Oldest revision of its history.
    pub oldest: Revision,
    /// Number of objects.
    pub objects: u64,
    /// Size of all objects in bytes.
    pub bytes: u64,
    /// Cluster time at which it was made, in milliseconds since the Unix epoch; 0 before any write.
    pub made_ms: u64,
    /// Voters of the cluster.
    pub voters: Vec<MemberId>,
}

/// Reads a snapshot and verifies all checksums; blocking.
///
/// # Errors
/// The file cannot be read, is damaged or incomplete.
pub fn verify(file: &Path) -> Result<SnapshotSummary, OpenError> {
    load_with_scratch_files(file).map(|state| summary(&state))
}

/// Returns the objects of a snapshot; blocking.
///
/// # Errors
/// As [`verify`].
pub fn read(file: &Path) -> Result<View, OpenError> {
    Ok(load_with_scratch_files(file)?.root.view())
}

fn load_with_scratch_files(file: &Path) -> Result<State, OpenError> {
    // `file` may be a pipe, and /tmp is often in memory.
    let scratch = std::env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from);
    load(file, open(file)?, ValueMover::offline(Arc::new(HostDisk), &scratch))
}

fn open(file: &Path) -> Result<std::fs::File, OpenError> {
    std::fs::File::open(file).map_err(OpenError::io("open", file))
}

fn load(file: &Path, opened: impl io::Read, mut values: ValueMover) -> Result<State, OpenError> {
    let mut reader = io::BufReader::with_capacity(1 << 20, opened);
    let damaged = |problem: String| OpenError::Unusable { path: file.to_owned(), problem };
    let state = snapshot::read(&mut reader, Some(&mut values)).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => damaged("the file is truncated".to_owned()),
        _ => damaged(error.to_string()),
    })?;
    match io::copy(&mut reader, &mut io::sink()) {
        Ok(0) => Ok(state),
        Ok(more) => Err(damaged(format!("{more} bytes follow its end"))),
        Err(error) => Err(OpenError::io("read", file)(error)),
    }
}

fn summary(state: &State) -> SnapshotSummary {
    let root = &state.root;
    SnapshotSummary {
        revision: root.revision,
        oldest: root.oldest_revision,
        objects: root.objects.len() as u64,
        bytes: root.bytes,
        made_ms: root.clock_ms,
        voters: root.membership.voter_ids().collect(),
    }
}

/// Returns the revision from which a cluster continues that is restored from a state at `revision`, made at `made_ms`.
///
/// It depends on the clock and not on the state, which knows nothing of later writes and of other restores.
#[must_use]
pub fn restored_revision(revision: Revision, made_ms: u64, now_ms: u64) -> Revision {
    let by_clock = now_ms.saturating_mul(REVISIONS_PER_MS);
    let is_clock_behind = now_ms < made_ms || by_clock <= revision;
    if is_clock_behind { by_clock.max(revision.saturating_add(MIN_SKIPPED_REVISIONS)) } else { by_clock }
}

/// Creates a cluster of one member, `id`, with the objects of a snapshot, in a store directory that must not
/// exist. Its revision is [`restored_revision`] and its history removed: a client that saw a later state of the old
/// cluster gets an error that its revision is no longer available, and lists again. Blocking.
///
/// # Errors
/// The snapshot cannot be used, or the directory exists or cannot be written.
pub fn restore(file: &Path, into: &Path, id: MemberId, now_ms: u64) -> Result<SnapshotSummary, OpenError> {
    restore_on(Arc::new(HostDisk), file, &mut open(file)?, into, id, now_ms)
}

/// As [`restore`], on another disk than the host's. `content` is that of `file`.
///
/// # Errors
/// As [`restore`].
pub fn restore_on(
    disk: Arc<dyn Disk>,
    file: &Path,
    content: &mut dyn io::Read,
    into: &Path,
    id: MemberId,
    now_ms: u64,
) -> Result<SnapshotSummary, OpenError> {
    let mut state = load(file, content, ValueMover::offline(disk.clone(), parent(into)))?;
    let revision = restored_revision(state.root.revision, state.root.clock_ms, now_ms);
    state.reset_history(revision);
    create_cluster(disk, into, id, state, None)
}

/// Object of another store, with its revisions there.
pub struct ImportedObject {
    /// Key, value and indexes.
    pub put: Put,
    /// Revision of its last change.
    pub revision: Revision,
    /// Revision that created it.
    pub create_revision: Revision,
}

/// Creates a cluster of one member, `id`, with the objects of another store, in a store directory that must not exist.
/// `revision` is the newest one of that store, which changed until `made_ms`. The cluster continues from
/// [`restored_revision`] as after [`restore`]. Blocking.
///
/// # Errors
/// The directory exists or cannot be written.
pub fn import(
    objects: impl Iterator<Item = ImportedObject>,
    revision: Revision,
    made_ms: u64,
    into: &Path,
    id: MemberId,
    now_ms: u64,
) -> Result<SnapshotSummary, OpenError> {
    let mut state = State::default();
    state.root.clock_ms = now_ms;
    for ImportedObject { put, revision, create_revision } in objects {
        let (value, splice) = match put.splice_at {
            Some(at) => {
                let (head, tail) = put.value.split_at(at as usize);
                let (value, range) = spliced(head, tail, revision);
                (value, Some(range))
            }
            None => (put.value.as_ref().into(), None),
        };
        let expires_ms = put.ttl.map(|ttl| expiry(now_ms, ttl.as_millis() as u64));
        let head = Head { key: put.key.into(), revision, create_revision, expires_ms };
        let pairs =
            |list: &[(String, String)]| Pairs::new(list.iter().map(|(k, v)| (k.as_str(), v.as_str())));
        let labels = pairs(&put.labels);
        let fields = pairs(&put.fields);
        state.load_object(Arc::new(Object { head, value, labels, fields, splice }));
    }
    state.reset_history(restored_revision(revision, made_ms, now_ms));
    create_cluster(Arc::new(HostDisk), into, id, state, None)
}

/// Writes the directory of a cluster's only member, under a temporary name first.
fn create_cluster(
    disk: Arc<dyn Disk>,
    into: &Path,
    id: MemberId,
    mut state: State,
    vote: Option<Vote>,
) -> Result<SnapshotSummary, OpenError> {
    if exists(disk.as_ref(), into)? {
        let problem = "it exists already: give the path of a new directory".to_owned();
        return Err(OpenError::Unusable { path: into.to_owned(), problem });
    }
    let temporary = into.with_extension("founding");
    disk.remove_dir(&temporary).map_err(OpenError::io("remove", &temporary))?;
    let layout = Layout { root: temporary.clone() };
    disk.create_dir(&temporary).map_err(OpenError::io("create", &temporary))?;
    let member = MemberFile::new(id).write(disk.as_ref(), &layout)?;
    // A later term than any in the old cluster, so that the entry is never mistaken for a part of the old log.
    let last = state.root.applied;
    let last_term = last.map(|id| id.leader_id.term).max(vote.map(|vote| vote.leader_id.term));
    let leader = LeaderId::new(last_term.unwrap_or(0) + 1, id);
    let log_id = LogId::new(leader, last.map_or(1, |id| id.index + 1));
    // The member corrects the address as soon as it leads.
    let node = Peer { addr: String::new(), directory_id: member.directory_id };
    let membership = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, node)]));
    let membership = membership.map_err(|error| OpenError::Raft { problem: error.to_string() })?;
    state.root.applied = Some(log_id);
    state.root.membership = StoredMembership::new(Some(log_id), membership);
    state.sessions.clear();
    let config = wal_config(disk.clone(), &layout, id)?;
    let (files, _) = SnapshotFiles::open(disk.clone(), layout.snapshots(), config.disk_space.clone(), None)?;
    files.save(&state).map_err(OpenError::io("write a snapshot to", &layout.snapshots()))?;
    wal::create(config, Vote::new(leader.term, id), log_id)?;
    disk.sync_dir(&temporary).map_err(OpenError::io("sync", &temporary))?;
    rename_dir(disk.as_ref(), &temporary, into)?;
    Ok(summary(&state))
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn exists(disk: &dyn Disk, path: &Path) -> Result<bool, OpenError> {
    match disk.list(parent(path)) {
        Ok(names) => Ok(names.iter().any(|name| path.ends_with(name))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(OpenError::io("list", parent(path))(error)),
    }
}

/// Renames a directory, so that the new name survives a power failure.
fn rename_dir(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), OpenError> {
    disk.rename(from, to).map_err(OpenError::io("rename", from))?;
    if sabotage::is(Sabotage::NewDirectoryNotSynced) {
        return Ok(());
    }
    disk.sync_dir(parent(to)).map_err(OpenError::io("sync", parent(to)))
}

fn wal_config(disk: Arc<dyn Disk>, layout: &Layout, member: MemberId) -> Result<WalConfig, OpenError> {
    let registry = prometheus::Registry::new();
    let metrics = Metrics::new(&registry).map_err(|e| OpenError::Config { problem: e.to_string() })?;
    let limits = Limits::default();
    // The ballast is created when the member starts.
    let disk_space = DiskSpaceMonitor::open(disk.clone(), layout.root.clone(), 0, metrics.clone());
    Ok(WalConfig {
        disk,
        disk_space,
        dir: layout.wal(),
        member,
        segment_bytes: limits.segment_bytes,
        cache_bytes: 0,
        snapshot_bytes: u64::MAX,
        metrics,
        blocking: BlockingExecutor::default(),
    })
}

/// Locks the store directory of a stopped member.
fn lock_directory(disk: &dyn Disk, layout: &Layout) -> Result<Box<dyn Send + Sync>, OpenError> {
    if !exists(disk, &layout.member())? {
        let problem = "not the data directory of a member".to_owned();
        return Err(OpenError::Unusable { path: layout.root.clone(), problem });
    }
    let lock = disk.lock(&layout.lock()).map_err(OpenError::io("lock", &layout.root))?;
    lock.ok_or(OpenError::Locked { path: layout.lock() })
}

/// Contents of one member's store directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    /// Store directory.
    pub path: PathBuf,
    /// Member that the directory belongs to.
    pub id: MemberId,
    /// Term of the last log entry; 0 if there is none.
    pub term: u64,
    /// Index of the last log entry.
    pub last: u64,
    /// Index up to which the member had learned that the log is committed.
    pub committed: u64,
    /// Voters in the member's last known configuration: one set, or two during a joint configuration. Every write
    /// needs a majority of each.
    pub voters: Vec<BTreeSet<MemberId>>,
}

/// Store directory opened for inspection; no member can use it meanwhile.
pub struct StoppedReplica {
    /// Contents of the directory.
    pub replica: Replica,
    disk: Arc<dyn Disk>,
    state: State,
    values: ValueMover,
    log: OfflineLog,
    _lock: Box<dyn Send + Sync>,
}

/// Returns the new directory of an interrupted recovery: the old directory was renamed, the new one was not.
#[must_use]
pub fn interrupted_recovery(dir: &Path) -> Option<PathBuf> {
    let recovered = dir.with_extension(RECOVERED);
    (!dir.exists() && recovered.exists()).then_some(recovered)
}

/// Reads a member's store directory without changing it; blocking. Completes a recovery that was interrupted.
///
/// # Errors
/// The directory is in use, damaged, or not a store directory.
pub fn inspect(dir: &Path) -> Result<StoppedReplica, OpenError> {
    inspect_on(Arc::new(HostDisk), dir)
}

/// As [`inspect`], on another disk than the host's.
///
/// # Errors
/// As [`inspect`].
pub fn inspect_on(writable: Arc<dyn Disk>, dir: &Path) -> Result<StoppedReplica, OpenError> {
    let recovered = dir.with_extension(RECOVERED);
    let was_interrupted = !exists(writable.as_ref(), dir)? && exists(writable.as_ref(), &recovered)?;
    if was_interrupted && !sabotage::is(Sabotage::RecoveryNotCompleted) {
        rename_dir(writable.as_ref(), &recovered, dir)?;
    }
    let layout = Layout { root: dir.to_owned() };
    let lock = lock_directory(writable.as_ref(), &layout)?;
    let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk(writable.clone()));
    let member = MemberFile::read(disk.as_ref(), &layout)?.ok_or_else(|| OpenError::Damaged {
        path: layout.member(),
        offset: 0,
        problem: "the file is empty".to_owned(),
    })?;
    let config = wal_config(disk.clone(), &layout, member.id)?;
    let mut values = ValueMover::offline(writable.clone(), parent(dir));
    let (_, state) =
        SnapshotFiles::open(disk, layout.snapshots(), config.disk_space.clone(), Some(&mut values))?;
    let log = wal::read(config, state.root.applied)?;
    let last = log.last.max(state.root.applied);
    let replica = Replica {
        path: dir.to_owned(),
        id: member.id,
        term: last.map_or(0, |id| id.leader_id.term),
        last: last.map_or(0, |id| id.index),
        committed: log.committed.max(state.root.applied).map_or(0, |id| id.index),
        voters: log.membership.as_ref().map_or_else(
            || state.root.membership.membership().get_joint_config().clone(),
            |membership| membership.get_joint_config().clone(),
        ),
    };
    Ok(StoppedReplica { replica, disk: writable, state, values, log, _lock: lock })
}

/// Plan for recovering a cluster that lost its quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovery {
    /// Index of the directory with the newest log.
    pub newest: usize,
    /// Voters whose directory was not given.
    pub missing: BTreeSet<MemberId>,
    /// Possible data loss: the missing voters could have acknowledged writes that no given directory has.
    pub may_lose: bool,
}

/// Plans the recovery; `None` if no directory was given or none of them ever had a membership.
///
/// The newest log is the one that would win an election: it has every write whose quorum could have included one
/// of the given directories. Only a quorum of missing voters could have acknowledged more (section 5.4 of the Raft
/// paper).
#[must_use]
pub fn plan(replicas: &[Replica]) -> Option<Recovery> {
    let newest = (0..replicas.len()).max_by_key(|i| (replicas[*i].term, replicas[*i].last))?;
    let voters = &replicas[newest].voters;
    let given: BTreeSet<MemberId> = replicas.iter().map(|replica| replica.id).collect();
    let missing: BTreeSet<MemberId> =
        voters.iter().flatten().copied().filter(|id| !given.contains(id)).collect();
    let without_us = |voters: &BTreeSet<MemberId>| voters.intersection(&missing).count() > voters.len() / 2;
    let may_lose = voters.iter().all(without_us);
    (!voters.is_empty()).then_some(Recovery { newest, missing, may_lose })
}

/// Turns the inspected directory into that of a cluster with the only member `id`. The old contents are kept next
/// to it; returns their path. The revision is [`restored_revision`] and the history removed, as by [`restore`]: even the
/// directories of all voters can be copies from before later writes. Blocking.
///
/// # Errors
/// The log cannot be read or the new directory cannot be written; then nothing has changed.
pub fn recover(
    stopped: StoppedReplica,
    id: MemberId,
    now_ms: u64,
) -> Result<(PathBuf, SnapshotSummary), OpenError> {
    let StoppedReplica { replica, disk, mut state, mut values, log, _lock } = stopped;
    let dir = &replica.path;
    let failed = OpenError::io("read the log of", dir);
    let replayed = log.replay(state.root.applied, |entry| {
        state.apply_entry(&entry, 0, |_, _| {}).map(|()| values.changes_loaded(&state.root))
    });
    replayed.map_err(failed)?;
    state.reset_history(restored_revision(state.root.revision, state.root.clock_ms, now_ms));
    let next = dir.with_extension(RECOVERED);
    disk.remove_dir(&next).map_err(OpenError::io("remove", &next))?;
    let summary = create_cluster(disk.clone(), &next, id, state, log.vote)?;
    let kept = dir.with_extension(format!("before-{id}"));
    rename_dir(disk.as_ref(), dir, &kept)?;
    rename_dir(disk.as_ref(), &next, dir)?;
    Ok((kept, summary))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::value_files::{ValueFiles, ValueLimits};

    /// Index of the newest directory, missing voters, whether writes may be lost.
    type Expected = Option<(usize, Vec<MemberId>, bool)>;

    fn replica(id: MemberId, term: u64, last: u64, voters: &[MemberId]) -> Replica {
        let voters: Vec<BTreeSet<MemberId>> =
            (!voters.is_empty()).then(|| voters.iter().copied().collect()).into_iter().collect();
        Replica { path: format!("{id}").into(), id, term, last, committed: 0, voters }
    }

    fn joint(id: MemberId, old: &[MemberId], new: &[MemberId]) -> Replica {
        let sets = [old, new].map(|set| set.iter().copied().collect());
        Replica { voters: sets.to_vec(), ..replica(id, 2, 9, &[]) }
    }

    #[test]
    fn the_newest_log_is_the_one_that_would_win_an_election() {
        let three = [1, 2, 3];
        let cases: Vec<(&str, Vec<Replica>, Expected)> = vec![
            ("nothing given", vec![], None),
            ("never had a member", vec![replica(1, 0, 0, &[])], None),
            (
                "one of three: the other two may have continued",
                vec![replica(1, 2, 9, &three)],
                Some((0, vec![2, 3], true)),
            ),
            (
                "two of three: every quorum has one of them",
                vec![replica(1, 2, 9, &three), replica(3, 2, 11, &three)],
                Some((1, vec![2], false)),
            ),
            (
                "a later term wins over a longer log",
                vec![replica(1, 2, 900, &three), replica(2, 3, 7, &three)],
                Some((1, vec![3], false)),
            ),
            (
                "two of four: three are needed to acknowledge",
                vec![replica(1, 2, 9, &[1, 2, 3, 4]), replica(2, 2, 8, &[1, 2, 3, 4])],
                Some((0, vec![3, 4], false)),
            ),
            (
                "two of five",
                vec![replica(1, 2, 9, &[1, 2, 3, 4, 5]), replica(2, 2, 8, &[1, 2, 3, 4, 5])],
                Some((0, vec![3, 4, 5], true)),
            ),
            ("a learner alone", vec![replica(9, 2, 9, &[1])], Some((0, vec![1], true))),
            (
                "joint configuration: the missing voters are a majority of both sets",
                vec![joint(3, &[1, 2, 3], &[1, 2, 4]), joint(4, &[1, 2, 3], &[1, 2, 4])],
                Some((1, vec![1, 2], true)),
            ),
            (
                "joint configuration: the missing voters are a majority of one set only",
                vec![joint(1, &[1, 2, 3], &[1, 4, 5]), joint(2, &[1, 2, 3], &[1, 4, 5])],
                Some((1, vec![3, 4, 5], false)),
            ),
            ("the only member", vec![replica(1, 2, 9, &[1])], Some((0, vec![], false))),
        ];
        for (name, replicas, expected) in cases {
            let found = plan(&replicas)
                .map(|plan| (plan.newest, plan.missing.into_iter().collect::<Vec<_>>(), plan.may_lose));
            assert_eq!(found, expected, "{name}");
        }
    }

    #[test]
    fn a_cluster_is_created_from_values_in_files() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(HostDisk);
        let objects = (1..=4000).map(|n| {
            let value = format!("{n:08}").repeat(128).into();
            let put = Put { key: format!("/{n}"), value, splice_at: Some(0), ..Put::default() };
            ImportedObject { put, revision: n, create_revision: n }
        });
        let [original, restored] = ["original", "restored"].map(|name| dir.path().join(name));
        import(objects, 4000, 0, &original, 1, 1).unwrap();
        let original = inspect(&original).unwrap().state;
        let mut backup = Vec::new();
        snapshot::write(&original.root, &original.sessions, &mut backup).unwrap();

        let limits = ValueLimits { objects_in_memory: 1 << 20, unused_in_memory: u64::MAX };
        let size = prometheus::IntGauge::new("size", "size").unwrap();
        let values = ValueMover::new(ValueFiles::new(disk.clone(), dir.path().into(), limits, size));
        let state = load(Path::new("backup"), backup.as_slice(), values).unwrap();
        assert!(
            state.root.objects.values().filter(|object| object.value.is_in_file(|_| true)).count() > 2000
        );
        assert_eq!(create_cluster(disk, &restored, 2, state, None).unwrap().objects, 4000);
        // Without `assert_eq`, which would print megabytes.
        assert!(inspect(&restored).unwrap().state.root.objects == original.root.objects);
    }

    #[test]
    fn a_restored_revision_exceeds_all_that_clients_can_have_seen() {
        // Backups are a revision and a time; 100,000 writes follow each restore, and then a second passes.
        let a = (2_046_795, 1_800_000_000_000);
        let mut backups = vec![a];
        let mut now_ms = a.1 + 3_600_000;
        let mut newest = 2_000_375_071;
        for index in [0, 1, 0, 2, 1, 0] {
            let (revision, made_ms) = backups[index];
            let restored = restored_revision(revision, made_ms, now_ms);
            assert!(restored > newest && restored < 1 << 53, "backup {index}: {restored} after {newest}");
            (newest, now_ms) = (restored + 100_000, now_ms + 1_000);
            backups.push((newest, now_ms));
        }
    }

    #[test]
    fn a_clock_that_is_behind_does_not_lower_the_revision() {
        for (revision, made_ms, now_ms, expected) in [
            (10, 9_000, 5_000, 10 + MIN_SKIPPED_REVISIONS),
            (7_000_000, 0, 5_000, 7_000_000 + MIN_SKIPPED_REVISIONS),
            (10, 1_800_000_000_001, 1_800_000_000_000, 1_800_000_000_000_000),
            (u64::MAX - 1, 1, 2, u64::MAX),
        ] {
            assert_eq!(restored_revision(revision, made_ms, now_ms), expected);
        }
    }
}
