//! Pods, and the kinds that run, scale or protect them.

pub(crate) mod autoscaler;
mod common;
pub(crate) mod controller_revision;
pub(crate) mod cron_job;
pub(crate) mod daemon_set;
pub(crate) mod deployment;
pub(crate) mod disruption_budget;
pub(crate) mod job;
pub(crate) mod pod;
pub(crate) mod pod_template;
pub(crate) mod replication;
pub(crate) mod stateful_set;
