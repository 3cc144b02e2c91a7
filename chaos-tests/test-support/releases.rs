//! The program of the previous release, for tests of upgrades. It is built from the repository's history.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{root, run};

/// Release 0.5.
const COMMIT: &str = "5236e21de1975f584d2506b55a8c8e7ef422afa0";

/// Returns the path of the program, which is built once for each machine.
pub fn previous() -> PathBuf {
    let cached = crate::cache_dir().join(format!("trireme-{COMMIT}"));
    let _lock = crate::lock_cache("releases");
    if !cached.exists() {
        let dir = crate::profile_dir().join("previous-release");
        let unfinished = cached.with_extension("new");
        extract(&dir);
        std::fs::copy(build(&dir), &unfinished).expect("a writable cache directory");
        std::fs::rename(unfinished, &cached).expect("a writable cache directory");
    }
    cached
}

fn extract(dir: &Path) {
    let found = Command::new("git").current_dir(root()).args(["cat-file", "-e", COMMIT]).status();
    assert!(
        found.is_ok_and(|status| status.success()),
        "this test needs the previous release, commit {COMMIT}: use a git clone, and run `git fetch --unshallow` in it"
    );
    let script = r#"rm -rf "$2" && mkdir -p "$2" && git archive "$1" | tar -x -C "$2""#;
    run(Command::new("sh").current_dir(root()).args(["-c", script, "sh", COMMIT]).arg(dir));
}

/// Builds the source in `dir` with its own lock file. With today's profile and build directory, cargo reuses the
/// dependencies that have not changed since.
fn build(dir: &Path) -> PathBuf {
    let read = |dir: &Path| std::fs::read_to_string(dir.join("Cargo.toml")).expect("a manifest");
    let profile = |manifest: &str| {
        manifest.find("[profile.dev]").expect("a profile")
            ..manifest.find("[profile.release]").expect("a profile")
    };
    let mut manifest = read(dir);
    let current = read(root());
    manifest.replace_range(profile(&manifest), &current[profile(&current)]);
    std::fs::write(dir.join("Cargo.toml"), manifest).expect("a writable build directory");
    let mut cargo = crate::cargo();
    cargo.current_dir(dir).env("CARGO_TARGET_DIR", dir.join("target")).env("CARGO_INCREMENTAL", "0");
    cargo.env("CARGO_BUILD_BUILD_DIR", crate::profile_dir().join("..")).env("TRIREME_COMMIT", &COMMIT[..7]);
    // Today's lints do not apply to it.
    cargo.env_remove("RUSTC_WORKSPACE_WRAPPER");
    // The tests send it few requests.
    cargo.arg("--config=profile.dev.package.api.opt-level=0");
    run(cargo.args(["build", "--locked", "--package", "trireme"]));
    dir.join("target/debug/trireme")
}
