//! The release archive on machines with the traits of other distributions, made of Debian's packages.
//!
//! | file | content |
//! |---|---|
//! | `image.sh`, `disk.sh` | the packages of all machines, and the disk of one |
//! | `traits.sh`, `verify.sh` | the traits, and the proof that they are in effect |
//! | `scenarios.rs` | the steps of each test |
//! | `installer.rs` | the installation |
//! | `application.rs` | the application, and the checks that all machines must pass |
//! | `checks.rs` | checks whose failure does not end a test |

mod application;
mod checks;
mod installer;
mod scenarios;

use libtest_mimic::Trial;

use super::qemu::Machine;
use checks::Checks;

/// The name of a test, the traits of its machine, and its steps.
type Row = (&'static str, &'static str, fn(Machine, &Checks));

/// A boot is slow, so traits that do not affect each other share a machine. `chaos-tests/README.md` has this table.
const MACHINES: &[Row] = &[
    (
        "ufw_and_docker",
        "ufw docker read_only_usr btrfs linux_6_12 apparmor_stacking",
        scenarios::ufw_and_docker,
    ),
    ("firewalld", "firewalld network_manager xfs", scenarios::firewalld),
    ("final_reject", "final_reject no_memory_cgroup", scenarios::final_reject),
    ("openrc", "openrc umask_077", scenarios::openrc),
    ("selinux", "selinux", scenarios::selinux),
    ("clock_and_address", "early_epoch", scenarios::clock_and_address),
];

pub fn tests() -> Vec<Trial> {
    let test = |&(name, traits, scenario): &Row| {
        crate::steps::test(&format!("matrix::{name}"), move || {
            let machine = Machine::with_traits(traits);
            machine.until(&format!("sh verify.sh {traits}"));
            let checks = Checks::default();
            scenario(machine, &checks);
            checks.require_all();
        })
    };
    MACHINES.iter().map(test).collect()
}
