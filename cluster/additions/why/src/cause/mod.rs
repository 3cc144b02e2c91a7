//! Follows an object to the cause that holds it up, and names a command that helps. Pure.
//!
//! Most files examine one kind, and call each other where the chain continues: `route/` leads to `service` and `policy`;
//! `service`, `cron_job` and `workload` lead to `pod`, which leads to `container`, `claim` and `node`.
//! `next_pod` and `configuration` check what a template will need; `claim` leads to `local_volume` and `volume_size`.
//! `failover` has the answers about fencing, `rollout` those about unfinished rollouts, `deletion` those about finalizers,
//! `labels` those about selectors that match nothing, `cilium` those about policies that are not evaluated.

mod autoscaler;
mod cilium;
mod claim;
pub mod configuration;
mod container;
mod cron_job;
mod deletion;
mod failover;
mod labels;
mod local_volume;
pub(crate) mod namespace;
pub(crate) mod next_pod;
pub(crate) mod node;
mod pod;
mod policy;
mod rollout;
mod route;
mod service;
mod volume_size;
pub(crate) mod workload;

use anyhow::{Context, Result, bail};

use crate::answer::Answer;
use crate::kinds;
use crate::object::Object;
use crate::snapshot::{Read, Snapshot};

pub use crate::object::{Kind, printable};

pub(crate) type Examine = fn(&Snapshot, &Object) -> Read<Answer>;

/// Kinds with their short names in kubectl, in the order of reports.
pub(crate) const KINDS: [(Kind, &str, Examine); 16] = [
    (kinds::NODE, "no", node::examine),
    (kinds::NAMESPACE, "ns", namespace::examine),
    (kinds::INGRESS, "ing", route::ingress::examine),
    (kinds::GATEWAY, "gtw", route::gateway::examine),
    (kinds::HTTP_ROUTE, "httproute", route::gateway::examine_route),
    (kinds::GRPC_ROUTE, "grpcroute", route::gateway::examine_route),
    (kinds::SERVICE, "svc", service::examine),
    (kinds::DEPLOYMENT, "deploy", workload::examine),
    (kinds::REPLICA_SET, "rs", workload::examine),
    (kinds::STATEFUL_SET, "sts", workload::examine),
    (kinds::DAEMON_SET, "ds", workload::examine),
    (kinds::CRON_JOB, "cj", cron_job::examine),
    (kinds::JOB, "job", workload::examine),
    (kinds::AUTOSCALER, "horizontalpodautoscaler", autoscaler::examine),
    (kinds::CLAIM, "persistentvolumeclaim", claim::examine),
    (kinds::POD, "po", pod::examine),
];

/// Fails unless `name` is valid for an object.
pub(crate) fn check_name(name: &str) -> Result<()> {
    api::formats::names::subdomain(name)
        .first()
        .map_or(Ok(()), |reason| bail!("invalid name {name:?}: {reason}"))
}

/// Accepts names as kubectl prints and reads them: `deployment.apps`, `deployments`, `deploy`.
pub fn parse_kind(text: &str) -> Result<Kind> {
    let name = text.split('.').next().unwrap_or(text).to_lowercase();
    let found =
        KINDS.iter().find(|(kind, other, _)| [kind.name, kind.plural, other].contains(&name.as_str()));
    let known = || Vec::from_iter(KINDS.iter().rev().map(|(kind, ..)| kind.name)).join(", ");
    found.map(|(kind, ..)| *kind).with_context(|| format!("unknown kind {text:?}: use {}", known()))
}
