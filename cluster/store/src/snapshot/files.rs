//! Snapshot files: written to a temporary file, synced, renamed; exactly one is current.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use super::format;
use super::incremental_sync::IncrementalSync;
use crate::disk::{Disk, DiskFile};
use crate::disk_space::DiskSpaceMonitor;
use crate::error::OpenError;
use crate::locks::Mutex;
use crate::member::MemberId;
use crate::raft::SnapshotMeta;
use crate::sabotage::{self, Sabotage};
use crate::state::{Root, Session, State};
use crate::value_files::ValueMover;

const SNAPSHOT_SUFFIX: &str = ".snap";
const TEMPORARY_SUFFIX: &str = ".aside";

/// Open snapshot file.
#[derive(Clone)]
pub(crate) struct SnapshotFile {
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
}

impl SnapshotFile {
    /// Returns a reader from the start.
    pub(crate) fn reader(&self) -> SnapshotReader {
        self.reader_at(0)
    }

    /// Returns a reader from a position.
    pub(crate) fn reader_at(&self, position: u64) -> SnapshotReader {
        SnapshotReader { file: self.file.clone(), position }
    }

    /// Returns a writer from the start.
    fn writer(&self) -> SnapshotWriter {
        SnapshotWriter { file: self.file.clone(), position: 0 }
    }
}

pub(crate) struct SnapshotReader {
    file: Arc<dyn DiskFile>,
    position: u64,
}

impl io::Read for SnapshotReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.file.len()?.saturating_sub(self.position);
        let len = buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        self.file.read_at(&mut buffer[..len], self.position)?;
        self.position += len as u64;
        Ok(len)
    }
}

struct SnapshotWriter {
    file: Arc<dyn DiskFile>,
    position: u64,
}

impl io::Write for SnapshotWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(bytes, self.position)?;
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Directory of snapshot files.
pub(crate) struct SnapshotFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    disk_space: Arc<DiskSpaceMonitor>,
    current: Mutex<Option<(SnapshotMeta, SnapshotFile)>>,
    /// Held while a file becomes the current snapshot: one is built here while the leader sends another.
    installing: Mutex<()>,
    next_temporary: AtomicU64,
    /// Notified when there is a new snapshot.
    installed: Notify,
}

impl SnapshotFiles {
    /// Opens the directory and loads the newest snapshot.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        disk_space: Arc<DiskSpaceMonitor>,
        mover: Option<&mut ValueMover>,
    ) -> Result<(Arc<SnapshotFiles>, State), OpenError> {
        disk.create_dir(&dir).map_err(OpenError::io("create", &dir))?;
        let mut newest = None;
        for name in disk.list(&dir).map_err(OpenError::io("list", &dir))? {
            if name.ends_with(SNAPSHOT_SUFFIX) {
                newest = Some(name);
            } else if name.ends_with(TEMPORARY_SUFFIX) {
                let path = dir.join(name);
                disk.remove(&path).map_err(OpenError::io("remove", &path))?;
            }
        }
        let (current, next_temporary) = (Mutex::new(None), AtomicU64::new(0));
        let installing = Mutex::new(());
        let installed = Notify::new();
        let files = SnapshotFiles { disk, dir, disk_space, current, installing, next_temporary, installed };
        let mut state = State::default();
        if let Some(name) = newest {
            let path = files.dir.join(name);
            let file = files.disk.open(&path).map_err(OpenError::io("open", &path))?;
            let snapshot = SnapshotFile { path: path.clone(), file };
            state = format::read(&mut io::BufReader::with_capacity(1 << 20, snapshot.reader()), mover)
                .map_err(|error| match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                    Some(version) => OpenError::undecodable(&path, 0, version),
                    None => OpenError::Damaged { path: path.clone(), offset: 0, problem: error.to_string() },
                })?;
            let meta = SnapshotMeta {
                last_log_id: state.root.applied,
                last_membership: state.root.membership.clone(),
            };
            *files.current.lock() = Some((meta, snapshot));
            files.remove_others(&path).map_err(OpenError::io("remove older snapshots than", &path))?;
        }
        Ok((Arc::new(files), state))
    }

    /// Returns when there is a new snapshot.
    pub(crate) async fn new_snapshot(&self) {
        self.installed.notified().await;
    }

    pub(crate) fn current(&self) -> Option<(SnapshotMeta, SnapshotFile)> {
        self.current.lock().clone()
    }

    /// Creates a temporary file that is not a snapshot yet.
    pub(crate) fn create_temporary(&self) -> io::Result<SnapshotFile> {
        let number = self.next_temporary.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(format!("{number}{TEMPORARY_SUFFIX}"));
        let file = IncrementalSync::new_file(self.disk.open(&path)?);
        file.truncate(0)?;
        Ok(SnapshotFile { path, file })
    }

    /// Removes a temporary file that will not become a snapshot.
    pub(crate) fn discard(&self, temporary: &SnapshotFile) -> io::Result<()> {
        self.disk.remove(&temporary.path)
    }

    /// Writes a state as the current snapshot; blocking.
    pub(crate) fn save(&self, state: &State) -> io::Result<SnapshotFile> {
        let root = &state.root;
        let meta = SnapshotMeta { last_log_id: root.applied, last_membership: root.membership.clone() };
        self.write(root, &state.sessions, &meta)
    }

    /// Writes a root and its sessions as the current snapshot; blocking.
    pub(crate) fn write(
        &self,
        root: &Root,
        sessions: &BTreeMap<MemberId, Session>,
        meta: &SnapshotMeta,
    ) -> io::Result<SnapshotFile> {
        let temporary = self.disk_space.retry_if_full(|| self.write_temporary(root, sessions))?;
        self.install(meta, &temporary)
    }

    fn write_temporary(
        &self,
        root: &Root,
        sessions: &BTreeMap<MemberId, Session>,
    ) -> io::Result<SnapshotFile> {
        let temporary = self.create_temporary()?;
        let mut out = io::BufWriter::with_capacity(1 << 20, temporary.writer());
        let written = format::write(root, sessions, &mut out).and_then(|()| io::Write::flush(&mut out));
        // Discards the rest of the buffer, which dropping the `BufWriter` would write.
        drop(out.into_parts());
        match written.and_then(|()| temporary.file.sync()) {
            Ok(()) => Ok(temporary),
            Err(error) => {
                self.discard(&temporary)?;
                Err(error)
            }
        }
    }

    /// Makes a complete temporary file the current snapshot, unless a newer one exists; removes all others. One of the same
    /// log entry is replaced: it may be damaged.
    pub(crate) fn install(&self, meta: &SnapshotMeta, temporary: &SnapshotFile) -> io::Result<SnapshotFile> {
        temporary.file.sync()?;
        let _installing = (!sabotage::is(Sabotage::SnapshotsInstalledAtOnce)).then(|| self.installing.lock());
        if let Some((newer, snapshot)) = self.current()
            && newer.last_log_id > meta.last_log_id
        {
            self.discard(temporary)?;
            return Ok(snapshot);
        }
        let (index, term, node) = meta
            .last_log_id
            .as_ref()
            .map_or((0, 0, 0), |id| (id.index, id.leader_id.term, id.leader_id.node_id));
        let path = self.dir.join(format!("{index:020}-{term:010}-{node}{SNAPSHOT_SUFFIX}"));
        self.disk.rename(&temporary.path, &path)?;
        self.disk.sync_dir(&self.dir)?;
        let snapshot = SnapshotFile { path: path.clone(), file: temporary.file.clone() };
        *self.current.lock() = Some((meta.clone(), snapshot.clone()));
        self.remove_others(&path)?;
        self.installed.notify_one();
        Ok(snapshot)
    }

    fn remove_others(&self, keep: &Path) -> io::Result<()> {
        for name in self.disk.list(&self.dir)? {
            let path = self.dir.join(&name);
            if name.ends_with(SNAPSHOT_SUFFIX) && path != keep {
                self.disk.remove(&path)?;
            }
        }
        Ok(())
    }
}
