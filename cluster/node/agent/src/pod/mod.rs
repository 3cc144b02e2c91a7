//! Pod lifecycle on this node: a pure state machine, whose effects `pod_worker` executes.
//!
//! - `state_machine` (with `containers`, `restart`, `termination`, `resize`): transitions, from `input` to `effect`
//! - `state`, `resources`: the state; `adopt`: its reconstruction after a restart of the agent; `backoff`, `clock`:
//!   delays
//! - `status`, `conditions`, `container_status`: generation of the pod status; `container_id`: the IDs in it
//! - `spec`, `qos`, `total`: accessors for the specification, QoS class, total resources
//! - `workers`: handles of the pod workers

pub mod adopt;
pub mod backoff;
pub mod clock;
pub mod conditions;
pub mod container_id;
pub mod container_status;
mod containers;
pub mod effect;
pub mod input;
pub mod qos;
mod resize;
pub mod resources;
mod restart;
pub mod spec;
pub mod state;
pub mod state_machine;
pub mod status;
mod termination;
pub mod total;
pub mod workers;

#[cfg(test)]
mod tests;
