//! Refuses Trireme's annotations if they are not understood: an unknown value, a misspelled key, or a place without effect.
//! Such a setting would silently protect nothing.
//!
//! Invariant: what is stored already blocks nothing. Its object can be updated, and components can copy or restore it.

use api::annotations::{ACME, SETTINGS, Setting};
use api::json::{Value, get, items, members};
use api::well_known::{OWN_GROUP, RESTORE_MANAGER, SYSTEM_NAMESPACE, UNDO_MANAGER};
use api::{FieldError, Status};
use base::config_file::closest;

use crate::admission::Attributes;

/// Keys that components set, and that resemble a setting.
const INTERNAL: [&str; 4] = ["volume-space", "backup-request", "backup-cancel", "fencing-upgraded"];
/// Paths of an object and of its templates.
const TEMPLATES: [&str; 5] =
    ["", "template.", "spec.template.", "spec.jobTemplate.", "spec.jobTemplate.spec.template."];
const WORKLOADS: [&str; 7] =
    ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Job", "CronJob"];
/// Charts repeat their common annotations on objects such as Services, but not on these.
const CLUSTER_KINDS: [&str; 3] = ["Namespace", "PersistentVolume", "StorageClass"];
/// Bounds the work for an object with very many keys of Trireme.
const MAX_KEYS: usize = 256;

/// An annotation or a label whose key begins like those of Trireme.
struct Entry<'o> {
    /// Path of its metadata.
    path: String,
    metadata: &'o Value,
    /// `Pod`, `claim`, or the kind of a workload or of [`CLUSTER_KINDS`]. Empty for other objects, and for those whose owner may copy any annotation.
    holder: &'o str,
    is_label: bool,
    key: &'o str,
    value: &'o str,
}

/// Returns whether the request has new input, and no copy of a stored object or of a static pod.
pub(crate) fn is_target(attributes: &Attributes<'_>) -> bool {
    let user = &attributes.write.user.name;
    let is_copy = |manager: &str| manager == UNDO_MANAGER || manager.starts_with(RESTORE_MANAGER);
    user != api::user::CONTROLLER_MANAGER
        && !user.starts_with("system:node:")
        && attributes.write.request.is_some_and(|request| !is_copy(&request.field_manager))
}

pub(crate) fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let errors = new_errors(object, attributes.old);
    let kind = attributes.kind();
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Status::invalid(kind.group, kind.kind, attributes.name, errors))
    }
}

fn new_errors(object: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = invalid_entries(object);
    if !errors.is_empty() {
        let stored = old.map(invalid_entries).unwrap_or_default();
        errors.retain(|(text, _)| stored.iter().all(|(old, _)| old != text));
    }
    errors.into_iter().map(|(_, error)| error).collect()
}

/// Returns whether each invalid entry is a label, its key and value, and its error.
fn invalid_entries(object: &Value) -> Vec<((bool, &str, &str), FieldError)> {
    let all = entries(object);
    all.iter()
        .filter_map(|entry| Some(((entry.is_label, entry.key, entry.value), entry.error(&all)?)))
        .collect()
}

fn entries(object: &Value) -> Vec<Entry<'_>> {
    let kind = match object["kind"].as_str().unwrap_or_default() {
        _ if !items(object, "metadata.ownerReferences").is_empty() => "",
        "PersistentVolumeClaim" => "claim",
        kind if kind == "Pod" || WORKLOADS.contains(&kind) || CLUSTER_KINDS.contains(&kind) => kind,
        _ => "",
    };
    let mut found = Vec::new();
    let mut add = |metadata, holder, path: &dyn Fn() -> String| {
        let holder = if kind.is_empty() { "" } else { holder };
        for (field, is_label) in [("annotations", false), ("labels", true)] {
            let ours =
                members(metadata, field).filter(|(key, _)| key.starts_with("tri") || key.starts_with("Tri"));
            found.extend(ours.take(MAX_KEYS - found.len()).map(|(key, value)| Entry {
                path: path(),
                metadata,
                holder,
                is_label,
                key,
                value: value.as_str().unwrap_or_default(),
            }));
        }
    };
    for (prefix, holder) in TEMPLATES.into_iter().zip([kind, "Pod", "Pod", "Job", "Pod"]) {
        let template = prefix.split_terminator('.').fold(object, |parent, name| &parent[name]);
        add(&template["metadata"], holder, &|| format!("{prefix}metadata"));
        for (at, claim) in items(template, "spec.volumeClaimTemplates").iter().enumerate() {
            add(&claim["metadata"], "claim", &|| format!("{prefix}spec.volumeClaimTemplates[{at}].metadata"));
        }
        for (at, volume) in items(template, "spec.volumes").iter().enumerate() {
            let path = "ephemeral.volumeClaimTemplate.metadata";
            add(get(volume, path), "claim", &|| format!("{prefix}spec.volumes[{at}].{path}"));
        }
    }
    found
}

impl Entry<'_> {
    fn has_effect(&self, setting: &Setting) -> bool {
        let is_named = |name: &str| setting.objects.contains(name);
        let is_other_namespace = self.holder == "Namespace"
            && is_named(SYSTEM_NAMESPACE)
            && self.metadata["name"] != SYSTEM_NAMESPACE;
        (is_named(self.holder) && !is_other_namespace)
            || is_named("any object")
            || (WORKLOADS.contains(&self.holder) && is_named("workload"))
    }

    /// `all`: the entries of the whole object. Charts repeat common annotations in each of its parts.
    fn error(&self, all: &[Entry<'_>]) -> Option<FieldError> {
        let Entry { path, key, value, .. } = self;
        let field = format!("{path}.{}[{key}]", if self.is_label { "labels" } else { "annotations" });
        let Some(setting) = SETTINGS.iter().find(|setting| setting.key == *key) else {
            let detail = format!("unknown key: did you mean the annotation {OWN_GROUP}/{}?", intended(key)?);
            return Some(FieldError::forbidden(field, detail));
        };
        if self.is_label {
            // Secrets have the key of ACME as a label. Beside its annotation, a label only serves selectors.
            let is_misplaced = *key != ACME && self.metadata["annotations"][*key].is_null();
            return is_misplaced.then(|| FieldError::forbidden(field, "has an effect only as an annotation"));
        }
        if !all.iter().any(|other| other.key == *key && !other.is_label && other.has_effect(setting)) {
            return Some(FieldError::forbidden(field, format!("has an effect only on: {}", setting.objects)));
        }
        let detail = || format!("must be {}", setting.values.description().replace('`', ""));
        (!setting.values.accepts(value)).then(|| FieldError::invalid(field, *value, detail()))
    }
}

/// Returns the name of the setting of which `key` is a misspelling.
fn intended(key: &str) -> Option<&'static str> {
    let (domain, name) = key.split_once('/').filter(|(_, name)| !INTERNAL.contains(name))?;
    closest(domain.rsplit_once('.').map_or(domain, |(product, _)| product), ["trireme"])?;
    let names = || SETTINGS.iter().filter_map(|setting| Some(setting.key.split_once('/')?.1));
    let is_extended = |setting: &&str| name.strip_prefix(setting).is_some_and(|rest| rest.starts_with('-'));
    closest(name, names()).or_else(|| names().find(is_extended))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_resemble_a_setting_are_misspellings() {
        for (key, expected) in [
            ("trireme.io/keep-date", Some("keep-data")),
            ("trireme.io/moveOnDrain", Some("move-on-drain")),
            ("trireme.com/fencing", Some("fencing")),
            ("Trireme.io/fencing", Some("fencing")),
            ("trireme/fencing", Some("fencing")),
            ("trireme.io/backup-schedule", Some("backup")),
            ("trireme.io/backup-request", None),
            ("trident.io/backup", None),
            ("trireme.io/fences", None),
            ("trireme.io/volume-space", None),
            ("trireme.io/restored-claims", None),
            ("trireme.io/restore-grant", None),
            ("trireme.example.org/backup", None),
        ] {
            assert_eq!(intended(key), expected, "{key}");
        }
    }

    #[test]
    fn only_new_settings_that_are_not_understood_are_refused() {
        const OWN: &str = r#"{"metadata": {"annotations": ENTRY}}"#;
        const LABEL: &str = r#"{"metadata": {"labels": ENTRY}}"#;
        const BOTH: &str = r#"{"metadata": {"labels": ENTRY, "annotations": ENTRY}}"#;
        const CLAIM: &str = r#"{"spec": {"volumeClaimTemplates": [{"metadata": {"annotations": ENTRY}}]}}"#;
        const EPHEMERAL: &str = r#"{"spec": {"jobTemplate": {"spec": {"template": {"spec": {"volumes": [
            {"ephemeral": {"volumeClaimTemplate": {"metadata": {"annotations": ENTRY}}}}]}}}}}}"#;
        const SET: &str = r#"{"kind": "StatefulSet", "metadata": {"annotations": ENTRY}}"#;
        const WITH_CLAIM: &str = r#"{"kind": "StatefulSet", "metadata": {"annotations": ENTRY},
            "spec": {"volumeClaimTemplates": [{"metadata": {"annotations": ENTRY}}]}}"#;
        const OWNED: &str = r#"{"kind": "Pod", "metadata": {"annotations": ENTRY, "ownerReferences": [{}]}}"#;
        const SHOP: &str = r#"{"kind": "Namespace", "metadata": {"name": "shop", "annotations": ENTRY}}"#;
        const SYSTEM: &str =
            r#"{"kind": "Namespace", "metadata": {"name": "kube-system", "annotations": ENTRY}}"#;
        const VOLUME: &str = r#"{"kind": "PersistentVolume", "metadata": {"annotations": ENTRY}}"#;
        for (place, name, value, old, is_refused) in [
            (SHOP, "backup", "true", None, false),
            (SHOP, "keep-data", "true", None, true),
            (SHOP, "fence-by-default", "true", None, true),
            (SYSTEM, "fence-by-default", "true", None, false),
            (VOLUME, "keep-data", "true", None, false),
            (VOLUME, "backup", "true", None, true),
            (SET, "backup", "true", None, true),
            (SET, "backup", "true", Some("true"), false),
            (SET, "before-backup", "sync", None, true),
            (SET, "fencing", "true", None, false),
            (SET, "roll-on-change", "true", None, false),
            (SET, "delete-protection", "true", None, false),
            (WITH_CLAIM, "backup", "true", None, false),
            (OWNED, "backup", "true", None, false),
            (OWN, "keep-data", "True", None, false),
            (OWN, "keep-data", "ture", None, true),
            (OWN, "keep-data", "ture", Some("true"), true),
            (OWN, "keep-data", "ture", Some("ture"), false),
            (OWN, "keep-data", "false-by-claim", None, false),
            (OWN, "keep-data", "false-by-me", None, true),
            (OWN, "backup", "false-by-claim", None, true),
            (OWN, "backup", "Live", None, false),
            (OWN, "backups", "true", None, true),
            (OWN, "backups", "true", Some("true"), false),
            (OWN, "delete-protection", "", None, true),
            (OWN, "volume-size", "hard", None, true),
            (OWN, "backup-max-pause", "30", None, true),
            (OWN, "backup-hook-timeout", "6m", None, true),
            (OWN, "before-backup", r#"["sync""#, None, true),
            (OWN, "allow-external-name-from", "a, b", None, false),
            (OWN, "allow-external-name-from", "a;b", None, true),
            (OWN, "share-hosts-with", "a, b/*.example.com", None, false),
            (OWN, "share-hosts-with", "shop.example.com", None, true),
            (OWN, "shared-address", "any text", None, false),
            (CLAIM, "backup", "daily", None, true),
            (EPHEMERAL, "keep-data", "never", None, true),
            (LABEL, "backup", "true", None, true),
            (BOTH, "backup", "true", None, false),
            (LABEL, "acme", "an-issuer", None, false),
        ] {
            let object = |value: &str| {
                let text = place.replace("ENTRY", &format!("{{\"trireme.io/{name}\": {value:?}}}"));
                api::json::parse(text.as_bytes()).unwrap()
            };
            let errors = new_errors(&object(value), old.map(object).as_ref());
            assert_eq!(!errors.is_empty(), is_refused, "{place}: {name}={value}, before {old:?}");
        }
    }
}
