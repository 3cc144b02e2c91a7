//! Installs, upgrades, repairs and removes clusters on minimal Debian machines with systemd, as the documentation says.
//!
//! `TRIREME_DIST` names release files to use instead of this build's.

mod archive;
mod machine;
mod package;
mod root;
mod workload;

use libtest_mimic::Trial;

/// The source of the binary, the release scripts, and these tests.
const INPUTS: &[&str] = &["src", "cluster", "deploy", "LICENSE", "chaos-tests/e2e/install"];

pub fn tests() -> Vec<Trial> {
    let test = |name: &'static str, run: fn()| {
        crate::steps::test(&format!("install::{name}"), move || match std::env::var_os("TRIREME_DIST") {
            Some(_) => run(),
            None => test_support::slow::unless_passed(name, INPUTS, run),
        })
    };
    vec![test("package", package::run), test("upgrade_from_the_archive", archive::run)]
}
