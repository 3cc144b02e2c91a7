//! Cilium's own policies. They can deny what NetworkPolicies allow, and allow what those deny. Their rules are not evaluated,
//! so the connections of a pod that they select are unknown.

use api::accessors::Conditions;
use api::json::{Value, json, members};

use crate::answer::{Answer, Check};
use crate::kinds::{CILIUM_POLICIES, NODE};
use crate::object::{Object, items, selects, text};
use crate::snapshot::Snapshot;

/// Returns an answer if a policy of Cilium may apply to a pod. `direction` is `ingress` or `egress`.
pub fn policy_for(snapshot: &Snapshot, pod: &Object, direction: &str) -> Check {
    // Elsewhere, users have no permission for these kinds.
    let node = snapshot.get(NODE, "", text(&pod["spec"]["nodeName"]))?;
    let network = node.and_then(|node| node.condition("NetworkUnavailable"));
    if network.is_none_or(|condition| condition["reason"] != "CiliumIsUp")
        || pod["spec"]["hostNetwork"] == true
    {
        return Ok(None);
    }
    let applies = |rule: &Value| {
        let has_direction =
            [direction, &format!("{direction}Deny")].iter().any(|field| !rule[*field].is_null());
        has_direction && may_select(&rule["endpointSelector"], pod)
    };
    let mut policies = Vec::new();
    for list in CILIUM_POLICIES.map(|kind| snapshot.list(kind, pod.namespace())) {
        policies.extend(list?);
    }
    let found =
        policies.into_iter().find(|policy| items(&policy["specs"]).chain([&policy["spec"]]).any(applies));
    Ok(found.map(|policy| {
        let help = "Try the connection, or look for dropped packets: hubble observe --verdict DROPPED";
        Answer::unknown(policy, format!("has {direction} rules for {pod}, which were not checked"), help)
    }))
}

/// Terms about the labels that Cilium derives from the namespace and the service account count as true.
fn may_select(selector: &Value, pod: &Object) -> bool {
    let mut labels = json!({"io.kubernetes.pod.namespace": pod.namespace()});
    for (key, value) in members(pod, "metadata.labels") {
        labels[key] = value.clone();
    }
    let equalities = members(selector, "matchLabels")
        .map(|(key, value)| json!({"key": key, "operator": "In", "values": [value]}));
    let mut terms = equalities.chain(items(&selector["matchExpressions"]).cloned());
    !selector.is_null()
        && terms.all(|mut term| {
            let written = text(&term["key"]).to_owned();
            let key =
                ["k8s:", "any:"].iter().find_map(|source| written.strip_prefix(source)).unwrap_or(&written);
            term["key"] = key.into();
            key.starts_with("io.cilium.") || selects(&json!({"matchExpressions": [term]}), &labels)
        })
}
