//! The program of the previous release, for tests of upgrades.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Commit of the previous release.
const PREVIOUS_RELEASE: &str = "2d08c4f434c77bed03d98e22b704e4396945d5c9";

/// Builds the program of the previous release from the repository's history, once per target directory. Returns `None` in
/// a clone without that history. `current`: the program of this build.
pub fn program(current: &Path) -> Option<PathBuf> {
    let dir = current.parent().expect("target directory").join("previous-release").join(PREVIOUS_RELEASE);
    let (source, target) = (dir.join("source"), dir.join("target"));
    let built = target.join("debug/trireme");
    if built.exists() {
        return Some(built);
    }
    let repository =
        Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().find(|dir| dir.join("Cargo.lock").exists())?;
    let mut find = Command::new("git");
    find.current_dir(repository).args(["cat-file", "-e", PREVIOUS_RELEASE]);
    if !find.status().expect("git runs").success() {
        eprintln!(
            "SKIPPED: this shallow clone has no commit {PREVIOUS_RELEASE}: run `git fetch --unshallow`"
        );
        return None;
    }
    std::fs::create_dir_all(&source).expect("a directory for the source");
    let mut extract = Command::new("sh");
    extract.args(["-c", "git archive \"$1\" | tar -x -C \"$2\"", "sh", PREVIOUS_RELEASE]).arg(&source);
    extract.current_dir(repository);
    assert!(extract.status().expect("sh runs").success(), "extracting the previous release failed");
    build(&source, &target, current.ancestors().nth(2).expect("target directory"));
    Some(built)
}

/// Builds the program in `source`. With the same build directory and profile, cargo uses the dependencies that it has
/// compiled for today's program: most versions are the same.
fn build(source: &Path, target: &Path, build_dir: &Path) {
    let manifest = include_str!("../Cargo.toml");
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
