//! End-to-end tests: the real binary, the real kubectl, real containers. They need root, and install what is missing.
//!
//! - `cluster/`: local clusters, their features, and faults
//! - `restore/`: backups of a deleted cluster
//! - `envtest.rs`: single servers without root: for envtest, and with the options that it uses
//! - `install/`: release files on Debian machines with systemd
//! - `machine/`: the Debian package on a virtual machine with its own kernel; only with `--ignored`
//!
//! `cargo test --test e2e -- --list` lists the tests; `cargo test --test e2e NAME` runs those whose name contains NAME.

mod cluster;
mod envtest;
mod install;
mod machine;
mod restore;
mod steps;

use libtest_mimic::Arguments;

fn main() -> std::process::ExitCode {
    // One at a time and in order: steps share a cluster, and two clusters would compete for the machine.
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    let mut tests = cluster::tests();
    tests.push(steps::test("backups::a_deleted_cluster_is_restored", restore::run));
    tests.extend(envtest::tests());
    tests.extend(install::tests());
    tests.extend(machine::tests());
    libtest_mimic::run(&arguments, tests).exit_code()
}
