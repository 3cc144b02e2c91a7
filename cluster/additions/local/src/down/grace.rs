//! Stops containers gracefully: all at the same time, and kills those that exceed the grace period.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::try_join_all;

use crate::local_cluster::layout::{Cluster, Files};
use terminal::progress;

#[derive(clap::Args, Debug)]
pub struct GracePeriod {
    /// Maximum time in seconds for containers to stop before they are killed. A shorter grace period of a pod still
    /// applies.
    #[arg(long = "grace-period", value_name = "SECONDS", default_value_t = 30)]
    seconds: u64,
}

/// Stops the containers of all nodes. The agents must have stopped already, since they would restart containers.
pub fn stop(grace: &GracePeriod, files: &Files, cluster: &Cluster) -> Result<()> {
    let grace_period = Duration::from_secs(grace.seconds);
    let roots: Vec<_> =
        cluster.node_hosts().map(|node| host::data_dir::runtime_root(&files.host(&node.name))).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    progress::step_with_bar("grace period", |bar| {
        let running: Vec<Cell<usize>> = roots.iter().map(|_| Cell::new(0)).collect();
        let stops = roots.iter().zip(&running).map(|(root, on_node)| {
            let running = &running;
            let update = move |count| {
                on_node.set(count);
                let total: usize = running.iter().map(Cell::get).sum();
                let containers = terminal::plural::counted(total, "container is", "containers are");
                bar.set_message(format!("grace period: {containers} running"));
            };
            agent::stop_pods(root, grace_period, update)
        });
        runtime.block_on(try_join_all(stops)).context("stop the containers")?;
        Ok(())
    })
}
