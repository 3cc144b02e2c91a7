//! Markers of API fields (`+listType`, `+listMapKey`, `+patchStrategy`, `+default`), from the table in
//! `marker_table.rs`.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::marker_table::MARKERS;
use crate::schema::tree::{ListType, MapType, PatchStrategy};

/// Lines of [`MARKERS`], by definition.
static LINES: LazyLock<HashMap<&'static str, Vec<&'static str>>> = LazyLock::new(read_table);

/// Markers of a field: one word of [`MARKERS`].
#[derive(Clone, Debug, Default)]
pub struct FieldMarkers {
    pub list: Option<ListType>,
    pub list_keys: Vec<&'static str>,
    pub map: Option<MapType>,
    pub patch: PatchStrategy,
    /// The strategy in Kubernetes' spelling (`merge,retainKeys`); empty if there is none.
    pub strategy: String,
    pub merge_key: Option<&'static str>,
    /// `Some(true)`: `-`, `Some(false)`: `+`.
    pub drop_empty: Option<bool>,
    /// `Some("")`: the type's zero value.
    pub default: Option<&'static str>,
}

/// Markers of a definition: whether it is atomic, and its fields.
#[derive(Debug, Default)]
pub struct TypeMarkers {
    pub atomic: bool,
    pub fields: HashMap<&'static str, FieldMarkers>,
}

/// Returns the markers of a definition, given its full name.
pub fn markers(definition: &str) -> TypeMarkers {
    let mut markers = TypeMarkers::default();
    let Some(name) = definition.strip_prefix("io.k8s.") else {
        return markers;
    };
    for line in LINES.get(name).into_iter().flatten() {
        let mut words = line.split_ascii_whitespace();
        if !line.starts_with(' ') {
            markers.atomic = words.next().is_some_and(|head| head.ends_with("@atomic"));
        }
        for word in words {
            let (field, marker) = read_word(word);
            markers.fields.insert(field, marker);
        }
    }
    markers
}

fn read_table() -> HashMap<&'static str, Vec<&'static str>> {
    let mut lines: HashMap<&str, Vec<&str>> = HashMap::new();
    let mut name = "";
    for line in MARKERS.lines().filter(|line| !line.is_empty()) {
        if !line.starts_with(' ') {
            let head = line.split(' ').next().unwrap_or(line);
            name = head.strip_suffix("@atomic").unwrap_or(head);
        }
        lines.entry(name).or_default().push(line);
    }
    lines
}

fn read_word(word: &'static str) -> (&'static str, FieldMarkers) {
    let mut marker = FieldMarkers::default();
    let (head, default) = match word.split_once('=') {
        Some((head, default)) => (head, Some(default)),
        None => (word, None),
    };
    marker.default = default;
    let head = match head.strip_suffix('-') {
        Some(rest) => {
            marker.drop_empty = Some(true);
            rest
        }
        None => head,
    };
    let head = match head.strip_suffix('+') {
        Some(rest) => {
            marker.drop_empty = Some(false);
            rest
        }
        None => head,
    };
    let (head, strategy) = match head.split_once('~') {
        Some((head, strategy)) => (head, Some(strategy)),
        None => (head, None),
    };
    let (name, list) = match head.split_once(':') {
        Some((name, list)) => (name, list),
        None => (head, ""),
    };
    match list {
        "set" => marker.list = Some(ListType::Set),
        "atomic" => marker.map = Some(MapType::Atomic),
        "granular" => marker.map = Some(MapType::Granular),
        "" => {}
        map => {
            marker.list = Some(ListType::Map);
            let keys = map.strip_prefix("map(").and_then(|k| k.strip_suffix(')'));
            marker.list_keys = keys.map(|k| k.split(',').collect()).unwrap_or_default();
        }
    }
    if let Some(strategy) = strategy {
        let (words, key) = match strategy.split_once('(') {
            Some((words, key)) => (words, key.strip_suffix(')')),
            None => (strategy, marker.list_keys.first().copied()),
        };
        marker.merge_key = key;
        marker.strategy = words.replace('&', ",");
        marker.patch.merge = words.contains("merge");
        marker.patch.retain_keys = words.contains("retainKeys");
    }
    (name, marker)
}
