//! The order in which objects are created.
//!
//! Restrictions come before anything that runs. Objects come before the controllers that would create their own instead: an operator
//! must find its old password, and a StatefulSet its old claims.

use std::collections::HashMap;

use api::json::{items, text};
use api::status::qualified;
use serde::Serialize;

use crate::deleted::DeletedObject;
use crate::object::{ObjectName, uid};

/// Parts of the names and groups of resources that restrict other objects. Other custom resources precede the workloads, too,
/// but not each other.
const GUARD_WORDS: [&str; 8] = [
    "authentication",
    "authorization",
    "constraint",
    "disruptionbudget",
    "limit",
    "polic",
    "quota",
    "security",
];
/// Length of the longest chain of owners that is ordered. It also ends cycles.
const MAX_DEPTH: u8 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) enum Stage {
    /// Namespaces and CustomResourceDefinitions.
    Scopes,
    Policies,
    /// ServiceAccounts, roles, and ConfigMaps, which can be parameters of admission policies.
    Prerequisites,
    Configuration,
    Claims,
    /// These follow the claims, so that a limit that was lowered later keeps no data from coming back.
    Quotas,
    /// Custom resources that own no workload. Owners have a higher number than their dependants.
    Custom(u8),
    Pods,
    ReplicaSets,
    Workloads,
    /// Custom resources that own workloads, numbered in the same way.
    WorkloadOwners(u8),
}

/// Returns whether a resource, named with its group, restricts other objects.
pub(super) fn is_restriction(resource: &str) -> bool {
    !resource.ends_with(".rbac.authorization.k8s.io")
        && GUARD_WORDS.iter().any(|word| resource.contains(word))
}

/// Returns the stage of an object without dependants.
pub(super) fn stage(name: &ObjectName) -> Stage {
    let is_built_in = !name.group.contains('.') || name.group.ends_with(".k8s.io");
    match (name.group.as_str(), name.resource.as_str()) {
        ("", "namespaces") | ("apiextensions.k8s.io", "customresourcedefinitions") => Stage::Scopes,
        ("", "serviceaccounts" | "configmaps") | ("rbac.authorization.k8s.io", "roles" | "clusterroles") => {
            Stage::Prerequisites
        }
        ("", "persistentvolumeclaims" | "persistentvolumes") => Stage::Claims,
        ("", "resourcequotas" | "limitranges") => Stage::Quotas,
        ("", "pods") => Stage::Pods,
        ("apps", "replicasets") => Stage::ReplicaSets,
        ("apps", "deployments" | "statefulsets" | "daemonsets")
        | ("batch", _)
        | ("", "replicationcontrollers") => Stage::Workloads,
        ("gateway.networking.k8s.io", "gateways") | ("networking.k8s.io", "ingresses") => Stage::Custom(0),
        _ if is_restriction(&qualified(&name.resource, &name.group)) => Stage::Policies,
        _ if is_built_in => Stage::Configuration,
        _ => Stage::Custom(0),
    }
}

/// Returns the stages of all objects.
pub(super) fn stages(objects: &[DeletedObject]) -> Vec<Stage> {
    let positions: HashMap<_, _> = objects.iter().enumerate().map(|(at, one)| (uid(&one.old), at)).collect();
    let mut stages: Vec<_> = objects.iter().map(|one| stage(&one.name)).collect();
    let mut edges = Vec::new();
    for (at, one) in objects.iter().enumerate() {
        let owners = items(&one.old, "metadata.ownerReferences")
            .iter()
            .filter_map(|owner| positions.get(text(owner, "uid")));
        edges.extend(
            owners
                .filter(|owner| matches!(stages[**owner], Stage::Custom(_) | Stage::Policies))
                .map(|owner| (at, *owner)),
        );
    }
    for _ in 0..MAX_DEPTH {
        for &(dependant, owner) in &edges {
            stages[owner] = stages[owner].max(match stages[dependant] {
                Stage::Policies => Stage::Policies,
                Stage::Custom(depth) => Stage::Custom(depth.saturating_add(1)),
                Stage::WorkloadOwners(depth) => Stage::WorkloadOwners(depth.saturating_add(1)),
                Stage::Pods | Stage::ReplicaSets | Stage::Workloads => Stage::WorkloadOwners(0),
                _ => Stage::Custom(0),
            });
        }
    }
    stages
}
