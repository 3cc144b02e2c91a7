//! Revision history of a pod template, as ControllerRevisions: for DaemonSets and StatefulSets.

use crate::{
    caches::{BY_CONTROLLER, ORPHANS},
    common::{
        api_errors::{has_status_code, ignore_not_found},
        objects::{
            Labels, adopt_and_release, api_in, claim_objects, controller_of, hashed_name, labels, name,
            namespace, owner_reference, selector, template_hash, uid, uid_precondition,
        },
    },
    context::ControllerContext,
    workloads::templates::same_template,
};
use client::Api;
use k8s_openapi::{
    api::{apps::v1::ControllerRevision, core::v1::PodTemplateSpec},
    apimachinery::pkg::{apis::meta::v1::LabelSelector, runtime::RawExtension},
};
use kube::{
    Resource,
    api::{ObjectMeta, PostParams},
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, sync::Arc};

/// Label of pods with their revision, and of the revisions of a DaemonSet.
pub(crate) const HASH_LABEL: &str = "controller-revision-hash";
/// Label of the revisions of a StatefulSet. Its pods refer to them by name.
const STATEFUL_HASH_LABEL: &str = "controller.kubernetes.io/hash";
/// Default of `revisionHistoryLimit`.
const DEFAULT_LIMIT: i32 = 10;

/// Revisions of one owner.
#[derive(Debug)]
pub(crate) struct Revisions {
    /// Revision of the current template; it may not have been created yet.
    pub current: ControllerRevision,
    /// Write that is required for it.
    pub write: Option<Write>,
    /// Other revisions, oldest first.
    pub others: Vec<Arc<ControllerRevision>>,
}

#[derive(Debug)]
pub(crate) enum Write {
    Create,
    Renumber,
}

/// Returns the data of a revision: a patch that restores the template.
fn revision_data(template: &PodTemplateSpec) -> Value {
    let mut template = serde_json::to_value(template).expect("a pod template is JSON");
    template["$patch"] = json!("replace");
    json!({ "spec": { "template": template } })
}

/// Returns the template stored in a revision.
pub(crate) fn template_of(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    let mut template = revision.data.as_ref()?.0.get("spec")?.get("template")?.clone();
    template.as_object_mut()?.remove("$patch");
    // From text, as objects are decoded from the API: this avoids a second decoder for all these types.
    serde_json::from_str(&template.to_string()).ok()
}

/// Returns the hash of a DaemonSet's revision, which is also a label of its pods.
pub(crate) fn hash_of(revision: &ControllerRevision) -> &str {
    labels(&revision.metadata).get(HASH_LABEL).map_or("", String::as_str)
}

/// Returns the revisions of `owner`. Adopts matching revisions without an owner: a set that is recreated after a
/// deletion with `--cascade=orphan` thus finds the revisions of its pods.
pub(crate) async fn revisions_of<K: Resource<DynamicType = ()>>(
    context: &ControllerContext,
    owner: &K,
    by: &LabelSelector,
) -> Result<Vec<Arc<ControllerRevision>>, kube::Error> {
    let cache = &context.caches.revisions;
    let meta = owner.meta();
    if let Some(selector) = selector(by).filter(|selector| !selector.is_empty()) {
        let orphans = claim_objects(meta, &selector, &cache.by_index(ORPHANS, namespace(meta)));
        let api = api_in(&context.client, namespace(meta));
        adopt_and_release(&api, cache, &owner_reference(owner), &orphans).await?;
    }
    Ok(cache.by_index(BY_CONTROLLER, uid(meta)))
}

/// Finds the revision of `template` among the owner's `revisions`, or prepares a new one.
pub(crate) fn construct_history<K: Resource<DynamicType = ()>>(
    owner: &K,
    template: &PodTemplateSpec,
    collisions: Option<i32>,
    mut revisions: Vec<Arc<ControllerRevision>>,
) -> Revisions {
    revisions.sort_by_key(|revision| (revision.revision, name(&revision.metadata).to_owned()));
    let last = revisions.last().map_or(0, |revision| revision.revision);
    let same = |revision: &Arc<ControllerRevision>| {
        template_of(revision).is_some_and(|known| same_template(&known, template))
    };
    if let Some(at) = revisions.iter().rposition(same) {
        let found = revisions.remove(at);
        let mut current = (*found).clone();
        let write = (current.revision != last).then(|| {
            current.revision = last + 1;
            Write::Renumber
        });
        return Revisions { current, write, others: revisions };
    }
    let hash = template_hash(template, collisions);
    let mut labels: Labels = template.metadata.as_ref().and_then(|m| m.labels.clone()).unwrap_or_default();
    let label = if K::kind(&()) == "StatefulSet" { STATEFUL_HASH_LABEL } else { HASH_LABEL };
    labels.insert(label.into(), hash.clone());
    let current = ControllerRevision {
        metadata: ObjectMeta {
            name: Some(hashed_name(owner.meta(), &hash)),
            namespace: owner.meta().namespace.clone(),
            labels: Some(labels),
            // `kubectl rollout history` reads the change cause from them.
            annotations: owner.meta().annotations.clone(),
            owner_references: Some(vec![owner_reference(owner)]),
            ..ObjectMeta::default()
        },
        data: Some(RawExtension(revision_data(template))),
        revision: last + 1,
    };
    Revisions { current, write: Some(Write::Create), others: revisions }
}

impl Revisions {
    /// Returns the part of a DaemonSet's `limit` that is left for unused revisions: old ones in use count, too.
    pub fn limit_of_unused(&self, limit: Option<i32>, hashes_in_use: &BTreeSet<String>) -> i32 {
        let used = self.others.iter().filter(|revision| hashes_in_use.contains(hash_of(revision))).count();
        (limit.unwrap_or(DEFAULT_LIMIT) - used as i32).max(0)
    }

    /// Returns the oldest unused revisions beyond `limit`.
    pub fn beyond_limit(
        &self,
        limit: Option<i32>,
        in_use: &BTreeSet<String>,
    ) -> Vec<Arc<ControllerRevision>> {
        // A negative limit keeps all.
        let limit = usize::try_from(limit.unwrap_or(DEFAULT_LIMIT)).unwrap_or(usize::MAX);
        let unused = self
            .others
            .iter()
            .filter(|r| !in_use.contains(hash_of(r)) && !in_use.contains(name(&r.metadata)));
        let unused: Vec<_> = unused.cloned().collect();
        let surplus = unused.len().saturating_sub(limit);
        unused.into_iter().take(surplus).collect()
    }

    /// Creates or renumbers the current revision if necessary. Returns `false` if another revision has its name: a
    /// different hash is needed.
    pub async fn write_current(
        &self,
        context: &ControllerContext,
        namespace: &str,
    ) -> Result<bool, kube::Error> {
        let api: Api<ControllerRevision> = api_in(&context.client, namespace);
        let cache = &context.caches.revisions;
        let revision = &self.current;
        match self.write {
            None => {}
            Some(Write::Renumber) => {
                cache.record_write(
                    api.replace(name(&revision.metadata), &PostParams::default(), revision).await?,
                );
            }
            Some(Write::Create) => match api.create(&PostParams::default(), revision).await {
                Ok(created) => cache.record_write(created),
                Err(error) if has_status_code(&error, 409) => {
                    let found = api.get(name(&revision.metadata)).await?;
                    let is_same = is_same(&found, revision);
                    cache.record_write(found);
                    return Ok(is_same);
                }
                Err(error) => return Err(error),
            },
        }
        Ok(true)
    }
}

/// Returns whether the existing revision `found` can be used instead of `ours`: it has the same template, and no
/// owner or one of the same name, which may be an earlier one that was deleted.
fn is_same(found: &ControllerRevision, ours: &ControllerRevision) -> bool {
    fn owner(meta: &ObjectMeta) -> Option<(&str, &str)> {
        controller_of(meta).map(|owner| (owner.kind.as_str(), owner.name.as_str()))
    }
    let templates = template_of(found).zip(template_of(ours));
    templates.is_some_and(|(found, ours)| same_template(&found, &ours))
        && owner(&found.metadata).is_none_or(|found| Some(found) == owner(&ours.metadata))
}

/// Deletes revisions.
pub(crate) async fn delete_revisions(
    context: &ControllerContext,
    namespace: &str,
    surplus: &[Arc<ControllerRevision>],
) -> Result<(), kube::Error> {
    let api: Api<ControllerRevision> = api_in(&context.client, namespace);
    for revision in surplus {
        tracing::debug!(
            revision = name(&revision.metadata),
            uid = uid(&revision.metadata),
            "deleting revision beyond the history limit"
        );
        ignore_not_found(api.delete(name(&revision.metadata), &uid_precondition(&revision.metadata)).await)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};

    #[test]
    fn a_template_has_one_revision() {
        let owner: DaemonSet = object(json!({ "metadata": { "name": "d", "namespace": "ns", "uid": "u" } }));
        let template = |image: &str| -> PodTemplateSpec {
            object(
                json!({ "metadata": { "labels": { "app": "d" } }, "spec": { "containers": [{ "name": "c", "image": image }] } }),
            )
        };
        let first = construct_history(&owner, &template("a"), None, Vec::new());
        assert_eq!((first.current.revision, template_of(&first.current)), (1, Some(template("a"))));
        let stored = Arc::new(first.current);
        let second = construct_history(&owner, &template("b"), None, vec![stored.clone()]);
        assert_eq!((second.current.revision, second.others.len()), (2, 1));
        let both = vec![Arc::new(second.current), stored];
        assert!(construct_history(&owner, &template("b"), None, both.clone()).write.is_none());
        // Going back gives the old revision a new number.
        let back = construct_history(&owner, &template("a"), None, both);
        assert!(matches!(back.write, Some(Write::Renumber)));
        assert_eq!(back.current.revision, 3);
        assert_eq!(back.limit_of_unused(Some(2), &BTreeSet::from([hash_of(&back.others[0]).to_owned()])), 1);
        assert_eq!(back.beyond_limit(Some(0), &BTreeSet::new()).len(), 1);
        assert_eq!(back.beyond_limit(Some(-1), &BTreeSet::new()).len(), 0);
        assert_eq!(
            back.beyond_limit(Some(0), &BTreeSet::from([hash_of(&back.others[0]).to_owned()])).len(),
            0
        );
    }

    #[test]
    fn a_new_default_creates_no_revision() {
        let owner: DaemonSet = object(json!({ "metadata": { "name": "d", "namespace": "ns", "uid": "u" } }));
        let template = |container: Value| -> PodTemplateSpec {
            object(json!({ "metadata": { "labels": { "app": "d" } }, "spec": { "containers": [container] } }))
        };
        let old =
            construct_history(&owner, &template(json!({ "name": "c", "image": "a:1" })), None, Vec::new())
                .current;
        let new = json!({ "name": "c", "image": "a:1", "terminationMessagePath": "/dev/termination-log" });
        let found = construct_history(&owner, &template(new), None, vec![Arc::new(old.clone())]);
        assert!(found.write.is_none());
        assert_eq!(found.current, old);
    }

    #[test]
    fn a_revision_of_an_earlier_owner_is_reused() {
        let revision = |owner: &str, uid: &str, image: &str| {
            let owner: DaemonSet =
                object(json!({ "metadata": { "name": owner, "namespace": "ns", "uid": uid } }));
            let template = json!({ "spec": { "containers": [{ "name": "c", "image": image }] } });
            construct_history(&owner, &object(template), None, Vec::new()).current
        };
        let ours = revision("d", "new", "a");
        let mut orphan = revision("d", "old", "a");
        orphan.metadata.owner_references = None;
        for (found, expected) in [
            (revision("d", "old", "a"), true),
            (orphan, true),
            (revision("d", "old", "b"), false),
            (revision("other", "old", "a"), false),
        ] {
            assert_eq!(is_same(&found, &ours), expected, "{:?}", found.metadata);
        }
    }

    #[test]
    fn each_kind_has_its_hash_label() {
        let template = PodTemplateSpec::default();
        let daemon = construct_history(&DaemonSet::default(), &template, None, Vec::new()).current;
        let stateful = |known| construct_history(&StatefulSet::default(), &template, None, known);
        let expected = Labels::from([(STATEFUL_HASH_LABEL.to_owned(), hash_of(&daemon).to_owned())]);
        assert_eq!(stateful(Vec::new()).current.metadata.labels, Some(expected));
        assert!(
            stateful(vec![Arc::new(daemon)]).write.is_none(),
            "a revision with the other label stays in use"
        );
    }
}
