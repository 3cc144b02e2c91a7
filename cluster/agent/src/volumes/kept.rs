//! Data of deleted local volumes: kept for a time, unless the disk needs the space, and moved back on request.
//!
//! The data is in `local-volumes/.kept`, on the disk of the volumes. Only root can enter that directory, and no volume can
//! have its name, also in release 0.2. Each change of state is one synced rename, and there is no other state.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use prometheus::{IntGauge, Registry};
use runtime::remove_tree;
use tokio::sync::{Mutex, Notify};

use super::kept_entry::{self, Entry, State};
use super::layout::Layout;
use super::local;
use crate::blocking;

/// Default time for which the data of a deleted volume is kept.
pub const VOLUME_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// Interval at which the clock and the free space are checked while there is data.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Free share of a disk to which the agent's eviction thresholds do not apply. A kubelet starts to free space at 15 %.
const FREE_PERCENT: u64 = 20;

/// Creates and deletes the node's local volumes, and keeps the data of deleted ones.
#[derive(Clone)]
pub struct KeptVolumes {
    layout: Layout,
    retention: Duration,
    /// Held while data is removed, so that no more is removed for space that is about to be free.
    removal: Arc<Mutex<()>>,
    changed: Arc<Notify>,
    count: IntGauge,
}

impl KeptVolumes {
    pub fn new(layout: &Layout, retention: Duration, registry: &Registry) -> prometheus::Result<Self> {
        let count =
            IntGauge::new("trireme_kept_volumes", "Deleted local volumes whose data the node keeps.")?;
        registry.register(Box::new(count.clone()))?;
        Ok(Self {
            layout: layout.clone(),
            retention,
            removal: Arc::default(),
            changed: Arc::default(),
            count,
        })
    }

    /// Creates a volume's directory and returns its path. On a full disk, kept data makes room for it.
    pub async fn create(&self, volume: &str) -> io::Result<PathBuf> {
        loop {
            match self.on_volume(volume, |kept, volume| local::create(&kept.layout, volume)).await {
                Err(error)
                    if error.kind() == io::ErrorKind::StorageFull
                        && self.evict_oldest(&self.layout.local_volumes()).await => {}
                other => return other,
            }
        }
    }

    /// Deletes a volume, if it exists. Without `keeps_data`, its data is erased, also that of earlier deletions. Fails with
    /// `ResourceBusy` while a pod uses it.
    pub async fn delete(&self, volume: &str, keeps_data: bool) -> io::Result<()> {
        if keeps_data && !self.retention.is_zero() {
            match self.on_volume(volume, Self::keep).await {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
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

    /// Removes expired data, and keeps room on the disk. `monitored`: a path on the disk for which the eviction manager does
    /// the latter. Never returns.
    pub async fn run(&self, monitored: Option<&Path>) {
        loop {
            let kept = self.clone();
            let removal = self.removal.clone().lock_owned().await;
            let monitored = monitored.map(Path::to_owned);
            let clean = move || {
                let _removal = removal;
                kept.clean(monitored.as_deref())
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
    async fn on_volume<T: Send + 'static>(
        &self,
        volume: &str,
        work: fn(&Self, &str) -> io::Result<T>,
    ) -> io::Result<T> {
        let kept = self.clone();
        let volume = volume.to_owned();
        let work = move || work(&kept, &volume).inspect(|_| kept.changed.notify_one());
        tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
    }

    fn dir(&self) -> PathBuf {
        self.layout.local_volumes().join(".kept")
    }

    fn path(&self, entry: &Entry) -> PathBuf {
        self.dir().join(entry.file_name())
    }

    /// Returns all entries, oldest first.
    fn entries(&self) -> io::Result<Vec<Entry>> {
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

    fn sync(&self) -> io::Result<()> {
        [self.dir(), self.layout.local_volumes()].iter().try_for_each(|dir| File::open(dir)?.sync_all())
    }

    fn is_on_disk_of(&self, path: &Path) -> io::Result<bool> {
        Ok(fs::metadata(self.layout.local_volumes())?.dev() == fs::metadata(path)?.dev())
    }

    fn keep(&self, volume: &str) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.dir())?;
        // The order of a volume's deletions must not depend on the clock.
        let earlier = self.entries()?.into_iter().rfind(|entry| entry.volume == volume);
        let deleted_ms = now_ms().max(earlier.map_or(0, |entry| entry.deleted_ms + 1));
        let entry = Entry { deleted_ms, volume: volume.to_owned(), state: State::Kept, has_data: true };
        local::move_away(&self.layout, volume, &self.path(&entry))?;
        self.sync()?;
        tracing::info!(volume, retention = ?self.retention, "volume deleted, data kept");
        // An interrupted erasure may have left files.
        local::remove(&self.layout, volume)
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
            let _guard = self.layout.local.lock();
            let entries = self.entries()?;
            let entry = match kept_entry::find(&entries, volume) {
                Ok(entry) => entry,
                Err(reason) => return Ok(if dir.try_exists()? { Ok(()) } else { Err(reason) }),
            };
            local::check_unused(&self.layout, volume)?;
            // The data replaces an empty directory. Files in the directory are newer than the kept ones.
            match fs::rename(self.path(entry), &dir) {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::AlreadyExists
                    ) =>
                {
                    return Ok(Ok(()));
                }
                other => other?,
            }
        }
        tracing::info!(volume, "data of a deleted volume restored");
        self.sync().map(Ok)
    }

    /// Marks kept data for removal. Returns its new entry; `None` if it was restored meanwhile.
    fn give_up(&self, entry: &Entry, state: State) -> io::Result<Option<Entry>> {
        let marked = Entry { state, ..entry.clone() };
        let renamed = {
            let _guard = self.layout.local.lock();
            fs::rename(self.path(entry), self.path(&marked))
        };
        match renamed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            // After a power cut, a part of the data must not look complete.
            other => other.and_then(|()| self.sync()).map(|()| Some(marked)),
        }
    }

    /// Replaces the data of a marked entry by an empty file. A failure is only logged: it must not keep other data.
    fn remove_data(&self, entry: &Entry) {
        let path = self.path(entry);
        let volume = &entry.volume;
        match remove_tree(&path).and_then(|()| File::create(&path)) {
            Ok(_) => tracing::info!(volume, reason = ?entry.state, "data of a deleted volume removed"),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "data of a deleted volume not removed")
            }
        }
    }

    fn evict_one(&self) -> io::Result<bool> {
        let Some(oldest) = self.entries()?.into_iter().find(Entry::is_kept) else { return Ok(false) };
        if let Some(marked) = self.give_up(&oldest, State::Evicted)? {
            self.remove_data(&marked);
        }
        self.changed.notify_one();
        // Some file systems report the space only after their next commit.
        rustix::fs::syncfs(File::open(self.dir())?)?;
        Ok(true)
    }

    fn is_short_of_space(&self) -> io::Result<bool> {
        let disk = rustix::fs::statvfs(self.layout.local_volumes())?;
        Ok(disk.f_bavail < disk.f_blocks / 100 * FREE_PERCENT
            || disk.f_favail < disk.f_files / 100 * FREE_PERCENT)
    }

    /// Removes data that is due, also after an interrupted removal. Returns the time until the next check; `None` without data.
    fn clean(&self, monitored: Option<&Path>) -> io::Result<Option<Duration>> {
        let time_left = |entry: &Entry| entry.time_left(self.retention, now_ms());
        for entry in self.entries()?.iter().filter(|entry| entry.is_kept() && time_left(entry).is_zero()) {
            self.give_up(entry, State::Expired)?;
        }
        let entries = self.entries()?;
        entries.iter().filter(|entry| !entry.is_kept() && entry.has_data).for_each(|e| self.remove_data(e));
        kept_entry::surplus_records(&entries).try_for_each(|entry| fs::remove_file(self.path(entry)))?;
        if !monitored.map_or(Ok(false), |path| self.is_on_disk_of(path))? {
            while self.is_short_of_space()? && self.evict_one()? {}
        }
        let entries = self.entries()?;
        self.count.set(entries.iter().filter(|entry| entry.is_kept()).count() as i64);
        let pause = |entry: &Entry| if entry.is_kept() { time_left(entry) } else { CHECK_INTERVAL };
        Ok(entries.iter().filter(|entry| entry.has_data).map(|entry| pause(entry).min(CHECK_INTERVAL)).min())
    }
}

fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().try_into().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the volumes as an agent with this retention finds them.
    fn open(dir: &Path, retention: Duration) -> KeptVolumes {
        let layout = Layout::new(dir);
        layout.prepare_local_volumes().unwrap();
        KeptVolumes::new(&layout, retention, &Registry::new()).unwrap()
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
        assert_eq!((kept.clean(Some(root.path())).unwrap(), kept.count.get()), (Some(CHECK_INTERVAL), 1));
        kept.create("a").await.unwrap();
        for _ in 0..2 {
            assert_eq!(kept.restore("a").await.unwrap(), Ok(()));
            assert_eq!(fs::read_to_string(&file).unwrap(), "a");
        }
        assert_eq!((kept.clean(Some(root.path())).unwrap(), kept.count.get()), (None, 0));
        kept.delete("a", true).await.unwrap();
        fs::write(kept.create("a").await.unwrap().join("rows"), "newer").unwrap();
        assert_eq!(kept.restore("a").await.unwrap(), Ok(()));
        assert_eq!(fs::read_to_string(&file).unwrap(), "newer");
        for bad in ["", "..", "a/b", ".kept"] {
            assert!(kept.restore(bad).await.is_err() && kept.delete(bad, true).await.is_err(), "{bad}");
        }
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
        kept.clean(Some(root.path())).unwrap();
        let with_data = |kept: &KeptVolumes| {
            let entries = kept.entries().unwrap().into_iter().filter(|entry| entry.has_data);
            entries.map(|entry| entry.volume).collect::<String>()
        };
        assert_eq!(with_data(&kept), "b");
        let kept = open(root.path(), Duration::ZERO);
        fill_and_delete(&kept, "e", true).await;
        assert_eq!((kept.clean(Some(root.path())).unwrap(), with_data(&kept)), (None, String::new()));
        for (volume, reason) in [("a", "space"), ("b", "expired"), ("c", "not kept"), ("e", "not kept")] {
            assert!(kept.restore(volume).await.unwrap().unwrap_err().contains(reason), "{volume}");
            assert!(
                !kept.layout.local_volumes().join(volume).exists(),
                "no empty directory replaces the data"
            );
        }
    }
}
