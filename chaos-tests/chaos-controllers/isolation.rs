//! Runs each simulation in a child process. Runs cannot affect each other, and each starts from the same state of all
//! global variables, such as the counter from which tokio derives its random numbers.

use std::collections::{BTreeMap, VecDeque};
use std::io::{PipeReader, Read, Write};
use std::ops::ControlFlow;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use parking_lot::Mutex;
use pki::Pki;
use serde::{Deserialize, Serialize};

use crate::{clock, entropy};

/// CPU time after which a run counts as an endless loop.
const CPU_LIMIT_S: u64 = 120;

/// Inputs that all runs share.
pub struct Batch<'a> {
    pub pki: &'a Pki,
    /// Directory for temporary files.
    pub dir: &'a Path,
    /// Number of concurrent runs.
    pub jobs: usize,
}

/// Result of one run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// Violations, each as `INVARIANT: DETAILS`.
    pub violations: Vec<String>,
    /// Faults, decisions and writes in the order of their times.
    pub timeline: Vec<String>,
    /// Number of occurrences of notable events.
    pub counts: BTreeMap<String, u64>,
    /// Data for later runs, or a checksum.
    pub result: api::json::Value,
}

/// Simulation to run, with the seed of all randomness outside of the simulator.
pub type Run<'a> = (u64, Box<dyn FnOnce() -> Outcome + Send + 'a>);

/// Runs a simulation in this process. A panic in any task is a violation.
pub fn run_here((seed, simulation): Run<'_>) -> Outcome {
    static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(|panic| PANICS.lock().push(format!("no panic: {panic}"))));
    entropy::seed(seed);
    clock::simulate();
    // In a new thread, so that its hash maps take their keys from the seed.
    let mut outcome = std::thread::scope(|scope| scope.spawn(simulation).join()).unwrap_or_default();
    std::panic::set_hook(report);
    outcome.violations.append(&mut PANICS.lock());
    outcome
}

/// Runs the simulations in at most `jobs` child processes at a time. Passes their positions and outcomes to `receive`, in
/// order, until that breaks. This process must have only one thread.
pub fn run_all<'a>(
    runs: &mut dyn Iterator<Item = Run<'a>>,
    jobs: usize,
    receive: &mut dyn FnMut(usize, Outcome) -> ControlFlow<()>,
) {
    let mut children = VecDeque::new();
    for position in 0.. {
        children.extend(runs.take(jobs.max(1) - children.len()).map(Child::start));
        let Some(child) = children.pop_front() else { break };
        if receive(position, child.finish()).is_break() {
            break;
        }
    }
    children.into_iter().for_each(|child| drop(child.finish()));
}

/// Returns the CPU time of all finished runs.
pub fn cpu_time() -> Duration {
    // SAFETY: `rusage` consists of integers, and the pointer is valid.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_CHILDREN, &raw mut usage);
        usage
    };
    let duration = |time: libc::timeval| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000);
    duration(usage.ru_utime) + duration(usage.ru_stime)
}

struct Child {
    pid: libc::pid_t,
    output: PipeReader,
}

impl Child {
    fn start(run: Run<'_>) -> Child {
        let (output, mut input) = std::io::pipe().expect("a pipe");
        // SAFETY: there is no other thread, so no lock is held.
        let pid = unsafe { libc::fork() };
        assert!(pid >= 0, "cannot fork: {}", std::io::Error::last_os_error());
        if pid > 0 {
            return Child { pid, output };
        }
        drop(output);
        let limit = libc::rlimit { rlim_cur: CPU_LIMIT_S, rlim_max: CPU_LIMIT_S };
        // SAFETY: the pointer is valid. If the call fails, the limit is lower already.
        unsafe { libc::setrlimit(libc::RLIMIT_CPU, &raw const limit) };
        let json = serde_json::to_vec(&run_here(run)).expect("an outcome is JSON");
        let code = i32::from(input.write_all(&json).is_err());
        // SAFETY: ends the child without the destructors of its parent's values.
        unsafe { libc::_exit(code) }
    }

    fn finish(mut self) -> Outcome {
        let mut json = String::new();
        let mut status = 0;
        self.output.read_to_string(&mut json).expect("a readable pipe");
        // SAFETY: the pointer is valid.
        unsafe { libc::waitpid(self.pid, &raw mut status, 0) };
        serde_json::from_str(&json).unwrap_or_else(|_| Outcome {
            violations: vec![format!("runs to its end: {}", ExitStatus::from_raw(status))],
            ..Outcome::default()
        })
    }
}
