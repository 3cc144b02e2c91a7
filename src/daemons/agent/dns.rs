//! `trireme dns`: the process that answers the cluster DNS of a node. Only the agent starts it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::support::logging::LogOptions;

/// Interval at which free memory is returned to the machine.
const RELEASE_INTERVAL: Duration = Duration::from_secs(10);

/// Options of `trireme dns`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Parent cgroup of the node's pods.
    cgroup_parent: PathBuf,
}

/// Returns the command for the agent. It names the running program, whose file an upgrade may have replaced.
pub fn command(cgroup_parent: &str, log: &LogOptions) -> network::DnsCommand {
    let arguments = [vec!["dns".to_owned(), cgroup_parent.to_owned()], log.arguments()].concat();
    network::DnsCommand { program: "/proc/self/exe".into(), arguments }
}

pub fn run(options: &Options) -> Result<()> {
    runtime::shim::leave_agent(c"trireme-dns", &options.cgroup_parent)
        .context("enter the cgroup of the shims")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.spawn(async {
        loop {
            tokio::time::sleep(RELEASE_INTERVAL).await;
            crate::support::allocator::release_unused();
        }
    });
    let result = runtime.block_on(network::run_dns_process());
    // A thread may wait for a stalled disk.
    runtime.shutdown_background();
    result.context("cluster DNS")
}
