//! Exhaustive model check of the fencing protocol, for one pod. Invariant: no container of a released pod runs.
//!
//! The crate `fencing` makes all decisions. The model calls it in the same order as the agent, the runtime and the controllers.
//! Any time may pass between two steps, and only the guard's kill is ever forced. That covers all partitions and hung processes.
//! Times are relative to the present and saturate, so the states are finite and the search needs no limit of depth.
//!
//! Map
//! - `scope.rs` what one check combines, and the rules that it can break; `state.rs` the state of the cluster
//! - `protocol.rs` calls of the crate `fencing`; `memo.rs` their cache
//! - `machine.rs` sandbox, guard and restarts; `agent.rs` deadline and declaration; `servers.rs` the release
//! - `model.rs` time, promises and properties; `tests.rs` the checks

mod agent;
mod machine;
mod memo;
mod model;
mod protocol;
pub mod scope;
mod servers;
mod state;
#[cfg(test)]
mod tests;

pub use model::{Outcome, check};
