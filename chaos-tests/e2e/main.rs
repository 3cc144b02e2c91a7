//! End-to-end tests: the real binary, the real kubectl, real containers.
//!
//! - `cluster/`: local clusters, their features, and faults
//! - `restore/`: backups of a deleted cluster, and the settings that servers share
//! - `passive.rs`: two active servers and a passive one
//! - `encrypted.rs`: a server that encrypts all resources
//! - `envtest.rs`: single servers without root: for envtest, and with the options that it uses
//! - `kubeconfigs/`: commands and kubectl with the same kubeconfigs
//! - `simulators.rs`: a short run of each simulator
//! - `install/`: release files on Debian machines with systemd
//! - `machine/`: release files on virtual machines with their own kernels
//! - `tiers.rs`: which of them `cargo test` runs
//!
//! `cargo test --test e2e -- --list` lists the tests.

mod cluster;
mod encrypted;
mod envtest;
mod install;
mod kubeconfigs;
mod machine;
mod passive;
mod restore;
mod simulators;
mod steps;
mod tiers;

use libtest_mimic::Arguments;

test_support::sandbox!(
    "cluster::invalid_arguments" => "unmount the cgroups",
    "cluster::pod_features" => "give a container several groups",
    "faults::" => "create disks and cgroups",
    "observability::" => "install packages and read cgroups",
    "rootless::" => "change to another user",
    "sites::" => "create routers, and turn nodes off",
    "soak::" => "read the cgroups and rules of nodes",
    "undo::data_of_an_earlier_release" => "run the previous release",
    "virtual_ip::" => "enter the network namespaces of a cluster",
    "verdict::" => "create disks",
    "volume_data::" => "run pods as another user, and turn nodes off",
    "disaster::" => "create machines",
    "install::" => "create machines",
    "kubelet::" => "create machines",
    "machine::" => "create machines",
    "matrix::" => "create machines";
    rootless: ["cluster::", "dual_stack::", "foreground::", "kind_file::", "laptop::", "names::", "own_images::", "rehearse::", "sandbox::", "saved::", "undo::"]
);

fn main() -> std::process::ExitCode {
    // SAFETY: there is no other thread yet.
    unsafe {
        std::env::set_var(cluster::support::tools::USE_WEBSOCKETS, "false");
        // No test may cause traffic outside of this machine.
        std::env::set_var("TRIREME_EGRESS", "false");
    }
    // One at a time and in order, because steps share a cluster. `cargo test` runs each group in a process of its own.
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    let mut tests = cluster::tests();
    tests.push(steps::test("backups::a_deleted_cluster_is_restored", restore::run));
    tests.push(steps::test("settings::they_outlast_their_server_and_the_cluster", restore::settings::losses));
    tests.push(steps::test("settings::keys_change_on_one_server_after_another", restore::settings::changes));
    tests.push(steps::test("settings::mistakes_stop_no_other_server", restore::settings::mistakes));
    tests.push(steps::test("passive::either_active_server_may_be_killed", passive::run));
    tests.push(steps::test("encrypted::a_server_restarts_with_other_keys", encrypted::run));
    tests.push(steps::test("kubeconfigs::commands_connect_as_kubectl_does", kubeconfigs::run));
    tests.extend(envtest::tests());
    tests.extend(simulators::tests());
    tests.extend(install::tests());
    tests.extend(machine::tests());
    libtest_mimic::run(&arguments, tiers::assign(tests, &arguments)).exit_code()
}
