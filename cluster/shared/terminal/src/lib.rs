//! The parts that all commands share, so that a feature in a crate of its own looks like the rest of the program.
//!
//! - [`connection`]: the options that select a cluster
//! - [`output`]: tables, JSON and YAML; [`duration`]: durations as users write them
//! - [`confirm`]: the question before data is deleted; [`errors`]: error messages

pub mod confirm;
pub mod connection;
pub mod duration;
pub mod errors;
pub mod families;
pub mod output;
pub mod plural;
pub mod progress;
pub mod requests;
