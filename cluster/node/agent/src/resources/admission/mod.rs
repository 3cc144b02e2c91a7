//! Admission of pods that were bound to this node. Checks again what the scheduler checked, because its view may have
//! been outdated, or the pod may have bypassed it. Pure; reasons and messages are those of the kubelet.
//!
//! - this file: all rules, in the kubelet's order; `preemption`: pods to preempt for a critical one
//! - `handler`: collects the input and executes the decision

mod handler;
mod preemption;

use std::collections::BTreeMap;
use std::sync::Arc;

use api::formats::quantity::Quantity;
use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use rules::placement;

use crate::pod::{qos, spec, total};
use crate::pod_settings::security::SecurityError;
use crate::resources::pressure::Pressures;
pub use handler::AdmissionHandler;

/// Amounts by resource: CPU in millicores, everything else in units.
pub type Amounts = BTreeMap<String, i64>;

/// Resources and ports held by a pod of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdmittedPod {
    pub uid: String,
    pub requests: Amounts,
    ports: Vec<Port>,
    class: qos::Class,
    priority: i32,
    critical: bool,
}

/// Port on the node: address (`None`: all), protocol, number.
type Port = (Option<String>, String, i32);

impl AdmittedPod {
    pub fn new(pod: &Pod) -> AdmittedPod {
        let amount = |(name, quantity): (String, Quantity)| {
            let amount = if name == "cpu" { quantity.milli_value() } else { quantity.value() };
            (name, amount)
        };
        let mut requests: Amounts = total::requests(pod).into_iter().map(amount).collect();
        requests.insert("pods".to_owned(), 1);
        AdmittedPod {
            uid: spec::uid(pod).to_owned(),
            requests,
            ports: ports(pod),
            class: qos::class(pod),
            priority: spec::spec(pod).priority.unwrap_or(0),
            critical: spec::is_critical(pod),
        }
    }

    fn request(&self, resource: &str) -> i64 {
        self.requests.get(resource).copied().unwrap_or(0)
    }
}

fn ports(pod: &Pod) -> Vec<Port> {
    let s = spec::spec(pod);
    let sidecars =
        s.init_containers.iter().flatten().filter(|c| c.restart_policy.as_deref() == Some("Always"));
    let all = s.containers.iter().chain(sidecars).flat_map(|c| c.ports.iter().flatten());
    all.filter_map(|p| {
        let number = p.host_port.filter(|n| *n > 0)?;
        let address = p.host_ip.clone().filter(|ip| !matches!(ip.as_str(), "" | "0.0.0.0" | "::"));
        Some((address, p.protocol.clone().unwrap_or_else(|| "TCP".to_owned()), number))
    })
    .collect()
}

fn ports_conflict(a: &Port, b: &Port) -> bool {
    a.1 == b.1 && a.2 == b.2 && (a.0.is_none() || b.0.is_none() || a.0 == b.0)
}

/// State of the node when a pod arrives.
pub struct NodeState<'a> {
    /// The Node, for labels and taints; `None` until it is first read, which skips these checks.
    pub node: Option<&'a Node>,
    pub allocatable: &'a Amounts,
    /// The other pods that hold resources.
    pub pods: &'a [Arc<AdmittedPod>],
    pub pressures: Pressures,
    /// Result of the check of the pod's security settings.
    pub security: Result<(), SecurityError>,
    pub shutting_down: bool,
}

/// Rejection of a pod: reason and message of its status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub reason: String,
    pub message: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    Admit,
    /// Admit once these pods have ended. They are preempted because a resource is short.
    AdmitAfterPreemption {
        victims: Vec<String>,
        shortage: String,
    },
    Reject(Rejection),
}

fn reject(reason: &str, message: impl Into<String>) -> Rejection {
    Rejection { reason: reason.to_owned(), message: message.into() }
}

/// Decides whether the node admits `pod`.
pub fn decide(pod: &Pod, state: NodeState<'_>) -> Decision {
    let own = AdmittedPod::new(pod);
    let firm = under_pressure(pod, &own, state.pressures)
        .or_else(|| state.security.err().map(|error| reject(error.reason(), error.to_string())))
        .or_else(|| unsupported_os(pod))
        .or_else(|| shutting_down(state.shutting_down));
    if let Some(rejection) = firm {
        return Decision::Reject(rejection);
    }
    let missing = shortages(&own, state.allocatable, state.pods);
    let mismatch = failed_predicate(pod, &own, state.node, state.pods);
    match (missing.first(), mismatch) {
        (None, None) => Decision::Admit,
        (Some(first), None) if own.critical => match preemption::victims(&own, state.pods, &missing) {
            Ok(victims) => Decision::AdmitAfterPreemption { victims, shortage: first.resource.clone() },
            Err(left) => {
                let message = format!(
                    "Unexpected error while attempting to recover from admission failure: preemption: error finding a \
                     set of pods to preempt: no set of running pods found to reclaim resources: {left}"
                );
                Decision::Reject(reject("UnexpectedAdmissionError", message))
            }
        },
        (Some(first), None) => Decision::Reject(first.rejection()),
        (Some(first), Some(_)) if !own.critical => Decision::Reject(first.rejection()),
        (_, Some(rejection)) => Decision::Reject(rejection),
    }
}

/// Rejects the pod if the node is under pressure and the pod is not critical. Under memory pressure alone, only
/// BestEffort pods that do not tolerate its taint are rejected.
fn under_pressure(pod: &Pod, own: &AdmittedPod, pressures: Pressures) -> Option<Rejection> {
    if pressures.is_none() || own.critical {
        return None;
    }
    if pressures.is_only_memory() {
        let taint = Taint {
            key: "node.kubernetes.io/memory-pressure".to_owned(),
            effect: "NoSchedule".to_owned(),
            ..Taint::default()
        };
        let tolerates = spec::spec(pod).tolerations.iter().flatten().any(|t| placement::tolerates(t, &taint));
        if own.class != qos::Class::BestEffort || tolerates {
            return None;
        }
    }
    Some(reject("Evicted", format!("The node had condition: [{}]. ", pressures.names().join(" "))))
}

fn unsupported_os(pod: &Pod) -> Option<Rejection> {
    const LABEL: &str = "kubernetes.io/os";
    let label = pod.metadata.labels.as_ref().and_then(|l| l.get(LABEL));
    if label.is_some_and(|os| os != "linux") {
        let message = format!("Failed to admit pod as the `{LABEL}` label doesn't match node label");
        return Some(reject("PodOSSelectorNodeLabelDoesNotMatch", message));
    }
    let os = spec::spec(pod).os.as_ref();
    os.filter(|os| os.name != "linux")
        .map(|_| reject("PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS"))
}

fn shutting_down(is_shutting_down: bool) -> Option<Rejection> {
    is_shutting_down.then(|| reject("NodeShutdown", "Pod was rejected as the node is shutting down."))
}

/// Insufficient resource.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Shortage {
    resource: String,
    requested: i64,
    used: i64,
    capacity: i64,
}

impl Shortage {
    fn missing(&self) -> i64 {
        self.requested - (self.capacity - self.used)
    }

    fn rejection(&self) -> Rejection {
        let Shortage { resource, requested, used, capacity } = self;
        let message = format!(
            "Node didn't have enough resource: {resource}, requested: {requested}, used: {used}, capacity: {capacity}"
        );
        reject(&format!("OutOf{resource}"), message)
    }
}

/// Insufficient resources, the number of pods first. Resources that the node does not have are ignored: others manage
/// them.
fn shortages(own: &AdmittedPod, allocatable: &Amounts, pods: &[Arc<AdmittedPod>]) -> Vec<Shortage> {
    const FIRST: [&str; 4] = ["pods", "cpu", "memory", "ephemeral-storage"];
    let others = own.requests.keys().map(String::as_str).filter(|name| !FIRST.contains(name));
    let one = |resource: &str| {
        let requested = own.request(resource);
        let capacity = *allocatable.get(resource)?;
        let used = pods.iter().map(|p| p.request(resource)).sum();
        let shortage = Shortage { resource: resource.to_owned(), requested, used, capacity };
        (requested > 0 && shortage.missing() > 0).then_some(shortage)
    };
    FIRST.into_iter().chain(others).filter_map(one).collect()
}

/// Returns the first predicate that the pod fails on this node.
fn failed_predicate(
    pod: &Pod,
    own: &AdmittedPod,
    node: Option<&Node>,
    pods: &[Arc<AdmittedPod>],
) -> Option<Rejection> {
    let failed = |predicate: &str, reason: &str| {
        Some(reject(predicate, format!("Predicate {predicate} failed: {reason}")))
    };
    let s = spec::spec(pod);
    if node.is_some_and(|node| !placement::selects_node(s, node)) {
        return failed("NodeAffinity", "node(s) didn't match Pod's node affinity/selector");
    }
    let taken = |port: &Port| pods.iter().flat_map(|p| &p.ports).any(|other| ports_conflict(port, other));
    if own.ports.iter().any(taken) {
        return failed("NodePorts", "node(s) didn't have free ports for the requested pod ports");
    }
    let taints = node.map(placement::taints).unwrap_or_default();
    if !spec::is_static(pod) && placement::untolerated(s, taints, &["NoExecute"]).is_some() {
        return failed("TaintToleration", "node(s) had taints that the pod didn't tolerate");
    }
    None
}

/// Returns whether an outdated Node object can be the cause of the rejection. The Node is then read again.
pub fn depends_on_node_object(rejection: &Rejection) -> bool {
    matches!(rejection.reason.as_str(), "NodeAffinity" | "TaintToleration")
}

#[cfg(test)]
mod tests;
