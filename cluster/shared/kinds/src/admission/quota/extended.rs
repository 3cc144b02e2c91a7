//! Usage of extended resources by ResourceClaims. A device of a DeviceClass counts for each resource name of its class,
//! so that a quota such as `requests.example.com/gpu` also limits pods that bring their own claims.

use std::collections::BTreeMap;

use super::{DEVICES_OF_CLASS, devices, pod};
use api::formats::amounts::{Amounts, add};
use api::json::{Value, items, text};
use api::pods::extended_resources::{CLAIM_ANNOTATION, CLASS_PREFIX, claim_prefix};

/// `spec.extendedResourceName` by the name of the DeviceClass.
pub type ResourceNames = BTreeMap<String, String>;

/// Returns whether `hard` limits a resource name of a DeviceClass.
pub fn is_limited(hard: &Amounts, names: &ResourceNames) -> bool {
    let mut limited = hard.keys().filter_map(|name| name.strip_prefix("requests."));
    limited.any(|name| name.starts_with(CLASS_PREFIX) || names.values().any(|own| own == name))
}

/// Returns the extended resources that a claim uses, without those that are charged to `pod` already.
pub fn usage(claim: &Value, names: &ResourceNames, pod: Option<&Value>) -> Amounts {
    let mut used = Amounts::new();
    for (name, count) in devices(claim) {
        let class = name.strip_suffix(DEVICES_OF_CLASS).unwrap_or(&name);
        let resources = [Some(format!("{CLASS_PREFIX}{class}")), names.get(class).cloned()];
        let of_class: Amounts =
            resources.into_iter().flatten().map(|resource| (format!("requests.{resource}"), count)).collect();
        add(&mut used, &of_class);
    }
    for (name, charged) in pod.map(pod::usage).unwrap_or_default() {
        used.entry(name).and_modify(|amount| *amount = amount.minus(&charged));
    }
    used.retain(|_, amount| !amount.is_zero() && !amount.is_negative());
    used
}

/// Returns name and uid of the pod for whose extended resources the claim was created.
pub fn owner(claim: &Value) -> Option<(&str, &str)> {
    let owner = items(claim, "metadata.ownerReferences").iter().find(|owner| owner["controller"] == true)?;
    let is_marked = claim["metadata"]["annotations"][CLAIM_ANNOTATION] == "true";
    (is_marked && owner["kind"] == "Pod" && owner["apiVersion"] == "v1")
        .then(|| (text(owner, "name"), text(owner, "uid")))
}

/// Returns whether the pod's requests cover this claim. They cover at most one: the claim in the pod's status, or until
/// then the only one that the pod owns with its [`claim_prefix`]. `claims` includes all existing claims with that prefix.
pub fn is_covered(claim: &Value, pod: &Value, claims: &[Value]) -> bool {
    let name = text(claim, "metadata.name");
    let pod_name = text(pod, "metadata.name");
    let is_owned = |claim: &Value| owner(claim) == Some((pod_name, text(pod, "metadata.uid")));
    match text(pod, "status.extendedResourceClaimStatus.resourceClaimName") {
        "" => {
            let prefix = claim_prefix(pod_name);
            let is_candidate =
                |claim: &Value| text(claim, "metadata.name").starts_with(&prefix) && is_owned(claim);
            is_candidate(claim)
                && !claims.iter().any(|other| is_candidate(other) && text(other, "metadata.name") != name)
        }
        named => named == name && is_owned(claim),
    }
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;
    use api::formats::amounts::written;

    const IMPLICIT: &str = "requests.deviceclass.resource.kubernetes.io/gpu";
    const EXPLICIT: &str = "requests.example.com/gpu";

    #[test]
    fn a_claim_is_charged_for_the_devices_that_its_pod_is_not() {
        let request = json!({"exactly": {"deviceClassName": "gpu", "count": 3}});
        let claim = json!({"spec": {"devices": {"requests": [request]}}});
        let names = ResourceNames::from([("gpu".to_owned(), "example.com/gpu".to_owned())]);
        let pod = |count: &str| json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"example.com/gpu": count}}}]}});
        for (names, pod, expected) in [
            (&ResourceNames::new(), None, json!({IMPLICIT: "3"})),
            (&names, None, json!({IMPLICIT: "3", EXPLICIT: "3"})),
            (&names, Some(pod("1")), json!({IMPLICIT: "3", EXPLICIT: "2"})),
            (&names, Some(pod("4")), json!({IMPLICIT: "3"})),
        ] {
            assert_eq!(written(&usage(&claim, names, pod.as_ref())), expected, "{pod:?}");
        }
    }

    #[test]
    fn a_pod_covers_at_most_one_claim() {
        let claim = |name: &str, uid: &str| {
            let owner =
                json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid, "controller": true});
            json!({"metadata": {"name": name, "annotations": {CLAIM_ANNOTATION: "true"}, "ownerReferences": [owner]}})
        };
        let a = "p-extended-resources-a";
        let b = "p-extended-resources-b";
        // Claim, the claim in the pod's status, existing claims.
        for (own, named, claims, expected) in [
            (claim(a, "u"), "", vec![], true),
            (claim(a, "u"), "", vec![claim(a, "u"), claim(b, "earlier")], true),
            (claim(a, "u"), "", vec![claim(b, "u")], false),
            (claim(a, "u"), a, vec![claim(b, "u")], true),
            (claim(a, "u"), b, vec![], false),
            (claim(a, "earlier"), a, vec![], false),
            (claim("other", "u"), "", vec![], false),
        ] {
            let status = json!({"extendedResourceClaimStatus": {"resourceClaimName": named}});
            let pod = json!({"metadata": {"name": "p", "uid": "u"}, "status": status});
            assert_eq!(is_covered(&own, &pod, &claims), expected, "{own} {named} {claims:?}");
        }
    }
}
