//! Runs containers through an external OCI runtime (a runtime handler).
//!
//! The program's commands take up to seconds, so the shim never waits for them. It forks a *launcher*, which prepares
//! the mounts in its own mount namespace, writes the bundle, runs the commands, reports the PID of the new process and
//! exits. The shim, a subreaper, then is the parent of that process. With gVisor, containers are no processes of this
//! machine: `runsc wait` stands in for each.
//!
//! Map: `launcher` forks launchers and reads their reports, `steps` is their work, `config` the content of
//! `config.json`, `command` the program's command line.

mod command;
mod config;
mod launcher;
mod steps;

pub use command::OciRuntime;
pub use launcher::{Launched, Launcher};
pub use steps::{gvisor_exit_code, launch_container, launch_exec, launch_sandbox};
