//! `trireme`: Kubernetes, rowed by three. This file prepares the process; `command_line` selects the subcommand.
//!
//! - a local cluster: `up`, `down`, `status`, `node`, `balancer`, with `local_cluster`
//! - a real cluster: `server`, `agent`, `gateway`, `admin`
//! - `why` finds what holds up an object
//! - images of nodes: `image` is the command, `image_api` its connection to the agents
//! - shared: `config`, `data_dir`, `duration`, `errors`, `families`, `host`, `kubeconfig`, `private_files`, `progress`,
//!   `release`, `signals`
//! - `reference`: tests that generate the reference pages in `docs`

mod admin;
mod agent;
mod allocator;
mod balancer;
mod command_line;
mod config;
mod console;
mod data_dir;
mod down;
mod duration;
mod errors;
mod families;
mod gateway;
mod host;
mod image;
mod image_api;
mod kubeconfig;
mod local_cluster;
mod log_archive;
mod logs;
mod node;
mod private_files;
mod progress;
#[cfg(test)]
mod reference;
mod release;
mod server;
mod signals;
mod status;
mod up;
mod why;

use std::process::ExitCode;

use anyhow::{Result, anyhow};
use clap::Parser;
use command_line::Arguments;
use tracing_subscriber::EnvFilter;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

fn main() -> ExitCode {
    // The shim must start before any thread exists. Only the agent runs it.
    let mut arguments = std::env::args_os();
    if arguments.nth(1).is_some_and(|first| first == "shim") {
        runtime::shim::main(arguments.collect());
    }
    abort_on_panic();
    let arguments = Arguments::parse();
    if arguments.is_daemon() {
        disable_huge_pages();
    }
    start_log();
    match install_tls_provider().and_then(|()| arguments.run()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("trireme: {}", errors::with_causes(&error));
            ExitCode::FAILURE
        }
    }
}

fn install_tls_provider() -> Result<()> {
    let provider = rustls::crypto::ring::default_provider();
    provider.install_default().map_err(|_| anyhow!("a TLS provider is already installed"))
}

/// Logs to standard error. `TRIREME_LOG` sets the filter (`debug`, `store=debug,info`, ...).
fn start_log() {
    let filter = EnvFilter::try_from_env("TRIREME_LOG")
        .unwrap_or_else(|_| EnvFilter::new("info,openraft=error,hickory_server=warn"));
    let colours = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        // When the log cannot be written (full disk), this report would go to the same place and panic.
        .log_internal_errors(false);
    log.with_target(false).with_ansi(colours).init();
}

/// Disables transparent huge pages for the whole process, including memory that libraries map themselves. (The
/// allocator's own setting covers only the heap, and already applies before this call.) With huge pages a server uses
/// twice as much memory without benefit, because used and free memory are interleaved. Containers do not inherit the
/// setting.
fn disable_huge_pages() {
    // SAFETY: only changes how later page faults of this process are handled.
    if unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0) } != 0 {
        eprintln!("trireme: cannot disable huge pages: {}", std::io::Error::last_os_error());
    }
}

/// Aborts the process on a panic: after a broken invariant no component may end silently while the others continue.
/// Panics that affect only one request or object are caught where they occur.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload_as_str().unwrap_or_default();
        if message.starts_with("failed printing to stdout") && message.contains("Broken pipe") {
            // The reader closed the pipe (`| head`). Other programs end with SIGPIPE here: exit status 141.
            std::process::exit(141);
        }
        report(panic);
        if !api::panics::is_caught() {
            std::process::abort();
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_on_a_full_disk_does_not_end_the_process() {
        let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
        let mut log = std::process::Command::new(std::env::current_exe().unwrap());
        log.args(["--exact", "tests::log_an_error", "--ignored", "--nocapture"]).stderr(full);
        assert!(log.status().unwrap().success());
    }

    #[test]
    #[ignore = "the other process of the test above"]
    fn log_an_error() {
        start_log();
        tracing::error!("written to a full disk");
    }
}
