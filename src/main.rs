//! `trireme`: Kubernetes, rowed by three. This file prepares the process; `command_line` selects the subcommand.
//!
//! The directories are layers, each of which imports only later ones: `commands`, `daemons`, `support`. They read options, and connect
//! the crates in `cluster`. `reference` has the tests that generate the reference pages in `docs`.

mod command_line;
mod commands;
mod daemons;
#[cfg(test)]
mod reference;
mod support;

use std::process::ExitCode;

use anyhow::{Context, Result};
use backup::environment::FILES_VARIABLE;
use command_line::Arguments;
use support::{allocator, heap_profile};
use terminal::errors;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

fn main() -> ExitCode {
    host::apparmor::leave_profile_as_root();
    // The shim must start before any thread exists. Only the agent runs it.
    let mut arguments = std::env::args_os();
    if arguments.nth(1).is_some_and(|first| first == "shim") {
        runtime::shim::main(arguments.collect());
    }
    if daemons::agent::kubelet_process::is_called() {
        return daemons::agent::kubelet_process::run();
    }
    if daemons::agent::cni_plugin::is_called() {
        return daemons::agent::cni_plugin::run();
    }
    // SAFETY: no other thread exists yet.
    unsafe { host::process::inherited::reset_signals_and_path() };
    abort_on_panic();
    #[cfg(target_feature = "crt-static")]
    use_built_in_resolver();
    https::install_provider();
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("trireme: {}", errors::with_causes(&error));
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    if let Some(program) = daemons::envtest::called_program() {
        disable_huge_pages();
        host::process::inherited::raise_limits();
        return program();
    }
    let words: Vec<_> = std::env::args_os().collect();
    if words.get(1).is_some_and(|word| word == volumes::WORKER_COMMAND) {
        volumes::run_worker();
    }
    let arguments = Arguments::from_words(&words).unwrap_or_else(|error| error.exit());
    if arguments.is_daemon() {
        disable_huge_pages();
        heap_profile::start().context("cannot start the heap profile")?;
    }
    if !arguments.is_daemon() && std::env::var_os(FILES_VARIABLE).is_none() {
        // SAFETY: no other thread exists yet.
        unsafe { std::env::set_var(FILES_VARIABLE, daemons::installation::environment_files()) };
    } else if arguments.is_daemon() {
        // SAFETY: as above. An agent must not sign with the credentials of a server.
        unsafe { std::env::remove_var(FILES_VARIABLE) };
    }
    arguments.log().start();
    if arguments.is_daemon() {
        host::process::inherited::raise_limits();
    }
    arguments.run()
}

/// Resolves host names with `/etc/hosts` and DNS only. The other sources in `nsswitch.conf` are libraries for the machine's
/// glibc, which a statically linked one of another version must not load.
#[cfg(target_feature = "crt-static")]
fn use_built_in_resolver() {
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const libc::c_char, sources: *const libc::c_char)
        -> libc::c_int;
    }
    // SAFETY: a function of `<nss.h>`; both strings are constants, and no other thread exists yet.
    if unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) } != 0 {
        eprintln!("trireme: cannot configure the resolver: {}", std::io::Error::last_os_error());
    }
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
        if !base::panics::is_caught() {
            std::process::abort();
        }
    }));
}
