//! Short live run with kills and partitions. Checks the invariants and the recovery, not durations: the machine may be
//! slow. Needs root.

#[path = "../debian.rs"]
#[allow(dead_code, reason = "this test needs one program only")]
mod debian;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use chaos::live::plan::Fault;
use chaos::live::run::{self, Options};

/// Held while a cluster runs: the tests would compete for the machine.
static CLUSTER: Mutex<()> = Mutex::new(());

/// Duration of fault injection in seconds.
const SECONDS: u64 = 10;

/// Returns the path of the `trireme` program in the target directory. Builds it if it is missing, for example when only
/// this package is tested.
fn program() -> PathBuf {
    let test = std::env::current_exe().expect("path of this test");
    let target = test.parent().and_then(|deps| deps.parent()).expect("target directory");
    let program = target.join("trireme");
    if !program.exists() {
        let mut build = Command::new(env!("CARGO"));
        build.args(["build", "--package", "trireme", "--bin", "trireme"]);
        if !cfg!(debug_assertions) {
            build.arg("--release");
        }
        assert!(build.status().expect("cargo runs").success(), "building trireme failed");
    }
    program
}

/// Commit of the previous release.
const PREVIOUS_RELEASE: &str = "7e64ca69b6ab849dfe21cba4896daa8b36b59b98";

/// Builds the program of the previous release from the repository's history, once per target directory. Returns `None` in
/// a clone without that history.
fn previous_program() -> Option<PathBuf> {
    let dir = program().parent().expect("target directory").join("previous-release").join(PREVIOUS_RELEASE);
    let (source, target) = (dir.join("source"), dir.join("target"));
    let built = target.join("debug/trireme");
    if built.exists() {
        return Some(built);
    }
    let repository = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let mut find = Command::new("git");
    find.current_dir(repository).args(["cat-file", "-e", PREVIOUS_RELEASE]);
    if !find.status().expect("git runs").success() {
        return None;
    }
    std::fs::create_dir_all(&source).expect("a directory for the source");
    let mut extract = Command::new("sh");
    extract.args(["-c", "git archive \"$1\" | tar -x -C \"$2\"", "sh", PREVIOUS_RELEASE]).arg(&source);
    extract.current_dir(repository);
    assert!(extract.status().expect("sh runs").success(), "extracting the previous release failed");
    build_previous(&source, &target);
    Some(built)
}

/// Builds the program in `source`. With the same build directory and profile, cargo uses the dependencies that it has
/// compiled for today's program: most versions are the same.
fn build_previous(source: &Path, target: &Path) {
    let manifest = include_str!("../../Cargo.toml");
    let profile = manifest.find("[profile.dev]").zip(manifest.find("[profile.release]"));
    let (start, end) = profile.expect("the profiles dev and release");
    let config = source.join("profile.toml");
    std::fs::write(&config, &manifest[start..end]).expect("a file for the profile");
    let mut build = Command::new(env!("CARGO"));
    // Build scripts that read these variables would run again.
    let is_of_test = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_of_test)) {
        build.env_remove(name);
    }
    let build_dir = program().ancestors().nth(2).expect("target directory").to_owned();
    build.current_dir(source).env("CARGO_TARGET_DIR", target).env("CARGO_BUILD_BUILD_DIR", build_dir);
    build.args(["build", "--locked", "--bin", "trireme", "--config"]).arg(config);
    // It runs for seconds only: without optimization, it builds sooner.
    build.env("CARGO_INCREMENTAL", "0");
    for package in ["trireme-api", "trireme-client", "trireme-store", "openraft"] {
        build.args(["--config", &format!("profile.dev.package.{package}.opt-level=0")]);
    }
    build.args(["--config", "profile.dev.debug=0"]);
    assert!(build.status().expect("cargo runs").success(), "building the previous release failed");
}

/// Servers of the previous release are replaced one after the other, and put back, without a lost write or event.
#[test]
fn servers_are_upgraded_one_after_the_other() {
    let _cluster = CLUSTER.lock().unwrap_or_else(PoisonError::into_inner);
    debian::installed("ip", "iproute2");
    let Some(previous) = previous_program() else {
        eprintln!(
            "SKIPPED: this shallow clone has no commit {PREVIOUS_RELEASE}: run `git fetch --unshallow`"
        );
        return;
    };
    let options = Options {
        seconds: 0,
        faults: Vec::new(),
        seed: 1,
        program: program(),
        upgrade_from: Some(previous),
        disks: false,
        history: None,
    };
    let result = run::run(&options).expect("the run completes");
    assert!(result.violations.is_empty(), "{:#?}", result.violations);
    assert_eq!(result.summary.gaps.len(), 9, "{}", result.summary);
}

#[test]
fn kills_and_partitions_violate_no_invariant() {
    let _cluster = CLUSTER.lock().unwrap_or_else(PoisonError::into_inner);
    // Partitions need `ip`.
    debian::installed("ip", "iproute2");
    let options = Options {
        seconds: SECONDS,
        faults: vec![Fault::Kill, Fault::Partition],
        seed: 1,
        program: program(),
        upgrade_from: None,
        disks: false,
        history: None,
    };
    let result = run::run(&options).expect("the run completes");
    assert!(result.violations.is_empty(), "{:#?}", result.violations);
    let applied = result.summary.outcomes.get("applied").copied().unwrap_or(0);
    assert!(applied > 0, "no write was applied: {}", result.summary);
    for fault in ["Kill", "Partition"] {
        let injected = result.summary.gaps.iter().any(|(name, _)| name.starts_with(fault));
        assert!(injected, "no {fault} was injected: {}", result.summary);
    }
}
