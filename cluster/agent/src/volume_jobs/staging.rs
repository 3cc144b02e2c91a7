//! Takes the copy of a volume that a backup uploads. All functions block.
//!
//! Invariant: the copy shows one moment, as after a power cut, or the backup fails. Only its last pass runs in the pause, which
//! touches nothing but the node's own disk. The pause covers whole pods, and pods that start meanwhile wait for their volume.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use rules::volume_jobs::MAX_PAUSE;
use runtime::Runtime;
use tokio::runtime::Handle;
use volume_data::tree::{Control, Mirrored, Pass, Progress, mirror};

use super::hooks::{BackupHooks, LONGEST, PodSettings};
use super::job::Job;
use crate::pod::workers::PodWorkers;
use crate::volumes::{KeptVolumes, local};

/// Passes before the pause are repeated until one is this short, or their number is reached.
const SHORT_PASS: Duration = Duration::from_secs(1);
const MAX_LIVE_PASSES: usize = 3;
/// Time that an agent has after its start to adopt the pods, and the interval of the checks.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(30);
const ADOPTION_INTERVAL: Duration = Duration::from_millis(100);

/// Takes one copy at a time.
pub struct Stager {
    pub volumes: KeptVolumes,
    pub workers: PodWorkers,
    pub runtime: Arc<Runtime>,
    pub hooks: BackupHooks,
    pub tasks: Handle,
}

impl Stager {
    /// Copies the job's volume into `stage`. Returns the path of the copy, and the length of the pause.
    pub fn take(&self, job: &Job, stage: &Path) -> io::Result<(PathBuf, Duration)> {
        let layout = &self.volumes.layout;
        let dir = local::volume_dir(layout, &job.directory)?;
        job.begin("copying the volume on its node");
        for _ in 0..MAX_LIVE_PASSES {
            let began = Instant::now();
            self.pass(job, stage, Pass::Live, || true)?;
            if began.elapsed() < SHORT_PASS {
                break;
            }
        }
        job.begin("running the hooks and pausing the pods");
        let pods = self.settings(job, &self.users(job)?)?;
        let (copy, pause) = self.hooks.around(&pods, || {
            let until = Instant::now() + LONGEST;
            *layout.paused.lock() = Some((dir.clone(), until));
            let outcome = self.exact_pass(job, stage, until);
            *layout.paused.lock() = None;
            outcome
        })?;
        // A deletion renames the directory before it removes any file.
        fs::metadata(&dir)
            .map_err(|error| io::Error::other(format!("the volume was deleted meanwhile: {error}")))?;
        Ok((copy.finish()?, pause))
    }

    /// `until`: the time up to which the volume gets no further user.
    fn exact_pass(&self, job: &Job, stage: &Path, until: Instant) -> io::Result<(Mirrored, Duration)> {
        job.check()?;
        let users = self.users(job)?;
        let pods = self.settings(job, &users)?;
        let left = until.saturating_duration_since(Instant::now());
        let limit = pods.iter().map(|pod| pod.max_pause).fold(left, Duration::min);
        let pause = self
            .tasks
            .block_on(self.runtime.pause(users.into_iter().collect(), limit))
            .map_err(pause_failed)?;
        let copy = self.pass(job, stage, Pass::Exact, || pause.is_held());
        let length = self.tasks.block_on(pause.end()).map_err(pause_failed)?;
        if Instant::now() >= until {
            return Err(pause_failed(io::ErrorKind::TimedOut.into()));
        }
        Ok((copy?, length))
    }

    fn pass(
        &self,
        job: &Job,
        stage: &Path,
        pass: Pass,
        may_continue: impl Fn() -> bool,
    ) -> io::Result<Mirrored> {
        let check = |progress: Progress| {
            if may_continue() {
                job.advance(progress.done_bytes)
            } else {
                Err(io::Error::other("the pause has ended"))
            }
        };
        let has_room = |bytes: u64, inodes: u64| self.volumes.has_room(bytes, inodes);
        let dir = local::volume_dir(&self.volumes.layout, &job.directory)?;
        mirror(&dir, stage, pass, Control { check: &check, has_room: &has_room })
    }

    fn users(&self, job: &Job) -> io::Result<BTreeSet<String>> {
        let _guard = self.volumes.layout.local.lock();
        local::users(&self.volumes.layout, &job.directory)
    }

    fn settings(&self, job: &Job, users: &BTreeSet<String>) -> io::Result<Vec<PodSettings>> {
        let began = Instant::now();
        let is_unknown =
            |uid: &&String| self.workers.get(uid).is_none() && self.runtime.sandbox(uid).is_some();
        while let Some(uid) = users.iter().find(is_unknown) {
            if began.elapsed() > ADOPTION_TIMEOUT {
                return Err(io::Error::other(format!(
                    "the volume is in use by an unknown pod with uid {uid}"
                )));
            }
            job.check()?;
            std::thread::sleep(ADOPTION_INTERVAL);
        }
        users
            .iter()
            .filter_map(|uid| self.workers.get(uid))
            .map(|worker| PodSettings::from_pod(&worker.pod()))
            .collect()
    }
}

fn pause_failed(error: io::Error) -> io::Error {
    io::Error::other(match error.kind() {
        io::ErrorKind::TimedOut => {
            format!(
                "{error}: raise the annotation {MAX_PAUSE} of the pod, or use a file system with reflinks"
            )
        }
        _ => format!("cannot keep the pods of the volume paused: {error}"),
    })
}
