//! Outgoing HTTPS: webhooks, token issuers, S3, registries, ACME, traces. All of them use this crate, and so the machine's CAs
//! and proxy settings.
//!
//! - `trust`: trusted CAs; `proxy`: `HTTPS_PROXY` and `NO_PROXY`; `url`: URLs, and their form in errors
//! - `error`: failures in the words of Kubernetes; `client`: requests with a response of limited size
//! - `address`: addresses that users may not direct connections to

mod address;
mod client;
mod error;
mod proxy;
mod trust;
mod url;

pub use address::is_remote;
pub use client::{CONNECT_TIMEOUT, Client, Connection, Stream, builder};
pub use error::{HttpsError, describe};
pub use proxy::Proxies;
pub use trust::{config_with_roots, machine_roots, parse_roots};
pub use url::{authority, host_and_port, redact_password};
