//! Ingress and Gateway API: a controller in the servers, and a proxy in pods.
//!
//! Invariants
//! - Servers carry no user traffic, and proxies have no credentials: the controller writes the routing table of each
//!   Gateway and IngressClass into a Secret, which the pods of its proxy mount.
//! - Planning is pure: the same objects yield the same bytes, so that a new leader changes nothing.
//! - A rule with a restriction that cannot be enforced keeps its place in the table and refuses its requests.
//! - Work and memory grow with the objects, not with products of their lists. An object past a limit is refused alone.
//! - A proxy replaces its table atomically, and keeps it if the new one is invalid.
//!
//! Map
//! - `config/` the routing table; `text.rs` its values that are parsed from text; `hosts.rs`, `path.rs`, `pattern.rs`
//!   and `variables.rs` the rules for host names, paths, regular expressions and templates
//! - `certificates.rs` PEM; `tls.rs` TLS settings; `client_certificates.rs` and `passwords.rs` verify credentials
//! - `plan/` objects -> routing tables, workloads, statuses and warnings
//! - `controller/` watches the objects and executes plans
//! - `proxy/` serves a routing table
//! - `check.rs` reports how Ingresses would be served

mod certificates;
pub mod check;
mod client_certificates;
mod config;
pub mod controller;
mod hosts;
mod passwords;
mod path;
mod pattern;
mod plan;
pub mod proxy;
#[cfg(test)]
mod tests;
mod text;
mod tls;
mod variables;
