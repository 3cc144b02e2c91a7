//! Running launchers and commands of a sandbox's runtime handler, and the requests that wait for them.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use super::container::PendingStreams;
use crate::container::oci::Launcher;
use crate::wire::Request;

/// Time limit for a launcher.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(120);

/// Work in progress of the sandbox's handler. Always empty with the built-in runtime.
#[derive(Default)]
pub struct HandlerState {
    /// Running launchers by PID.
    pub launches: HashMap<i32, PendingLaunch>,
    pub sandbox: GvisorSandbox,
    /// Requests that wait for a launcher or for an exit, with their connections.
    pub deferred: Vec<(u64, Request)>,
    /// Containers whose removal was requested while they were starting.
    pub cancelled: BTreeSet<String>,
    /// PIDs of running `delete` commands.
    pub deletions: BTreeSet<i32>,
    /// Container and PID inside gVisor of processes started by `Exec`, by their PID on this machine.
    pub inner_pids: HashMap<i32, (String, i32)>,
}

/// State of gVisor's sandbox.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub enum GvisorSandbox {
    #[default]
    NotStarted,
    Starting,
    /// Contains the PID of the sandbox process.
    Running(i32),
    /// It is never started again, because it may have taken the pod's addresses with it.
    Ended,
}

/// A running launcher and its purpose.
pub struct PendingLaunch {
    pub launcher: Launcher,
    /// Connection that waits for the result.
    pub connection: u64,
    pub subject: Subject,
    /// Time at which the launcher is killed; `None` afterwards.
    deadline: Option<Instant>,
    /// Wait statuses of unknown children that were reaped meanwhile: the new process may exit before its launcher.
    pub early_exits: HashMap<i32, i32>,
}

/// Subject of a launch.
pub enum Subject {
    Sandbox,
    Container { id: String, streams: Box<PendingStreams> },
    Exec { id: String },
}

impl HandlerState {
    /// Waits for a launcher in the background.
    pub fn add(&mut self, launcher: Launcher, connection: u64, subject: Subject) {
        let deadline = Some(Instant::now() + LAUNCH_TIMEOUT);
        let launch = PendingLaunch { launcher, connection, subject, deadline, early_exits: HashMap::new() };
        self.launches.insert(launch.launcher.pid, launch);
    }

    /// Returns whether a process of the handler is running.
    pub fn is_busy(&self) -> bool {
        !self.launches.is_empty()
            || !self.deletions.is_empty()
            || matches!(self.sandbox, GvisorSandbox::Running(_))
    }

    /// Returns the next deadline of a launcher.
    pub fn deadline(&self) -> Option<Instant> {
        self.launches.values().filter_map(|launch| launch.deadline).min()
    }

    /// Kills the launchers whose deadline has passed.
    pub fn enforce_deadlines(&mut self, now: Instant) {
        for launch in self.launches.values_mut() {
            if launch.deadline.take_if(|at| *at <= now).is_some() {
                launch.launcher.kill();
            }
        }
    }

    /// Returns whether the launcher of a container is running.
    pub fn is_starting(&self, container: &str) -> bool {
        self.launches.values().any(|l| matches!(&l.subject, Subject::Container { id, .. } if id == container))
    }
}
