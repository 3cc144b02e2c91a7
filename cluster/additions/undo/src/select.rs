//! Chooses the entry of a history that is taken back. It never steps over a change that was not recorded.

use api::Status;
use api::json::{Value, flag, items, text};

use crate::managers::{RESTORE, ROLLBACK, SWAP, is_being_restored};
use crate::object::{ObjectName, uid};
use crate::request::Request;

pub(crate) fn revision(entry: &Value) -> u64 {
    entry["revision"].as_u64().unwrap_or_default()
}

fn verb(entry: &Value) -> &str {
    text(entry, "verb")
}

/// Returns whether the entry is a step of a restore. Such entries are never the default, so that a restore can be repeated.
fn is_of_restore(entry: &Value) -> bool {
    let client = text(entry, "client");
    client.starts_with(RESTORE) || [SWAP, ROLLBACK].contains(&client)
}

pub(crate) fn is_users_deletion(entry: &Value) -> bool {
    verb(entry) == "delete" && !is_of_restore(entry)
}

/// Returns the position of the oldest entry to take back. An update is only selected for an object that exists.
pub(crate) fn select(
    object: &ObjectName,
    history: &Value,
    current: Option<&Value>,
    request: &Request,
) -> Result<usize, Status> {
    let entries = items(history, "items");
    let holds_data = object.is_namespace() || object.is_claim();
    let wants_deletion = current
        .is_none_or(|current| api::meta::is_deleting(current) || is_being_restored(current))
        || request.into_new_namespace
        || request.swap_volumes
        || if request.new_name.is_some() {
            holds_data
        } else {
            request.existing.is_some() || request.partial
        };
    let found = entries.iter().position(|entry| match request.revision {
        Some(wanted) => revision(entry) == wanted,
        None => {
            is_users_deletion(entry) || (!wants_deletion && verb(entry) == "update" && !is_of_restore(entry))
        }
    });
    let later = &entries[..found.unwrap_or(entries.len())];
    let skipped = match request.revision {
        Some(_) => None,
        None if wants_deletion => unrecorded_deletion(later, current),
        None => gap(later),
    };
    let refusal =
        |problem: String| Status::bad_request(format!("cannot undo {}: {problem}", object.with_namespace()));
    let Some(at) = found else {
        let absent = match request.revision {
            Some(wanted) => format!("its history has no revision {wanted}"),
            None if current.is_none() => "it does not exist, and its history has no deletion".to_owned(),
            None if wants_deletion => "its history has no deletion".to_owned(),
            None => "its history has no change".to_owned(),
        };
        return Err(refusal(skipped.unwrap_or_else(|| absent + &limit_of(history))));
    };
    let problem = skipped.or_else(|| match verb(&entries[at]) {
        "delete" if request.revision.is_none() && entries[at]["gapAfter"].is_string() => Some(format!(
            "its last deletion was not recorded, or was trimmed. --revision {} restores the one by {} at {}",
            revision(&entries[at]),
            text(&entries[at], "user"),
            text(&entries[at], "time")
        )),
        "delete" => unreadable(&entries[at]),
        "update" if holds_data && request.new_name.is_some() => {
            Some("only its deletion can be undone under another name".to_owned())
        }
        "update" => problem_of_changes(&entries[..=at], current)
            .or_else(|| ambiguity(entries, at).filter(|_| holds_data && request.revision.is_none())),
        "create" => Some("that revision created it: use kubectl delete".to_owned()),
        _ => Some("its earlier versions were purged".to_owned()),
    });
    problem.map_or(Ok(at), |problem| Err(refusal(problem)))
}

fn problem_of_changes(changes: &[Value], current: Option<&Value>) -> Option<String> {
    let is_of = |current: &Value, entry: &Value| {
        verb(entry) == "update"
            && !flag(entry, "earlierNamespace")
            && ["", uid(current)].contains(&text(entry, "uid"))
    };
    if current.is_some_and(|current| changes.iter().all(|entry| is_of(current, entry))) {
        gap(changes).or_else(|| changes.iter().find_map(unreadable))
    } else {
        Some("it was deleted after that change: undo the deletion".to_owned())
    }
}

fn gap(entries: &[Value]) -> Option<String> {
    let entry = entries.iter().find(|entry| entry["gapAfter"].is_string())?;
    Some(format!(
        "a change after revision {} ({}) was not recorded. Read the earlier changes with trireme history, and edit the object",
        revision(entry),
        text(entry, "time")
    ))
}

/// Looks for an object among the entries that neither exists nor has a deletion.
fn unrecorded_deletion(entries: &[Value], current: Option<&Value>) -> Option<String> {
    let deleted = entries.iter().filter(|entry| verb(entry) == "delete").map(|entry| text(entry, "uid"));
    let known: Vec<_> = current.map(uid).into_iter().chain(deleted).collect();
    // Entries of release 0.3 have no UID.
    let is_known = |entry: &Value| known.iter().any(|uid| ["", uid].contains(&text(entry, "uid")));
    let last = entries.iter().find(|entry| verb(entry) != "purge" && !is_known(entry))?;
    Some(format!(
        "its deletion after revision {} ({}) was not recorded, or was trimmed",
        revision(last),
        text(last, "time")
    ))
}

fn unreadable(entry: &Value) -> Option<String> {
    Some(format!("revision {}: {}", revision(entry), entry["unreadable"].as_str()?))
}

/// A user who wants data back must not get the undo of a label instead.
fn ambiguity(entries: &[Value], at: usize) -> Option<String> {
    let earlier = entries[at..].iter().find(|entry| is_of_restore(entry) || verb(entry) == "delete");
    let deletion = earlier.filter(|entry| verb(entry) == "delete")?;
    let deletion = entries[at..].iter().find(|entry| is_users_deletion(entry)).unwrap_or(deletion);
    Some(format!(
        "it was deleted, created again and changed. Choose --revision {} for the deletion, or --revision {} for the change",
        revision(deletion),
        revision(&entries[at])
    ))
}

/// Returns a sentence that may explain why an entry is absent.
fn limit_of(history: &Value) -> String {
    if let Some(purge) = items(history, "items").iter().find(|entry| verb(entry) == "purge") {
        return format!(". It was purged by {} at {}", text(purge, "user"), text(purge, "time"));
    }
    match (text(history, "reach.since"), flag(history, "reach.trimmed")) {
        ("", _) => String::new(),
        (since, true) => {
            format!(". The history was trimmed to its size limit, and is complete only since {since}")
        }
        (since, false) => format!(". The history reaches back to {since}"),
    }
}

/// Returns the last few deletions by users that precede an entry.
pub(crate) fn earlier_deletions(entries: &[Value], at: usize) -> impl Iterator<Item = &Value> {
    entries[at + 1..].iter().filter(|entry| is_users_deletion(entry)).take(3)
}

/// Returns a warning if other objects of this name were deleted, too.
pub(crate) fn other_deletions(entries: &[Value], at: usize) -> Option<String> {
    let others = entries.iter().filter(|entry| {
        verb(entry) == "delete"
            && text(entry, "client") != ROLLBACK
            && revision(entry) != revision(&entries[at])
    });
    let others: Vec<_> = others
        .take(3)
        .map(|entry| {
            format!("revision {} by {} at {}", revision(entry), text(entry, "user"), text(entry, "time"))
        })
        .collect();
    (!others.is_empty())
        .then(|| format!("This name has other deletions, which are not undone: {}.", others.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::json::json;

    /// An entry is `VERB:UID:MARK`, where the mark is `gap` or a client. Revisions are positions. An existing object has the UID `a`.
    fn selected(resource: &str, entries: &str, exists: bool, request: &Request) -> String {
        let entries = entries.split_whitespace().enumerate().map(|(at, entry)| {
            let part = |n| entry.split(':').nth(n).unwrap_or_default();
            let gap = (part(2) == "gap").then_some("rate");
            json!({ "revision": at, "verb": part(0), "uid": part(1), "client": part(2), "gapAfter": gap })
        });
        let history =
            json!({ "items": entries.collect::<Vec<_>>(), "reach": { "since": "noon", "trimmed": true } });
        let current = exists.then(|| json!({ "metadata": { "uid": "a" } }));
        let found = select(&ObjectName::core(resource, "", "x"), &history, current.as_ref(), request);
        found.map_or_else(|status| status.message, |at| format!("entry {at}"))
    }

    #[test]
    fn the_last_change_or_deletion_is_the_default_and_gaps_are_refused() {
        for (entries, revision, exists, expected) in [
            ("update update create", None, true, "entry 0"),
            ("update update create", Some(1), true, "entry 1"),
            ("delete update create", None, false, "entry 0"),
            ("create delete update", None, true, "entry 1"),
            ("create", None, true, "no change"),
            ("", None, false, "trimmed"),
            ("purge", None, false, "purged"),
            ("create delete update", Some(2), true, "undo the deletion"),
            ("update create", Some(1), true, "kubectl delete"),
            ("update", Some(7), true, "no revision 7"),
            ("update:a:gap", None, true, "was not recorded"),
            ("create:a:gap", None, true, "was not recorded"),
            ("update:a update:a:gap", None, true, "entry 0"),
            ("update:a update:a:gap", Some(1), true, "was not recorded"),
            ("update:b", None, true, "it was deleted"),
            ("create delete", None, false, "was not recorded"),
            ("delete:b:gap", None, false, "--revision 0"),
            ("delete:b:gap", Some(0), false, "entry 0"),
            ("create delete", Some(1), false, "entry 1"),
            ("delete:b:trireme-rollback create:b delete:c", None, false, "entry 2"),
            ("update:a:trireme-restore create:a delete:c", None, true, "entry 2"),
        ] {
            let found = selected("secrets", entries, exists, &Request { revision, ..Request::default() });
            assert!(found.contains(expected), "{entries}: {found}");
        }
    }

    #[test]
    fn a_later_change_does_not_hide_deleted_data() {
        for (entries, swap_volumes, expected) in [
            ("update:a create:a delete:b", false, "--revision 2 for the deletion"),
            ("update:a create:a delete:b", true, "entry 2"),
            ("update:a create:a:trireme-restore-b delete:b", false, "entry 0"),
            ("create:a delete:b:trireme-swap create:b delete:c", true, "entry 3"),
            ("create:a create:b delete:c", true, "was not recorded"),
        ] {
            let request = Request { swap_volumes, ..Request::default() };
            let found = selected("persistentvolumeclaims", entries, true, &request);
            assert!(found.contains(expected), "{entries}: {found}");
        }
    }
}
