//! Explains why no node fits a pod: the message of kube-scheduler, and advice with the shortfall of each node.

use crate::{
    decision::{Attempt, Failure},
    evaluation::filter::Filters,
    plugins::node_rules::HARD_EFFECTS,
    reason::{DeviceProblem, Reason},
    state::{columns::NodeId, resources::Resource},
};
use kube::ResourceExt;
use rules::placement::{taints, untolerated};
use std::collections::BTreeMap;

/// Nodes that the advice names, shared among the reasons. An event has at most 1 KiB.
const NAMED_NODES: usize = 16;

/// Number of nodes by the text of a reason.
pub type Histogram = BTreeMap<String, usize>;

/// Explains the rejections of all nodes.
pub(crate) fn explain(filters: &Filters, rejected: &[(NodeId, Reason)]) -> Failure {
    let total = filters.attempt.cluster.nodes.registered.len();
    let groups = group(rejected);
    let mut counts = histogram(filters, &groups);
    counts.insert(Reason::NotNamed.texts().concat(), total - rejected.len());
    let per_reason = (NAMED_NODES / groups.len().max(1)).max(1);
    let advice: Vec<String> =
        groups.iter().map(|(reason, nodes)| advise(filters, *reason, nodes, per_reason)).collect();
    let not_named = (rejected.len() < total).then_some(Reason::NotNamed);
    let plugins = groups.iter().map(|(reason, _)| *reason).chain(not_named).map(Reason::plugin).collect();
    Failure { message: message(total, &counts), advice: advice.join(" "), plugins }
}

/// Returns the nodes of each reason.
pub(crate) fn group(rejected: &[(NodeId, Reason)]) -> Vec<(Reason, Vec<NodeId>)> {
    let mut groups: Vec<(Reason, Vec<NodeId>)> = Vec::new();
    for (node, reason) in rejected {
        match groups.iter_mut().find(|(own, _)| own == reason) {
            Some((_, nodes)) => nodes.push(*node),
            None => groups.push((*reason, vec![*node])),
        }
    }
    groups
}

pub(crate) fn histogram(filters: &Filters, groups: &[(Reason, Vec<NodeId>)]) -> Histogram {
    let mut counts = Histogram::new();
    let mut add = |text: String, nodes: usize| *counts.entry(text).or_default() += nodes;
    for (reason, nodes) in groups {
        match reason {
            Reason::Resources { requests, .. } => {
                for (resource, _) in filters.resources.requests(*requests) {
                    let insufficient = || format!("Insufficient {}", resource.name());
                    add(
                        if *resource == Resource::Pods { "Too many pods".to_owned() } else { insufficient() },
                        nodes.len(),
                    );
                }
            }
            Reason::Extender { .. } | Reason::DriverMissing => {
                nodes.iter().for_each(|node| add(shortfall(filters, *reason, *node), 1))
            }
            other => other.texts().into_iter().for_each(|text| add(text.to_owned(), nodes.len())),
        }
    }
    counts
}

/// Formats the number of nodes per reason: `0/2 nodes are available: 1 Insufficient cpu, 1 ...`.
pub(crate) fn message(total: usize, counts: &Histogram) -> String {
    let present = counts.iter().filter(|(_, count)| **count > 0);
    let mut parts: Vec<String> = present.map(|(reason, count)| format!("{count} {reason}")).collect();
    parts.sort();
    format!("0/{total} nodes are available: {}.", parts.join(", "))
}

fn extender_reason(attempt: Attempt, node: NodeId) -> String {
    let rejection =
        attempt.answers.nodes.as_ref().and_then(|own| own.rejected.get(attempt.cluster.node_name(node)));
    rejection.map(|(reason, _)| reason.clone()).unwrap_or_default()
}

/// Returns `NODE, NODE: SHORTFALL; NODE: SHORTFALL. REMEDY.` for the first `limit` nodes.
fn advise(filters: &Filters, reason: Reason, nodes: &[NodeId], limit: usize) -> String {
    let mut by_shortfall: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for node in nodes.iter().take(limit) {
        by_shortfall
            .entry(shortfall(filters, reason, *node))
            .or_default()
            .push(filters.attempt.cluster.node_name(*node));
    }
    let format = |(shortfall, mut names): (String, Vec<&str>)| {
        names.sort_unstable();
        format!("{}: {shortfall}", names.join(", "))
    };
    let mut parts: Vec<String> = by_shortfall.into_iter().map(format).collect();
    parts.sort();
    if nodes.len() > limit {
        parts.push(format!("{} more likewise", nodes.len() - limit));
    }
    let relief =
        (reason == Reason::Taint).then(|| nodes.iter().find_map(|node| relief(filters, *node))).flatten();
    format!("{}. {}.", parts.join("; "), relief.unwrap_or(remedy(reason)))
}

/// Returns the remedy for a node that is tainted for pressure. A toleration does not help: the node would refuse the pod.
fn relief(filters: &Filters, node: NodeId) -> Option<&'static str> {
    let Attempt { cluster, pod, .. } = filters.attempt;
    match untolerated(pod.spec(), taints(cluster.nodes.object(node)), &HARD_EFFECTS)?.key.as_str() {
        "node.kubernetes.io/disk-pressure" => Some("Free disk space on the node's machine"),
        "node.kubernetes.io/memory-pressure" => Some("Free memory on the node's machine"),
        "node.kubernetes.io/pid-pressure" => Some("End processes on the node's machine"),
        _ => None,
    }
}

fn shortfall(filters: &Filters, reason: Reason, node: NodeId) -> String {
    let Attempt { cluster, pod, .. } = filters.attempt;
    let object = cluster.nodes.object(node);
    let list = |parts: Vec<String>| parts.join(" and ");
    match reason {
        // Without its value: the pod's owner may not be allowed to read nodes.
        Reason::Taint => untolerated(pod.spec(), taints(object), &HARD_EFFECTS)
            .map_or_else(String::new, |taint| format!("taint {}:{}", taint.key, taint.effect)),
        Reason::NodeAffinity => {
            let mut selector = pod.spec().node_selector.iter().flatten();
            let missing = selector.find(|(key, value)| object.labels().get(*key) != Some(value));
            missing.map_or("no term of the node affinity matches".to_owned(), |(key, value)| {
                format!("no label {key}={value}")
            })
        }
        Reason::Resources { requests, .. } => {
            list(filters.resources.requests(requests).map(|request| lack(filters, node, request)).collect())
        }
        Reason::Ports => {
            let ports =
                filters.exclusive.ports_in_use(node).map(|(_, protocol, port)| format!(" {port}/{protocol}"));
            format!("host port{} is taken", ports.collect::<String>())
        }
        Reason::SpreadLabel | Reason::Spread => {
            let violated = filters.spread.iter().find(|constraint| constraint.check(node, 0).is_some());
            let key = violated.map_or("topology", |constraint| constraint.topology_key());
            if reason == Reason::Spread {
                format!("maxSkew of {key} would be exceeded")
            } else {
                format!("no label {key}")
            }
        }
        Reason::Extender { .. } => extender_reason(filters.attempt, node),
        Reason::DriverMissing => {
            format!(
                "{} CSI driver is not installed on the node",
                filters.limits.missing_driver(node).unwrap_or_default()
            )
        }
        Reason::Cordoned => "cordoned".to_owned(),
        Reason::Affinity => "no pod that the pod affinity requires is in its domain".to_owned(),
        Reason::AntiAffinity => "a pod that the anti-affinity excludes is in its domain".to_owned(),
        Reason::ExistingAntiAffinity => "a pod in its domain has an anti-affinity to this pod".to_owned(),
        other => {
            list(other.texts().iter().map(|text| text.trim_start_matches("node(s) ").to_owned()).collect())
        }
    }
}

fn lack(filters: &Filters, node: NodeId, (resource, amount): (&Resource, i64)) -> String {
    let nodes = &filters.attempt.cluster.nodes;
    let allocatable = nodes.resource(resource).map_or(0, |column| column.allocatable[node]);
    let kept: i64 = filters.nominated_ahead(node).map(|other| other.requests.amount(resource)).sum();
    let [needed, free, total] =
        [amount, (nodes.free(node, resource) - kept).max(0), allocatable].map(|n| resource.format(n));
    match resource {
        Resource::Pods => format!("its limit of {total} pods is reached"),
        _ => format!("{} {needed} requested, {free} of {total} free", resource.name()),
    }
}

fn remedy(reason: Reason) -> &'static str {
    match reason {
        Reason::Cordoned => "Run kubectl uncordon",
        Reason::Taint => "Add a toleration, or remove the cause of the taint",
        Reason::NodeName | Reason::NotNamed | Reason::NodeAffinity => {
            "Label a node, or change the pod's selector"
        }
        Reason::AddedAffinity => "Use another schedulerName",
        Reason::Ports => "Use another hostPort, or stop the pod that has it",
        Reason::Resources { exceeds_allocatable: true, .. } => "Lower the request, or add a larger node",
        Reason::Resources { .. } => "Lower the request, remove other pods, or add a node",
        Reason::DiskInUse | Reason::ClaimInUse => "Stop the pod that uses the volume",
        Reason::VolumeLimit => "Move pods with volumes, or add a node",
        Reason::DriverMissing => "Run the CSI driver of the volume on a node",
        Reason::Volumes { violates_affinity: false, is_missing: false, .. } => {
            "Create a matching PersistentVolume, or add capacity to the StorageClass"
        }
        Reason::Volumes { is_missing: true, .. } => "Restore the PersistentVolume, or recreate the claim",
        Reason::Volumes { .. } | Reason::VolumeZone => "Make room on a node that can reach the volume",
        Reason::SpreadLabel => "Label the nodes",
        Reason::Spread => "Make room in the other domains, raise maxSkew, or use ScheduleAnyway",
        Reason::Affinity => "Start such a pod, or make the term preferred",
        Reason::AntiAffinity | Reason::ExistingAntiAffinity => {
            "Add a node in another domain, or make the term preferred"
        }
        Reason::Devices(DeviceProblem::TimedOut) => "Simplify the selectors and constraints of the claim",
        Reason::Features => "Upgrade the node",
        Reason::Devices(_) => "Check kubectl get resourceslices,resourceclaims for free devices",
        Reason::Extender { .. } => "See the log of the scheduler extender",
    }
}
