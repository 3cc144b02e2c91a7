//! The only thread that writes the log.
//!
//! It takes all waiting jobs, writes them in order, syncs once, and then notifies all callers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::WalConfig;
use super::index::Index;
use super::job::{Completion, Job};
use super::spares::Spares;
use crate::disk::DiskFile;
use crate::disk::blocking::{SimulatedDelay, call_idle_hook};
use crate::disk::directory_lock::LockGuard;
use crate::error::OpenError;
use crate::sabotage::{self, Sabotage, invariant};

/// Maximum number of bytes written between two syncs.
const MAX_GROUP_BYTES: usize = 16 << 20;

/// Number of zeros written ahead of the log, so that the fsync of a small record changes no metadata of the file:
/// on a journaling or block-mapped file system that halves its time.
const PREALLOCATED_BYTES: u64 = 1 << 20;
/// Size in bytes above which a write does not benefit from that: writing its data costs more than the metadata.
const SMALL_WRITE_BYTES: usize = 100 << 10;

/// Returns the error of operations on a closed log.
pub(super) fn closed_error() -> io::Error {
    io::Error::other("the log is closed")
}

/// Number of bytes that the writer has received, and of those that it has written and synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriteProgress {
    pub submitted: u64,
    pub completed: u64,
}

/// Handle of the writer thread.
pub(super) struct Writer {
    submitted: AtomicU64,
    completed: watch::Receiver<u64>,
    jobs: mpsc::UnboundedSender<Job>,
    fault: watch::Receiver<Option<String>>,
    thread: Mutex<Option<std::thread::JoinHandle<()>>>,
}

impl Writer {
    pub(super) fn start(index: Arc<Mutex<Index>>) -> Result<Writer, OpenError> {
        let (jobs, queue) = mpsc::unbounded_channel();
        let (fault_sender, fault) = watch::channel(None);
        let (config, current, file) = {
            let index = index.lock();
            let file = index.segments.get(&index.current).and_then(|s| s.file.clone());
            (index.config.clone(), index.current, file)
        };
        let path = config.dir.clone();
        let Some(file) = file else {
            return Err(OpenError::Damaged { path, offset: 0, problem: "no segment".to_owned() });
        };
        let blocking = config.blocking.clone();
        let guard = blocking.guard().map_err(OpenError::io("lock", &path))?;
        let failed = None;
        let synced = (0, 0);
        let spares = Spares::new(config.clone());
        let submitted = AtomicU64::new(0);
        let (completed_sender, completed) = watch::channel(0);
        let thread = WriterThread {
            completed: completed_sender,
            index,
            config,
            current,
            file,
            fault: fault_sender,
            failed,
            synced,
            end: 0,
            preallocated_end: 0,
            reserved_end: 0,
            spares,
            _guard: guard,
        };
        let thread = match blocking.delay {
            Some(delay) => {
                drop(tokio::spawn(thread.run_simulated(queue, delay)));
                None
            }
            None => {
                let builder = std::thread::Builder::new().name("store-log".to_owned());
                let thread = builder.spawn(move || thread.run(queue));
                Some(thread.map_err(|source| OpenError::Io {
                    action: "start the writer thread of the log",
                    path,
                    source,
                })?)
            }
        };
        Ok(Writer { submitted, completed, jobs, fault, thread: Mutex::new(thread) })
    }

    /// Submits jobs; called under the index's lock, so that they are in the order of the index.
    pub(super) fn submit(&self, jobs: Vec<Job>) {
        for job in jobs {
            if let Job::Write { bytes, .. } = &job {
                self.submitted.fetch_add(bytes.len() as u64, Ordering::SeqCst);
            }
            if let Err(mpsc::error::SendError(Job::Write { done, .. })) = self.jobs.send(job) {
                done.complete(Err(closed_error()));
            }
        }
    }

    pub(super) fn progress(&self) -> WriteProgress {
        // In this order, so that it is never ahead.
        let completed = *self.completed.borrow();
        WriteProgress { submitted: self.submitted.load(Ordering::SeqCst), completed }
    }

    pub(super) async fn until_written(&self) {
        let submitted = self.submitted.load(Ordering::SeqCst);
        // Fails if the writer has ended.
        drop(self.completed.clone().wait_for(|bytes| *bytes >= submitted).await);
    }

    pub(super) fn fault(&self) -> watch::Receiver<Option<String>> {
        self.fault.clone()
    }

    pub(super) fn close(&self) {
        self.submit(vec![Job::Close]);
        if let Some(thread) = self.thread.lock().take()
            && thread.join().is_err()
        {
            tracing::error!("the log thread panicked");
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.submit(vec![Job::Close]);
    }
}

struct WriterThread {
    completed: watch::Sender<u64>,
    index: Arc<Mutex<Index>>,
    config: WalConfig,
    current: u64,
    file: Arc<dyn DiskFile>,
    fault: watch::Sender<Option<String>>,
    /// First failure; nothing is written after it.
    failed: Option<(io::ErrorKind, String)>,
    /// Segment and position up to which the log is synced.
    synced: (u64, u64),
    /// End of the data written to the file, and of the zeros after it.
    end: u64,
    preallocated_end: u64,
    /// End of the space that is allocated to the file.
    reserved_end: u64,
    spares: Spares,
    /// A writer that waits for the disk can outlast a store that is dropped.
    _guard: Option<Arc<LockGuard>>,
}

/// Jobs that share one sync.
#[derive(Default)]
struct Group {
    completions: Vec<Completion>,
    sync: bool,
    end: (u64, u64),
    bytes: usize,
    remove: Vec<(u64, bool)>,
    close: bool,
}

impl WriterThread {
    fn run(mut self, mut queue: mpsc::UnboundedReceiver<Job>) {
        // The recovery may have truncated the file.
        self.reserve(self.file.len().unwrap_or(0));
        while let Some(first) = queue.blocking_recv() {
            let (group, result) = self.write_waiting(first, &mut queue);
            if self.finish_group(group, result) {
                return;
            }
            if queue.is_empty() {
                call_idle_hook();
            }
        }
    }

    /// Like [`WriterThread::run`], but as a task, with simulated time between a write and its sync.
    async fn run_simulated(mut self, mut queue: mpsc::UnboundedReceiver<Job>, delay: SimulatedDelay) {
        while let Some(first) = queue.recv().await {
            let (mut group, result) = self.write_waiting(first, &mut queue);
            if sabotage::is(Sabotage::AckBeforeSync) {
                group.completions.drain(..).for_each(|done| done.complete(Ok(())));
            }
            delay().await;
            if self.finish_group(group, result) {
                return;
            }
        }
    }

    /// Writes all waiting jobs.
    fn write_waiting(
        &mut self,
        first: Job,
        queue: &mut mpsc::UnboundedReceiver<Job>,
    ) -> (Group, io::Result<()>) {
        let mut group = Group::default();
        let mut result = self.write_job(first, &mut group);
        while result.is_ok() && !group.close && group.bytes < MAX_GROUP_BYTES {
            match queue.try_recv() {
                Ok(job) => result = self.write_job(job, &mut group),
                Err(_) => break,
            }
        }
        (group, result)
    }

    /// Syncs the written data and notifies the callers; returns true if the writer should stop.
    fn finish_group(&mut self, mut group: Group, result: io::Result<()>) -> bool {
        if let Err(error) = result.and_then(|()| self.sync_group(&mut group)) {
            self.fail(&error, &mut group);
        }
        invariant!(group.completions.is_empty(), "a log write has no result");
        self.completed.send_modify(|bytes| *bytes += group.bytes as u64);
        group.close
    }

    /// Writes one job; its caller is notified after the sync.
    fn write_job(&mut self, job: Job, group: &mut Group) -> io::Result<()> {
        match job {
            Job::Close => {
                group.close = true;
                group.sync = true;
                self.check_failed()?;
                self.truncate_preallocated()?;
                self.reserve(self.end);
                Ok(())
            }
            Job::Write { done, .. } if self.failed.is_some() => {
                group.completions.push(done);
                self.check_failed()
            }
            _ if self.failed.is_some() => self.check_failed(),
            Job::Write { segment, at, bytes, sync, done } => {
                // The end is 0 until the first write after the start.
                let current = self.current;
                let end = self.end;
                invariant!(
                    segment == current && (at == end || end == 0),
                    "log write at {segment}:{at}, not {current}:{end}"
                );
                invariant!(
                    sync || matches!(done, Completion::None),
                    "a log write is acknowledged without a sync"
                );
                group.completions.push(done);
                group.sync |= sync;
                group.bytes += bytes.len();
                self.end = at + bytes.len() as u64;
                group.end = (segment, self.end);
                self.config.metrics.log_written.inc_by(bytes.len() as u64);
                self.config.disk_space.retry_if_full(|| self.file.write_at(&bytes, at))
            }
            Job::Create { segment, header } => {
                invariant!(segment == self.current + 1, "log segment {segment} follows {}", self.current);
                self.truncate_preallocated()?;
                self.release_reserve()?;
                self.file.sync()?;
                let file = self.create(segment, &header)?;
                self.file = file.clone();
                self.current = segment;
                self.end = header.len() as u64;
                group.sync = true;
                if let Some(known) = self.index.lock().segments.get_mut(&segment) {
                    known.file = Some(file);
                }
                Ok(())
            }
            Job::Remove { segments } => {
                group.remove.extend(segments);
                Ok(())
            }
        }
    }

    /// Creates the file of the next segment, with its first record.
    fn create(&mut self, segment: u64, header: &[u8]) -> io::Result<Arc<dyn DiskFile>> {
        let WalConfig { disk, dir, disk_space, .. } = &self.config;
        let path = self.config.segment_path(segment);
        let file = if let Some(spare) = self.spares.take() {
            let file = disk.open(&spare)?;
            file.write_at(header, 0)?;
            file.sync()?;
            disk.rename(&spare, &path)?;
            self.preallocated_end = self.config.segment_bytes;
            disk.open(&path)?
        } else {
            let created = disk_space.retry_if_full(|| {
                let file = disk.open(&path)?;
                file.truncate(0)?;
                file.write_at(header, 0)?;
                Ok(file)
            })?;
            // Recovery requires that a segment without a complete first record contains nothing else.
            created.sync()?;
            created
        };
        disk.sync_dir(dir)?;
        Ok(file)
    }

    fn check_failed(&self) -> io::Result<()> {
        match &self.failed {
            Some((kind, problem)) => Err(io::Error::new(*kind, problem.clone())),
            None => Ok(()),
        }
    }

    /// Writes zeros after the last record if a small write has used up the earlier ones. Runs after the callers
    /// were notified, so none waits for it. Read after a crash, the zeros are the end of the log.
    fn preallocate(&mut self, written: usize) -> io::Result<()> {
        invariant!(self.failed.is_none(), "the log is written after a failure");
        if written > SMALL_WRITE_BYTES
            || self.end <= self.preallocated_end
            || !self.config.disk_space.has_spare_space()
        {
            return Ok(());
        }
        self.preallocated_end = (self.end + PREALLOCATED_BYTES).min(self.config.segment_bytes.max(self.end));
        if let Err(error) = self.file.write_zeros(self.end, self.preallocated_end - self.end) {
            // Only performance depends on it: if the disk is full or failing, the next write reports the error.
            tracing::debug!(%error, "cannot preallocate space for the log");
        }
        self.file.sync()
    }

    /// Removes the zeros from a file that is left: it must end with its last record.
    fn truncate_preallocated(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.preallocated_end) > self.end {
            self.file.truncate(self.end)?;
            self.reserved_end = 0;
        }
        Ok(())
    }

    /// Keeps space allocated after `end`, so that deletions can be logged while another process keeps the disk full.
    fn reserve(&mut self, end: u64) {
        let bytes = self.config.disk_space.log_reserve_bytes();
        if bytes == 0 || end + bytes / 2 <= self.reserved_end {
            return;
        }
        match self.file.allocate(end, bytes) {
            Ok(()) => self.reserved_end = end + bytes,
            // The next group tries again. If the disk is failing, its write reports the error.
            Err(error) => tracing::debug!(%error, "cannot reserve space for the log"),
        }
    }

    /// Frees the reserve of a file that is left.
    fn release_reserve(&mut self) -> io::Result<()> {
        self.reserved_end = 0;
        if self.config.disk_space.log_reserve_bytes() == 0 {
            Ok(())
        } else {
            self.file.truncate(self.file.len()?)
        }
    }

    fn sync_group(&mut self, group: &mut Group) -> io::Result<()> {
        self.check_failed()?;
        if group.sync {
            let started = Instant::now();
            self.file.sync()?;
            self.config.metrics.fsync.observe(started.elapsed().as_secs_f64());
            self.synced = self.synced.max(group.end);
        }
        for done in group.completions.drain(..) {
            done.complete(Ok(()));
        }
        for (segment, is_unread) in group.remove.drain(..) {
            if is_unread && self.spares.recycle(segment)? {
                continue;
            }
            let path = self.config.segment_path(segment);
            match self.config.disk.remove(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        let mut index = self.index.lock();
        index.evict(self.synced);
        self.config.metrics.log_bytes.set((index.bytes_on_disk() + self.spares.bytes()) as i64);
        drop(index);
        self.reserve(self.end);
        if group.sync && !group.close { self.preallocate(group.bytes) } else { Ok(()) }
    }

    /// Records a failure. Nothing is written afterwards, because the contents of the disk are unknown.
    fn fail(&mut self, error: &io::Error, group: &mut Group) {
        if self.failed.is_none() {
            let path = self.config.segment_path(self.current);
            let problem = format!("cannot write the log {}: {error}", path.display());
            tracing::error!("{problem}; the store of this member stops");
            self.file.drop_cache();
            self.fault.send_replace(Some(problem.clone()));
            self.failed = Some((error.kind(), problem));
        }
        for done in group.completions.drain(..) {
            done.complete(self.check_failed());
        }
    }
}
