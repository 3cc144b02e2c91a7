//! Takes the changes out of the record that happen only because Secrets have placeholders in the copy.

use std::collections::BTreeSet;

use api::json::{Value, get, members, text};
use api::meta;
use api::pods::references;

use crate::changes::{Changes, Versions};
use crate::notes::Notes;
use crate::objects::{self, CONFIG_MAPS, Name, ROLLING_WORKLOADS, SECRETS, is_present};
use crate::original::{Unread, is_helm_record};

const ANNOTATIONS: &str = "spec.template.metadata.annotations";
/// Length of the shortest checksums that charts use.
const CHECKSUM_DIGITS: usize = 32;

/// `used`: the Secrets that the command has asked for.
pub fn discount(changes: &mut Changes, unread: &Unread, used: &BTreeSet<Name>, notes: &mut Notes) {
    let remains = |secret: &&Name| {
        changes.after.get(&format!("{SECRETS}{}/{}", secret.namespace, secret.name)).is_some()
    };
    changes.placeholders = used.intersection(&unread.values).filter(remains).cloned().collect();
    let sentence = "These Secrets had placeholders instead of their values, and were not immutable";
    changes.placeholders.iter().for_each(|secret| notes.add(sentence, secret));
    restore_values(changes, unread);
    let workloads = ROLLING_WORKLOADS.iter().flat_map(|kind| changes.written(kind.prefix));
    let spared = workloads.filter(|workload| has_false_checksum(changes, workload));
    let (keys, names): (BTreeSet<_>, BTreeSet<_>) =
        spared.map(|workload| (workload.key.to_owned(), Name::from_object(&workload.old))).unzip();
    let is_spared = |object: &Versions<'_>| {
        let owners = [&changes.before, &changes.after]
            .map(|view| Name::from_object(&objects::workload_of(view, &object.last)));
        !changes.command.keys.contains(object.key) && owners.iter().any(|owner| names.contains(owner))
    };
    if !names.is_empty() {
        changes.forget(&changes.written("/").filter(is_spared).map(|object| object.key.to_owned()).collect());
    }
    changes.spared = keys;
}

/// Notes the placeholders that the command has overwritten with the values of the original, or with what may be those.
fn restore_values(changes: &mut Changes, unread: &Unread) {
    let secrets = changes
        .written(SECRETS)
        .filter(|secret| is_present(&secret.new) && unread.values.contains(&Name::from_object(&secret.old)));
    for (key, mut old, new) in
        Vec::from_iter(secrets.map(|secret| (secret.key.to_owned(), secret.old, secret.new)))
    {
        let name = Name::from_object(&old);
        for (field, value) in members(&new, "data") {
            let is_new_key = old["data"][field.as_str()].is_null() && !unread.keys.contains(&name);
            match unread.has_original_value(&name, field, value.as_str().unwrap_or_default()) {
                _ if is_new_key || old["data"][field.as_str()] == *value => {}
                Some(true) => old["data"][field.as_str()] = value.clone(),
                Some(false) => {}
                None => _ = changes.unknown_values.insert((name.clone(), field.clone())),
            }
        }
        // The copy lacks most annotations, and `immutable`. Unless the original has it too, setting it is a change.
        if new["immutable"].as_bool() == unread.immutable.get(&name).copied() {
            api::json::copy(&new, &mut old, "immutable");
        }
        if let Some(applied) = get(&new, "metadata.annotations").get(api::well_known::LAST_APPLIED_ANNOTATION)
        {
            old["metadata"]["annotations"][api::well_known::LAST_APPLIED_ANNOTATION] = applied.clone();
        }
        changes.originals.insert(key, old);
    }
}

/// Returns whether only checksums change in the spec of a workload, although its configuration stays, and has a placeholder.
fn has_false_checksum(changes: &Changes, Versions { old, new, .. }: &Versions<'_>) -> bool {
    let is_checksum = |value: &Value| {
        value.as_str().is_some_and(|text| {
            text.len() >= CHECKSUM_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
        })
    };
    let mut expected = old.clone();
    for (key, value) in members(new, ANNOTATIONS)
        .filter(|(key, value)| is_checksum(value) && is_checksum(&get(old, ANNOTATIONS)[key.as_str()]))
    {
        api::json::ensure(&mut expected, ANNOTATIONS).insert(key.clone(), value.clone());
    }
    if old["spec"] == new["spec"]
        || expected["spec"] != new["spec"]
        || text(old, "metadata.uid") != text(new, "metadata.uid")
    {
        return false;
    }
    let namespace = meta::namespace(new);
    let secrets = references::of(get(new, "spec.template")).secrets;
    let is_new = |mut source: Versions<'_>| {
        let name = Name::from_object(&source.last);
        // These have an entry of their own.
        for (key, value) in
            members(&source.new, "data").filter(|(key, _)| changes.is_unknown_value(&name, key))
        {
            source.old["data"][key.as_str()] = value.clone();
        }
        source.effect().is_some() && !is_helm_record(&source.last)
    };
    let has_new_source =
        [CONFIG_MAPS, SECRETS].iter().any(|kind| changes.written(&format!("{kind}{namespace}/")).any(is_new));
    !has_new_source
        && secrets.iter().any(|name| changes.placeholders.contains(&Name::new("Secret", namespace, name)))
}
