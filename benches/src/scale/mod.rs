//! Trireme's servers at sizes beyond those of Kubernetes: `objects.rs` many objects, `watches.rs` many watches.

mod objects;
mod watches;

use anyhow::Result;

#[derive(clap::Subcommand)]
pub enum Benchmark {
    /// Fills one server with ConfigMaps of 1 KiB, reads and updates them, restarts the server, and adds a second one.
    Objects(objects::Args),
    /// Opens watches of single objects on three servers, as nodes do, and updates the objects.
    Watches(watches::Args),
}

pub async fn run(benchmark: Benchmark) -> Result<()> {
    match benchmark {
        Benchmark::Objects(args) => objects::run(args).await,
        Benchmark::Watches(args) => watches::run(args).await,
    }
}
