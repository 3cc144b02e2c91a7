//! Regression tests for known container escapes: each test runs an attacker in a real container and fails if the
//! attacker escapes. `chaos-tests/tested-attacks.md` lists the defences. Needs root.

mod archives;
mod descriptors;
mod exec;
mod image;
mod kernel;
mod links;
mod masks;
mod programs;
mod rights;
mod volumes;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use crate::support::{Fixture, log_text, wait_for};
use runtime::{ContainerSpec, Mount};

/// Returns the attacker's program, which is compiled once.
fn attacker() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/escapes/attacker.rs");
        let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("attacker-{}", std::process::id()));
        let mut command = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
        command.args(["--edition", "2024", "-O", "-C", "target-feature=+crt-static", "-C", "panic=abort"]);
        let output = command.arg("-o").arg(&program).arg(source).output().expect("rustc runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        program
    })
}

/// Returns a mount of a file or directory of the machine.
fn mount(from: impl Into<PathBuf>, to: &str) -> Mount {
    Mount { host_path: from.into(), container_path: to.into(), ..Mount::default() }
}

/// Returns a container that runs the attacker. Its output is available through its log.
fn attack(f: &Fixture, name: &str, args: &[&str]) -> ContainerSpec {
    let mut spec = f.spec(name, "");
    spec.command = ["/attacker"].iter().chain(args).map(|a| (*a).to_owned()).collect();
    spec.mounts = vec![Mount { read_only: true, ..mount(attacker(), "/attacker") }];
    spec
}

/// Starts the attacker and waits until it is active.
async fn begin(f: &Fixture, sandbox: &str, spec: ContainerSpec) -> String {
    let log = spec.log_path.clone();
    let id = f.start(sandbox, spec).await;
    wait_for(|| log_text(&log).contains("ready")).await;
    id
}

/// Creates a file on the machine that no container may read.
fn secret(f: &Fixture) -> PathBuf {
    let path = f.root.join("secret");
    std::fs::write(&path, "the secret of the machine\n").expect("write");
    path
}

fn bytes(path: impl AsRef<Path>) -> Vec<u8> {
    std::fs::read(path.as_ref()).unwrap_or_else(|e| panic!("{}: {e}", path.as_ref().display()))
}
