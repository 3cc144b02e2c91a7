//! Validation of pod updates, directly and through subresources.

use std::collections::{HashMap, HashSet};

use crate::definitions::checks::Errors;
use crate::definitions::pod_spec::{APP_ARMOR_OF_CONTAINER, REQUIRED};
use api::formats::names;
use api::json::{Value, copy, get, has, int, items, items_mut, members, remove_empty, same, text};
use api::well_known::MIRROR_ANNOTATION;

const UPDATABLE: &str = "`spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

/// Validates an update of the main resource.
pub fn validate(new: &Value, old: &Value, errors: &mut Errors) {
    validate_annotations(new, old, errors);
    for list in ["spec.containers", "spec.initContainers"] {
        if items(new, list).len() != items(old, list).len() {
            return errors.forbidden(list, "pod updates may not add or remove containers");
        }
    }
    if !deadline(new, old, errors) {
        return;
    }
    tolerations(new, old, errors);
    scheduling_gates(new, old, errors);
    if same(get(new, "spec"), get(old, "spec")) {
        return;
    }
    let mut munged = new.clone();
    for list in ["spec.containers", "spec.initContainers"] {
        for (container, before) in items_mut(&mut munged, list).zip(items(old, list)) {
            copy(before, container, "image");
        }
    }
    for path in ["spec.activeDeadlineSeconds", "spec.tolerations", "spec.schedulingGates"] {
        copy(old, &mut munged, path);
    }
    const GRACE: &str = "spec.terminationGracePeriodSeconds";
    if int(old, GRACE).is_some_and(|s| s < 0) && int(new, GRACE) == Some(1) {
        copy(old, &mut munged, GRACE);
    }
    if !items(old, "spec.schedulingGates").is_empty() {
        gated_placement(new, old, &mut munged, errors);
    }
    if !same(get(&munged, "spec"), get(old, "spec")) {
        let detail = format!("pod updates may not change fields other than {UPDATABLE}\n");
        errors.forbidden("spec", detail + &difference(get(old, "spec"), get(&munged, "spec")));
    }
}

/// Formats the differing fields of two specs, one per line.
fn difference(old: &Value, new: &Value) -> String {
    let keys =
        |v: &Value| -> Vec<String> { v.as_object().map(|m| m.keys().cloned().collect()).unwrap_or_default() };
    let mut all = keys(old);
    all.extend(keys(new));
    all.sort_unstable();
    all.dedup();
    let mut text = String::new();
    for key in all.iter().filter(|key| !same(get(old, key), get(new, key))) {
        text.push_str(&format!("-\t{key}: {}\n+\t{key}: {}\n", get(old, key), get(new, key)));
    }
    text
}

/// Checks that the annotations of mirror pods and of AppArmor do not change.
pub fn validate_annotations(new: &Value, old: &Value, errors: &mut Errors) {
    const PATH: &str = "metadata.annotations";
    let added = members(new, PATH).filter(|(key, _)| get(old, PATH).get(key).is_none());
    let changed = members(old, PATH).filter(|(key, value)| get(new, PATH).get(key) != Some(value));
    for (verb, (key, _)) in
        changed.map(|pair| ("remove or update", pair)).chain(added.map(|pair| ("add", pair)))
    {
        if key.starts_with(APP_ARMOR_OF_CONTAINER) {
            errors.forbidden(format!("{PATH}[{key}]"), format!("may not {verb} AppArmor annotations"));
        } else if key == MIRROR_ANNOTATION {
            errors.forbidden(format!("{PATH}[{key}]"), format!("may not {verb} mirror pod annotation"));
        }
    }
}

/// Validates a change of the deadline. Returns whether validation continues.
fn deadline(new: &Value, old: &Value, errors: &mut Errors) -> bool {
    const PATH: &str = "spec.activeDeadlineSeconds";
    match (int(new, PATH), int(old, PATH)) {
        (Some(seconds), _) if !(0..=i64::from(i32::MAX)).contains(&seconds) => {
            errors.invalid(PATH, seconds, names::range(0, i64::from(i32::MAX)));
            return false;
        }
        (Some(seconds), Some(before)) if seconds > before => {
            errors.invalid(PATH, seconds, "must be less than or equal to previous value");
            return false;
        }
        (None, Some(_)) => {
            let detail = "must not update from a positive integer to nil value";
            errors.invalid(PATH, Value::Null, detail);
        }
        _ => {}
    }
    true
}

/// Tolerations may only be added; of existing ones, only `tolerationSeconds` may change.
fn tolerations(new: &Value, old: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.tolerations";
    let list = |object| {
        let bare = |t| ["key", "operator", "value", "effect"].map(|field| text(t, field));
        items(object, PATH).iter().map(bare).collect::<HashSet<_>>()
    };
    if !list(old).is_subset(&list(new)) {
        let detail = "existing toleration can not be modified except its tolerationSeconds";
        errors.forbidden(PATH, detail);
    }
}

fn scheduling_gates(new: &Value, old: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.schedulingGates";
    let known: HashSet<&str> = items(old, PATH).iter().map(|g| text(g, "name")).collect();
    for (i, name) in items(new, PATH).iter().map(|gate| text(gate, "name")).enumerate() {
        if !known.contains(name) {
            let detail = format!("only deletion is allowed, but found new scheduling gate '{name}'");
            errors.forbidden(format!("{PATH}[{i}].name"), detail);
        }
    }
}

/// Node selector and node affinity of a gated pod may only become more restrictive.
fn gated_placement(new: &Value, old: &Value, munged: &mut Value, errors: &mut Errors) {
    const SELECTOR: &str = "spec.nodeSelector";
    for (key, value) in members(old, SELECTOR) {
        if get(new, SELECTOR).get(key) != Some(value) {
            let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
            errors.invalid(SELECTOR, get(new, SELECTOR).clone(), detail);
            break;
        }
    }
    copy(old, munged, SELECTOR);
    gated_affinity(new, old, errors);
    copy(old, munged, "spec.affinity.nodeAffinity");
    if !has(old, "spec.affinity") {
        remove_empty(munged, "spec.affinity");
    }
}

/// The required terms stay, and may only get more requirements at their end.
fn gated_affinity(new: &Value, old: &Value, errors: &mut Errors) {
    let path = format!("spec.affinity.nodeAffinity.{REQUIRED}.nodeSelectorTerms");
    let terms = items(new, &path);
    let before = items(old, &path);
    if !before.is_empty() && terms.len() != before.len() {
        let detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return errors.invalid(path, terms.to_vec(), detail);
    }
    const LISTS: [&str; 2] = ["matchExpressions", "matchFields"];
    let is_empty = |term| LISTS.iter().all(|list| items(term, list).is_empty());
    for (i, (term, before)) in terms.iter().zip(before).enumerate() {
        let extends = LISTS.iter().all(|list| items(term, list).starts_with(items(before, list)));
        // An empty term matches no node.
        if !extends || is_empty(before) && !is_empty(term) {
            let detail = "only additions are allowed (no mutations or deletions)";
            errors.invalid(format!("{path}[{i}]"), term.clone(), detail);
        }
    }
}

/// Validates added ephemeral containers. Existing ones are immutable.
pub fn validate_ephemeral(new: &Value, old: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.ephemeralContainers";
    if get(old, "metadata.annotations").get(MIRROR_ANNOTATION).is_some()
        && !same(get(new, PATH), get(old, PATH))
    {
        return errors.forbidden("[]", "static pods do not support ephemeral containers");
    }
    let now: HashMap<&str, &Value> = items(new, PATH).iter().map(|c| (text(c, "name"), c)).collect();
    for before in items(old, PATH) {
        let name = text(before, "name");
        match now.get(name).copied() {
            None => {
                let detail = format!("existing ephemeral containers {name:?} may not be removed\n");
                errors.forbidden(PATH, detail);
            }
            Some(now) if !same(now, before) => {
                let detail = format!("existing ephemeral containers {name:?} may not be changed\n");
                errors.forbidden(PATH, detail);
            }
            Some(_) => {}
        }
    }
}
