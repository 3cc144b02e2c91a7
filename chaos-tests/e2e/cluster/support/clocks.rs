//! Wall clocks of a cluster's daemons that differ from the machine's.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;

use faults::LocalCluster;
use faults::local_cluster::Program;
use test_support::run;

use crate::cluster::support::local::{Cluster, cluster_program};

/// Source of the library that gives a daemon its own clock and boot ID.
const LIBRARY: &str = include_str!("../../../cluster-chaos/guests/machine.rs");
/// Gives a command the clock of the daemon with this configuration file.
pub const CONFIG_VARIABLE: &str = "CLOCK_OF_CONFIG";

/// Returns a handle that starts daemons with that library.
pub fn daemons_with_own_clocks(cluster: &Cluster) -> LocalCluster {
    let [source, library] = ["machine.rs", "machine.so"].map(|name| cluster.scratch(name));
    std::fs::write(&source, LIBRARY).expect("a file");
    let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    run(rustc
        .args(["--crate-type=cdylib", "--edition=2024", "-Cpanic=abort", "-o"])
        .arg(&library)
        .arg(source));
    let program =
        Program { path: cluster_program(), environment: vec![("LD_PRELOAD".to_owned(), library.into())] };
    LocalCluster::open(&cluster.host_dir(""), program).expect("a running cluster")
}

/// Sets the offset of a host's clock. Its daemon maps the file at its start, so the file must keep its size.
pub fn set_offset(daemons: &LocalCluster, host: &str, seconds: i64) {
    let path = daemons.config(host).with_extension("yaml.clock");
    let file = File::options().write(true).create(true).truncate(false).open(path).expect("a file");
    file.write_all_at(&seconds.to_ne_bytes(), 0).expect("the offset is written");
}
