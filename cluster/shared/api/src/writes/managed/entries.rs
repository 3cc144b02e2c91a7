//! Entries of `metadata.managedFields`: reading, updating and writing.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::compare::Comparison;
use super::set::Set;
use crate::json::{Map, Value};

/// Maximum update managers. The oldest ones beyond it are merged into [`OLD_UPDATES`].
pub(super) const MAX_UPDATE_MANAGERS: usize = 10;
const OLD_UPDATES: &str = "ancient-changes";

/// Identity of a manager. For an applier it does not include the version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity {
    pub manager: String,
    pub applies: bool,
    /// Empty for appliers.
    pub version: String,
    pub subresource: String,
}

/// A manager and the fields it owns.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub id: Identity,
    pub api_version: String,
    /// RFC 3339, as stored.
    pub time: Option<String>,
    pub set: Set,
}

/// All managers of an object. Identities are unique.
#[derive(Clone, Debug, Default)]
pub(super) struct Entries(pub Vec<Entry>);

/// Managers, and those of their fields that an apply would change.
pub(super) type Conflicts = Vec<(Identity, Set)>;

/// Invalid `managedFields`.
#[derive(Debug, thiserror::Error)]
pub(super) enum BadEntries {
    #[error("operation must be `Apply` or `Update`")]
    Operation,
    #[error("apiVersion must not be empty")]
    ApiVersion,
    #[error("invalid fieldsType in managed fields entry {0}")]
    FieldsType(usize),
    #[error("error decoding set: {0}")]
    Fields(#[from] super::set::BadFields),
}

impl Identity {
    pub(super) fn new(manager: &str, applies: bool, version: &str, subresource: &str) -> Self {
        let manager = if manager.is_empty() { "unknown" } else { manager };
        let version = if applies { "" } else { version };
        Self {
            manager: manager.to_string(),
            applies,
            version: version.to_string(),
            subresource: subresource.to_string(),
        }
    }

    /// Reads the identity of the entry at a position of `managedFields`, and validates all but its fields.
    pub(super) fn read(entry: &Value, position: usize) -> Result<Self, BadEntries> {
        let applies = match text(entry, "operation") {
            "Apply" => true,
            "Update" => false,
            _ => return Err(BadEntries::Operation),
        };
        let version = text(entry, "apiVersion");
        if version.is_empty() {
            return Err(BadEntries::ApiVersion);
        }
        if text(entry, "fieldsType") != "FieldsV1" {
            return Err(BadEntries::FieldsType(position));
        }
        Ok(Self {
            manager: text(entry, "manager").to_string(),
            applies,
            version: if applies { "" } else { version }.to_string(),
            subresource: text(entry, "subresource").to_string(),
        })
    }

    /// Formats `"NAME" with subresource "scale" using apps/v1`.
    pub(super) fn describe(&self) -> String {
        let mut text = format!("{:?}", self.manager);
        if !self.subresource.is_empty() {
            text.push_str(&format!(" with subresource {:?}", self.subresource));
        }
        if !self.applies {
            text.push_str(&format!(" using {}", self.version));
        }
        text
    }
}

impl Entries {
    pub(super) fn read(list: &[Value]) -> Result<Self, BadEntries> {
        let mut entries: BTreeMap<Identity, Entry> = BTreeMap::new();
        for (i, item) in list.iter().enumerate() {
            let id = Identity::read(item, i)?;
            let set = Set::from_fields(item.get("fieldsV1").unwrap_or(&Value::Null))?;
            let time = item.get("time").and_then(Value::as_str).map(str::to_string);
            entries.insert(
                id.clone(),
                Entry { id, api_version: text(item, "apiVersion").to_string(), time, set },
            );
        }
        Ok(Self(entries.into_values().collect()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the entries by identity, which is unique.
    pub(super) fn by_identity(&self) -> BTreeMap<&Identity, &Entry> {
        self.0.iter().map(|entry| (&entry.id, entry)).collect()
    }

    pub(super) fn remove(&mut self, id: &Identity) -> Option<Entry> {
        let at = self.0.iter().position(|entry| entry.id == *id)?;
        Some(self.0.remove(at))
    }

    /// Adds or replaces the entry; removes it if it owns no fields.
    pub(super) fn put(&mut self, entry: Entry) {
        self.remove(&entry.id);
        if !entry.set.is_empty() {
            self.0.push(entry);
        }
    }

    /// Returns the changed fields that managers other than `writer` own.
    pub(super) fn conflicts(&self, writer: Option<&Identity>, changes: &Comparison) -> Conflicts {
        let changed = changes.modified.clone().union(&changes.added);
        let mut conflicts = Vec::new();
        for entry in self.0.iter().filter(|e| Some(&e.id) != writer) {
            let both = entry.set.intersection(&changed);
            if !both.is_empty() {
                conflicts.push((entry.id.clone(), both));
            }
        }
        conflicts.sort_by(|a, b| a.0.cmp(&b.0));
        conflicts
    }

    /// Removes changed and removed fields from all managers but `writer`.
    pub(super) fn yield_changes(&mut self, writer: Option<&Identity>, changes: &Comparison) {
        for entry in self.0.iter_mut().filter(|e| Some(&e.id) != writer) {
            let set = std::mem::take(&mut entry.set);
            entry.set =
                set.difference(&changes.modified).difference(&changes.added).difference(&changes.removed);
        }
        self.0.retain(|entry| !entry.set.is_empty());
    }

    /// Merges the oldest update managers if there are more than [`MAX_UPDATE_MANAGERS`].
    pub(super) fn cap_updaters(&mut self) {
        let mut updaters: Vec<(Option<String>, Identity)> = self
            .0
            .iter()
            .filter(|entry| !entry.id.applies)
            .map(|entry| (entry.time.clone(), entry.id.clone()))
            .collect();
        let mut count = updaters.len();
        if count <= MAX_UPDATE_MANAGERS {
            return;
        }
        updaters.sort();
        let mut entries: BTreeMap<Identity, Entry> =
            self.0.drain(..).map(|entry| (entry.id.clone(), entry)).collect();
        let mut first_of: BTreeMap<String, Identity> = BTreeMap::new();
        for (time, id) in updaters {
            if count <= MAX_UPDATE_MANAGERS {
                break;
            }
            let version = id.version.clone();
            let Some(first) = first_of.get(&version) else {
                first_of.insert(version, id);
                continue;
            };
            let bucket = Identity::new(OLD_UPDATES, false, &version, "");
            let older = entries.remove(&bucket).or_else(|| entries.remove(first));
            let newer = entries.remove(&id);
            let sets = [older, newer].into_iter().flatten().map(|entry| entry.set);
            let set = sets.reduce(|all, set| all.union(&set)).unwrap_or_default();
            entries.insert(bucket.clone(), Entry { id: bucket, api_version: version, time, set });
            count -= 1;
        }
        self.0 = entries.into_values().collect();
    }

    /// Returns `metadata.managedFields`.
    pub(super) fn write(self) -> Vec<Value> {
        let mut list: Vec<Value> = self.0.into_iter().map(Entry::write).collect();
        sort(&mut list);
        list
    }
}

impl Entry {
    fn write(self) -> Value {
        let mut map = Map::new();
        let operation = if self.id.applies { "Apply" } else { "Update" };
        map.insert("manager".into(), self.id.manager.into());
        map.insert("operation".into(), operation.into());
        map.insert("apiVersion".into(), self.api_version.into());
        if let Some(time) = self.time {
            map.insert("time".into(), time.into());
        }
        map.insert("fieldsType".into(), "FieldsV1".into());
        map.insert("fieldsV1".into(), self.set.to_fields());
        if !self.id.subresource.is_empty() {
            map.insert("subresource".into(), self.id.subresource.into());
        }
        Value::Object(map)
    }
}

fn text<'v>(entry: &'v Value, name: &str) -> &'v str {
    entry.get(name).and_then(Value::as_str).unwrap_or_default()
}

/// Sorts `managedFields` in Kubernetes' order: appliers first, then by time and name.
pub(super) fn sort(list: &mut [Value]) {
    list.sort_by_cached_key(|entry| {
        let seconds = text(entry, "time").parse().map_or(0, Timestamp::as_second);
        let names = ["manager", "apiVersion", "subresource"].map(|name| text(entry, name).to_owned());
        (text(entry, "operation") != "Apply", seconds, names)
    });
}

/// Returns the object's `metadata.managedFields`, if present.
pub(super) fn list_of(object: &Value) -> Option<&Vec<Value>> {
    object.get("metadata")?.get("managedFields")?.as_array()
}

/// Removes `metadata.managedFields` from the object and returns it.
pub(super) fn take_list(object: &mut Value) -> Option<Value> {
    object.get_mut("metadata")?.as_object_mut()?.remove("managedFields")
}

/// Sets the object's `metadata.managedFields`.
pub(super) fn store(object: &mut Value, entries: Entries) {
    let Some(object) = object.as_object_mut() else {
        return;
    };
    let metadata = object.entry("metadata").or_insert_with(|| Value::Object(Map::new()));
    if let Some(metadata) = metadata.as_object_mut() {
        match entries.is_empty() {
            true => metadata.remove("managedFields"),
            false => metadata.insert("managedFields".into(), entries.write().into()),
        };
    }
}
