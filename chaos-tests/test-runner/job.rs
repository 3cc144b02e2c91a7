//! One run of a test program. The end-to-end tests have one for each of their groups.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use test_support::{debian, tiers};

use crate::output::{self, Results};
use crate::process::{Process, Times};

/// Beginnings of the names of jobs that judge by the real clock, for example that no node misses a heartbeat.
const ALONE: [&str; 6] = [
    "e2e faults",
    "e2e install",
    "e2e sites",
    "benches smoke",
    "chaos-tests live",
    "chaos-tests/cluster-chaos schedule",
];
/// Names of jobs that only compute, on all cores.
const BACKGROUND: [&str; 4] = [
    "e2e simulators",
    "chaos-tests simulation",
    "chaos-tests/chaos-controllers simulation",
    "chaos-tests/fencing-model",
];

/// The way in which a job shares the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    SideBySide,
    /// Only builds and a background job run beside it.
    Alone,
    /// At a low priority, one at a time.
    Background,
}

#[derive(Clone, Default)]
pub struct Job {
    /// Directory of the package, and the name of the program unless it has the unit tests.
    pub name: String,
    pub program: PathBuf,
    /// Directory of the package.
    pub directory: PathBuf,
    pub arguments: Vec<String>,
    pub group: Option<String>,
}

/// A job or a build that has ended.
pub struct Finished {
    pub name: String,
    pub times: Times,
    pub results: Results,
    /// `None` for a build, which prints its own.
    pub output: Option<String>,
}

impl Job {
    pub fn lane(&self) -> Lane {
        if ALONE.iter().any(|start| self.name.starts_with(start)) {
            Lane::Alone
        } else if BACKGROUND.contains(&self.name.as_str()) {
            Lane::Background
        } else {
            Lane::SideBySide
        }
    }

    /// Returns a job for each selected group of the end-to-end tests, and any other job as it is.
    pub fn split(self) -> Vec<Job> {
        let list = (self.name == "e2e").then(|| self.command().arg("--list").output());
        // If the arguments are invalid, the run itself reports that.
        let Some(list) = list.and_then(Result::ok).filter(|list| list.status.success()) else {
            return vec![self];
        };
        let list = String::from_utf8_lossy(&list.stdout);
        let mut groups = Vec::new();
        for group in list.lines().filter_map(|line| line.strip_suffix(": test")).map(tiers::group_of) {
            if !groups.contains(&group) {
                groups.push(group);
            }
        }
        let job =
            |group: &str| Job { name: format!("e2e {group}"), group: Some(group.into()), ..self.clone() };
        groups.into_iter().map(job).collect()
    }

    /// Runs the program with its output in a file of `logs`. A pipe would stay open in the daemons that tests start.
    pub fn run(self, logs: &Path) -> Finished {
        let log = logs.join(self.name.replace("::", "-").replace(['/', ' '], "-")).with_extension("log");
        let (times, results, output) = match self.run_with_log(&log) {
            Ok((times, status, output)) => (times, output::parse(&output, status), output),
            Err(error) => {
                let failed = vec![format!("cannot run {}: {error}", self.program.display())];
                (Times::default(), Results { failed, ..Results::default() }, String::new())
            }
        };
        Finished { name: self.name, times, results, output: Some(output) }
    }

    fn run_with_log(&self, log: &Path) -> io::Result<(Times, std::process::ExitStatus, String)> {
        let file = File::create(log)?;
        // Another `cargo test` may remove the file meanwhile.
        let mut reader = File::open(log)?;
        let mut command = self.command();
        command
            .stdout(file.try_clone()?)
            .stderr(file)
            .env(debian::NO_MIRROR, log.with_file_name("no-mirror"));
        let (times, status) = Process::start(&mut command, self.lane() == Lane::Background)?.wait()?;
        let mut output = Vec::new();
        reader.read_to_end(&mut output)?;
        Ok((times, status, String::from_utf8_lossy(&output).into_owned()))
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).current_dir(&self.directory).stdin(Stdio::null());
        command
            .env("CARGO_MANIFEST_DIR", &self.directory)
            .envs(self.group.iter().map(|name| (tiers::GROUP, name)));
        command
    }
}
