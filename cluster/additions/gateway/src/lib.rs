//! The proxy for Ingress and Gateway API, and its routing table. The crate `gateway_controller` computes the tables.
//!
//! Invariants
//! - A proxy has no credentials and does not use the API: it reads its routing table from files.
//! - A proxy replaces its table atomically, and keeps it if the new one is invalid.
//!
//! Map
//! - `config/` the routing table; `text.rs` its values that are parsed from text; `hosts.rs`, `path.rs`, `pattern.rs`
//!   and `variables.rs` the rules for host names, paths, regular expressions and templates
//! - `certificates.rs` PEM; `tls.rs` TLS settings; `client_certificates.rs` and `passwords.rs` verify credentials
//! - `proxy/` serves a routing table
//!
//! The tests that send traffic through a proxy start from API objects, so they are in `gateway_controller`.

pub mod certificates;
mod client_certificates;
pub mod config;
pub mod hosts;
pub mod passwords;
pub mod path;
pub mod pattern;
pub mod proxy;
pub mod text;
pub mod tls;
pub mod variables;
