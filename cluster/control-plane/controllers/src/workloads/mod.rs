//! Controllers of the kinds that run pods, and of their autoscalers and disruption budgets.

pub(crate) mod autoscaler;
pub(crate) mod cron_job;
pub(crate) mod daemon_set;
pub(crate) mod deployment;
pub(crate) mod disruption;
pub(crate) mod job;
mod pod_creation;
pub(crate) mod replicas;
mod revisions;
pub(crate) mod stateful_set;
mod templates;
pub(crate) mod ttl;
