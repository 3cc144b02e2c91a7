//! `trireme gateway`: the proxy of one Gateway or IngressClass.

use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use api::formats::settings::switch;
use gateway::proxy;

/// Options of `trireme gateway`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// File with the routing table, as JSON with or without gzip. It is loaded again when it is replaced.
    #[arg(long, value_name = "FILE")]
    routes: PathBuf,
    /// Directory with the parts that the file of a large table lists.
    #[arg(long, env = "TRIREME_PARTS", value_name = "DIR")]
    parts: Option<PathBuf>,
    /// File with endpoints that replace those of the table. It need not exist, and is loaded again when it is replaced.
    #[arg(long, env = "TRIREME_ENDPOINTS", value_name = "FILE")]
    endpoints: Option<PathBuf>,
    /// Address to listen on [default: all].
    #[arg(long, value_name = "IP")]
    bind_address: Option<IpAddr>,
    /// Write a line of JSON for each request to standard output.
    #[arg(long, env = "TRIREME_ACCESS_LOG", value_name = "BOOL", value_parser = switch, default_value_t = true, action = clap::ArgAction::Set)]
    access_log: bool,
    /// Number of threads [default: one per CPU, at most 8].
    #[arg(long, env = "TRIREME_THREADS", value_name = "N")]
    threads: Option<NonZeroUsize>,
}

/// Largest default number of threads: nodes may have many CPUs, and many proxies.
const DEFAULT_THREADS: usize = 8;
/// Time for nodes and load balancers to stop sending new connections.
const SHUTDOWN_DELAY: Duration = Duration::from_secs(3);

/// Runs until a signal stops it and its connections are drained.
pub fn run(options: Options) -> Result<()> {
    let default = || std::thread::available_parallelism().map_or(1, usize::from).min(DEFAULT_THREADS);
    let runtime = match options.threads.map_or_else(default, usize::from) {
        1 => tokio::runtime::Builder::new_current_thread().enable_all().build()?,
        threads => {
            tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?
        }
    };
    let stop = runtime.block_on(async { host::signals::cancel_on_termination() })?;
    let Options { routes, parts, endpoints, bind_address, access_log, .. } = options;
    let options =
        proxy::Options { routes, parts, endpoints, bind_address, access_log, shutdown_delay: SHUTDOWN_DELAY };
    let result = runtime.block_on(proxy::run(options, stop));
    runtime.shutdown_background();
    Ok(result?)
}
