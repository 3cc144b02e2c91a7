//! Size of each ReplicaSet in one step of a rollout.
//!
//! The calculation is that of Kubernetes: at most replicas + maxSurge pods, at least replicas - maxUnavailable
//! available ones, and unavailable pods are deleted first.

use super::revision::{DESIRED_REPLICAS, MAX_REPLICAS, annotated_size};
use crate::common::objects::{name, scaled_value};
use k8s_openapi::{
    api::apps::v1::{Deployment, ReplicaSet},
    apimachinery::pkg::util::intstr::IntOrString,
};
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

pub(crate) fn is_recreate(deployment: &Deployment) -> bool {
    let strategy = deployment.spec.as_ref().and_then(|spec| spec.strategy.as_ref());
    strategy.and_then(|s| s.type_.as_deref()) == Some("Recreate")
}

/// Returns the requested number of replicas.
pub(crate) fn desired(deployment: &Deployment) -> i32 {
    deployment.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1)
}

/// Returns `(maxSurge, maxUnavailable)` as counts.
pub(crate) fn resolve_fenceposts(deployment: &Deployment) -> (i32, i32) {
    if is_recreate(deployment) {
        return (0, 0);
    }
    let strategy = deployment.spec.as_ref().and_then(|spec| spec.strategy.clone());
    let rolling = strategy.and_then(|s| s.rolling_update).unwrap_or_default();
    let quarter = || IntOrString::String("25%".into());
    let replicas = desired(deployment);
    let surge = scaled_value(&rolling.max_surge.unwrap_or_else(quarter), replicas, true);
    let unavailable = scaled_value(&rolling.max_unavailable.unwrap_or_else(quarter), replicas, false);
    match (surge, unavailable) {
        // Both may be 0 after rounding; then the rollout could never progress.
        (0, 0) => (0, 1.min(replicas.max(0))),
        (surge, unavailable) => (surge, unavailable.min(replicas)),
    }
}

/// Returns the replicas plus `maxSurge`.
pub(crate) fn max_replicas(deployment: &Deployment) -> i32 {
    desired(deployment).saturating_add(resolve_fenceposts(deployment).0)
}

pub(crate) fn size(set: &ReplicaSet) -> i32 {
    set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1)
}

pub(crate) fn available(set: &ReplicaSet) -> i32 {
    set.status.as_ref().and_then(|status| status.available_replicas).unwrap_or(0)
}

/// Returns the available pods that will stay: after a set was scaled down, its status still includes the pods to
/// be deleted.
fn remaining_available(set: &ReplicaSet) -> i32 {
    available(set).min(size(set))
}

fn total(sets: &[Arc<ReplicaSet>], of: fn(&ReplicaSet) -> i32) -> i32 {
    sets.iter().map(|set| of(set)).sum()
}

/// New sizes by name of the ReplicaSet.
pub(crate) type Sizes = BTreeMap<String, i32>;

/// Returns the next size of the new ReplicaSet, which has `now` replicas.
pub(crate) fn scale_up_new(deployment: &Deployment, all: &[Arc<ReplicaSet>], now: i32) -> i32 {
    let replicas = desired(deployment);
    if is_recreate(deployment) || now > replicas {
        return replicas;
    }
    let room = max_replicas(deployment) - total(all, size);
    if room <= 0 { now } else { now + room.min(replicas - now) }
}

/// Returns the next sizes of old ReplicaSets in a rolling update: first unavailable pods are removed, then as many
/// others as leave enough available pods.
pub(crate) fn scale_down_old(deployment: &Deployment, new: &ReplicaSet, old: &[Arc<ReplicaSet>]) -> Sizes {
    let mut sizes = Sizes::new();
    if total(old, size) == 0 {
        return sizes;
    }
    let least = desired(deployment) - resolve_fenceposts(deployment).1;
    let new_unavailable = size(new) - remaining_available(new);
    let mut spare = total(old, size) + size(new) - least - new_unavailable;
    if spare <= 0 {
        return sizes;
    }
    for set in old {
        let broken = (size(set) - remaining_available(set)).min(spare);
        if broken > 0 {
            spare -= broken;
            sizes.insert(name(&set.metadata).to_owned(), size(set) - broken);
        }
    }
    let mut surplus = total(old, remaining_available) + remaining_available(new) - least;
    for set in old {
        let now = sizes.get(name(&set.metadata)).copied().unwrap_or_else(|| size(set));
        let less = now.min(surplus);
        if less > 0 {
            surplus -= less;
            sizes.insert(name(&set.metadata).to_owned(), now - less);
        }
    }
    sizes
}

/// Returns whether the Deployment was scaled since its ReplicaSets were last sized.
pub(crate) fn is_scaling_event(deployment: &Deployment, all: &[Arc<ReplicaSet>]) -> bool {
    let was_scaled = |set: &Arc<ReplicaSet>| {
        annotated_size(set, DESIRED_REPLICAS).is_some_and(|n| n != desired(deployment))
    };
    all.iter().any(|set| size(set) > 0 && was_scaled(set))
}

/// Returns the sizes after the Deployment was scaled, or while it is paused: during a rollout every ReplicaSet is
/// scaled proportionally.
pub(crate) fn scale_proportionally(
    deployment: &Deployment,
    new: Option<&Arc<ReplicaSet>>,
    old: &[Arc<ReplicaSet>],
) -> Sizes {
    let replicas = desired(deployment);
    let all: Vec<&Arc<ReplicaSet>> = new.into_iter().chain(old).collect();
    let active: Vec<&Arc<ReplicaSet>> = all.iter().filter(|set| size(set) > 0).copied().collect();
    let only = match active.as_slice() {
        [] => new.or_else(|| old.last()),
        [one] => Some(*one),
        _ => None,
    };
    if let Some(set) = only {
        // An outdated annotation is corrected even without a new size, because it would halt rollouts.
        if size(set) == replicas && !is_scaling_event(deployment, std::slice::from_ref(set)) {
            return Sizes::new();
        }
        return Sizes::from([(name(&set.metadata).to_owned(), replicas)]);
    }
    let saturated = |set: &&Arc<ReplicaSet>| {
        size(set) == replicas
            && available(set) == replicas
            && annotated_size(set, DESIRED_REPLICAS) == Some(replicas)
    };
    if new.is_some_and(|set| saturated(&set)) {
        return old
            .iter()
            .filter(|set| size(set) > 0)
            .map(|set| (name(&set.metadata).to_owned(), 0))
            .collect();
    }
    if is_recreate(deployment) {
        return Sizes::new();
    }
    distribute(deployment, active)
}

/// Distributes the difference between the current and the permitted number of pods over `sets`.
fn distribute(deployment: &Deployment, mut sets: Vec<&Arc<ReplicaSet>>) -> Sizes {
    let permitted = if desired(deployment) == 0 { 0 } else { max_replicas(deployment) };
    let add = permitted - sets.iter().map(|set| size(set)).sum::<i32>();
    // Largest first; of equal ones the newest when scaling up, the oldest when scaling down.
    sets.sort_by_key(|set| crate::common::objects::creation_time(&set.metadata));
    if add > 0 {
        sets.reverse();
    }
    sets.sort_by_key(|set| Reverse(size(set)));
    let mut sizes = Sizes::new();
    let mut added = 0;
    for set in &sets {
        let proportion = if add == added { 0 } else { proportion(deployment, set, add, added) };
        added += proportion;
        sizes.insert(name(&set.metadata).to_owned(), size(set) + proportion);
    }
    if let Some(first) = sets.first().and_then(|set| sizes.get_mut(name(&set.metadata))) {
        *first = (*first + add - added).max(0);
    }
    sizes
}

/// Returns the part of `add` for one ReplicaSet, if `added` is already distributed.
fn proportion(deployment: &Deployment, set: &ReplicaSet, add: i32, added: i32) -> i32 {
    let fraction = if desired(deployment) == 0 {
        -size(set)
    } else {
        let before = annotated_size(set, MAX_REPLICAS).filter(|n| *n > 0);
        let Some(before) = before.or_else(|| deployment.status.as_ref()?.replicas).filter(|n| *n > 0) else {
            return 0;
        };
        let after = max_replicas(deployment);
        let scaled = f64::from(size(set)) * f64::from(after) / f64::from(before);
        scaled.round() as i32 - size(set)
    };
    let left = add - added;
    if add > 0 { fraction.min(left) } else { fraction.max(left) }
}
