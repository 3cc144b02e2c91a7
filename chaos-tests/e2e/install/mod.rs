//! Installs, upgrades, repairs and removes clusters on minimal Debian machines with systemd, as the documentation says.
//!
//! `TRIREME_DIST` names release files to use instead of this build's.

mod archive;
mod boots;
mod disaster;
mod machine;
mod object_store;
mod package;
mod plan;
mod root;
mod workload;

use libtest_mimic::Trial;

use crate::steps;
use object_store::Product;

pub fn tests() -> Vec<Trial> {
    vec![
        steps::test("disaster::rclone", || disaster::run(Product::Rclone)),
        steps::test("disaster::seaweedfs", || disaster::run(Product::SeaweedFs)),
        steps::test("install::boots_of_a_single_machine", boots::single_machine),
        steps::test("install::boots_without_a_server", boots::node_without_a_server),
        steps::test("install::package", package::run),
        steps::test("install::upgrade_from_the_archive", archive::run),
        steps::test("upgrade_plan::from_the_previous_release", plan::run),
    ]
}
