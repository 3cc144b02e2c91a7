//! Simulated disk that loses unsynced data on a power failure. It keeps a member's files over all restarts.
//!
//! A file has its current bytes, which processes read, and its synced bytes. After a power failure it has the synced
//! bytes and any sectors written since the last sync. Directory entries (created, renamed, removed files) follow the
//! same rule, in the order of the changes.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use store::{Disk, DiskFile};

use super::process::SimProcess;
use super::rng::SimRng;
use super::world::{TraceStep, World};

const SECTOR: usize = 512;

/// Current behavior of a disk.
#[derive(Debug, Clone, Copy)]
pub struct DiskConditions {
    /// Shortest and longest duration of an fsync, milliseconds.
    pub sync_ms: (u64, u64),
    /// Probability that a write or an fsync fails with EIO, per mille.
    pub errors: u64,
    /// Writes that need new blocks fail with ENOSPC.
    pub full: bool,
    /// Probability that a read of the log or a snapshot returns a flipped bit, per mille.
    pub bit_flips: u64,
}

impl DiskConditions {
    pub const GOOD: DiskConditions = DiskConditions { sync_ms: (0, 1), errors: 0, full: false, bit_flips: 0 };
}

/// Disk of one member.
pub struct SimDisk {
    inner: Mutex<Inner>,
}

struct Inner {
    rng: SimRng,
    conditions: DiskConditions,
    /// Current directory entries.
    names: BTreeMap<PathBuf, Arc<Mutex<FileBytes>>>,
    /// Synced directory entries.
    synced_names: BTreeMap<PathBuf, Arc<Mutex<FileBytes>>>,
    /// Changes of directory entries since their directory was synced.
    unsynced_changes: Vec<NameChange>,
    /// Number of operations after which the process is killed, within the last of them.
    kill_after: Option<u64>,
}

enum NameChange {
    Create(PathBuf, Arc<Mutex<FileBytes>>),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

impl NameChange {
    fn in_dir(&self, dir: &Path) -> bool {
        let (NameChange::Create(path, _) | NameChange::Rename(_, path) | NameChange::Remove(path)) = self;
        path.parent() == Some(dir)
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, Arc<Mutex<FileBytes>>>) {
        match self {
            NameChange::Create(path, file) => {
                names.insert(path.clone(), file.clone());
            }
            NameChange::Rename(from, to) => {
                let moved: Vec<_> = names.extract_if(.., |path, _| path.starts_with(from)).collect();
                for (path, file) in moved {
                    names.insert(to.iter().chain(path.iter().skip(from.iter().count())).collect(), file);
                }
            }
            NameChange::Remove(path) => {
                names.retain(|name, _| !name.starts_with(path));
            }
        }
    }
}

/// Content of a file.
#[derive(Default)]
struct FileBytes {
    current: Vec<u8>,
    synced: Vec<u8>,
    /// Ranges written since the last sync.
    dirty: Vec<(usize, usize)>,
    /// Shortest length since the last sync, if the file was truncated.
    shortest: Option<usize>,
}

impl FileBytes {
    fn sync(&mut self) {
        if let Some(len) = self.shortest.take() {
            self.synced.truncate(len);
        }
        self.synced.resize(self.current.len(), 0);
        for (from, to) in self.dirty.drain(..) {
            let to = to.min(self.current.len());
            if from < to {
                self.synced[from..to].copy_from_slice(&self.current[from..to]);
            }
        }
    }

    /// Fails a sync as Linux does: dirty pages are marked clean although they were not written.
    fn fail_sync(&mut self) {
        self.dirty.clear();
        self.shortest = None;
    }

    fn power_failure(&mut self, rng: &mut SimRng) {
        let dirty = std::mem::take(&mut self.dirty);
        if let Some(len) = self.shortest.take()
            && rng.per_mille(500)
        {
            self.synced.truncate(len);
        }
        let kept = rng.below(4);
        let mut sectors: Vec<usize> = dirty
            .iter()
            .filter(|(from, to)| from < to)
            .flat_map(|(from, to)| from / SECTOR..=(to - 1) / SECTOR)
            .collect();
        sectors.dedup();
        match kept {
            0 => sectors.clear(),
            1 => {}
            2 => sectors.truncate(rng.below(sectors.len() as u64 + 1) as usize),
            _ => sectors.retain(|_| rng.per_mille(500)),
        }
        for sector in sectors {
            let from = sector * SECTOR;
            let to = ((sector + 1) * SECTOR).min(self.current.len());
            if from < to {
                let len = self.synced.len().max(to);
                self.synced.resize(len, 0);
                self.synced[from..to].copy_from_slice(&self.current[from..to]);
            }
        }
        self.current = self.synced.clone();
    }
}

impl SimDisk {
    #[must_use]
    pub fn new(world: &World, member: u64) -> Arc<SimDisk> {
        let inner = Inner {
            rng: world.rng(&format!("disk {member}")),
            conditions: DiskConditions::GOOD,
            names: BTreeMap::new(),
            synced_names: BTreeMap::new(),
            unsynced_changes: Vec::new(),
            kill_after: None,
        };
        Arc::new(SimDisk { inner: Mutex::new(inner) })
    }

    /// Returns the disk for a process. Its operations fail once the process is killed.
    #[must_use]
    pub fn for_process(self: &Arc<Self>, world: &Arc<World>, process: &Arc<SimProcess>) -> Arc<dyn Disk> {
        Arc::new(ProcessDisk { disk: self.clone(), world: world.clone(), process: process.clone() })
    }

    pub fn set_conditions(&self, conditions: DiskConditions) {
        self.inner.lock().conditions = conditions;
    }

    /// Kills the process within the disk operation with this number, counted from now.
    pub fn kill_after_operations(&self, operations: u64) {
        self.inner.lock().kill_after = Some(operations);
    }

    pub fn cancel_kill(&self) {
        self.inner.lock().kill_after = None;
    }

    /// Duration of the next fsync, milliseconds.
    pub fn sync_ms(&self) -> u64 {
        let mut inner = self.inner.lock();
        let (first, last) = inner.conditions.sync_ms;
        inner.rng.between(first, last)
    }

    /// Loses unsynced data, whole or in part.
    pub fn power_failure(&self) {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        let kept = inner.rng.below(inner.unsynced_changes.len() as u64 + 1) as usize;
        for change in inner.unsynced_changes.drain(..).take(kept) {
            change.apply(&mut inner.synced_names);
        }
        inner.names = inner.synced_names.clone();
        for file in inner.names.values() {
            file.lock().power_failure(&mut inner.rng);
        }
    }

    /// Returns the size of all files in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.inner.lock().names.values().map(|file| file.lock().current.len() as u64).sum()
    }

    /// Replaces all files by copies of those on another disk.
    pub fn copy_from(&self, other: &SimDisk) {
        let copy = |(path, file): (&PathBuf, &Arc<Mutex<FileBytes>>)| {
            let current = file.lock().current.clone();
            let bytes = FileBytes { synced: current.clone(), current, ..FileBytes::default() };
            (path.clone(), Arc::new(Mutex::new(bytes)))
        };
        let mut inner = self.inner.lock();
        inner.names = other.inner.lock().names.iter().map(copy).collect();
        inner.synced_names = inner.names.clone();
        inner.unsynced_changes.clear();
    }

    /// Flips one bit of one file. Returns its position.
    pub fn flip_bit(&self) -> Option<String> {
        let mut inner = self.inner.lock();
        let files: Vec<(PathBuf, Arc<Mutex<FileBytes>>)> = inner
            .names
            .iter()
            .filter(|(path, file)| !path.ends_with("lock") && !file.lock().current.is_empty())
            .map(|(path, file)| (path.clone(), file.clone()))
            .collect();
        let (path, file) = inner.rng.choose(&files)?;
        let mut bytes = file.lock();
        let at = inner.rng.below(bytes.current.len() as u64) as usize;
        let bit = 1 << inner.rng.below(8);
        bytes.current[at] ^= bit;
        if let Some(byte) = bytes.synced.get_mut(at) {
            *byte ^= bit;
        }
        Some(format!("byte {at} of {}", path.display()))
    }
}

/// Implements the store's disk trait for one process.
struct ProcessDisk {
    disk: Arc<SimDisk>,
    world: Arc<World>,
    process: Arc<SimProcess>,
}

impl ProcessDisk {
    /// Starts an operation. It may be the one in which the process is killed.
    fn begin(&self, step: TraceStep, len: u64) -> io::Result<()> {
        let mut inner = self.disk.inner.lock();
        self.world.step(step, self.process.member, len);
        if let Some(remaining) = &mut inner.kill_after
            && !self.process.is_killed()
        {
            *remaining = remaining.saturating_sub(1);
            if *remaining == 0 {
                inner.kill_after = None;
                self.process.kill();
            }
        }
        if self.process.is_killed() {
            return Err(io::Error::other("the process was killed"));
        }
        Ok(())
    }

    /// Flips a bit of the data read, with the probability of the current conditions.
    fn maybe_flip_bit(&self, buffer: &mut [u8]) {
        let mut inner = self.disk.inner.lock();
        let chance = inner.conditions.bit_flips;
        if chance > 0 && !buffer.is_empty() && inner.rng.per_mille(chance) {
            let at = inner.rng.below(buffer.len() as u64) as usize;
            buffer[at] ^= 1 << inner.rng.below(8);
        }
    }

    fn fails(&self) -> bool {
        let mut inner = self.disk.inner.lock();
        let chance = inner.conditions.errors;
        chance > 0 && inner.rng.per_mille(chance)
    }
}

fn eio() -> io::Error {
    io::Error::from_raw_os_error(libc::EIO)
}

impl Disk for ProcessDisk {
    fn create_dir(&self, _: &Path) -> io::Result<()> {
        self.begin(TraceStep::DiskOther, 0)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.begin(TraceStep::DiskOther, 1)?;
        let inner = self.disk.inner.lock();
        let children = inner.names.keys().filter_map(|name| name.strip_prefix(path).ok()?.iter().next());
        let mut names: Vec<String> = children.map(|name| name.to_string_lossy().into_owned()).collect();
        names.dedup();
        Ok(names)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.begin(TraceStep::DiskOther, 8)?;
        let mut inner = self.disk.inner.lock();
        // At once and permanently: directories exist only as prefixes of names, which a new one can use again.
        let change = NameChange::Remove(path.to_owned());
        change.apply(&mut inner.names);
        change.apply(&mut inner.synced_names);
        Ok(())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.begin(TraceStep::DiskOther, 2)?;
        let mut inner = self.disk.inner.lock();
        let file = match inner.names.get(path) {
            Some(file) => file.clone(),
            None if inner.conditions.full => return Err(io::ErrorKind::StorageFull.into()),
            None => {
                let file = Arc::new(Mutex::new(FileBytes::default()));
                inner.names.insert(path.to_owned(), file.clone());
                inner.unsynced_changes.push(NameChange::Create(path.to_owned(), file.clone()));
                file
            }
        };
        let disk =
            ProcessDisk { disk: self.disk.clone(), world: self.world.clone(), process: self.process.clone() };
        let dir = path.parent().and_then(Path::file_name);
        let bit_flips = dir.is_some_and(|dir| dir == "wal" || dir == "snapshots");
        Ok(Arc::new(OpenFile { disk, file, bit_flips }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.begin(TraceStep::DiskOther, 3)?;
        let mut inner = self.disk.inner.lock();
        let change = NameChange::Rename(from.to_owned(), to.to_owned());
        if !inner.names.keys().any(|name| name.starts_with(from)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        change.apply(&mut inner.names);
        inner.unsynced_changes.push(change);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.begin(TraceStep::DiskOther, 4)?;
        let mut inner = self.disk.inner.lock();
        if inner.names.remove(path).is_none() {
            return Err(io::ErrorKind::NotFound.into());
        }
        inner.unsynced_changes.push(NameChange::Remove(path.to_owned()));
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.begin(TraceStep::DiskSync, 0)?;
        if self.fails() {
            return Err(eio());
        }
        let mut inner = self.disk.inner.lock();
        let inner = &mut *inner;
        let (synced, rest) = inner.unsynced_changes.drain(..).partition(|change| change.in_dir(path));
        inner.unsynced_changes = rest;
        let synced: Vec<NameChange> = synced;
        synced.iter().for_each(|change| change.apply(&mut inner.synced_names));
        Ok(())
    }

    fn lock(&self, _: &Path) -> io::Result<Option<Box<dyn Send + Sync>>> {
        // Always succeeds: a member has at most one live process, and killed ones hold no locks.
        self.begin(TraceStep::DiskOther, 5)?;
        Ok(Some(Box::new(())))
    }
}

struct OpenFile {
    disk: ProcessDisk,
    file: Arc<Mutex<FileBytes>>,
    /// Bit flips in reads. Only for files in which the store checks every byte.
    bit_flips: bool,
}

impl DiskFile for OpenFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.lock().current.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        self.disk.begin(TraceStep::DiskOther, 6)?;
        let file = self.file.lock();
        let from = position as usize;
        let bytes = file.current.get(from..from + buffer.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(bytes);
        drop(file);
        if self.bit_flips {
            self.disk.maybe_flip_bit(buffer);
        }
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        let begun = self.disk.begin(TraceStep::DiskWrite, bytes.len() as u64);
        if begun.is_err() || self.disk.fails() {
            return begun.and(Err(eio()));
        }
        let mut file = self.file.lock();
        let from = position as usize;
        let to = position as usize + bytes.len();
        if self.disk.disk.inner.lock().conditions.full && to > file.current.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if file.current.len() < to {
            file.current.resize(to, 0);
        }
        file.current[from..to].copy_from_slice(bytes);
        file.dirty.push((from, to));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.begin(TraceStep::DiskSync, 1)?;
        if self.disk.fails() {
            self.file.lock().fail_sync();
            return Err(eio());
        }
        self.file.lock().sync();
        Ok(())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.disk.begin(TraceStep::DiskOther, 7)?;
        let mut file = self.file.lock();
        let len = len as usize;
        if len < file.current.len() {
            file.shortest = Some(file.shortest.map_or(len, |shortest| shortest.min(len)));
        }
        file.current.resize(len, 0);
        Ok(())
    }
}
