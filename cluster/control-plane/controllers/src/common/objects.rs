//! Helpers for the metadata of any object: owners, selectors, names.

use crate::common::{api_errors::ignore_not_found, discovered::Meta};
use api::selector::LabelSelector;
use client::{Api, Cache, Cacheable, ObjectKey};
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Pod, PodTemplateSpec},
    apimachinery::pkg::{
        apis::meta::v1::{self, Condition, OwnerReference, Time},
        util::intstr::IntOrString,
    },
};
use kube::{
    Resource,
    api::{DeleteParams, ObjectMeta, Patch, PatchParams, PostParams, Preconditions},
    core::{ApiResource, GroupVersionKind, NamespaceResourceScope, Status},
};
use serde::Serialize;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

pub(crate) type Labels = BTreeMap<String, String>;

static NO_LABELS: Labels = BTreeMap::new();

/// Returns the labels of an object.
pub(crate) fn labels(meta: &ObjectMeta) -> &Labels {
    meta.labels.as_ref().unwrap_or(&NO_LABELS)
}

pub fn name(meta: &ObjectMeta) -> &str {
    meta.name.as_deref().unwrap_or("")
}

pub fn namespace(meta: &ObjectMeta) -> &str {
    meta.namespace.as_deref().unwrap_or("")
}

pub fn uid(meta: &ObjectMeta) -> &str {
    meta.uid.as_deref().unwrap_or("")
}

/// Returns the creation time of the object; the earliest possible time if it is unknown.
pub(crate) fn creation_time(meta: &ObjectMeta) -> Timestamp {
    meta.creation_timestamp.as_ref().map_or(Timestamp::MIN, |t| t.0)
}

/// Returns the owner reference to the object's controller.
pub(crate) fn controller_of(meta: &ObjectMeta) -> Option<&OwnerReference> {
    meta.owner_references.as_ref()?.iter().find(|owner| owner.controller == Some(true))
}

/// Returns the uid of the object's controller: an index function for caches.
pub(crate) fn controller_uid<K: Resource>(object: &K) -> Vec<String> {
    controller_of(object.meta()).map(|owner| owner.uid.clone()).into_iter().collect()
}

/// Returns the key of the object's controller, if it is of this kind.
pub(crate) fn controller_key<K: Resource>(object: &K, kind: &str) -> Option<ObjectKey> {
    let owner = controller_of(object.meta()).filter(|owner| owner.kind == kind)?;
    Some(ObjectKey::new(namespace(object.meta()), owner.name.as_str()))
}

/// Returns the controller reference to `owner` for objects that it creates.
pub(crate) fn owner_reference<K: Resource<DynamicType = ()>>(owner: &K) -> OwnerReference {
    OwnerReference {
        api_version: K::api_version(&()).into_owned(),
        kind: K::kind(&()).into_owned(),
        name: name(owner.meta()).to_owned(),
        uid: uid(owner.meta()).to_owned(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}

/// Converts a label selector; `None` if it is invalid.
pub(crate) fn selector(selector: &v1::LabelSelector) -> Option<LabelSelector> {
    LabelSelector::try_from_typed(selector)
}

/// Formats a selector like Kubernetes' events.
pub(crate) fn selector_text(selector: &v1::LabelSelector) -> String {
    let labels = selector.match_labels.iter().flatten().map(|(key, value)| format!("{key}: {value},"));
    let expressions = selector.match_expressions.iter().flatten().map(|expression| {
        let values = expression.values.as_deref().unwrap_or(&[]).join(" ");
        let key = &expression.key;
        let operator = &expression.operator;
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{values}],}},")
    });
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{}}},MatchExpressions:[]LabelSelectorRequirement{{{}}},}}",
        labels.collect::<String>(),
        expressions.collect::<String>()
    )
}

/// Objects of a controller, and those to adopt or release first.
#[derive(Debug)]
pub(crate) struct ClaimedObjects<K> {
    /// Already managed, or managed after `adopt`.
    pub owned: Vec<Arc<K>>,
    /// Selected, without a controller: to be adopted.
    pub adopt: Vec<Arc<K>>,
    /// Managed, but no longer selected: to be released.
    pub release: Vec<Arc<K>>,
    /// Finalizer that objects get with their adoption.
    pub finalizer: Option<&'static str>,
}

/// Sorts `candidates` (objects of the owner's namespace) by their relation to `owner`.
pub(crate) fn claim_objects<K: Resource>(
    owner: &ObjectMeta,
    selector: &LabelSelector,
    candidates: &[Arc<K>],
) -> ClaimedObjects<K> {
    let mut claimed =
        ClaimedObjects { owned: Vec::new(), adopt: Vec::new(), release: Vec::new(), finalizer: None };
    for candidate in candidates {
        let meta = candidate.meta();
        let selected = selector.matches_labels(labels(meta));
        match controller_of(meta) {
            Some(other) if other.uid != uid(owner) => {}
            Some(_) if selected => claimed.owned.push(candidate.clone()),
            Some(_) if owner.deletion_timestamp.is_none() => claimed.release.push(candidate.clone()),
            None if selected && owner.deletion_timestamp.is_none() && meta.deletion_timestamp.is_none() => {
                claimed.adopt.push(candidate.clone());
                claimed.owned.push(candidate.clone());
            }
            _ => {}
        }
    }
    claimed
}

/// Adopts and releases objects as listed in `claimed`.
pub(crate) async fn adopt_and_release<K>(
    api: &Api<K>,
    cache: &Cache<K>,
    owner: &OwnerReference,
    claimed: &ClaimedObjects<K>,
) -> Result<(), kube::Error>
where
    K: Cacheable + Serialize,
{
    if let Some(first) = claimed.adopt.first() {
        check_can_adopt(api.clone().into_client(), namespace(first.meta()), owner).await?;
    }
    for object in &claimed.adopt {
        let mut patch =
            serde_json::json!({ "metadata": { "uid": object.meta().uid, "ownerReferences": [owner] } });
        if let Some(finalizer) = claimed.finalizer {
            patch["metadata"]["finalizers"] = serde_json::json!([finalizer]);
        }
        let adopted =
            api.patch(name(object.meta()), &PatchParams::default(), &Patch::Strategic(patch)).await?;
        cache.record_write(adopted);
    }
    for object in &claimed.release {
        let reference = serde_json::json!({ "$patch": "delete", "uid": owner.uid });
        let patch =
            serde_json::json!({ "metadata": { "uid": object.meta().uid, "ownerReferences": [reference] } });
        let released =
            api.patch(name(object.meta()), &PatchParams::default(), &Patch::Strategic(patch)).await;
        if let Some(released) = ignore_not_found(released)? {
            cache.record_write(released);
        }
    }
    Ok(())
}

/// Fails unless the API has the owner, and is not deleting it. A cached owner may have been deleted with `--cascade=orphan`: if it
/// adopted its orphans, the garbage collector would delete them.
async fn check_can_adopt(
    client: kube::Client,
    namespace: &str,
    owner: &OwnerReference,
) -> Result<(), kube::Error> {
    let (group, version) = owner.api_version.rsplit_once('/').unwrap_or(("", &owner.api_version));
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, &owner.kind));
    let current = Api::<Meta>::namespaced_with(client, namespace, &resource).get(&owner.name).await?.metadata;
    if uid(&current) == owner.uid && current.deletion_timestamp.is_none() {
        return Ok(());
    }
    let message = format!("{} {} cannot adopt objects: it was deleted", owner.kind, owner.name);
    Err(kube::Error::Api(Status::failure(&message, "Conflict").with_code(409).boxed()))
}

/// Writes the status of `object` and stores the result in the cache.
pub(crate) async fn update_status<K>(api: &Api<K>, cache: &Cache<K>, object: &K) -> Result<(), kube::Error>
where
    K: Cacheable + Serialize,
{
    let written = api.replace_status(name(object.meta()), &PostParams::default(), object).await?;
    cache.record_write(written);
    Ok(())
}

/// Adds a condition, or replaces that of its type. The time of the transition changes only with the status.
pub(crate) fn set_condition(conditions: &mut Vec<Condition>, mut new: Condition) {
    let Some(old) = conditions.iter_mut().find(|old| old.type_ == new.type_) else {
        return conditions.push(new);
    };
    if old.status == new.status {
        new.last_transition_time = old.last_transition_time.clone();
    }
    *old = new;
}

/// Returns parameters that delete exactly this object, not a later one of the same name.
pub(crate) fn uid_precondition(meta: &ObjectMeta) -> DeleteParams {
    DeleteParams {
        preconditions: Some(Preconditions { uid: meta.uid.clone(), resource_version: None }),
        ..DeleteParams::default()
    }
}

/// Returns parameters that delete exactly this version of the object: for decisions that a later change may reverse.
pub(crate) fn version_precondition(meta: &ObjectMeta) -> DeleteParams {
    let preconditions =
        Preconditions { uid: meta.uid.clone(), resource_version: meta.resource_version.clone() };
    DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() }
}

/// Returns the client for a namespaced kind in one namespace.
pub fn api_in<K>(client: &kube::Client, namespace: &str) -> Api<K>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
{
    Api::namespaced(client.clone(), namespace)
}

/// Resolves a count or a percentage of `total`, rounded up or down.
pub(crate) fn scaled_value(value: &IntOrString, total: i32, round_up: bool) -> i32 {
    match value {
        IntOrString::Int(count) => *count,
        IntOrString::String(text) => {
            let percent: i64 = text.trim_end_matches('%').parse().unwrap_or(0);
            let scaled = percent.saturating_mul(total.into());
            let rounded =
                if round_up { scaled.saturating_add(99).div_euclid(100) } else { scaled.div_euclid(100) };
            rounded.clamp(i64::from(i32::MIN), i64::from(i32::MAX)) as i32
        }
    }
}

/// Returns the remaining part of `after`, which began at `since`; `None` if it has passed.
pub(crate) fn remaining(since: Timestamp, after: Duration, now: Timestamp) -> Option<Duration> {
    let passed = Duration::try_from(now.duration_since(since)).unwrap_or(Duration::ZERO);
    after.checked_sub(passed).filter(|left| !left.is_zero())
}

pub(crate) fn time(at: Timestamp) -> Option<Time> {
    Some(Time(at))
}

/// Returns a short hash of a pod template (and a collision count) for names and labels: FNV-1a of its JSON, whose
/// maps are ordered, in an alphabet without vowels. It may differ between versions of the server: see
/// [`crate::workloads::templates::same_template`] for comparisons.
pub(crate) fn template_hash(template: &PodTemplateSpec, collisions: Option<i32>) -> String {
    let mut bytes = serde_json::to_vec(template).expect("a pod template is JSON");
    if let Some(count) = collisions {
        bytes.extend_from_slice(&count.to_le_bytes());
    }
    safe_hash(&bytes)
}

/// Maximum length of an object's name.
pub(crate) const MAX_NAME_LEN: usize = 253;

/// Returns `OWNER-HASH`, with the owner's name shortened if necessary.
pub(crate) fn hashed_name(owner: &ObjectMeta, hash: &str) -> String {
    let prefix: String = name(owner).chars().take(MAX_NAME_LEN - 1 - hash.len()).collect();
    format!("{}-{hash}", prefix.trim_end_matches('.'))
}

/// Returns the FNV-1a hash of `bytes` in an alphabet without vowels.
pub(crate) fn safe_hash(bytes: &[u8]) -> String {
    const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let hash =
        bytes.iter().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
    hash.to_string().bytes().map(|digit| ALPHABET[usize::from(digit) % ALPHABET.len()] as char).collect()
}

/// Removes a pod without its node's confirmation. The caller must know that its processes have ended.
pub(crate) async fn force_delete(client: &kube::Client, pod: &Pod) -> Result<(), kube::Error> {
    let api: Api<Pod> = api_in(client, namespace(&pod.metadata));
    let params = DeleteParams { grace_period_seconds: Some(0), ..uid_precondition(&pod.metadata) };
    ignore_not_found(api.delete(name(&pod.metadata), &params).await)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::json;

    #[test]
    fn selectors_in_events() {
        let selector: v1::LabelSelector = object(json!({ "matchLabels": { "app": "web" },
            "matchExpressions": [{ "key": "tier", "operator": "In", "values": ["a", "b"] }] }));
        assert_eq!(
            selector_text(&selector),
            "&LabelSelector{MatchLabels:map[string]string{app: web,},MatchExpressions:[]LabelSelectorRequirement\
             {LabelSelectorRequirement{Key:tier,Operator:In,Values:[a b],},},}"
        );
    }

    #[test]
    fn percentages() {
        let percent = |text: &str| IntOrString::String(text.to_owned());
        for (value, total, up, expected) in [
            (IntOrString::Int(3), 10, true, 3),
            (percent("25%"), 10, true, 3),
            (percent("25%"), 10, false, 2),
            (percent("25%"), 0, true, 0),
            (percent("100%"), 7, false, 7),
            (percent("9223372036854775807%"), i32::MAX, true, i32::MAX),
        ] {
            assert_eq!(scaled_value(&value, total, up), expected, "{value:?} of {total}");
        }
    }

    #[test]
    fn hashes_do_not_change() {
        let template: PodTemplateSpec = object(json!({
            "metadata": { "labels": { "app": "web" } },
            "spec": { "containers": [{ "name": "web", "image": "web:1" }] },
        }));
        assert_eq!(template_hash(&template, None), "794686fc5b");
        assert_eq!(template_hash(&template, Some(1)), "c69756545");
        assert_eq!(safe_hash(b"trireme"), "f87b57d7c");
    }
}
