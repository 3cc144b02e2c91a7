//! Ingress and Gateway API: a controller in the servers, and a proxy in pods.
//!
//! Invariants
//! - Servers carry no user traffic, and proxies have no credentials: the controller writes the routing table of each
//!   Gateway and IngressClass into a Secret, which the pods of its proxy mount.
//! - Planning is pure: the same objects yield the same bytes, so that a new leader changes nothing.
//! - A rule with a restriction that cannot be enforced keeps its place in the table and refuses its requests.
//! - A proxy replaces its table atomically, and keeps it if the new one is invalid.
//!
//! Map
//! - `config.rs` the routing table; `text.rs` its values that are parsed from text; `hosts.rs`, `path.rs` and
//!   `variables.rs` the rules for host names, paths and URL templates; `certificates.rs` PEM; `tls.rs` TLS settings
//! - `plan/` objects -> routing tables, workloads, statuses and warnings
//! - `controller/` watches the objects and executes plans
//! - `proxy/` serves a routing table

mod certificates;
mod config;
pub mod controller;
mod hosts;
mod path;
mod plan;
pub mod proxy;
#[cfg(test)]
mod tests;
mod text;
mod tls;
mod variables;
