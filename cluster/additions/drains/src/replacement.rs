//! Replacement of a Deployment's pod before its eviction.
//!
//! The first eviction marks the pod, and is refused. The ReplicaSet controller does not count marked pods, so it creates another
//! one (`cluster/control-plane/controllers/src/workloads/replicas/plan/replacement.rs`). A later eviction succeeds when that pod is available, or when
//! a time limit has passed.

use std::time::Duration;

use crate::settings::{exclusion, is_enabled};
use api::annotations::REPLACEMENT_REQUESTED;
use api::json::{Value, flag, get, has, int, items, text};
use api::meta;
use api::well_known::TEMPLATE_HASH_LABEL;
use k8s_openapi::jiff::Timestamp;
use rules::eviction::LONGEST_WAIT_S;

use rules::eviction::objects::{CLAIM, DEPLOYMENT, Kind, NAMESPACE, Objects, REPLICA_SET, ready_since};

/// Time limit while there is no replacement, as when a quota refuses it.
pub const CREATION_LIMIT: Duration = Duration::from_secs(30);

/// Decision about the eviction of a pod.
#[derive(Debug, PartialEq, Eq)]
pub enum Decision {
    /// The ordinary eviction applies.
    Evict,
    /// The same, with a warning: the pod has no replacement, for this reason.
    EvictUnreplaced(String),
    /// Mark the pod, and wait for at most this time.
    Request(Duration),
    /// The pod is marked: wait for at most this time.
    Wait(Duration),
}

/// Objects that a decision depends on.
struct Snapshot {
    pod: Value,
    deployment: Value,
    replica_set: Value,
    /// Pods of the ReplicaSet that are neither terminated nor being deleted, including `pod`.
    replicas: Vec<Value>,
    /// Existing claims of the pod's volumes.
    claims: Vec<Value>,
}

/// Decides about the eviction of `pod`. `by_default`: the setting of the cluster.
pub fn decide<O: Objects>(
    objects: &O,
    pod: &Value,
    by_default: bool,
    now: Timestamp,
) -> Result<Decision, O::Error> {
    if !is_active(pod) || ready_since(pod).is_none() {
        return Ok(Decision::Evict);
    }
    let Some(replica_set) = controller(objects, pod, REPLICA_SET)? else {
        return Ok(Decision::Evict);
    };
    let Some(deployment) = controller(objects, &replica_set, DEPLOYMENT)? else {
        return Ok(Decision::Evict);
    };
    let space = meta::namespace(pod);
    let namespace = objects.object(NAMESPACE, "", space)?.unwrap_or_default();
    match is_enabled(&deployment, &namespace, by_default) {
        Ok(true) => {}
        Ok(false) => return Ok(Decision::Evict),
        Err(invalid) => return Ok(Decision::EvictUnreplaced(invalid)),
    }
    let mut claims = Vec::new();
    for volume in items(pod, "spec.volumes").iter().filter(|volume| has(volume, "persistentVolumeClaim")) {
        let name = text(volume, "persistentVolumeClaim.claimName");
        claims.extend(objects.object(CLAIM, space, name)?);
    }
    let replicas = replicas_of(objects, &replica_set)?;
    Ok(plan(&Snapshot { pod: pod.clone(), deployment, replica_set, replicas, claims }, now))
}

fn controller_reference(object: &Value) -> Option<&Value> {
    items(object, "metadata.ownerReferences").iter().find(|owner| flag(owner, "controller"))
}

fn is_controlled_by(object: &Value, owner: &Value) -> bool {
    controller_reference(object).is_some_and(|reference| reference["uid"] == owner["metadata"]["uid"])
}

/// Returns the object's controller, if it is of this kind, and is not being deleted.
fn controller<O: Objects>(objects: &O, object: &Value, kind: Kind) -> Result<Option<Value>, O::Error> {
    let Some(reference) = controller_reference(object).filter(|owner| owner["kind"] == kind.name) else {
        return Ok(None);
    };
    let owner = objects.object(kind, meta::namespace(object), text(reference, "name"))?;
    Ok(owner.filter(|owner| is_controlled_by(object, owner) && !meta::is_deleting(owner)))
}

fn replicas_of<O: Objects>(objects: &O, replica_set: &Value) -> Result<Vec<Value>, O::Error> {
    let hash = get(replica_set, "spec.selector.matchLabels")[TEMPLATE_HASH_LABEL].as_str();
    let mut pods =
        objects.pods(meta::namespace(replica_set), hash.map(|hash| (TEMPLATE_HASH_LABEL, hash)))?;
    pods.retain(|pod| is_controlled_by(pod, replica_set) && is_active(pod));
    Ok(pods)
}

fn plan(snapshot: &Snapshot, now: Timestamp) -> Decision {
    let Snapshot { pod, deployment, replica_set, replicas, claims } = snapshot;
    if let Some(reason) = exclusion(deployment, pod, claims) {
        return Decision::EvictUnreplaced(reason);
    }
    let desired = usize::try_from(int(replica_set, "spec.replicas").unwrap_or(1)).unwrap_or(0);
    if desired == 0 {
        return Decision::Evict;
    }
    let deadline = int(deployment, "spec.progressDeadlineSeconds").unwrap_or(i64::MAX);
    let limit = api::formats::duration::seconds(deadline.min(LONGEST_WAIT_S.into()));
    let Some(requested) = requested_at(pod) else { return Decision::Request(limit) };
    if is_replaced(snapshot, desired, now) {
        return Decision::Evict;
    }
    // A mark from the future must not prolong the wait without a bound.
    let waited = now.duration_since(requested).unsigned_abs();
    let scheduled = replicas.iter().filter(|pod| has(pod, "spec.nodeName")).count();
    let reason = match () {
        () if waited >= limit => format!("none became available within {} s", limit.as_secs()),
        () if waited < CREATION_LIMIT => return Decision::Wait(limit - waited),
        () if replicas.len() <= desired => format!("none was created within {} s", CREATION_LIMIT.as_secs()),
        () if scheduled <= desired && may_block_replacement(pod) => {
            "no node has room for one, and the pod's host ports or anti-affinity may be the cause".to_owned()
        }
        () => return Decision::Wait(limit - waited),
    };
    Decision::EvictUnreplaced(reason)
}

/// Returns whether the ReplicaSet has all its replicas available without the pod. Each replacement is for the pod with the
/// oldest mark, so that concurrent evictions do not rely on the same one.
fn is_replaced(
    Snapshot { pod, replica_set, replicas, .. }: &Snapshot,
    desired: usize,
    now: Timestamp,
) -> bool {
    let min_ready_s = int(replica_set, "spec.minReadySeconds").unwrap_or(0);
    let is_available =
        |since: Timestamp| min_ready_s <= 0 || now.duration_since(since).as_secs() >= min_ready_s;
    let turn = (requested_at(pod), meta::name(pod));
    let stays = |other: &Value| match requested_at(other) {
        None => true,
        requested => (requested, meta::name(other)) > turn,
    };
    let staying =
        replicas.iter().filter(|other| stays(other) && ready_since(other).is_some_and(is_available));
    staying.count() >= desired
}

/// Returns whether the pod itself can keep its replacement from being scheduled.
fn may_block_replacement(pod: &Value) -> bool {
    let mut ports = items(pod, "spec.containers").iter().flat_map(|container| items(container, "ports"));
    ports.any(|port| int(port, "hostPort").is_some_and(|number| number > 0))
        || !items(pod, "spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution")
            .is_empty()
}

/// Returns the time of the pod's mark.
pub fn requested_at(pod: &Value) -> Option<Timestamp> {
    pod["metadata"]["annotations"][REPLACEMENT_REQUESTED].as_str()?.parse().ok()
}

fn is_active(pod: &Value) -> bool {
    !meta::is_deleting(pod) && !matches!(text(pod, "status.phase"), "Succeeded" | "Failed")
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::json::json;
    use api::json::set;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).unwrap()
    }

    /// Returns pods from words such as `a:ready:marked`. Marked and ready pods are so since the time 0.
    fn snapshot(desired: i64, pods: &str) -> Snapshot {
        let pod = |word: &str| {
            let mut pod = json!({"metadata": {"name": word.split(':').next()}, "spec": {}});
            if word.contains(":marked") {
                pod["metadata"]["annotations"][REPLACEMENT_REQUESTED] = meta::time(at(0)).into();
            }
            if word.contains(":ready") {
                let ready =
                    json!({"type": "Ready", "status": "True", "lastTransitionTime": meta::time(at(0))});
                set(&mut pod, "status.conditions", vec![ready]);
            }
            if !word.contains(":unscheduled") {
                set(&mut pod, "spec.nodeName", "n1");
            }
            pod
        };
        let replicas: Vec<Value> = pods.split(' ').map(pod).collect();
        Snapshot {
            pod: replicas[0].clone(),
            deployment: json!({"spec": {"progressDeadlineSeconds": 600}}),
            replica_set: json!({"spec": {"replicas": desired}}),
            replicas,
            claims: Vec::new(),
        }
    }

    fn shown(snapshot: &Snapshot, seconds: i64) -> String {
        format!("{:?}", plan(snapshot, at(seconds)))
    }

    #[test]
    fn a_pod_waits_for_its_own_replacement_for_a_limited_time() {
        // The first pod is evicted.
        for (desired, pods, seconds, expected) in [
            (1, "a:ready", 0, "Request(600s)"),
            (0, "a:ready", 0, "Evict"),
            (1, "a:ready:marked", 29, "Wait(571s)"),
            (1, "a:ready:marked", 30, "EvictUnreplaced(\"none was created within 30 s\")"),
            (1, "a:ready:marked x:unscheduled", 599, "Wait(1s)"),
            (1, "a:ready:marked x", 600, "EvictUnreplaced(\"none became available within 600 s\")"),
            (1, "a:ready:marked x", -600, "EvictUnreplaced(\"none became available within 600 s\")"),
            (1, "a:ready:marked x:ready", 1, "Evict"),
            (2, "a:ready:marked b:ready:marked x:ready y", 1, "Evict"),
            (2, "b:ready:marked a:ready:marked x:ready y", 1, "Wait(599s)"),
            (2, "b:ready:marked x:ready y", 1, "Wait(599s)"),
            (2, "b:ready:marked a:ready:marked x:ready y:ready", 1, "Evict"),
        ] {
            assert_eq!(shown(&snapshot(desired, pods), seconds), expected, "{pods} after {seconds} s");
        }
        let mut slow = snapshot(1, "a:ready:marked x:ready");
        set(&mut slow.replica_set, "spec.minReadySeconds", 10);
        assert_eq!([shown(&slow, 9), shown(&slow, 10)], ["Wait(591s)", "Evict"]);
    }

    #[test]
    fn a_pod_that_may_block_its_replacement_waits_only_for_a_scheduled_one() {
        for spec in [
            json!({"containers": [{"ports": [{"hostPort": 80}]}]}),
            json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{}]}}}),
        ] {
            for (replacement, seconds, expected) in
                [("x:unscheduled", 29, "Wait"), ("x:unscheduled", 30, "no node has room"), ("x", 30, "Wait")]
            {
                let mut snapshot = snapshot(1, &format!("a:ready:marked {replacement}"));
                snapshot.pod["spec"] = spec.clone();
                assert!(shown(&snapshot, seconds).contains(expected), "{spec} {replacement} {seconds}");
            }
        }
    }

    #[test]
    fn pods_that_cannot_run_twice_are_not_replaced_first() {
        for (strategy, mode, expected) in [
            (json!({"type": "Recreate"}), "ReadWriteMany", "strategy Recreate"),
            (json!({"rollingUpdate": {"maxSurge": 0}}), "ReadWriteMany", "maxSurge 0"),
            (json!({"rollingUpdate": {"maxSurge": "0%"}}), "ReadWriteMany", "maxSurge 0"),
            (json!({}), "ReadWriteOnce", "claim data is ReadWriteOnce"),
            (json!({}), "ReadWriteOncePod", "claim data is ReadWriteOncePod"),
            (json!({"rollingUpdate": {"maxSurge": "25%"}}), "ReadWriteMany", "Request"),
        ] {
            let mut snapshot = snapshot(1, "a:ready");
            set(&mut snapshot.deployment, "spec.strategy", strategy);
            snapshot.claims.push(json!({"metadata": {"name": "data"}, "spec": {"accessModes": [mode]}}));
            assert!(shown(&snapshot, 0).contains(expected), "{expected}: {}", shown(&snapshot, 0));
        }
    }
}
