//! Server-side apply.

use super::compare::compare;
use super::entries::{self, Conflicts, Entries, Entry, Identity};
use super::merge::{merge, remove};
use super::schema_errors::schema_errors;
use super::set::{Element, Set};
use super::typed::{Place, Shape, by_identity, to_set, with_named_fields};
use super::update::{self, NEVER_OWNED, empty_like, format_time, reconciled, without_list};
use super::{ApplyError, Conflict, Writer};
use crate::json::{MOST_PROBLEMS, Map, Value, brief};
use crate::schema::{self, Schema, Scope};
use crate::well_known::LAST_APPLIED_ANNOTATION;

/// Manager of the fields that existed before the first apply, if the object had no managedFields.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// Manager whose first server-side apply takes over fields from client-side apply.
const KUBECTL: &str = "kubectl";
/// Maximum total size of an object's annotations, in bytes of keys and values.
const MAX_ANNOTATIONS: usize = 256 * 1024;

pub(super) fn apply(
    schema: &Schema,
    live: Option<&Value>,
    patch: Value,
    writer: &Writer<'_>,
    force: bool,
) -> Result<Value, ApplyError> {
    check(schema, &patch, writer)?;
    let stored = live.and_then(entries::list_of);
    let read = || {
        let entries = Entries::read(stored.map_or(&[], Vec::as_slice));
        entries.map_err(|e| ApplyError::Typed(format!("failed to decode managed fields: {e}")))
    };
    let base = match live {
        Some(live) => without_list(live),
        None => empty_like(schema, &patch),
    };
    let applier = Applier {
        schema,
        place: Place::root(schema),
        live: &base,
        existed: live.is_some(),
        writer,
        reset: Set::of_fields(writer.reset),
        id: Identity::new(writer.manager, true, "", writer.subresource),
    };
    let outcome = match applier.run(applier.with_history(read()?), &patch, force) {
        Err(conflicts) => {
            let open = applier.open_conflicts(conflicts);
            if !open.is_empty() {
                return Err(conflict_error(open));
            }
            applier.run(applier.with_history(read()?), &patch, true).map_err(conflict_error)?
        }
        Ok(outcome) => outcome,
    };
    let (mut object, entries) = outcome;
    if writer.manager == KUBECTL {
        refresh_last_applied(&mut object, patch);
    }
    entries::store(&mut object, entries);
    update::keep_times_of_no_change(live, &mut object);
    Ok(object)
}

fn check(schema: &Schema, patch: &Value, writer: &Writer<'_>) -> Result<(), ApplyError> {
    let text = |name: &str| patch.get(name).and_then(Value::as_str).unwrap_or_default();
    let version = text("apiVersion");
    if version != writer.api_version {
        return Err(ApplyError::Invalid(format!(
            "Incorrect version specified in apply patch. Specified patch version: {version}, expected: {}",
            writer.api_version
        )));
    }
    let metadata = patch.get("metadata");
    if metadata.and_then(|m| m.get("managedFields")).is_some_and(|m| !m.is_null()) {
        return Err(ApplyError::Invalid("metadata.managedFields must be nil".into()));
    }
    if let Some(problem) = schema_errors(Place::root(schema), patch) {
        let meta = |name: &str| {
            let value = metadata.and_then(|m| m.get(name)).and_then(Value::as_str);
            value.unwrap_or_default().to_string()
        };
        return Err(ApplyError::Typed(format!(
            "failed to create typed patch object ({}/{}; {version}, Kind={}): {problem}",
            meta("namespace"),
            meta("name"),
            text("kind"),
        )));
    }
    Ok(())
}

struct Applier<'a> {
    schema: &'a Schema,
    place: Place<'a>,
    /// The stored object without its managed fields.
    live: &'a Value,
    existed: bool,
    writer: &'a Writer<'a>,
    reset: Set,
    id: Identity,
}

impl Applier<'_> {
    /// Without managedFields, all existing fields get one manager.
    fn with_history(&self, entries: Entries) -> Entries {
        let mut entries = reconciled(self.place, entries);
        if entries.is_empty() && self.existed {
            let empty = empty_like(self.schema, self.live);
            let changes = compare(self.place, &empty, self.live);
            let version = self.writer.api_version;
            let subresource = self.writer.subresource;
            let id = Identity::new(BEFORE_FIRST_APPLY, false, version, subresource);
            update::Change::new(id, changes, self.writer).record(&mut entries, self.writer);
        }
        entries
    }

    /// Merges the configuration, removes fields that are no longer applied, and takes ownership.
    fn run(&self, mut entries: Entries, patch: &Value, force: bool) -> Result<(Value, Entries), Conflicts> {
        let merged = merge(self.place, self.live, patch);
        let set = to_set(self.place, patch).recursive_difference(&self.reset);
        let last = entries.remove(&self.id);
        let time = last.as_ref().and_then(|entry| entry.time.clone());
        // Most applies set the same fields as the last one, and then remove nothing.
        let last =
            last.filter(|last| !(last.set.is_subset(&set) && keeps_empty_values(self.place, patch, &merged)));
        entries.0.push(Entry {
            id: self.id.clone(),
            api_version: self.writer.api_version.to_string(),
            time,
            set,
        });
        let mut object = match last {
            Some(last) if !last.set.is_empty() => self.prune(merged, &entries, &last.set),
            _ => merged,
        };
        if self.schema.builtin {
            // Removes nulls and empty values, like Kubernetes' decoding into a struct.
            schema::prune_in(Scope::Changed, self.schema, &mut object);
        }
        let changes = compare(self.place, self.live, &object).without(&self.reset);
        let conflicts = entries.conflicts(Some(&self.id), &changes);
        if !force && !conflicts.is_empty() {
            return Err(conflicts);
        }
        entries.yield_changes(Some(&self.id), &changes);
        if let Some(mut own) = entries.remove(&self.id) {
            own.set = own.set.difference(&NEVER_OWNED);
            if object != *self.live {
                own.time = Some(format_time(self.writer.now));
            }
            entries.put(own);
        }
        Ok((object, entries))
    }

    /// Removes fields that this manager applied last time, does not apply now, and that have no other manager.
    fn prune(&self, merged: Value, entries: &Entries, last: &Set) -> Value {
        let place = self.place;
        let named = |set: &Set| with_named_fields(place, set);
        let cut =
            |removed: &Set| remove(place, &merged, removed).unwrap_or_else(|| Value::Object(Map::new()));
        let last = named(last);
        let pruned = cut(&last);
        // Restore fields that have a manager, which may be this apply.
        let owned = entries.0.iter().fold(Set::default(), |all, e| all.union(&e.set));
        let merged_set = named(&to_set(place, &merged));
        let kept = named(&to_set(place, &pruned)).union(&named(&owned));
        let pruned = cut(&merged_set.clone().difference(&kept));
        // Restore fields that this manager did not own.
        let gone = merged_set.difference(&named(&to_set(place, &pruned)));
        cut(&gone.intersection(&last))
    }

    /// Filters out conflicts with fields that were set by client-side apply.
    fn open_conflicts(&self, conflicts: Conflicts) -> Conflicts {
        if self.writer.manager != KUBECTL {
            return conflicts;
        }
        let Some(allowed) = self.applied_by_client() else {
            return conflicts;
        };
        let open = conflicts.into_iter().map(|(id, fields)| (id, fields.difference(&allowed)));
        open.filter(|(_, fields)| !fields.is_empty()).collect()
    }

    /// Returns the fields in the last-applied annotation that still have the applied value.
    fn applied_by_client(&self) -> Option<Set> {
        let annotations = self.live.get("metadata")?.get("annotations")?;
        let text = annotations.get(LAST_APPLIED_ANNOTATION)?.as_str()?;
        let applied: Value = serde_json::from_str(text).ok()?;
        if applied.get("apiVersion")?.as_str()? != self.writer.api_version {
            return None;
        }
        let changes = compare(self.place, &applied, self.live);
        let set = to_set(self.place, &applied)
            .difference(&changes.modified)
            .difference(&changes.added)
            .difference(&changes.removed);
        Some(set)
    }
}

/// Returns whether each null and empty value of a configuration is the same after the merge. Another value in its place can be
/// removed although the configuration still has the field.
fn keeps_empty_values(place: Place<'_>, config: &Value, merged: &Value) -> bool {
    match (place.shape(config), place.shape(merged)) {
        (Shape::Map(config), Shape::Map(merged)) if !config.is_empty() => {
            config.iter().all(|(name, value)| {
                merged.get(name).is_some_and(|merged| keeps_empty_values(place.child(name), value, merged))
            })
        }
        (Shape::List(list, config), Shape::List(_, merged)) if !config.is_empty() => {
            let merged = by_identity(list, merged);
            by_identity(list, config).iter().all(|(identity, item)| {
                let found = merged.binary_search_by(|(other, _)| other.cmp(identity));
                found.is_ok_and(|at| keeps_empty_values(place.item(), item, merged[at].1))
            })
        }
        _ => config == merged,
    }
}

/// Updates the last-applied annotation of client-side apply, if the object has it.
fn refresh_last_applied(object: &mut Value, mut patch: Value) {
    let annotations =
        object.get_mut("metadata").and_then(|m| m.get_mut("annotations")).and_then(Value::as_object_mut);
    let Some(annotations) = annotations else {
        return;
    };
    let current = annotations.get(LAST_APPLIED_ANNOTATION).and_then(Value::as_str);
    if current.is_none_or(str::is_empty) {
        return;
    }
    let given =
        patch.get_mut("metadata").and_then(|m| m.get_mut("annotations")).and_then(Value::as_object_mut);
    if let Some(given) = given {
        given.remove(LAST_APPLIED_ANNOTATION);
        if given.is_empty()
            && let Some(metadata) = patch["metadata"].as_object_mut()
        {
            metadata.remove("annotations");
        }
    }
    annotations.insert(LAST_APPLIED_ANNOTATION.into(), format!("{patch}\n").into());
    let size: usize =
        annotations.iter().map(|(name, value)| name.len() + value.as_str().map_or(0, str::len)).sum();
    if size > MAX_ANNOTATIONS {
        annotations.remove(LAST_APPLIED_ANNOTATION);
    }
}

/// Returns the error of an apply with conflicts. The number of listed conflicts is limited; the message gives the
/// number of omitted ones.
pub(super) fn conflict_error(conflicts: Conflicts) -> ApplyError {
    let mut list = Vec::new();
    let mut lines = Vec::new();
    let mut count = 0;
    for (id, fields) in &conflicts {
        lines.push(format!("conflicts with {}:", id.describe()));
        fields.each(&mut |path| {
            count += 1;
            if count <= MOST_PROBLEMS {
                let field = brief(&path.iter().map(Element::to_string).collect::<String>()).into_owned();
                lines.push(format!("- {field}"));
                list.push(Conflict { message: format!("conflict with {}", id.describe()), field });
            }
        });
        if count > MOST_PROBLEMS {
            break;
        }
    }
    if count > MOST_PROBLEMS {
        count = conflicts.iter().map(|(_, fields)| fields.count()).sum();
        lines.push(format!("and {} more", count - MOST_PROBLEMS));
    }
    let message = match list.as_slice() {
        [one] => format!("Apply failed with 1 conflict: {}: {}", one.message, one.field),
        _ => format!("Apply failed with {count} conflicts: {}", lines.join("\n")),
    };
    ApplyError::Conflicts { message, conflicts: list }
}

#[cfg(test)]
mod tests {
    use crate::json::json;

    use super::*;

    #[test]
    fn pruning_is_only_skipped_where_it_removes_nothing() {
        let schema = schema::builtin("", "v1", "Pod").unwrap();
        let writer = Writer {
            manager: "m",
            api_version: "v1",
            subresource: "",
            now: jiff::Timestamp::MIN,
            reset: &[],
        };
        let containers = [
            json!({"name": "a"}),
            json!({"name": "a", "resources": {}, "env": null}),
            json!({"name": "a", "resources": null, "env": []}),
            json!({"name": "a", "resources": {"claims": [], "limits": {"cpu": "1"}}, "env": [{"name": "e", "value": "1"}]}),
            json!({"name": "a", "ports": [{"containerPort": 80}], "env": [{"name": "e"}, {"name": "f"}], "args": ["x"]}),
            json!({"name": "b", "ports": [{"containerPort": 80, "protocol": "TCP", "name": "http"}], "args": []}),
        ];
        let pods = containers.map(|container| json!({"spec": {"containers": [container]}}));
        let place = Place::root(&schema);
        let id = Identity::new("m", true, "", "");
        let mut skipped = 0;
        for live in &pods {
            let applier = Applier {
                schema: &schema,
                place,
                live,
                existed: true,
                writer: &writer,
                reset: Set::default(),
                id: id.clone(),
            };
            for (last, config) in pods.iter().flat_map(|last| pods.iter().map(move |config| (last, config))) {
                let last = to_set(place, last);
                let set = to_set(place, config);
                let merged = merge(place, live, config);
                if last.is_subset(&set) && keeps_empty_values(place, config, &merged) {
                    let entries =
                        Entries(vec![Entry { id: id.clone(), api_version: "v1".into(), time: None, set }]);
                    assert_eq!(applier.prune(merged.clone(), &entries, &last), merged, "{live} {config}");
                    skipped += 1;
                }
            }
        }
        assert!(skipped > 30, "{skipped}");
    }
}
