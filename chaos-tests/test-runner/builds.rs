//! The cargo commands that compile the test programs of a tier. They run in order, at a low priority.

use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::binaries::Binaries;
use crate::job::{Finished, Job};
use crate::output::Results;
use crate::process::{Process, Times};

/// Simulators and benchmarks. CI compiles them with optimisations, and runs all their tests.
pub const PACKAGES_OF_CI: [&str; 6] =
    ["benches", "chaos-controllers", "chaos-tests", "cluster-chaos", "fake-api", "fencing-model"];
const STORE_SIMULATOR: &str = "chaos-tests";

pub struct Build {
    name: &'static str,
    command: Command,
    /// Arguments of its test programs.
    arguments: Vec<String>,
}

/// The end-to-end tests come first, so that their clusters wait while the rest compiles.
pub fn of_cargo_test(arguments: &[String]) -> Vec<Build> {
    vec![root_package(arguments), crates(arguments)]
}

pub fn of_ci(arguments: &[String]) -> Vec<Build> {
    let skipped = test_support::tiers::rows().map(|(_, filter)| format!("--skip={filter}"));
    let with =
        |option: &str| [option.to_owned()].into_iter().chain(skipped.clone()).chain(arguments.to_vec());
    let ignored: Vec<String> = with("--ignored").collect();
    let mut previous = cargo("run");
    previous.args(["--package=test-support", "--example=previous-release"]);
    let all: Vec<String> = with("--include-ignored").collect();
    vec![
        root_package(&ignored),
        Build { name: "the previous release", command: previous, arguments: Vec::new() },
        crates(&ignored),
        store_simulator(&all),
        other_simulators(&all),
    ]
}

fn store_simulator(arguments: &[String]) -> Build {
    let mut command = cargo("test");
    command.args(["--no-run", "--config=.ci/optimised.toml", "--package", STORE_SIMULATOR]);
    Build { name: "the simulator of the store", command, arguments: arguments.to_vec() }
}

/// These use the store of the first build. With the optimised one, the API server would be compiled again.
fn other_simulators(arguments: &[String]) -> Build {
    let mut command = cargo("test");
    command.args([
        "--no-run",
        "--config=.ci/optimised.toml",
        "--config=profile.dev.package.store.opt-level=0",
    ]);
    let packages = PACKAGES_OF_CI.iter().filter(|name| **name != STORE_SIMULATOR);
    command.args(packages.map(|name| format!("--package={name}")));
    Build { name: "the other simulators and the benchmarks", command, arguments: arguments.to_vec() }
}

fn root_package(arguments: &[String]) -> Build {
    let mut command = cargo("test");
    command.args(["--no-run", "--package=trireme", "--test=e2e", "--bin=trireme"]);
    Build { name: "the tests of the program", command, arguments: arguments.to_vec() }
}

fn crates(arguments: &[String]) -> Build {
    let mut command = cargo("test");
    command.args(["--no-run", "--workspace", "--exclude=trireme"]);
    command.args(PACKAGES_OF_CI.map(|name| format!("--exclude={name}")));
    Build { name: "the tests of the crates", command, arguments: arguments.to_vec() }
}

fn cargo(subcommand: &str) -> Command {
    let mut command = test_support::cargo_of_this_build(subcommand);
    command.arg("--message-format=json-render-diagnostics").env("CARGO_TERM_PROGRESS_WHEN", "never");
    command
}

impl Build {
    /// Calls `on_job` as soon as a test program is compiled.
    pub fn run(mut self, on_job: impl Fn(Job)) -> Finished {
        let name = format!("compile {}", self.name);
        let (times, failure) = match self.compile(on_job) {
            Ok((times, status)) => (times, (!status.success()).then(|| status.to_string())),
            Err(error) => (Times::default(), Some(error.to_string())),
        };
        let results = Results { failed: Vec::from_iter(failure), ..Results::default() };
        Finished { name, times, results, output: None }
    }

    fn compile(&mut self, on_job: impl Fn(Job)) -> io::Result<(Times, std::process::ExitStatus)> {
        let metadata =
            test_support::cargo().args(["metadata", "--no-deps", "--format-version=1"]).output()?;
        let mut binaries = Binaries::new(&serde_json::from_slice(&metadata.stdout)?);
        let mut process = Process::start(self.command.stdout(Stdio::piped()), true)?;
        for line in BufReader::new(process.child.stdout.take().expect("a pipe")).lines() {
            // A program of `cargo run` prints other lines, too.
            let Ok(message) = serde_json::from_str(&line?) else { continue };
            let ready = binaries.record(&message, self.job(&message));
            ready.into_iter().flat_map(Job::split).for_each(&on_job);
        }
        process.wait()
    }

    /// Returns the job for a message of cargo that announces a test program.
    fn job(&self, message: &Value) -> Option<Job> {
        if message["profile"]["test"] != true {
            return None;
        }
        let directory = Path::new(message["manifest_path"].as_str()?).parent()?;
        let relative =
            directory.strip_prefix(test_support::root()).unwrap_or(directory).display().to_string();
        let target = message["target"]["name"].as_str()?;
        let name = match (relative.as_str(), message["target"]["kind"][0] == "test") {
            ("", true) => target.to_owned(),
            ("", false) => "src".to_owned(),
            (_, true) => format!("{relative} {target}"),
            (_, false) => relative,
        };
        let program = message["executable"].as_str()?.into();
        Some(Job {
            name,
            program,
            directory: directory.to_owned(),
            arguments: self.arguments.clone(),
            group: None,
        })
    }
}
