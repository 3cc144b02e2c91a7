//! Finds the changes that the history lacks.
//!
//! An entry has digests of the stored object before and after its write. A write that is left out on purpose, such as that of
//! an autoscaler, advances the second digest of the object's last entry. Any other write breaks the chain, without any work by
//! its server. The digests are part of the contents, so they are encrypted like the object.
//!
//! Unrecorded writes that cancel each other out leave no gap. For entries of release 0.3, the only evidence is the times of the field managers.

use api::json;
use api::json::{Value, items, remove, set, text};
use store::{Op, Precondition, Put};

use super::difference::{changed_parts, digest};
use super::entries::{self, Entry};
use super::selection::is_component_manager;
use registry::encryption::DecryptError;
use registry::encryption::history_key::prefix_for;
use registry::storage::{Object, View};
use registry::write::TxnAdditions;

pub(super) const DIGEST_BEFORE: &str = "digestBefore";
pub(super) const DIGEST_AFTER: &str = "digestAfter";

const CHANGE: &str = "a later change was not recorded";
const DELETION: &str = "a later deletion was not recorded, or its entry was trimmed";
const PURGE: &str = "later entries were purged";

/// Returns the entries of the object at a key with their contents, the newest first. Those that an unrecorded change has
/// followed have `gapAfter`.
pub fn with_gaps(view: &View, key: &str) -> Vec<(Entry, Value)> {
    let entries = entries::of_object(view, key);
    let contents: Vec<_> = entries.iter().map(Entry::contents).collect();
    let current = view.get(key);
    // The last state of the object that an entry belongs to. An unreadable one matches no digest.
    let mut last = current.as_ref().and_then(|object| object.parse_value().ok()).unwrap_or_default();
    let mut found = Vec::new();
    for (at, entry) in entries.into_iter().enumerate() {
        let mut item = contents[at].clone();
        let is_gone = current.as_ref().is_none_or(|object| object.create_revision > entry.revision());
        let gap = match entry.key().verb {
            "delete" | "purge" => {
                last = item["before"].clone();
                entry.0.index(entries::SUPERSEDED).map(|_| DELETION)
            }
            _ if at == 0 && is_gone => Some(DELETION),
            _ => gap_after(&contents, at, &last),
        };
        if let Some(reason) = gap {
            set(&mut item, "gapAfter", reason);
        }
        remove(&mut item, DIGEST_BEFORE);
        remove(&mut item, DIGEST_AFTER);
        found.push((entry, item));
    }
    found
}

/// Returns the gap after a creation or update, given all entries with the newest first.
fn gap_after(entries: &[Value], at: usize, last: &Value) -> Option<&'static str> {
    let next = entries[..at].last();
    let found = match next.map(|next| (text(next, "verb"), next)) {
        Some(("create", _)) => return Some(DELETION),
        Some(("purge", _)) => return Some(PURGE),
        Some(("update", next)) => text(next, DIGEST_BEFORE).to_owned(),
        Some(_) if last.is_null() => String::new(),
        _ => digest(last),
    };
    let expected = text(&entries[at], DIGEST_AFTER);
    if !expected.is_empty() && !found.is_empty() {
        return (expected != found).then_some(CHANGE);
    }
    // Release 0.3 writes no digests. The evidence is a field manager whose last write has no entry.
    let is_unrecorded = |manager: &Value| {
        let [name, time] = ["manager", "time"].map(|member| text(manager, member));
        text(manager, "subresource") != "status"
            && !is_component_manager(name)
            && time >= text(&entries[at], "time")
            && next.is_none_or(|next| time < text(next, "time"))
            && !entries.iter().any(|entry| text(entry, "client") == name && text(entry, "time") >= time)
    };
    items(last, "metadata.managedFields").iter().any(is_unrecorded).then_some(CHANGE)
}

/// Returns the object of a put. Digests are of this stored form, which does not depend on the API version of a request.
pub(super) fn stored_form(put: &Put) -> Value {
    let parsed = api::json::parse_lazily(&put.value).or_else(|| json::parse(&put.value).ok());
    parsed.unwrap_or_default()
}

/// Advances the last entry of an object over a write that is no gap. An earlier gap stays.
pub(super) fn advance(
    view: &View,
    old: &Object,
    new: &Put,
    additions: &mut TxnAdditions,
) -> Result<(), DecryptError> {
    let key = &old.key;
    if view.range(&format!("{}/", prefix_for(key)), None).next().is_none() {
        return Ok(());
    }
    let (old, new) = (old.parse_value()?, stored_form(new));
    let last = changed_parts(&old, &new).and_then(|_| entries::of_object(view, key).into_iter().next());
    let Some(Entry(last)) = last.filter(|entry| matches!(entry.key().verb, "create" | "update")) else {
        return Ok(());
    };
    let mut contents = last.parse_value()?;
    if text(&contents, DIGEST_AFTER) == digest(&old) {
        set(&mut contents, DIGEST_AFTER, digest(&new));
        additions
            .ops
            .push(Op::Put(Put { value: json::to_vec(&contents).into(), ..last.to_put(view.clock_ms())? }));
        // A purged entry must not come back.
        additions
            .preconditions
            .push(Precondition::AtRevision { key: last.key.to_string(), revision: last.revision });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::json::json;

    #[test]
    fn field_managers_show_gaps_after_entries_without_digests() {
        let entries = ["5", "2"].map(|time| json!({"verb": "update", "client": "helm", "time": time}));
        for (manager, subresource, time, expected) in [
            ("helm", "", "5", [false, false]),
            ("helm", "", "6", [true, false]),
            ("kubectl", "", "5", [true, false]),
            ("kubectl", "", "3", [false, true]),
            ("kubectl", "", "1", [false, false]),
            ("operator", "status", "6", [false, false]),
            ("kube-controller-manager", "", "6", [false, false]),
        ] {
            let manager = json!({"manager": manager, "subresource": subresource, "time": time});
            let object = json!({"metadata": {"managedFields": [manager]}});
            assert_eq!([0, 1].map(|at| gap_after(&entries, at, &object).is_some()), expected, "{object}");
        }
    }
}
