//! Drains without a gap: an eviction waits for the replacement of its pod, or for the move of its local volumes.
//!
//! - `settings`, `replacement`, `moves`: the decisions. Pure
//! - `server`: acts on them in an API server
//! - [`prediction`]: simulates a whole drain with them and the scheduler, for `trireme why --if-drained`
//!
//! The ReplicaSet controller starts the replacement of a pod that an eviction has marked, and the crate `volumes` moves volumes.

mod moves;
pub mod prediction;
mod replacement;
mod server;
mod settings;

pub use server::register;
