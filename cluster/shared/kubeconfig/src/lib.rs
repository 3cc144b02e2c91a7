//! Connects commands to the cluster of a kubeconfig.
//!
//! The crate `kube` supplies the format, the merging of files, credential plugins, impersonation and paths of servers. Its
//! ready-made client is not used: that refuses certificates which Go accepts, compares `NO_PROXY` with the proxy instead of the
//! server, sends credentials over plain HTTP, and repeats writes.
//!
//! Invariants
//! - The server sees the same user as from kubectl, or there is an error that names the field.
//! - A write is repeated only after the status 401. Only connecting has a time limit, so watches and streams stay open.
//! - Errors contain no credentials.
//!
//! Map
//! - `files`: reads and merges files, and selects a context; `cluster`: the server and user of that context
//! - `user`: chooses among the credentials of a user; `plugin`: credential plugins; `fields`: values, and the files that they name
//! - `route`: proxies; `dial`: connections; `service`: sends the requests

mod cluster;
mod dial;
mod fields;
mod files;
mod plugin;
mod route;
mod service;
mod user;

pub use cluster::Cluster;
pub use files::Merged;
