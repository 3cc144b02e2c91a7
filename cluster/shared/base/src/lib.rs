//! Small parts that many crates need and that are independent of Kubernetes.
//!
//! Every crate may import this one, so a change here compiles all of them again. It uses no async runtime.
//!
//! - [`atomic_file`]: replaces a file in one step, with a stated durability
//! - [`Backoff`]: growing delays between attempts; [`LogLimit`]: limits repeated log lines
//! - [`clock`]: time since the boot, also on a clock that a time daemon cannot slew; [`StepDetector`]: steps of the wall clock
//! - [`CompactBytes`]: bytes that share their memory with similar ones
//! - [`Secret`]: tokens, passwords and private keys, which cannot be printed
//! - [`config_file`]: reads the files that people write; [`system_file`]: those of the operating system; [`switch`]: true and false
//! - [`mount_table`]: the mounts of a process
//! - [`go_json`]: reads the JSON of other programs, by the rules of Go
//! - [`panics`]: panics that end only one unit of work; [`deadline`]: time limit of CPU work
//! - [`tasks`]: long-running tasks by name
//! - [`Version`]: the releases that may run in one cluster
//! - [`lease_heartbeats`]: the interface between electors and the heartbeats of their server

pub mod atomic_file;
mod backoff;
pub mod clock;
mod clock_steps;
mod compact_bytes;
pub mod config_file;
pub mod deadline;
pub mod go_json;
pub mod lease_heartbeats;
mod log_limit;
pub mod mount_table;
pub mod panics;
mod secret;
pub mod switch;
pub mod system_file;
pub mod tasks;
mod version;

pub use backoff::Backoff;
pub use clock_steps::StepDetector;
pub use compact_bytes::{CompactBytes, WholeBytes};
pub use log_limit::LogLimit;
pub use secret::Secret;
pub use version::{SkippedRelease, Version};
