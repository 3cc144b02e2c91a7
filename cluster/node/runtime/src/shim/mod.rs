//! The shim: one single-threaded process per pod sandbox.
//!
//! It holds the pod's namespaces (no other process and no mount of the machine does), forks the containers,
//! copies their output to log files and attached clients, reaps them and keeps their exit codes. It handles
//! requests of the agent on a Unix socket in the sandbox's directory, and runs until it receives a shutdown
//! request.
//!
//! Map: `template` the process from which shims are forked, `setup` creates a shim's namespaces and sockets,
//! `memory` reduces its memory, `event_loop` the main loop, `connection` a connection of the agent,
//! `requests` the requests of the agent, `container` the lifecycle of a container, `streams` its input and
//! output, `log` the CRI log file, `discard` output without a client,
//! `handler` and `handler_state` containers of a runtime handler,
//! `guard` the process that holds the deadline of a fenced pod, `pauser` the one that keeps a pod paused.

/// Writes a line to the log of this process. `eprintln` would panic if the disk is full, and so kill all
/// containers.
macro_rules! note {
    ($($text:tt)*) => {{
        use std::io::Write;
        let _lost = writeln!(std::io::stderr(), $($text)*);
    }};
}

mod connection;
mod container;
mod discard;
mod event_loop;
mod guard;
mod handler;
mod handler_state;
pub mod log;
mod memory;
mod pauser;
mod requests;
mod setup;
mod streams;
mod template;

use std::ffi::OsString;

pub use template::{create_cgroup, leave_agent};

/// Runs the template of an agent's shims, and in its forks the shims. `args` are the arguments after the
/// `shim` subcommand: the runtime's root and the cgroup of all its pods. Must be called before any thread is
/// created.
pub fn main(args: Vec<OsString>) -> ! {
    let code = match args.as_slice() {
        [root, cgroup_parent] => match template::run(root.as_ref(), cgroup_parent.as_ref()) {
            Ok(None) => 0,
            Ok(Some(shim)) => run(shim),
            Err(e) => {
                note!("template of shims: {e}");
                1
            }
        },
        _ => {
            eprintln!("usage: shim ROOT CGROUP");
            2
        }
    };
    std::process::exit(code)
}

/// Runs a forked shim; returns its exit code.
fn run(shim: template::ForkedShim) -> i32 {
    let template::ForkedShim { thread, layout, dir, agent, role } = shim;
    let error = match role {
        template::Role::Guard => match guard::Guard::set_up(layout, &dir) {
            Ok(guard) => return guard.run(agent),
            Err(e) => e,
        },
        template::Role::Pauser { limit_s } => match pauser::run(&layout, &dir, limit_s, &agent) {
            Ok(()) => return 0,
            Err(e) => e,
        },
        template::Role::Shim => match setup::set_up(thread, layout, &dir) {
            Ok(setup) => return event_loop::run(setup, agent),
            Err(e) => e,
        },
    };
    template::reply_failure(&agent, &error);
    1
}
