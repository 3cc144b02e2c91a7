//! Connections to any Kubernetes API server.
//!
//! | file | content |
//! |---|---|
//! | `target.rs` | servers and credentials of a kubeconfig |
//! | `client.rs` | one connection (HTTP/1.1 or HTTP/2 over TLS) |

pub mod client;
pub mod target;
