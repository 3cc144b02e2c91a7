//! Selects the objects and users whose writes are recorded, and limits their rate.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use api::json::Value;
use api::value::{flag, items};
use parking_lot::Mutex;

/// User of the built-in controllers.
pub(super) const CONTROLLERS: &str = "system:kube-controller-manager";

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
    replaceable_test(group, resource).map_or(!REPORTS.contains(&(group, resource)), |test| !test(object))
}

/// Returns whether all objects of a resource have a history.
pub(super) fn all_have_history(group: &str, resource: &str) -> bool {
    replaceable_test(group, resource).is_none() && !REPORTS.contains(&(group, resource))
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
    matches!(user, CONTROLLERS | "system:kube-scheduler" | "system:apiserver")
        || user.starts_with("system:node:")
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
