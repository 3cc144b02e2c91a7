//! The parts that all commands share, so that the command of an addition looks like the rest of the program.
//!
//! - [`connection`]: the options that select a cluster
//! - [`output`]: tables, JSON and YAML; [`duration`]: durations as users write them
//! - [`confirm`]: the question before data is deleted; [`errors`]: error messages
//! - [`progress`]: steps with their durations; [`plural`]: numbers with their nouns
//! - [`families`]: options with a value for each address family; [`requests`]: requests that several commands send

pub mod confirm;
pub mod connection;
pub mod duration;
pub mod errors;
pub mod families;
pub mod output;
pub mod plural;
pub mod progress;
pub mod requests;
