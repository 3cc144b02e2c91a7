//! Selects the objects and users whose writes are recorded, and limits their rate.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use api::json::{Value, flag, items, members, text};
use api::meta;
use api::user::CONTROLLER_MANAGER;
use api::well_known::OWN_GROUP;
use parking_lot::Mutex;

/// Resources that report state, and that their writers create again: (group, plural).
const REPORTS: [(&str, &str); 10] = [
    ("", "events"),
    ("events.k8s.io", "events"),
    ("coordination.k8s.io", "leases"),
    ("coordination.k8s.io", "leasecandidates"),
    ("certificates.k8s.io", "certificatesigningrequests"),
    ("certificates.k8s.io", "podcertificaterequests"),
    ("networking.k8s.io", "ipaddresses"),
    ("resource.k8s.io", "resourceslices"),
    ("storage.k8s.io", "csistoragecapacities"),
    ("storage.k8s.io", "volumeattachments"),
];

/// Returns whether an object has a history. The others are reports, or belong to a controller that replaces them.
pub fn has_history(group: &str, resource: &str, object: &Value) -> bool {
    let is_report = group == OWN_GROUP || REPORTS.contains(&(group, resource));
    replaceable_test(group, resource).map_or(!is_report, |test| !test(object))
}

/// Returns whether the cluster creates the object again by itself, so that its deletion needs no entry.
pub(super) fn is_derived(group: &str, resource: &str, object: &Value) -> bool {
    derived_test(group, resource, meta::name(object)).is_some_and(|test| test(object))
}

/// Returns whether [`has_history`] or [`is_derived`] read more of an object than its name.
pub(super) fn depends_on_contents(group: &str, resource: &str, name: &str) -> bool {
    replaceable_test(group, resource).or(derived_test(group, resource, name)).is_some()
}

fn derived_test(group: &str, resource: &str, name: &str) -> Option<fn(&Value) -> bool> {
    match (group, resource, name) {
        ("", "configmaps", "kube-root-ca.crt") | ("", "serviceaccounts", "default") => Some(is_untouched),
        ("", "persistentvolumeclaims", _) => Some(is_ephemeral_claim),
        _ => None,
    }
}

fn is_untouched(object: &Value) -> bool {
    let is_automatic = |key: &String| matches!(key.as_str(), "apiVersion" | "kind" | "metadata" | "data");
    object.as_object().is_some_and(|object| object.keys().all(is_automatic))
        && members(object, "data").all(|(key, _)| key == "ca.crt")
        && members(object, "metadata.annotations").all(|(key, _)| key == "kubernetes.io/description")
        && members(object, "metadata.labels").next().is_none()
}

/// The claim of a generic ephemeral volume is named `POD-VOLUME`. That of a StatefulSet, which its pod can also own, is named
/// `TEMPLATE-POD`.
fn is_ephemeral_claim(claim: &Value) -> bool {
    items(claim, "metadata.ownerReferences").iter().any(|owner| {
        let (name, pod) = (meta::name(claim), text(owner, "name"));
        flag(owner, "controller")
            && text(owner, "kind") == "Pod"
            && name.starts_with(&format!("{pod}-"))
            && !name.ends_with(&format!("-{pod}"))
    })
}

/// Returns the test for objects that a controller replaces, if the resource has such objects.
fn replaceable_test(group: &str, resource: &str) -> Option<fn(&Value) -> bool> {
    match (group, resource) {
        ("", "pods") | ("batch", "jobs") | ("resource.k8s.io", "resourceclaims") => Some(|object| {
            items(object, "metadata.ownerReferences").iter().any(|owner| flag(owner, "controller"))
        }),
        ("", "endpoints") => {
            Some(|object| object["metadata"]["labels"]["endpoints.kubernetes.io/managed-by"].is_string())
        }
        ("discovery.k8s.io", "endpointslices") => Some(|object| {
            let manager = object["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"].as_str();
            manager.is_some_and(|name| name.ends_with(".k8s.io"))
        }),
        _ => None,
    }
}

/// Returns whether a user is a part of the cluster. Its changes follow from those of others.
pub(super) fn is_component(user: &str) -> bool {
    matches!(user, CONTROLLER_MANAGER | "system:kube-scheduler" | "system:apiserver")
        || user.starts_with("system:node:")
}

/// Returns whether a field manager may be a part of the cluster. Before 0.6, most built-in controllers had no name.
pub(super) fn is_component_manager(manager: &str) -> bool {
    matches!(
        manager,
        "kube-controller-manager"
            | "kube-scheduler"
            | "kubelet"
            | "trireme"
            | "roll-on-change-controller"
            | "unknown"
    )
}

/// Time after which a user may have one more change recorded.
const INTERVAL: Duration = Duration::from_millis(50);
/// Number of changes that are recorded at any rate.
const BURST: u32 = 500;
/// Number of limits. Users are spread over them by a hash.
const SHARDS: usize = 1024;

/// Limits the changes that are recorded for each user, so that a busy client does not slow down the store.
pub(super) struct RateLimit {
    hasher: RandomState,
    /// For each shard, the time at which its whole burst is available again.
    refilled: Mutex<Vec<Instant>>,
}

impl RateLimit {
    pub(super) fn new(now: Instant) -> Self {
        Self { hasher: RandomState::new(), refilled: Mutex::new(vec![now; SHARDS]) }
    }

    pub(super) fn allows(&self, user: &str, now: Instant) -> bool {
        let refilled = &mut self.refilled.lock()[self.hasher.hash_one(user) as usize % SHARDS];
        let next = now.max(*refilled) + INTERVAL;
        let is_allowed = next <= now + INTERVAL * BURST;
        if is_allowed {
            *refilled = next;
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::json::json;

    #[test]
    fn reports_and_replaceable_objects_have_no_history() {
        let owned = json!({"metadata": {"ownerReferences": [{"controller": true}]}});
        let slice =
            |by: &str| json!({"metadata": {"labels": {"endpointslice.kubernetes.io/managed-by": by}}});
        for (group, resource, object, expected) in [
            ("", "pods", json!({}), true),
            ("", "pods", owned.clone(), false),
            ("apps", "replicasets", owned, true),
            ("", "events", json!({}), false),
            ("example.com", "events", json!({}), true),
            ("discovery.k8s.io", "endpointslices", slice("endpointslice-controller.k8s.io"), false),
            ("discovery.k8s.io", "endpointslices", slice("staff"), true),
        ] {
            assert_eq!(has_history(group, resource, &object), expected, "{resource} {object}");
        }
    }

    #[test]
    fn only_objects_without_a_part_of_the_user_are_derived() {
        let owner = json!({"kind": "Pod", "name": "db-0", "controller": true});
        let claim = |name: &str| json!({"metadata": {"name": name, "ownerReferences": [owner]}});
        for (resource, object, expected) in [
            ("persistentvolumeclaims", claim("db-0-scratch"), true),
            ("persistentvolumeclaims", claim("data-db-0"), false),
            ("serviceaccounts", json!({"metadata": {"name": "default"}}), true),
            ("serviceaccounts", json!({"metadata": {"name": "default"}, "imagePullSecrets": [1]}), false),
            ("serviceaccounts", json!({"metadata": {"name": "default", "annotations": {"a": "b"}}}), false),
            ("configmaps", json!({"metadata": {"name": "kube-root-ca.crt"}, "data": {"ca.crt": ""}}), true),
            ("configmaps", json!({"metadata": {"name": "default"}}), false),
        ] {
            assert_eq!(is_derived("", resource, &object), expected, "{object}");
        }
    }

    #[test]
    fn a_burst_is_followed_by_a_fixed_rate() {
        let start = Instant::now();
        let limit = RateLimit::new(start);
        let allowed = |after| (0..2000).filter(|_| limit.allows("a", start + after)).count();
        assert_eq!([0, 1, 3600].map(|second| allowed(Duration::from_secs(second))), [500, 20, 500]);
        assert_eq!(allowed(Duration::from_secs(3600)), 0);
        assert!(
            ["b", "c", "d", "e"].iter().any(|user| limit.allows(user, start + Duration::from_secs(3600)))
        );
    }
}
