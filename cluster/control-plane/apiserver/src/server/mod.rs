//! A running server.
//!
//! - `apiserver`: start and stop; `start_error`: errors at start; `build`: creates and connects the parts
//! - `accept`: connections; `handshake`: their start and their runtime; `tls_files`: their certificates; `write_batch`: their writes
//! - `handle`: the stages of a request; `watch_batch`: several watches of a node in one request
//! - `tasks`: background tasks, among them `endpoints`, `registration`, `identity_lease` and `key_rotation`

mod accept;
mod apiserver;
mod build;
mod endpoints;
mod handle;
mod handshake;
mod identity_lease;
mod key_rotation;
mod registration;
mod start_error;
mod tasks;
mod tls_files;
mod watch_batch;
mod write_batch;

pub use apiserver::{Apiserver, start};
pub use build::check_files;
pub use start_error::StartError;
