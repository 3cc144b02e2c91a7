//! This program under the names `etcd` and `kube-apiserver`, as controller-runtime's envtest starts them.
//!
//! - `flags`: command lines of Go programs
//! - `etcd`: answers health checks, and passes its data directory to the server
//! - `kube_apiserver`: runs a standalone server; `translate`: its options from those of kube-apiserver; `feature_gates`
//! - `mode`: the controllers and simulated nodes that `TRIREME_ENVTEST` adds

mod etcd;
mod feature_gates;
mod flags;
mod kube_apiserver;
mod mode;
mod translate;

use std::path::Path;

use anyhow::Result;

type Program = fn() -> Result<()>;

/// Names of the programs, and their main functions.
pub const PROGRAMS: [(&str, Program); 2] = [("etcd", etcd::run), ("kube-apiserver", kube_apiserver::run)];

/// Returns the program by whose name this process was started.
pub fn called_program() -> Option<Program> {
    let called = std::env::args_os().next()?;
    PROGRAMS.into_iter().find(|(name, _)| Path::new(&called).ends_with(name)).map(|(_, run)| run)
}
