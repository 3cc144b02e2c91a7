//! The one model of health, and the other answers of `trireme why`.
//!
//! This crate is an ordinary client of the API: it reads with the user's permissions, and stores nothing.
//!
//! Invariant: a verdict is healthy only if all its checks have read what they need.
//!
//! Map
//! - `command.rs` is the command; `server.rs` answers the console; `verdict.rs` asks the model for both, and for rehearsals
//! - `model.rs` judges a scope: `cause/` follows an object to the cause that holds it up, `parts/` judges the cluster's own parts
//! - `snapshot/` is the input of the model, with `kinds.rs`, `object.rs` and `unread.rs`; `answer.rs` and `report.rs` are its output
//! - `metrics.rs` exports the verdict on the parts to Prometheus
//! - `connection/` finds the rules that allow or deny a connection
//! - `drain.rs` words the scheduler's prediction for the drain of a node; `drain_view.rs` serves it to the console
//! - `dry_runs.rs` asks admission about the evictions and replacements of a drain
//! - `reader.rs` reads the objects for connections and drains, and names missing permissions
//! - `transfers.rs` words the move or restore of a volume, also for `trireme volume`
//! - `unfenced.rs` says why a pod that asks for fencing lacks it

mod answer;
pub mod cause;
pub mod command;
pub mod connection;
pub mod drain;
pub mod drain_view;
mod dry_runs;
mod kinds;
pub mod metrics;
mod model;
mod object;
pub mod parts;
mod reader;
mod report;
mod server;
mod snapshot;
#[cfg(test)]
mod tests;
pub mod transfers;
pub mod unfenced;
mod unread;
mod verdict;

pub use answer::{Answer, Verdict};
pub use model::Scope;
pub use object::Name;
pub use parts::members::{Contact, Member, Membership};
pub use parts::node::parts_of_node;
pub use report::{Checked, Judged, Problem, Report};
pub use server::register;
pub use verdict::{causes, explain, verdict};
