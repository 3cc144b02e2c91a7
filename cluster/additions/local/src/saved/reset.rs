//! `trireme local reset`: returns a cluster to a saved state.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use crate::context::selection;
use crate::local_cluster::layout::Files;
use crate::states::catalog::{self, DEFAULT_STATE};
use crate::states::restore;
use crate::states::serving::{self, Awaited};
use crate::{local_cluster, up};
use host::data_dir::Selection;
use terminal::{duration, progress};

/// Options of `trireme local reset`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Name of the state.
    #[arg(default_value = DEFAULT_STATE, value_parser = catalog::parse_name)]
    state: String,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    wait: Wait,
}

#[derive(clap::Args, Debug)]
pub struct Wait {
    /// Wait this long for the pods that were ready at the save, and fail afterwards.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::parse)]
    timeout: Duration,
    /// Return without waiting for pods.
    #[arg(long, conflicts_with = "timeout")]
    no_wait: bool,
}

pub fn run(options: &Options) -> Result<()> {
    let begun = Instant::now();
    let (files, _lock) = super::save::open(&selection::select_to_destroy(&options.selection, "Resetting")?)?;
    let awaited = restore::reset(&files, &options.state)?;
    start(&files, &awaited, &options.wait)?;
    println!("\nThe cluster has the state {} after {:.1} s.", options.state, begun.elapsed().as_secs_f64());
    Ok(())
}

/// Starts a cluster whose hosts were replaced, and removes the old ones meanwhile.
pub(super) fn start(files: &Files, awaited: &[Awaited], wait: &Wait) -> Result<()> {
    let (_, cluster) = local_cluster::load(&files.root)?;
    std::thread::scope(|scope| {
        let removal = scope.spawn(|| restore::remove_replaced(files));
        up::start(files, &cluster)?;
        if !wait.no_wait {
            progress::step("applications ready", || serving::wait(files, &cluster, awaited, wait.timeout))?;
        }
        removal.join().map_err(|_| anyhow!("the thread that removes the old files panicked"))?
    })
}
