//! Reads what the applications have recorded: one file for each run of a container.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result};
use faults::Clock;
use faults::monitor::calls::Call;
use serde::Deserialize;

/// Identity of a container, from the downward API.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Identity {
    pub pod: String,
    pub uid: String,
    pub node: String,
    pub ip: String,
    pub app: String,
    /// `JOB/INDEX`
    pub task: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Event {
    Start(Identity),
    Alive,
    Terminated,
    Finished,
    Twice,
    Volume(Volume),
    Synced(u64),
    Call { name: String, from: f64, result: Result<String, String> },
}

/// Content of a volume.
#[derive(Clone, Debug, Deserialize)]
pub struct Volume {
    pub owner: String,
    pub count: u64,
}

/// One run of a container.
#[derive(Clone, Debug, Default)]
pub struct Run {
    pub identity: Identity,
    pub start: f64,
    /// Time of its last record.
    pub last: f64,
    pub is_running: bool,
    /// Time of SIGTERM.
    pub terminated: Option<f64>,
    /// It has done the work of its Job.
    pub has_finished: bool,
    /// Time at which it found its identity in use.
    pub twice: Option<f64>,
    /// Content of its volume at its start, and the last value that it has synced.
    pub found: Option<Volume>,
    pub synced: u64,
    /// Calls with the name of their destination.
    pub calls: Vec<(String, Call)>,
}

impl Run {
    /// Returns when it was stopped from outside.
    pub fn stopped(&self) -> Option<f64> {
        self.terminated.or((!self.is_running && !self.has_finished).then_some(self.last))
    }
}

impl std::fmt::Display for Run {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} on {}", self.identity.pod, self.identity.node)
    }
}

/// Returns all runs, in the order of their starts.
pub fn read(shared: &Path, clock: Clock) -> Result<Vec<Run>> {
    let mut runs = Vec::new();
    for entry in std::fs::read_dir(shared.join("records"))? {
        let path = entry?.path();
        runs.extend(read_run(&path, clock).with_context(|| format!("read {}", path.display()))?);
    }
    runs.sort_by(|a, b| a.start.total_cmp(&b.start));
    Ok(runs)
}

/// Returns the container that runs in the pod with this UID.
pub fn running(shared: &Path, uid: &str, clock: Clock) -> Result<Run> {
    for entry in std::fs::read_dir(shared.join("records"))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(uid)
            && let Some(run) = read_run(&entry.path(), clock)?.filter(|run| run.is_running)
        {
            return Ok(run);
        }
    }
    anyhow::bail!("no container runs in the pod {uid}")
}

fn read_run(path: &Path, clock: Clock) -> Result<Option<Run>> {
    let file = File::open(path)?;
    // Before its first record, the process may not have its lock yet.
    if file.metadata()?.len() == 0 {
        return Ok(None);
    }
    let mut run = Run { is_running: file.try_lock_shared().is_err(), ..Run::default() };
    for line in std::io::read_to_string(file)?.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
        let (at, event): (f64, Event) = serde_json::from_str(line).with_context(|| line.to_owned())?;
        run.last = clock.convert(at);
        match event {
            Event::Start(identity) => (run.identity, run.start) = (identity, run.last),
            Event::Alive => {}
            Event::Terminated => run.terminated = Some(run.last),
            Event::Finished => run.has_finished = true,
            Event::Twice => run.twice = Some(run.last),
            Event::Volume(volume) => run.found = Some(volume),
            Event::Synced(count) => run.synced = count,
            Event::Call { name, from, result } => {
                let expected = if matches!(name.as_str(), "web" | "ingress") { "web" } else { "vault" };
                let error = result.map_or_else(Some, |app| {
                    (app != expected).then(|| format!("a pod of {app} has responded"))
                });
                let call = Call {
                    source: run.identity.node.clone(),
                    from: clock.convert(from),
                    to: run.last,
                    error,
                };
                run.calls.push((name, call));
            }
        }
    }
    Ok(Some(run))
}

/// Returns the calls to one destination that began after `since`.
pub fn calls(runs: &[Run], destination: &str, since: f64) -> Vec<Call> {
    // A pod that is being stopped may lose its network first.
    let of_run = |run: &Run| {
        let is_wanted = |call: &Call| call.from >= since && run.terminated.is_none_or(|at| call.to < at);
        run.calls
            .iter()
            .filter(|(name, call)| name == destination && is_wanted(call))
            .map(|(_, call)| call.clone())
            .collect::<Vec<_>>()
    };
    runs.iter().flat_map(of_run).collect()
}
