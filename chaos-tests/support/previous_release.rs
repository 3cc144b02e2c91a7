//! The binary of the previous release, for tests of upgrades.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{root, run};

/// Commit of the previous release.
const COMMIT: &str = "2d08c4f434c77bed03d98e22b704e4396945d5c9";

/// Returns the binary. It is built from the repository's history, once for each machine.
pub fn program() -> PathBuf {
    let cached = crate::cache_dir().join(format!("trireme-{COMMIT}"));
    let lock = std::fs::File::create(cached.with_extension("lock")).expect("a writable cache directory");
    lock.lock().expect("a lock");
    if !cached.exists() {
        let (dir, unfinished) = (crate::profile_dir().join("previous-release"), cached.with_extension("new"));
        extract(&dir);
        std::fs::copy(build(&dir), &unfinished)
            .and_then(|_| std::fs::rename(unfinished, &cached))
            .expect("a copy");
    }
    cached
}

fn extract(dir: &Path) {
    let found = Command::new("git").current_dir(root()).args(["cat-file", "-e", COMMIT]).status();
    assert!(
        found.is_ok_and(|status| status.success()),
        "this test needs the previous release, commit {COMMIT}: use a git clone, and run `git fetch --unshallow` in it"
    );
    let script = r#"rm -rf "$2" && mkdir -p "$2" && git archive "$1" | tar -x -C "$2" &&
        cp -r cluster/features "$2/cluster/" && cp Cargo.lock "$2/""#;
    run(Command::new("sh").current_dir(root()).args(["-c", script, "sh", COMMIT]).arg(dir));
}

/// Builds the source in `dir`. With today's versions, features and profile of the dependencies, and today's build
/// directory, cargo compiles only the release's own crates.
fn build(dir: &Path) -> PathBuf {
    let read = |dir: &Path| std::fs::read_to_string(dir.join("Cargo.toml")).expect("a manifest");
    let profile = |manifest: &str| {
        manifest.find("[profile.dev]").expect("a profile")
            ..manifest.find("[profile.release]").expect("a profile")
    };
    let (mut manifest, current) = (read(dir), read(root()));
    // It runs for minutes only: without optimisation, it builds sooner.
    let unoptimised = current[profile(&current)]
        .replace("trireme-store = { opt-level = 2", "trireme-store = { opt-level = 0");
    manifest.replace_range(profile(&manifest), &unoptimised);
    std::fs::write(dir.join("Cargo.toml"), manifest).expect("a writable build directory");
    let mut cargo = crate::cargo();
    cargo.current_dir(dir).env("CARGO_TARGET_DIR", dir.join("target")).env("CARGO_INCREMENTAL", "0");
    cargo.env("CARGO_BUILD_BUILD_DIR", crate::profile_dir().join("..")).env("TRIREME_COMMIT", &COMMIT[..7]);
    run(cargo.args(["build", "--package", "trireme", "--package", "trireme-features"]));
    dir.join("target/debug/trireme")
}
