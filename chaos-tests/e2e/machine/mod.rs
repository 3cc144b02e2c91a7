//! The Debian package on a virtual machine: Debian's kernel, systemd, cgroup v2 only and AppArmor.
//!
//! These tests are slow, and run only with `--ignored`. `installation` saves the running machine, and each other test
//! starts from a copy of it. The tests of `matrix/` have machines of their own.
//!
//! - `TRIREME_DIST`: release files to use instead of those that `deploy/release/build.sh` builds now
//! - `TRIREME_ARCH`: `amd64` or `arm64`; by default that of this machine

mod files;
mod install;
mod iscsi;
mod limits;
mod matrix;
mod network;
mod nfs;
mod node;
mod pods;
mod qemu;
mod reboot;
mod security;
mod selinux;
mod services;
mod swap;

use libtest_mimic::Trial;

use node::Node;

type Step = (&'static str, fn(&Node));

const STEPS: &[Step] = &[
    ("example", services::example),
    ("limits::memory", limits::memory),
    ("limits::cpu", limits::cpu),
    ("limits::cpu_shares", limits::cpu_shares),
    ("limits::processes", limits::processes),
    ("limits::huge_pages", limits::huge_pages),
    ("limits::eviction", limits::eviction),
    ("security::seccomp", security::seccomp),
    ("security::apparmor", security::apparmor),
    ("security::devices_and_cgroups", security::devices_and_cgroups),
    ("security::user_namespaces", security::user_namespaces),
    ("network::nftables", network::nftables),
    ("network::firewalld", network::firewalld),
    ("network::systemd_resolved", network::systemd_resolved),
    ("network::sctp", network::sctp),
    ("swap", swap::run),
    ("nfs::versions", nfs::versions),
    ("nfs::hanging_server", nfs::hanging_server),
    ("iscsi", iscsi::run),
    ("reboot::default_settings", reboot::default_settings),
    ("reboot::grace_period", reboot::grace_period),
    ("reboot::late_servers", reboot::late_servers),
    ("reboot::power_cut", reboot::power_cut),
    ("restart", services::restart),
    ("removal", services::removal),
];

pub fn tests() -> Vec<Trial> {
    let step = |&(name, run): &Step| {
        crate::steps::test(&format!("machine::{name}"), move || run(&install::resume()))
    };
    let installation = crate::steps::test("machine::installation", install::run);
    [installation].into_iter().chain(STEPS.iter().map(step)).chain(matrix::tests()).collect()
}
