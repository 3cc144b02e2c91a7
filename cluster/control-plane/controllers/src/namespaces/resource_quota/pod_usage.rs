//! Usage of the pods of each quota, kept incrementally: a reconciliation reads only the pods that have changed since the
//! last one.

use super::value;
use api::json::Value;
use api::{
    formats::{
        amounts::{Amounts, amounts},
        quantity::Quantity,
    },
    json::{int, text},
};
use client::{Cache, Changes, ObjectKey};
use futures::{FutureExt, StreamExt};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kinds::admission::quota::{GroupResource, counts, usage};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

pub(super) struct PodUsage {
    pods: Cache<Pod>,
    changed: Mutex<ChangedPods>,
    /// By quota. A total is absent while it is updated.
    totals: Mutex<HashMap<ObjectKey, Total>>,
}

struct ChangedPods {
    changes: Changes<Pod>,
    /// Names of the pods that a total does not reflect yet, by namespace and quota.
    names: HashMap<Arc<str>, HashMap<Arc<str>, PodNames>>,
}

type PodNames = HashSet<Arc<str>>;

/// Usage of the pods that one version of a quota counts.
struct Total {
    spec: Value,
    /// Has the names of `spec.hard`.
    sum: Amounts,
    /// Share of each pod, in the order of `sum`.
    shares: HashMap<Arc<str>, Vec<Quantity>>,
    /// Terminating pods that still use resources, each with its [`expiry`].
    expiries: HashMap<Arc<str>, Timestamp>,
}

impl PodUsage {
    pub fn new(pods: &Cache<Pod>) -> Self {
        let changed = ChangedPods { changes: pods.later_changes(), names: HashMap::new() };
        Self { pods: pods.clone(), changed: Mutex::new(changed), totals: Mutex::default() }
    }

    /// Records the pending changes of the cache. Without regular calls, they would keep deleted pods in memory.
    pub fn record_changes(&self) {
        let ChangedPods { changes, names } = &mut *self.changed.lock();
        while let Some(Some(change)) = changes.next().now_or_never() {
            for of_quota in names.get_mut(&change.key.namespace).into_iter().flat_map(HashMap::values_mut) {
                of_quota.insert(change.key.name.clone());
            }
        }
    }

    /// Returns the usage of all pods that the cache has now, and the time until that of a terminating one expires.
    /// Calls for the same quota must not overlap.
    pub fn used(&self, key: &ObjectKey, quota: &Value, now: Timestamp) -> (Amounts, Option<Duration>) {
        self.record_changes();
        let changed = {
            let names = &mut self.changed.lock().names;
            names.entry(key.namespace.clone()).or_default().insert(key.name.clone(), PodNames::new())
        };
        let known = self.totals.lock().remove(key).filter(|total| total.spec == quota["spec"]);
        let (mut total, mut changed) = known.zip(changed).unwrap_or_else(|| {
            let all = self.pods.list_in(&key.namespace);
            (Total::new(quota), all.iter().map(|pod| ObjectKey::from_object(&**pod).name).collect())
        });
        changed.extend(total.expiries.iter().filter(|(_, at)| **at <= now).map(|(name, _)| name.clone()));
        for name in changed {
            let pod = self.pods.get(&key.namespace, &name).map(|pod| value(&*pod));
            total.set(name, pod.as_ref(), quota, now);
        }
        let used = total.sum.clone();
        let again_after = total.expiries.values().min().map(|at| at.duration_since(now).unsigned_abs());
        self.totals.lock().insert(key.clone(), total);
        (used, again_after)
    }

    /// Drops the total of a quota that is deleted or limits no pods.
    pub fn forget(&self, key: &ObjectKey) {
        self.totals.lock().remove(key);
        let names = &mut self.changed.lock().names;
        if let Some(quotas) = names.get_mut(&key.namespace) {
            quotas.remove(&key.name);
            if quotas.is_empty() {
                names.remove(&key.namespace);
            }
        }
    }
}

impl Total {
    fn new(quota: &Value) -> Self {
        let sum = amounts(&quota["spec"]["hard"]).into_keys().map(|name| (name, Quantity::default()));
        Self {
            spec: quota["spec"].clone(),
            sum: sum.collect(),
            shares: HashMap::new(),
            expiries: HashMap::new(),
        }
    }

    /// Replaces the share of a pod; `None` for a deleted one.
    fn set(&mut self, name: Arc<str>, pod: Option<&Value>, quota: &Value, now: Timestamp) {
        self.expiries.remove(&name);
        for (sum, old) in self.sum.values_mut().zip(self.shares.remove(&name).unwrap_or_default()) {
            *sum = sum.minus(&old);
        }
        let of = GroupResource::new("", "pods");
        let Some(pod) = pod.filter(|pod| counts(quota, of, pod)) else { return };
        let mut used = usage(of, pod);
        match expiry(pod) {
            Some(at) if at <= now => used.retain(|resource, _| *resource == of.count_name()),
            Some(at) => _ = self.expiries.insert(name.clone(), at),
            None => {}
        }
        let share: Vec<_> = self.sum.keys().map(|own| used.get(own).copied().unwrap_or_default()).collect();
        self.sum.values_mut().zip(&share).for_each(|(sum, new)| *sum = sum.plus(new));
        self.shares.insert(name, share);
    }
}

/// Returns the time from which a terminating pod counts only as an object: one grace period after its deadline. Its node may be
/// lost, and its replacement needs the quota.
fn expiry(pod: &Value) -> Option<Timestamp> {
    let grace_period = SignedDuration::from_secs(int(pod, "metadata.deletionGracePeriodSeconds")?);
    text(pod, "metadata.deletionTimestamp").parse::<Timestamp>().ok()?.checked_add(grace_period).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, at};
    use api::formats::amounts::written;
    use api::json::json;

    #[test]
    fn a_total_follows_the_changes_of_its_pods() {
        let quota = json!({"spec": {"hard": {"pods": "5", "cpu": "2"}, "scopes": ["NotTerminating"]}});
        let pod = |cpu: &str, phase: &str, deadline: Option<i64>| {
            let containers = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
            Some(
                json!({"spec": {"containers": containers, "activeDeadlineSeconds": deadline}, "status": {"phase": phase}}),
            )
        };
        let mut total = Total::new(&quota);
        for (name, pod, pods, cpu) in [
            ("a", pod("250m", "Pending", None), "1", "250m"),
            ("a", pod("250m", "Running", None), "1", "250m"),
            ("b", pod("1", "Running", None), "2", "1250m"),
            ("b", pod("500m", "Running", None), "2", "750m"),
            ("c", None, "2", "750m"),
            ("b", pod("500m", "Running", Some(9)), "1", "250m"),
            ("b", None, "1", "250m"),
            ("a", pod("250m", "Succeeded", None), "0", "0"),
        ] {
            total.set(name.into(), pod.as_ref(), &quota, at(0));
            assert_eq!(written(&total.sum), json!({"pods": pods, "cpu": cpu}), "{name} {pod:?}");
        }
    }

    #[test]
    fn a_pod_that_stays_terminating_counts_only_as_an_object() {
        let quota = json!({"spec": {"hard": {"pods": "5", "count/pods": "5"}}});
        let pod = json!({"metadata": {"deletionTimestamp": START, "deletionGracePeriodSeconds": 30}});
        let mut total = Total::new(&quota);
        for (seconds, pods, expires) in [(29, "1", Some(at(30))), (30, "0", None)] {
            total.set("a".into(), Some(&pod), &quota, at(seconds));
            assert_eq!(written(&total.sum), json!({"pods": pods, "count/pods": "1"}));
            assert_eq!(total.expiries.get("a").copied(), expires);
        }
    }
}
