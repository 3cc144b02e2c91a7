//! Snapshot files: written to a temporary file, synced, renamed; exactly one is current, with its objects file if it has one.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Notify;

use super::format;
use super::incremental_sync::IncrementalSync;
use super::objects_file::{OBJECTS_SUFFIX, ObjectsFile, Reference};
use crate::common::locks::Mutex;
use crate::common::member::MemberId;
use crate::disk::disk_space::DiskSpaceMonitor;
use crate::disk::{Disk, DiskFile};
use crate::error::OpenError;
use crate::files::value_files::ValueMover;
use crate::raft::SnapshotMeta;
use crate::sabotage::{self, Sabotage};
use crate::state::{ChangedKeys, Root, Session, State};

const SNAPSHOT_SUFFIX: &str = ".snap";
const TEMPORARY_SUFFIX: &str = ".aside";

/// Open snapshot file.
#[derive(Clone)]
pub(crate) struct SnapshotFile {
    pub path: PathBuf,
    /// The complete snapshot, unless this is a temporary file.
    pub file: Arc<dyn DiskFile>,
    /// Set if the file at `path` refers to it.
    pub(super) objects: Option<ObjectsFile>,
}

/// Content of [`SnapshotFile::none`].
struct NoFile;

impl DiskFile for NoFile {
    fn len(&self) -> io::Result<u64> {
        Ok(0)
    }

    fn read_at(&self, buffer: &mut [u8], _: u64) -> io::Result<()> {
        if buffer.is_empty() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl SnapshotFile {
    /// Returns an empty one that needs nothing of the disk, not even an inode.
    pub(crate) fn none() -> SnapshotFile {
        SnapshotFile { path: PathBuf::new(), file: Arc::new(NoFile), objects: None }
    }

    /// Returns the complete snapshot that has this file at `path`.
    fn complete(path: PathBuf, own: Arc<dyn DiskFile>, objects: Option<ObjectsFile>) -> SnapshotFile {
        let file = objects.as_ref().map_or(own.clone(), |objects| objects.joined_with(own));
        SnapshotFile { path, file, objects }
    }

    /// Returns whether the snapshot is, or refers to, the file with this name.
    fn needs(&self, name: &str) -> bool {
        self.path.ends_with(name) || self.objects.as_ref().is_some_and(|o| o.reference.file_name() == name)
    }

    /// Returns a reader from the start.
    pub(crate) fn reader(&self) -> SnapshotReader {
        self.reader_at(0)
    }

    /// Returns a reader from a position.
    pub(crate) fn reader_at(&self, position: u64) -> SnapshotReader {
        SnapshotReader { file: self.file.clone(), position }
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

/// Writes to a file from a position, and syncs it.
pub(super) fn write_and_sync(
    file: &Arc<dyn DiskFile>,
    position: u64,
    write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut out = io::BufWriter::with_capacity(1 << 20, SnapshotWriter { file: file.clone(), position });
    let written = write(&mut out).and_then(|()| io::Write::flush(&mut out));
    // Discards the rest of the buffer, which dropping the `BufWriter` would write.
    drop(out.into_parts());
    written.and_then(|()| file.sync())
}

/// Directory of snapshot files.
pub(crate) struct SnapshotFiles {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) disk_space: Arc<DiskSpaceMonitor>,
    /// Held while an objects file is written.
    pub(super) appending: Mutex<()>,
    /// A member has refused a snapshot since the last one was started.
    is_refused: AtomicBool,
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
        let files = Arc::new(SnapshotFiles {
            disk,
            dir,
            disk_space,
            appending: Mutex::new(()),
            is_refused: AtomicBool::new(false),
            current: Mutex::new(None),
            installing: Mutex::new(()),
            next_temporary: AtomicU64::new(0),
            installed: Notify::new(),
        });
        let state = newest.map(|name| files.load(&files.dir.join(name), mover)).transpose()?;
        files.remove_others().map_err(OpenError::io("remove older snapshots in", &files.dir))?;
        Ok((files, state.unwrap_or_default()))
    }

    /// Reads a snapshot, and makes it the current one.
    fn load(&self, path: &Path, mover: Option<&mut ValueMover>) -> Result<State, OpenError> {
        let unreadable = |error: io::Error| match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(version) => OpenError::undecodable(path, 0, version),
            None => OpenError::Damaged { path: path.to_owned(), offset: 0, problem: error.to_string() },
        };
        let own = self.disk.open(path).map_err(OpenError::io("open", path))?;
        let reference = Reference::read(own.as_ref()).map_err(unreadable)?;
        let objects = reference.map(|reference| self.open_objects_file(reference)).transpose()?;
        let snapshot = SnapshotFile::complete(path.to_owned(), own, objects);
        let mut reader = io::BufReader::with_capacity(1 << 20, snapshot.reader());
        let mut state = format::read(&mut reader, mover).map_err(unreadable)?;
        state.changed_keys = reference.map(|reference| ChangedKeys::since(reference.revision));
        let root = &state.root;
        let meta = SnapshotMeta { last_log_id: root.applied, last_membership: root.membership.clone() };
        *self.current.lock() = Some((meta, snapshot));
        Ok(state)
    }

    fn open_objects_file(&self, reference: Reference) -> Result<ObjectsFile, OpenError> {
        let path = self.dir.join(reference.file_name());
        let damaged = |offset, problem: &str| OpenError::Damaged {
            path: path.clone(),
            offset,
            problem: format!("the newest snapshot needs this file, but it is {problem}"),
        };
        if !self.has_file(&reference).map_err(OpenError::io("list", &self.dir))? {
            return Err(damaged(0, "missing"));
        }
        let file = self.disk.open(&path).map_err(OpenError::io("open", &path))?;
        match file.len().map_err(OpenError::io("read", &path))? {
            len if len < reference.len => Err(damaged(len, "truncated")),
            _ => Ok(ObjectsFile { reference, file: IncrementalSync::new_file(file) }),
        }
    }

    fn has_file(&self, reference: &Reference) -> io::Result<bool> {
        Ok(self.disk.list(&self.dir)?.contains(&reference.file_name()))
    }

    /// Records that a member has refused a snapshot. The next one is written whole: the objects file may be damaged.
    pub(crate) fn record_refusal(&self) {
        self.is_refused.store(true, Ordering::Relaxed);
    }

    pub(super) fn take_refusal(&self) -> bool {
        self.is_refused.swap(false, Ordering::Relaxed)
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
        Ok(SnapshotFile { path, file, objects: None })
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
        let write = || self.write_temporary(|out| format::write(root, sessions, out));
        self.install(meta, &self.disk_space.write_snapshot(write)?)
    }

    pub(super) fn write_temporary(
        &self,
        write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> io::Result<SnapshotFile> {
        let temporary = self.create_temporary()?;
        match write_and_sync(&temporary.file, 0, write) {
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
            if temporary.objects.is_some() {
                self.remove_others()?;
            }
            return Ok(snapshot);
        }
        // A snapshot from the leader removes all objects files. It is newer than any that is being written here.
        if let Some(objects) = &temporary.objects
            && !self.has_file(&objects.reference)?
        {
            self.discard(temporary)?;
            let path = self.dir.join(objects.reference.file_name());
            return Err(io::Error::other(format!("{} was removed while it was written", path.display())));
        }
        let (index, term, node) = meta
            .last_log_id
            .as_ref()
            .map_or((0, 0, 0), |id| (id.index, id.leader_id.term, id.leader_id.node_id));
        let path = self.dir.join(format!("{index:020}-{term:010}-{node}{SNAPSHOT_SUFFIX}"));
        self.disk.rename(&temporary.path, &path)?;
        self.disk.sync_dir(&self.dir)?;
        let snapshot = SnapshotFile::complete(path, temporary.file.clone(), temporary.objects.clone());
        *self.current.lock() = Some((meta.clone(), snapshot.clone()));
        self.remove_others()?;
        self.installed.notify_one();
        Ok(snapshot)
    }

    /// Removes the files of a snapshot that could not be completed.
    pub(super) fn remove_unused(&self) -> io::Result<()> {
        let _installing = self.installing.lock();
        self.remove_others()
    }

    /// Removes all snapshots and objects files that are not part of the current snapshot.
    fn remove_others(&self) -> io::Result<()> {
        let current = self.current();
        for name in self.disk.list(&self.dir)? {
            let is_needed = current.as_ref().is_some_and(|(_, snapshot)| snapshot.needs(&name));
            if (name.ends_with(SNAPSHOT_SUFFIX) || name.ends_with(OBJECTS_SUFFIX)) && !is_needed {
                self.disk.remove(&self.dir.join(&name))?;
            }
        }
        Ok(())
    }
}
