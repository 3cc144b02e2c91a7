//! Build script: gives the program the commit from which it is built.

use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=TRIREME_COMMIT");
    // Written with every commit and checkout.
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]) {
        println!("cargo:rerun-if-changed={log}");
    }
    // Packagers, who build without a repository, set the variable.
    let commit = std::env::var("TRIREME_COMMIT").ok().or_else(|| git(&["rev-parse", "--short=7", "HEAD"]));
    let version = std::env::var("CARGO_PKG_VERSION").expect("set by cargo");
    let release = commit.map_or(version.clone(), |commit| format!("{version}+{commit}"));
    println!("cargo:rustc-env=TRIREME_RELEASE={release}");
}

/// Returns the output of a git command; `None` outside of a repository.
fn git(arguments: &[&str]) -> Option<String> {
    let output =
        Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}
