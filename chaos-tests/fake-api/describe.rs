//! Changes as lines of a timeline.

use std::collections::BTreeSet;
use std::time::Duration;

use api::json::Value;

use crate::store::{Author, Change, Store};

/// Fields that are not shown, besides times.
const HIDDEN: [&str; 6] =
    ["resourceVersion", "generation", "observedGeneration", "message", "reason", "nodeInfo"];
const LONGEST_LINE: usize = 260;

/// Returns `notes` and all changes in the order of their times.
pub fn timeline(store: &Store, mut notes: Vec<(Duration, String)>) -> Vec<String> {
    notes.extend(store.changes_after(0).iter().filter_map(|change| Some((change.at, describe(change)?))));
    notes.sort_by_key(|(at, _)| *at);
    notes.iter().map(|(at, text)| format!("{:8.3} {text}", at.as_secs_f64())).collect()
}

/// Returns the author, the object and the changed fields; `None` if only times have changed.
fn describe(change: &Change) -> Option<String> {
    let action = match (&change.old, &change.new) {
        (None, _) => "created".to_owned(),
        (_, None) => "removed".to_owned(),
        _ if change.is_deletion() => "terminating".to_owned(),
        (Some(old), Some(new)) => {
            let mut fields = Vec::new();
            compare("", &old.value, &new.value, &mut fields);
            (!fields.is_empty()).then(|| fields.join(" "))?
        }
    };
    let author = match change.author {
        Author::User => "user".to_owned(),
        Author::Model => "model".to_owned(),
        Author::Controllers(server) => format!("s{server}"),
    };
    let mut line = format!("{author}: {}/{} {action}", change.resource.plural, change.latest().name());
    line.truncate(line.floor_char_boundary(LONGEST_LINE));
    Some(line)
}

/// Adds `NAME=VALUE` for each field that differs.
fn compare(name: &str, old: &Value, new: &Value, fields: &mut Vec<String>) {
    if old == new || HIDDEN.contains(&name) || name.ends_with("Time") || name == "leaseDurationSeconds" {
        return;
    }
    let brief = |item: &Value| match [&item["type"], &item["status"], &item["key"], &item["effect"]]
        .map(Value::as_str)
    {
        [Some(key), Some(value), ..] | [.., Some(key), Some(value)] => {
            format!("{}:{value}", key.rsplit('/').next().unwrap_or(key))
        }
        _ => item.to_string(),
    };
    let items = |list: &Value| list.as_array().into_iter().flatten().map(brief).collect::<Vec<_>>().join(",");
    match new {
        Value::Object(members) => {
            let names: BTreeSet<&String> =
                members.keys().chain(old.as_object().into_iter().flat_map(|o| o.keys())).collect();
            names.into_iter().for_each(|name| compare(name, &old[name], &new[name], fields));
        }
        Value::Array(_) if items(old) == items(new) => {}
        Value::Array(_) => fields.push(format!("{name}=[{}]", items(new))),
        _ => fields.push(format!("{name}={new}")),
    }
}
