//! Steps about applications: containers, storage, scheduling, rollouts and drains.

pub(crate) mod autoscaling;
pub(crate) mod configuration_changes;
pub(crate) mod containers;
pub(crate) mod drains;
pub(crate) mod hello;
pub(crate) mod rollouts;
pub(crate) mod scheduling;
pub(crate) mod storage;
pub(crate) mod survival;
pub(crate) mod verbs;
