//! Mapping of ReplicaSets to revisions of a Deployment, and the annotations for it.

use crate::{
    common::objects::{
        Labels, creation_time, hashed_name, labels, name, owner_reference, template_hash, uid,
    },
    workloads::templates,
};
use api::accessors::Annotated;
use api::well_known::TEMPLATE_HASH_LABEL;
use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet, ReplicaSetSpec},
    core::v1::PodTemplateSpec,
};
use kube::api::ObjectMeta;
use rules::rolls::{remove_stamp, stamp};
use std::sync::Arc;

pub(crate) const REVISION: &str = "deployment.kubernetes.io/revision";
pub(crate) const HISTORY: &str = "deployment.kubernetes.io/revision-history";
pub(crate) const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
pub(crate) const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";
/// Maximum length of the annotation [`HISTORY`].
const MAX_HISTORY_LEN: usize = 2000;

/// Annotations of a Deployment that are not copied to its ReplicaSets.
const EXCLUDED_ANNOTATIONS: [&str; 7] = [
    // `kubectl rollout undo` would bring back outdated digests, and with them a roll.
    api::annotations::CONFIGURATION_DIGESTS,
    "kubectl.kubernetes.io/last-applied-configuration",
    REVISION,
    HISTORY,
    DESIRED_REPLICAS,
    MAX_REPLICAS,
    "deprecated.deployment.rollback.to",
];

/// Returns the template without the label that distinguishes the ReplicaSets.
fn without_hash(template: &PodTemplateSpec) -> PodTemplateSpec {
    let mut template = template.clone();
    if let Some(meta) = &mut template.metadata
        && let Some(labels) = &mut meta.labels
    {
        labels.remove(TEMPLATE_HASH_LABEL);
        if labels.is_empty() {
            meta.labels = None;
        }
    }
    if template.metadata.as_ref().is_some_and(|meta| *meta == ObjectMeta::default()) {
        template.metadata = None;
    }
    template
}

/// Returns whether the ReplicaSet has the Deployment's current template.
pub(crate) fn same_template(set: &ReplicaSet, deployment: &Deployment) -> bool {
    compare(set, deployment, templates::same_template)
}

/// Returns whether the Deployment was rolled for a change of configuration, and the ReplicaSet's template differs only in that.
pub(crate) fn is_earlier_roll(set: &ReplicaSet, deployment: &Deployment) -> bool {
    let is_rolled =
        deployment.spec.as_ref().and_then(|spec| stamp(spec.template.metadata.as_ref()?)).is_some();
    is_rolled
        && compare(set, deployment, |theirs, ours| {
            let [theirs, ours] = [theirs.clone(), ours.clone()].map(|mut template| {
                remove_stamp(template.metadata.get_or_insert_default());
                template
            });
            templates::same_template(&theirs, &ours)
        })
}

fn compare(
    set: &ReplicaSet,
    deployment: &Deployment,
    same: fn(&PodTemplateSpec, &PodTemplateSpec) -> bool,
) -> bool {
    let Some(theirs) = set.spec.as_ref().and_then(|spec| spec.template.as_ref()) else { return false };
    let Some(ours) = deployment.spec.as_ref().map(|spec| &spec.template) else { return false };
    same(&without_hash(theirs), &without_hash(ours))
}

/// Returns the oldest ReplicaSet with the Deployment's template, and the others, oldest first.
pub(crate) fn split_by_template(
    deployment: &Deployment,
    sets: &[Arc<ReplicaSet>],
) -> (Option<Arc<ReplicaSet>>, Vec<Arc<ReplicaSet>>) {
    let mut sets = sets.to_vec();
    sets.sort_by(|a, b| {
        (creation_time(&a.metadata), name(&a.metadata)).cmp(&(creation_time(&b.metadata), name(&b.metadata)))
    });
    // Usually one template is exactly equal, and that is faster to check.
    let new = sets.iter().find(|set| compare(set, deployment, PodTemplateSpec::eq));
    let new = new.or_else(|| sets.iter().find(|set| same_template(set, deployment))).cloned();
    sets.retain(|set| new.as_ref().is_none_or(|new| uid(&new.metadata) != uid(&set.metadata)));
    (new, sets)
}

/// Returns the revision number of a ReplicaSet or Deployment; 0 if it has none.
pub(crate) fn revision_of(meta: &ObjectMeta) -> i64 {
    meta.annotation(REVISION).and_then(|r| r.parse().ok()).unwrap_or(0)
}

/// Updates the annotations of the new ReplicaSet; returns whether any changed.
pub(crate) fn annotate(set: &mut ReplicaSet, deployment: &Deployment, revision: i64) -> bool {
    let ours = set.metadata.annotations.clone().unwrap_or_default();
    let mut theirs = ours.clone();
    for (key, value) in deployment.metadata.annotations.iter().flatten() {
        if !EXCLUDED_ANNOTATIONS.contains(&key.as_str()) {
            theirs.insert(key.clone(), value.clone());
        }
    }
    let old = revision_of(&set.metadata);
    if old < revision {
        theirs.insert(REVISION.into(), revision.to_string());
        if old > 0 {
            let history = extended_history(theirs.get(HISTORY).map_or("", String::as_str), old);
            theirs.insert(HISTORY.into(), history);
        }
    }
    let changed = theirs != ours;
    set.metadata.annotations = (!theirs.is_empty()).then_some(theirs);
    changed
}

/// Appends a revision to a list, and drops the oldest ones that do not fit.
fn extended_history(history: &str, revision: i64) -> String {
    let all = format!("{history},{revision}");
    let mut kept = all.trim_start_matches(',');
    while kept.len() > MAX_HISTORY_LEN
        && let Some((_, rest)) = kept.split_once(',')
    {
        kept = rest;
    }
    kept.to_owned()
}

/// Stores on a ReplicaSet the size of the Deployment for which it was scaled; returns whether that changed.
pub(crate) fn annotate_size(set: &mut ReplicaSet, desired: i32, max: i32) -> bool {
    let annotations = set.metadata.annotations.get_or_insert_default();
    let mut changed = false;
    for (key, value) in [(DESIRED_REPLICAS, desired), (MAX_REPLICAS, max)] {
        let value = value.to_string();
        if annotations.get(key) != Some(&value) {
            annotations.insert(key.into(), value);
            changed = true;
        }
    }
    changed
}

/// Returns the size stored under `key`.
pub(crate) fn annotated_size(set: &ReplicaSet, key: &str) -> Option<i32> {
    set.metadata.annotation(key)?.parse().ok()
}

/// Returns a new ReplicaSet for the Deployment's template, still without replicas.
pub(crate) fn new_replica_set(deployment: &Deployment, revision: i64) -> ReplicaSet {
    let spec = deployment.spec.clone().unwrap_or_default();
    let collisions = deployment.status.as_ref().and_then(|status| status.collision_count);
    let hash = template_hash(&without_hash(&spec.template), collisions);
    let mut template = spec.template;
    let meta = template.metadata.get_or_insert_default();
    let with_hash = |labels: &Labels| {
        let mut labels = labels.clone();
        labels.insert(TEMPLATE_HASH_LABEL.into(), hash.clone());
        labels
    };
    meta.labels = Some(with_hash(labels(meta)));
    let template_labels = meta.labels.clone();
    let mut selector = spec.selector;
    selector.match_labels = Some(with_hash(&selector.match_labels.unwrap_or_default()));
    let mut set = ReplicaSet {
        metadata: ObjectMeta {
            name: Some(hashed_name(&deployment.metadata, &hash)),
            namespace: deployment.metadata.namespace.clone(),
            labels: template_labels,
            owner_references: Some(vec![owner_reference(deployment)]),
            ..ObjectMeta::default()
        },
        spec: Some(ReplicaSetSpec {
            min_ready_seconds: spec.min_ready_seconds,
            replicas: Some(0),
            selector,
            template: Some(template),
        }),
        status: None,
    };
    annotate(&mut set, deployment, revision);
    set
}
