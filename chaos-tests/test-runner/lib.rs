//! Runs the test programs of the workspace side by side, each as soon as it is compiled, and sums up their results.
//!
//! Cargo alone compiles all programs first, and then runs one after the other, although most of them wait for processes and timers.
//! So `cargo test` starts only `all.rs`. Its arguments go to every program, except `--ci`, which selects the second tier.
//!
//! - `builds.rs`: the cargo commands of each tier; `binaries.rs`: the tests that wait for a binary
//! - `job.rs`: one run of a test program; `queue.rs`: the job to start next
//! - `process.rs`: wall and CPU time; `output.rs`: the results in a program's output; `summary.rs`: the last lines

mod binaries;
mod builds;
mod job;
mod output;
mod process;
mod queue;
mod summary;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc::{self, Sender};
use std::thread::Scope;
use std::time::Instant;

use builds::Build;
pub use builds::PACKAGES_OF_CI;
use job::{Finished, Job, Lane};
use queue::Queue;
use summary::Summary;

/// If this variable is set, a test that cannot run fails: for lack of root, or of a Debian package.
const STRICT: &str = "TRIREME_TEST_STRICT";

enum Event {
    Compiled(Job),
    BuildEnded(Finished),
    JobEnded(Lane, Finished),
    AllBuilt,
}

/// Runs the tests that the `arguments` select.
pub fn run(mut arguments: Vec<String>) -> ExitCode {
    let start = Instant::now();
    let is_ci = arguments.extract_if(.., |argument| argument == "--ci").count() > 0;
    let logs = empty_log_directory();
    let builds = if is_ci { builds::of_ci(&arguments) } else { builds::of_cargo_test(&arguments) };
    let mut summary = Summary::new(is_ci || std::env::var_os(STRICT).is_some(), &arguments);
    std::thread::scope(|scope| run_all(scope, builds, &logs, &mut summary));
    if !is_ci {
        summary.add_packages_of_ci();
    }
    print!("{}", summary.text(start.elapsed(), &logs));
    if summary.has_passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_all<'s>(scope: &'s Scope<'s, '_>, builds: Vec<Build>, logs: &'s Path, summary: &mut Summary) {
    let (events, received) = mpsc::channel();
    let builder = events.clone();
    scope.spawn(move || build_all(builds, &builder));
    let mut queue = Queue::new(std::thread::available_parallelism().map_or(1, usize::from));
    let mut is_building = true;
    while is_building || !queue.is_idle() {
        match received.recv().expect("this thread has a sender") {
            Event::Compiled(job) => queue.add(job),
            Event::BuildEnded(finished) => summary.add(finished),
            Event::JobEnded(lane, finished) => {
                queue.end(lane);
                summary.add(finished);
            }
            Event::AllBuilt => is_building = false,
        }
        while let Some(job) = queue.start_next() {
            let events = events.clone();
            scope.spawn(move || {
                let event = Event::JobEnded(job.lane(), job.run(logs));
                events.send(event).expect("the main thread receives until all jobs have ended");
            });
        }
    }
}

/// Stops at the first build that fails, because later ones would repeat its errors.
fn build_all(builds: Vec<Build>, events: &Sender<Event>) {
    let send = |event| events.send(event).expect("the main thread receives until all is built");
    for build in builds {
        let finished = build.run(|job| send(Event::Compiled(job)));
        let has_failed = !finished.results.failed.is_empty();
        send(Event::BuildEnded(finished));
        if has_failed {
            break;
        }
    }
    send(Event::AllBuilt);
}

/// Returns a directory for the output of each program. Those of the previous run are removed.
fn empty_log_directory() -> PathBuf {
    let logs = test_support::profile_dir().join("test-logs");
    let removed = if logs.exists() { std::fs::remove_dir_all(&logs) } else { Ok(()) };
    let created = removed.and_then(|()| std::fs::create_dir(&logs));
    created.unwrap_or_else(|error| panic!("cannot create {}: {error}", logs.display()));
    logs
}
