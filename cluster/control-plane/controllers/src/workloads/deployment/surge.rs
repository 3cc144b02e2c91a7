//! The share of extra replicas (`node/failover`) in a Deployment's `maxSurge`.
//!
//! Rollouts and scaling come first, so a failed node delays them no more than on Kubernetes. Extra replicas get only the room that
//! these will not take. If they have more, those that are not ready are deleted, and no ReplicaSet grows until the rest fits.

use super::{
    revision::split_by_template,
    rollout::{desired, is_scaling_event, max_replicas, size},
};
use crate::{
    caches::{BY_CONTROLLER, Caches},
    common::{
        objects::{creation_time, name, uid},
        pods::{extra_replica_for, is_active, is_ready},
    },
};
use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    core::v1::Pod,
};
use std::{cmp::Reverse, collections::HashSet, sync::Arc};

/// Numbers of the pods of one Deployment.
pub(crate) struct Surge {
    /// The replicas plus `maxSurge`.
    limit: usize,
    /// Sum of the sizes that the ReplicaSets are about to have.
    planned: usize,
    /// Active pods, including those that a ReplicaSet is about to create.
    present: usize,
    /// Extra replicas whose originals are active.
    extras: Vec<Arc<Pod>>,
}

impl Surge {
    pub fn from_caches(deployment: &Deployment, caches: &Caches) -> Surge {
        let sets = caches.replica_sets.by_index(BY_CONTROLLER, uid(&deployment.metadata));
        Surge::new(deployment, &sets, |set| caches.pods.by_index(BY_CONTROLLER, uid(&set.metadata)))
    }

    fn new(
        deployment: &Deployment,
        sets: &[Arc<ReplicaSet>],
        pods: impl Fn(&ReplicaSet) -> Vec<Arc<Pod>>,
    ) -> Surge {
        let count = |number: i32| usize::try_from(number).unwrap_or(0);
        let limit = count(max_replicas(deployment));
        let planned = count(planned_size(deployment, sets)).min(limit);
        let mut surge = Surge { limit, planned, present: 0, extras: Vec::new() };
        for set in sets {
            let active = Vec::from_iter(pods(set).into_iter().filter(|pod| is_active(pod)));
            let names: HashSet<&str> = active.iter().map(|pod| name(&pod.metadata)).collect();
            let is_extra =
                |pod: &&Arc<Pod>| extra_replica_for(pod).is_some_and(|original| names.contains(original));
            let extras = Vec::from_iter(active.iter().filter(is_extra).cloned());
            surge.present += active.len().max(count(size(set)) + extras.len());
            surge.extras.extend(extras);
        }
        surge
    }

    /// Returns the number of further extra replicas that fit.
    pub fn room(&self) -> usize {
        self.limit.saturating_sub(self.present.max(self.planned + self.extras.len()))
    }

    /// Returns the number of extra replicas that do not fit.
    pub fn excess(&self) -> usize {
        (self.planned + self.extras.len()).saturating_sub(self.limit)
    }

    /// Returns the extra replicas to delete, the newest first. A ready one may be the only pod that serves, and soon replaces its
    /// original.
    pub fn surplus(&self) -> Vec<Arc<Pod>> {
        let mut unready = Vec::from_iter(self.extras.iter().filter(|pod| !is_ready(pod)).cloned());
        unready.sort_by_key(|pod| (Reverse(creation_time(&pod.metadata)), pod.metadata.name.clone()));
        unready.truncate(self.excess());
        unready
    }
}

/// Returns the sum of sizes that the next steps of the Deployment reach, unless `maxSurge` is less.
fn planned_size(deployment: &Deployment, sets: &[Arc<ReplicaSet>]) -> i32 {
    let is_paused = deployment.spec.as_ref().and_then(|spec| spec.paused).unwrap_or(false);
    if !is_paused && !is_scaling_event(deployment, sets) {
        let (_, old) = split_by_template(deployment, sets);
        old.iter().map(|set| size(set)).fold(desired(deployment), i32::saturating_add)
    } else if sets.iter().filter(|set| size(set) > 0).count() > 1 {
        // Proportional scaling uses the whole surge.
        max_replicas(deployment)
    } else {
        desired(deployment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{object, pod};
    use api::annotations::EXTRA_REPLICA_FOR;
    use serde_json::{Value, json};

    fn template(image: &str) -> Value {
        json!({ "spec": { "containers": [{ "name": "c", "image": image }] } })
    }

    /// Returns the room, the excess and the number of deletions of a Deployment with four replicas of the image `new`. Each
    /// ReplicaSet has an image, a size, that many pods, and extra replicas that are ready (`r`) or pending (`p`).
    fn judge(mut spec: Value, sets: &[(&str, usize, &str)]) -> (usize, usize, usize) {
        spec["replicas"] = 4.into();
        spec["template"] = template("new");
        let set = |(image, size, _): &(&str, usize, &str)| {
            let metadata = json!({ "name": image, "uid": image });
            Arc::new(object(
                json!({ "metadata": metadata, "spec": { "replicas": size, "template": template(image) } }),
            ))
        };
        let extra = |state: char| {
            let mut extra =
                (*pod("x", if state == 'r' { json!({ "ready": true }) } else { json!({}) })).clone();
            extra.metadata.annotations = Some([(EXTRA_REPLICA_FOR.to_owned(), "b".to_owned())].into());
            Arc::new(extra)
        };
        let pods = |set: &ReplicaSet| {
            let (_, size, extras) = sets.iter().find(|(image, ..)| *image == name(&set.metadata)).unwrap();
            extras.chars().map(extra).chain(vec![pod("b", json!({})); *size]).collect()
        };
        let surge = Surge::new(&object(json!({ "spec": spec })), &Vec::from_iter(sets.iter().map(set)), pods);
        (surge.room(), surge.excess(), surge.surplus().len())
    }

    #[test]
    fn extra_replicas_get_the_surge_that_rollouts_leave() {
        let surge = |surge: Value| json!({ "strategy": { "rollingUpdate": { "maxSurge": surge } } });
        for (spec, sets, expected) in [
            (json!({}), vec![("new", 4, "")], (1, 0, 0)),
            (json!({}), vec![("new", 4, "p")], (0, 0, 0)),
            (json!({}), vec![("old", 3, ""), ("new", 2, "")], (0, 0, 0)),
            // A rollout is about to begin, or to go on.
            (json!({}), vec![("old", 4, "")], (0, 0, 0)),
            (json!({}), vec![("old", 4, "p")], (0, 1, 1)),
            (json!({}), vec![("old", 4, "r")], (0, 1, 0)),
            (json!({}), vec![("old", 2, ""), ("new", 2, "")], (0, 0, 0)),
            (json!({ "paused": true }), vec![("old", 4, "p")], (0, 0, 0)),
            (surge(json!("100%")), vec![("old", 2, "p"), ("new", 4, "")], (1, 0, 0)),
            (surge(json!("100%")), vec![("old", 3, "prp"), ("new", 2, "")], (0, 2, 2)),
            // The Deployment was scaled up, or its surge was lowered.
            (json!({}), vec![("new", 2, "p")], (0, 0, 0)),
            (json!({}), vec![("new", 4, "ppp")], (0, 2, 2)),
            (surge(json!(0)), vec![("new", 4, "")], (0, 0, 0)),
            (json!({ "strategy": { "type": "Recreate" } }), vec![("new", 4, "p")], (0, 1, 1)),
        ] {
            assert_eq!(judge(spec.clone(), &sets), expected, "{spec} {sets:?}");
        }
    }
}
