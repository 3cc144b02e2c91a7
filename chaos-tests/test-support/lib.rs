//! Helpers for the tests of several crates: waiting, ports, Debian packages, certificates, the previous release,
//! tiers, images, further machines, a site behind NAT, and the sandbox in which test programs run.

pub mod debian;
pub mod machine;
pub mod objects;
pub mod oci;
pub mod openssl;
pub mod ports;
pub mod releases;
pub mod sandbox;
pub mod site;
pub mod termination;
pub mod tiers;
pub mod traces;
pub mod trees;
pub mod wait;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the root directory of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("two directories above this crate")
}

/// Returns the directory for files that outlive a checkout. It can be deleted at any time.
pub fn cache_dir() -> PathBuf {
    let in_home = || std::env::home_dir().expect("a home directory").join(".cache");
    std::env::var_os("XDG_CACHE_HOME").map_or_else(in_home, PathBuf::from).join("trireme-tests")
}

/// Creates the cache directory, and waits until no other thread or process works on its `part`. The file holds the lock.
pub fn lock_cache(part: &str) -> std::fs::File {
    let dir = cache_dir();
    let file =
        std::fs::create_dir_all(&dir).and_then(|()| std::fs::File::create(dir.join(format!("{part}.lock"))));
    let file = file.unwrap_or_else(|error| {
        panic!("cannot write to {}: {error}. Set XDG_CACHE_HOME to another directory", dir.display())
    });
    file.lock().expect("a lock");
    file
}

/// Runs a command and returns its standard output. Panics with all its output if it fails.
#[track_caller]
pub fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}: {text}{}", String::from_utf8_lossy(&output.stderr));
    text
}

/// Returns the CPU time of this thread. Unlike the clock, it does not depend on the machine's load.
pub fn cpu_time() -> std::time::Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().expect("a positive time")
}

/// Ends the test program at a panic in the store. tokio would catch it in a background task, and the test might pass.
pub fn fail_at_panics_of_the_store() {
    static INSTALLED: std::sync::Once = std::sync::Once::new();
    INSTALLED.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if panic.location().is_some_and(|at| at.file().starts_with("cluster/control-plane/store/src")) {
                // `eprintln!` would be captured, and lost.
                let _ = writeln!(std::io::stderr(), "{:?} {panic}", std::thread::current().name());
                std::process::exit(101);
            }
            report(panic);
        }));
    });
}

/// Returns cargo, in the repository. It lacks the variables that cargo sets for tests: build scripts would run again.
pub fn cargo() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    let is_for_tests =
        |name: &str| ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"].iter().any(|start| name.starts_with(start));
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_for_tests)) {
        cargo.env_remove(name);
    }
    cargo.current_dir(root());
    cargo
}

/// Returns the `trireme` binary of today's source, for tests of other packages: cargo does not build it for them.
pub fn program() -> PathBuf {
    build("trireme")
}

/// Builds the program of a package, which has the name of the package. Returns its path.
pub fn build(package: &str) -> PathBuf {
    run(cargo_of_this_build("build").args(["--package", package, "--bin", package]));
    profile_dir().join(package)
}

/// Returns a subcommand of cargo with the profile and the target directory of the running program.
pub fn cargo_of_this_build(subcommand: &str) -> Command {
    let mut cargo = cargo();
    // The cargo that runs the tests may have been given `--target-dir`.
    cargo.env("CARGO_TARGET_DIR", profile_dir().parent().expect("a target directory"));
    cargo.arg(subcommand).args((!cfg!(debug_assertions)).then_some("--release"));
    cargo
}

/// Returns the directory of the running program's profile, such as `target/debug`.
pub fn profile_dir() -> PathBuf {
    let program = std::env::current_exe().expect("the path of this program");
    program
        .ancestors()
        .find(|dir| dir.join(".cargo-lock").exists())
        .expect("a program that cargo has built")
        .to_owned()
}
