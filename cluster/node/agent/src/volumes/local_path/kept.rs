//! Data of deleted local volumes: kept for a time, unless the disk needs the space, and moved back on request.
//!
//! The data is in `local-volumes/.kept`, on the disk of the volumes. Only root can enter that directory, and no volume can
//! have its name. Each change of state is one synced rename.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use file_tree::Walk;
use prometheus::{IntGauge, Registry};
use rules::volume_usage::format_bytes;
use runtime::{FsUsage, is_disk_full, remove_tree};
use serde::Serialize;
use tokio::sync::{Mutex, Notify};

use super::kept_age::Ages;
use super::kept_entry::{self, Directory, Entry, Location, State};
use super::local;
use super::scratch::Scratch;
use crate::common::blocking;
use crate::volumes::layout::Layout;

/// Default time for which the data of a deleted volume is kept.
pub const VOLUME_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// Interval at which the ages and the free space are checked while there is data.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Free share of a disk to which the agent's eviction thresholds do not apply. A kubelet starts to free space at 15 %.
const FREE_PERCENT: u64 = 20;

/// Number of files that a report measures, so that it takes little time.
const MAX_MEASURED_FILES: usize = 5000;

/// Maps the bytes and inodes of a disk to the free bytes and inodes below which kept data is evicted.
pub type DiskReserve = Arc<dyn Fn(u64, u64) -> (u64, u64) + Send + Sync>;

/// State of a volume's data, as a restore would find it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DataReport {
    state: &'static str,
    reason: Option<&'static str>,
    expires: Option<String>,
    path: PathBuf,
    /// The node keeps the data of deleted volumes at all.
    keeps_data: bool,
    /// Time for which it keeps them.
    retention_seconds: u64,
    /// Space that the files take, such as `empty`, `3Gi` or `more than 40Mi`.
    size: Option<String>,
}

/// Outcome of a purge.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Purged {
    pub(crate) erased: bool,
    /// The volume has a directory, which was left alone.
    in_place: bool,
}

/// Creates and deletes the node's local volumes, and keeps the data of deleted ones.
#[derive(Clone)]
pub struct KeptVolumes {
    pub layout: Layout,
    pub scratch: Scratch,
    retention: Duration,
    ages: Arc<parking_lot::Mutex<Ages>>,
    /// Held while data is removed, so that no more is removed for space that is about to be free.
    pub(super) removal: Arc<Mutex<()>>,
    changed: Arc<Notify>,
    count: IntGauge,
    /// A path on the disk that the eviction manager monitors, and the reserve of that disk.
    monitored: Option<(PathBuf, DiskReserve)>,
    /// Held while sizes are applied.
    pub(crate) sizes_turn: Arc<Mutex<()>>,
    /// Held while a copy runs.
    pub(crate) copy_turn: Arc<Mutex<()>>,
    /// Reasons of failed copies that have not been reported yet, by volume.
    pub(crate) copy_failures: Arc<parking_lot::Mutex<HashMap<String, String>>>,
}

impl KeptVolumes {
    pub fn new(layout: &Layout, retention: Duration, registry: &Registry) -> prometheus::Result<Self> {
        let count =
            IntGauge::new("trireme_kept_volumes", "Deleted local volumes whose data the node keeps.")?;
        registry.register(Box::new(count.clone()))?;
        let ages = Ages::load(layout.local_volumes().join(".kept/ages.json"), Instant::now());
        Ok(Self {
            layout: layout.clone(),
            scratch: Scratch::new(layout),
            retention,
            ages: Arc::new(parking_lot::Mutex::new(ages)),
            removal: Arc::default(),
            changed: Arc::default(),
            count,
            monitored: None,
            sizes_turn: Arc::default(),
            copy_turn: Arc::default(),
            copy_failures: Arc::default(),
        })
    }

    /// Declares that the eviction manager keeps `reserve` free on the disk of `path`.
    pub fn with_reserve(self, path: &Path, reserve: DiskReserve) -> Self {
        Self { monitored: Some((path.to_owned(), reserve)), ..self }
    }

    /// Creates a volume's directory and returns its path. On a full disk, kept data makes room for it.
    pub async fn create(&self, volume: &str) -> io::Result<PathBuf> {
        loop {
            match self.on_volume(volume, |kept, volume| local::create(&kept.layout, volume)).await {
                Err(error)
                    if is_disk_full(&error) && self.evict_oldest(&self.layout.local_volumes()).await => {}
                other => return other,
            }
        }
    }

    /// Deletes a volume, if it exists. Without `keeps_data`, its data is erased, also that of earlier deletions. Fails with
    /// `ResourceBusy` while a pod uses it.
    pub async fn delete(&self, volume: &str, keeps_data: bool) -> io::Result<()> {
        if keeps_data && !self.retention.is_zero() {
            match self.on_volume(volume, Self::keep).await {
                Err(error) if is_disk_full(&error) => {
                    tracing::warn!(volume, %error, "data of a deleted volume not kept");
                }
                other => return other,
            }
        }
        self.on_volume(volume, Self::erase).await
    }

    /// Moves the data of a deleted volume back, unless it is in place. The inner error is the reason why there is no data.
    pub async fn restore(&self, volume: &str) -> io::Result<Result<(), &'static str>> {
        self.on_volume(volume, Self::move_back).await
    }

    /// Takes back an unfinished restore or copy. Data that is already in place is kept again, and nothing is erased.
    pub async fn withdraw(&self, volume: &str) -> io::Result<()> {
        self.on_volume(volume, |kept, volume| {
            let dir = local::volume_dir(&kept.layout, volume)?;
            local::interrupt_copy(&mut kept.layout.local.lock(), &dir);
            if kept.locate(volume)? == Location::InPlace { kept.keep(volume) } else { Ok(()) }
        })
        .await
    }

    /// Returns the state of a volume's data.
    pub async fn report(&self, volume: &str) -> io::Result<DataReport> {
        self.on_volume(volume, |kept, volume| {
            let path = local::volume_dir(&kept.layout, volume)?;
            let location = {
                let _guard = kept.layout.local.lock();
                kept.locate(volume)?
            };
            let size = match &location {
                Location::Kept(entry) => describe_size(&kept.path(entry)),
                Location::InPlace => describe_size(&path),
                Location::Missing(_) => None,
            };
            let (state, reason, expires) = match location {
                Location::Kept(entry) => (
                    "kept",
                    None,
                    Some(api::meta::time(entry.expiry(kept.retention, kept.time_left(&entry), now_ms()))),
                ),
                Location::InPlace => ("inPlace", None, None),
                Location::Missing(reason) => ("missing", Some(reason), None),
            };
            let (keeps_data, retention_seconds) = (!kept.retention.is_zero(), kept.retention.as_secs());
            Ok(DataReport { state, reason, expires, path, size, keeps_data, retention_seconds })
        })
        .await
    }

    /// Returns the volumes whose data a restore would find, with the times of their deletion and of their expiry. Blocking.
    pub fn list(&self) -> io::Result<Vec<(String, jiff::Timestamp, jiff::Timestamp)>> {
        // Only the last deletion of a volume counts.
        let last: HashMap<_, _> =
            self.entries()?.into_iter().map(|entry| (entry.volume.clone(), entry)).collect();
        let describe = |entry: Entry| {
            let deleted = jiff::Timestamp::from_millisecond(entry.deleted_ms.try_into().unwrap_or(0));
            let expiry = entry.expiry(self.retention, self.time_left(&entry), now_ms());
            (entry.volume, deleted.unwrap_or_default(), expiry)
        };
        Ok(last.into_values().filter(Entry::is_kept).map(describe).collect())
    }

    /// Erases the kept data of a volume and unfinished copies of it, but not its directory. Returns when the files are gone.
    pub async fn purge(&self, volume: &str) -> io::Result<Purged> {
        let removal = self.removal.clone().lock_owned().await;
        self.on_volume(volume, move |kept, volume| {
            let _removal = removal;
            let dir = local::volume_dir(&kept.layout, volume)?;
            let mut erased = false;
            remove_tree(&local::removed_dir(&kept.layout, volume))?;
            while let Some(entry) = kept.entries()?.into_iter().find(|entry| entry.has_files_of(volume)) {
                let Some(marked) = kept.give_up(&entry, State::Expired)? else { continue };
                remove_tree(&kept.path(&marked))?;
                kept.sync()?;
                tracing::info!(volume, "data of a deleted volume purged");
                erased = true;
            }
            Ok(Purged { erased, in_place: dir.try_exists()? })
        })
        .await
    }

    /// Removes the oldest kept data, if that frees space on the disk of `path`. If a removal is in progress, only waits for
    /// it. Returns whether the caller has to measure the disk again.
    pub async fn evict_oldest(&self, path: &Path) -> bool {
        let Ok(removal) = self.removal.clone().try_lock_owned() else {
            drop(self.removal.lock().await);
            return true;
        };
        let kept = self.clone();
        let path = path.to_owned();
        let evict = move || {
            let _removal = removal;
            Ok(kept.is_on_disk_of(&path)? && kept.evict_one()?)
        };
        let evicted = blocking::run(evict).await;
        evicted.inspect_err(|error| tracing::warn!(%error, "data of deleted volumes not removed")) == Ok(true)
    }

    /// Removes expired data, and keeps room on the disk unless the eviction manager does. Never returns.
    pub async fn run(&self) {
        loop {
            let kept = self.clone();
            let removal = self.removal.clone().lock_owned().await;
            let clean = move || {
                let _removal = removal;
                kept.clean()
            };
            let pause = blocking::run(clean).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "data of deleted volumes not removed");
                Some(CHECK_INTERVAL)
            });
            tokio::select! {
                () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
                () = self.changed.notified() => {}
            }
        }
    }

    /// Runs blocking work on one volume, and then wakes [`Self::run`].
    pub(crate) async fn on_volume<T: Send + 'static>(
        &self,
        volume: &str,
        work: impl FnOnce(&Self, &str) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let kept = self.clone();
        let volume = volume.to_owned();
        let work = move || work(&kept, &volume).inspect(|_| kept.changed.notify_one());
        tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
    }

    fn dir(&self) -> PathBuf {
        self.layout.local_volumes().join(".kept")
    }

    pub(crate) fn create_dir(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.dir())
    }

    pub(crate) fn path(&self, entry: &Entry) -> PathBuf {
        self.dir().join(entry.file_name())
    }

    /// Returns all entries, oldest first.
    pub(super) fn entries(&self) -> io::Result<Vec<Entry>> {
        let listed = match fs::read_dir(self.dir()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other?,
        };
        let mut entries = Vec::new();
        for file in listed {
            let file = file?;
            entries.extend(Entry::parse(&file.file_name().to_string_lossy(), file.file_type()?.is_dir()));
        }
        entries.sort();
        Ok(entries)
    }

    pub(crate) fn locate(&self, volume: &str) -> io::Result<Location> {
        let directory = match fs::read_dir(local::volume_dir(&self.layout, volume)?) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Directory::Absent,
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                return Ok(Location::Missing("a file has replaced the directory of the volume"));
            }
            listed => listed?.next().map_or(Directory::Empty, |_| Directory::Filled),
        };
        Ok(kept_entry::locate(&self.entries()?, volume, directory))
    }

    fn sync(&self) -> io::Result<()> {
        [self.dir(), self.layout.local_volumes()].iter().try_for_each(|dir| File::open(dir)?.sync_all())
    }

    fn is_on_disk_of(&self, path: &Path) -> io::Result<bool> {
        Ok(fs::metadata(self.layout.local_volumes())?.dev() == fs::metadata(path)?.dev())
    }

    fn keep(&self, volume: &str) -> io::Result<()> {
        self.create_dir()?;
        // The order of a volume's deletions must not depend on the clock.
        let earlier = self.entries()?.into_iter().rfind(|entry| entry.volume == volume);
        let deleted_ms = now_ms().max(earlier.map_or(0, |entry| entry.deleted_ms + 1));
        let entry = Entry { deleted_ms, volume: volume.to_owned(), state: State::Kept, has_data: true };
        local::move_away(&self.layout, volume, &self.path(&entry))?;
        self.sync()?;
        tracing::info!(volume, retention = ?self.retention, "volume deleted, data kept");
        // An interrupted erasure may have left files.
        remove_tree(&local::removed_dir(&self.layout, volume))
    }

    fn erase(&self, volume: &str) -> io::Result<()> {
        local::remove(&self.layout, volume)?;
        for entry in self.entries()?.iter().filter(|entry| entry.volume == volume && entry.is_kept()) {
            self.give_up(entry, State::Expired)?;
        }
        Ok(())
    }

    fn move_back(&self, volume: &str) -> io::Result<Result<(), &'static str>> {
        let dir = local::volume_dir(&self.layout, volume)?;
        {
            let mut copy = self.layout.local.lock();
            let entry = match self.locate(volume)? {
                Location::Kept(entry) => entry,
                Location::InPlace => return Ok(Ok(())),
                Location::Missing(reason) => return Ok(Err(reason)),
            };
            local::check_unused(&self.layout, volume)?;
            // A repeated request must not take an earlier deletion for the last one.
            for earlier in self.entries()?.iter().filter(|other| other.volume == volume && **other != entry) {
                local::interrupt_copy(&mut copy, &self.path(earlier));
                fs::rename(self.path(earlier), self.path(&Entry::leftover(volume, earlier.deleted_ms)))?;
            }
            local::interrupt_copy(&mut copy, &self.path(&entry));
            // The data replaces an empty directory.
            fs::rename(self.path(&entry), &dir)?;
        }
        tracing::info!(volume, "data of a deleted volume restored");
        self.sync().map(Ok)
    }

    /// Marks kept data for removal. Returns its new entry; `None` if it was restored meanwhile.
    fn give_up(&self, entry: &Entry, state: State) -> io::Result<Option<Entry>> {
        let marked = Entry { state, ..entry.clone() };
        let renamed = {
            let mut copy = self.layout.local.lock();
            local::interrupt_copy(&mut copy, &self.path(entry));
            local::rename_or_remove(&self.path(entry), &self.path(&marked))
        };
        match renamed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            // After a power cut, a part of the data must not look complete.
            other => other.and_then(|()| self.sync()).map(|()| Some(marked)),
        }
    }

    /// Replaces the data of a marked entry by an empty file, if the disk has room for one. A failure is only logged: it must not keep other data.
    fn remove_data(&self, entry: &Entry) {
        let path = self.path(entry);
        let volume = &entry.volume;
        let record =
            |()| File::create(&path).map(drop).or_else(|e| if is_disk_full(&e) { Ok(()) } else { Err(e) });
        match remove_tree(&path).and_then(record) {
            Ok(()) => tracing::info!(volume, reason = ?entry.state, "data of a deleted volume removed"),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "data of a deleted volume not removed")
            }
        }
    }

    fn evict_one(&self) -> io::Result<bool> {
        if self.scratch.evict() {
            return Ok(true);
        }
        let Some(oldest) = self.entries()?.into_iter().find(Entry::is_kept) else { return Ok(false) };
        self.evict(&oldest).map(|()| true)
    }

    /// The caller holds `removal`.
    pub(super) fn evict(&self, entry: &Entry) -> io::Result<()> {
        if let Some(marked) = self.give_up(entry, State::Evicted)? {
            self.remove_data(&marked);
        }
        self.changed.notify_one();
        // Some file systems report the space only after their next commit.
        Ok(rustix::fs::syncfs(File::open(self.dir())?)?)
    }

    /// Returns the reserve of the eviction manager, if it monitors the disk of the volumes.
    pub(crate) fn monitored_reserve(&self) -> io::Result<Option<&DiskReserve>> {
        let Some((path, reserve)) = &self.monitored else { return Ok(None) };
        Ok(self.is_on_disk_of(path)?.then_some(reserve))
    }

    /// Returns whether the disk can take this much more before kept data is evicted.
    pub fn has_room(&self, bytes: u64, inodes: u64) -> io::Result<bool> {
        Ok(self.missing_room(FsUsage { used_bytes: bytes, inodes })? == FsUsage::default())
    }

    /// Returns the part of `need` that the disk cannot take before kept data is evicted.
    pub(super) fn missing_room(&self, need: FsUsage) -> io::Result<FsUsage> {
        let disk = rustix::fs::statvfs(self.layout.local_volumes())?;
        let capacity = disk.f_blocks * disk.f_frsize;
        let (free_bytes, free_inodes) = match self.monitored_reserve()? {
            Some(reserve) => reserve(capacity, disk.f_files),
            None => (capacity / 100 * FREE_PERCENT, disk.f_files / 100 * FREE_PERCENT),
        };
        let used_bytes =
            free_bytes.saturating_add(need.used_bytes).saturating_sub(disk.f_bavail * disk.f_frsize);
        let inodes = free_inodes.saturating_add(need.inodes).saturating_sub(disk.f_favail);
        // File systems without a limit for inodes report none.
        Ok(FsUsage { used_bytes, inodes: if disk.f_files == 0 { 0 } else { inodes } })
    }

    fn time_left(&self, entry: &Entry) -> Duration {
        self.retention.saturating_sub(self.ages.lock().get(entry, Instant::now()))
    }

    /// Removes data that is due, also after an interrupted removal. Returns the time until the next check; `None` without data.
    fn clean(&self) -> io::Result<Option<Duration>> {
        self.ages.lock().update(&self.entries()?, Instant::now());
        for entry in self.entries()?.iter().filter(|entry| entry.is_kept() && self.time_left(entry).is_zero())
        {
            self.give_up(entry, State::Expired)?;
        }
        let entries = self.entries()?;
        let copy = self.layout.local.lock().clone();
        let is_due = |entry: &&Entry| !entry.is_kept() && entry.has_data && !copy.contains(&self.path(entry));
        entries.iter().filter(is_due).for_each(|entry| self.remove_data(entry));
        kept_entry::surplus_records(&entries).try_for_each(|entry| fs::remove_file(self.path(entry)))?;
        if self.monitored_reserve()?.is_none() {
            while !self.has_room(0, 0)? && self.evict_one()? {}
        }
        let entries = self.entries()?;
        self.count.set(entries.iter().filter(|entry| entry.is_kept()).count() as i64);
        let pause = |entry: &Entry| if entry.is_kept() { self.time_left(entry) } else { CHECK_INTERVAL };
        Ok(entries.iter().filter(|entry| entry.has_data).map(|entry| pause(entry).min(CHECK_INTERVAL)).min())
    }
}

/// Returns the size of a tree in words; `None` if it cannot be read, or is being removed.
fn describe_size(dir: &Path) -> Option<String> {
    let mut walk = Walk::new(dir).ok()?;
    let mut bytes = 0;
    let mut is_empty = true;
    for visit in walk.by_ref().take(MAX_MEASURED_FILES) {
        let metadata = &visit.ok()?.inode.metadata;
        bytes += metadata.len().min(metadata.blocks() * 512) * u64::from(metadata.is_file());
        is_empty = false;
    }
    let bound = if walk.next().is_some() { "more than " } else { "" };
    Some(if is_empty { "empty".to_owned() } else { format!("{bound}{}", format_bytes(bytes)) })
}

pub(crate) fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().try_into().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the volumes as an agent with this retention finds them.
    fn open(dir: &Path, retention: Duration) -> KeptVolumes {
        let layout = Layout::new(dir);
        layout.prepare_local_volumes().unwrap();
        KeptVolumes::new(&layout, retention, &Registry::new())
            .unwrap()
            .with_reserve(dir, Arc::new(|_, _| (0, 0)))
    }

    /// Creates a volume with one file, and deletes it. Returns the path of the file.
    async fn fill_and_delete(kept: &KeptVolumes, volume: &str, keeps_data: bool) -> PathBuf {
        let file = kept.create(volume).await.unwrap().join("rows");
        fs::write(&file, volume).unwrap();
        for _ in 0..2 {
            kept.delete(volume, keeps_data).await.unwrap();
        }
        assert!(!file.parent().unwrap().exists());
        file
    }

    #[tokio::test]
    async fn data_comes_back_after_a_restart_and_replaces_only_an_empty_directory() {
        let root = tempfile::tempdir().unwrap();
        let file = fill_and_delete(&open(root.path(), VOLUME_RETENTION), "a", true).await;
        let kept = open(root.path(), VOLUME_RETENTION);
        assert_eq!(fs::metadata(kept.dir()).unwrap().mode() & 0o777, 0o700);
        assert_eq!((kept.clean().unwrap(), kept.count.get()), (Some(CHECK_INTERVAL), 1));
        kept.create("a").await.unwrap();
        for _ in 0..2 {
            assert_eq!(kept.restore("a").await.unwrap(), Ok(()));
            assert_eq!(fs::read_to_string(&file).unwrap(), "a");
        }
        assert_eq!((kept.clean().unwrap(), kept.count.get()), (None, 0));
        kept.delete("a", true).await.unwrap();
        fs::write(kept.create("a").await.unwrap().join("rows"), "newer").unwrap();
        assert!(kept.restore("a").await.unwrap().unwrap_err().contains("other files"));
        assert_eq!(kept.report("a").await.unwrap().state, "missing");
        fs::write(kept.layout.local_volumes().join("file"), "").unwrap();
        assert_eq!(kept.report("file").await.unwrap().state, "missing");
        kept.withdraw("a").await.unwrap();
        assert_eq!(kept.entries().unwrap().len(), 1, "the other files do not hide the kept ones");
        kept.delete("a", true).await.unwrap();
        for _ in 0..2 {
            assert_eq!(kept.restore("a").await.unwrap(), Ok(()));
            assert_eq!(fs::read_to_string(&file).unwrap(), "newer");
        }
        for bad in ["", "..", "a/b", ".kept"] {
            assert!(kept.restore(bad).await.is_err() && kept.delete(bad, true).await.is_err(), "{bad}");
        }
    }

    #[tokio::test]
    async fn a_purge_erases_kept_data_and_leaves_restored_data() {
        let root = tempfile::tempdir().unwrap();
        let kept = open(root.path(), VOLUME_RETENTION);
        let file = fill_and_delete(&kept, "a", true).await;
        kept.restore("a").await.unwrap().unwrap();
        assert!(kept.purge("a").await.unwrap().in_place && file.exists());
        kept.withdraw("a").await.unwrap();
        assert!(kept.report("a").await.unwrap().expires.is_some());
        for expected in [true, false] {
            assert_eq!(kept.purge("a").await.unwrap().erased, expected);
            assert_eq!(fs::read_dir(kept.dir()).unwrap().count(), 0);
        }
    }

    #[test]
    fn data_outlives_a_step_of_the_clock() {
        let root = tempfile::tempdir().unwrap();
        let kept = open(root.path(), VOLUME_RETENTION);
        let deleted_in_1970 = kept.dir().join("kept-5-a");
        fs::create_dir_all(&deleted_in_1970).unwrap();
        kept.clean().unwrap();
        assert!(deleted_in_1970.is_dir());
    }

    #[test]
    fn only_the_running_copy_keeps_its_scratch_directory() {
        let root = tempfile::tempdir().unwrap();
        let kept = open(root.path(), VOLUME_RETENTION);
        let dirs = [1, 2].map(|ms| kept.path(&Entry::leftover("a", ms)));
        dirs.iter().for_each(|dir| fs::create_dir_all(dir).unwrap());
        kept.layout.local.lock().push(dirs[1].clone());
        kept.clean().unwrap();
        assert_eq!(dirs.map(|dir| dir.is_dir()), [false, true]);
    }

    #[tokio::test]
    async fn data_is_removed_on_request_for_space_and_by_age() {
        let root = tempfile::tempdir().unwrap();
        let kept = open(root.path(), VOLUME_RETENTION);
        for (volume, keeps_data) in [("a", true), ("b", true), ("c", false), ("d", true), ("d", false)] {
            fill_and_delete(&kept, volume, keeps_data).await;
        }
        assert!(!kept.evict_oldest(Path::new("/proc")).await, "another disk gains nothing");
        assert!(kept.evict_oldest(root.path()).await);
        kept.clean().unwrap();
        let with_data = |kept: &KeptVolumes| {
            let entries = kept.entries().unwrap().into_iter().filter(|entry| entry.has_data);
            entries.map(|entry| entry.volume).collect::<String>()
        };
        assert_eq!(with_data(&kept), "b");
        let kept = open(root.path(), Duration::ZERO);
        fill_and_delete(&kept, "e", true).await;
        assert_eq!((kept.clean().unwrap(), with_data(&kept)), (None, String::new()));
        for (volume, reason) in [("a", "space"), ("b", "expired"), ("c", "not kept"), ("e", "not kept")] {
            assert!(kept.restore(volume).await.unwrap().unwrap_err().contains(reason), "{volume}");
            assert!(
                !kept.layout.local_volumes().join(volume).exists(),
                "no empty directory replaces the data"
            );
        }
    }
}
