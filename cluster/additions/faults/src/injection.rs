//! One fault in progress: the context of its implementation.

use anyhow::Result;
use parking_lot::Mutex;

use crate::clock::{Clock, StopRequest};
use crate::fault::{Condition, Fault, Injected};
use crate::local_cluster::LocalCluster;

/// Ranges in seconds for which something slow is stopped, and runs in between.
const STOPPED: (f64, f64) = (0.1, 0.6);
const RUNNING: (f64, f64) = (0.03, 0.15);
/// Time in seconds for which the API may be unavailable during a fault: longer than any other fault.
const API_TIMEOUT: f64 = 600.0;

/// Error of an injection that has changed nothing, because the cluster has nothing to apply it to.
#[derive(Debug)]
pub struct NotApplicable(pub String);

impl std::fmt::Display for NotApplicable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for NotApplicable {}

/// Context of one fault.
pub struct Injection {
    pub cluster: LocalCluster,
    /// The entry of the schedule, with the name of the leader.
    pub fault: Fault,
    /// Position in the schedule.
    pub number: usize,
    pub(crate) clock: Clock,
    pub(crate) stop: StopRequest,
    pub(crate) record: Mutex<Injected>,
}

impl Injection {
    /// Returns the first host of the fault.
    pub fn host(&self) -> &str {
        &self.fault.hosts[0]
    }

    /// Lets the fault last.
    pub fn hold(&self) {
        self.pause(self.fault.seconds as f64);
    }

    /// Waits, unless the run is interrupted.
    pub fn pause(&self, seconds: f64) {
        self.stop.pause(seconds);
    }

    pub fn is_interrupted(&self) -> bool {
        self.stop.is_set()
    }

    /// Records that `hosts` have the conditions `causes` while `during` runs.
    pub fn step(
        &self,
        name: &str,
        hosts: &[String],
        causes: &'static [Condition],
        during: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let from = self.clock.now();
        let result = during();
        let kind = format!("{}: {name}", self.fault.kind);
        let step = Injected {
            kind,
            hosts: hosts.to_vec(),
            from,
            to: self.clock.now(),
            causes,
            ..Injected::default()
        };
        self.record.lock().steps.push(step);
        result
    }

    /// Makes something slow while the fault lasts: stops it with `set(true)` and lets it run with `set(false)`, in turn.
    pub fn stutter(&self, set: impl Fn(bool) -> Result<()>) -> Result<()> {
        let end = self.clock.now() + self.fault.seconds as f64;
        while self.clock.now() < end && !self.stop.is_set() {
            set(true)?;
            self.pause(rand::random_range(STOPPED.0..STOPPED.1));
            set(false)?;
            self.pause(rand::random_range(RUNNING.0..RUNNING.1));
        }
        Ok(())
    }

    /// Repeats a request until the API is available, also if the run is interrupted.
    pub fn retry_until_available<T>(&self, request: impl FnMut() -> Result<T>) -> Result<()> {
        StopRequest::default().retry(API_TIMEOUT, request).map(drop)
    }

    /// Selects one of `candidates` by the fault's value. `name` says what they are.
    pub fn choose<T>(&self, mut candidates: Vec<T>, name: &str) -> Result<T> {
        if candidates.is_empty() {
            return Err(NotApplicable(format!("there is no {name}")).into());
        }
        Ok(candidates.swap_remove(self.fault.value.unsigned_abs() as usize % candidates.len()))
    }

    /// Adds a detail for people to the record.
    pub fn note(&self, detail: impl AsRef<str>) {
        let mut record = self.record.lock();
        let separator = if record.detail.is_empty() { "" } else { ", " };
        record.detail = format!("{}{separator}{}", record.detail, detail.as_ref());
    }

    /// Records the affected pod and its node.
    pub fn affects(&self, node: &str, uid: &str, name: &str) {
        self.note(format!("pod {name}"));
        let mut record = self.record.lock();
        (record.hosts, record.pod) = (vec![node.to_owned()], Some(uid.to_owned()));
    }
}
