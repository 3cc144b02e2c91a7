//! The routing table of a proxy: the only thing that the controller and the proxies share.
//!
//! Its parts refer to each other by index. Proxies of the previous release read it during an upgrade, and refuse
//! unknown fields, which may be restrictions: omit a new field while it has its default value, and while
//! any node has that release.
//!
//! - `table`: listeners, rules and upstreams; `filters` and `script`: the actions of rules; `files`: all as files

pub mod files;
mod filters;
mod script;
mod table;

pub use filters::*;
pub use script::*;
pub use table::*;

/// Ports on the host of a local cluster, by the TCP ports of listeners.
pub type HostPorts = std::collections::BTreeMap<u16, u16>;
/// File with the [`HostPorts`], beside that of the table.
pub const HOST_PORTS_FILE: &str = "host-ports.json";

/// Port of `/healthz` and `/metrics`. Listeners cannot use it.
pub const ADMIN_PORT: u16 = 10254;
/// Time that a terminating proxy gives to open connections, in seconds.
pub const DRAIN_SECONDS: u64 = 55;
