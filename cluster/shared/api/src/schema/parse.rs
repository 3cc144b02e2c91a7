//! Parsing of JSON and YAML, with detection of duplicate fields.

use std::collections::HashSet;
use std::fmt;
use std::marker::PhantomData;

use base::go_json::valid_unicode;
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;
use serde_saphyr::options::DuplicateKeyPolicy;

use super::Parsed;
use crate::json::{MOST_PROBLEMS, Map, Number, Value, brief};

/// Maximum number of keys and values in a YAML document.
const MAX_YAML_NODES: usize = 250_000;
/// Keys and values, and bytes of text, that aliases may add to the smallest document. Each of its bytes allows two more.
const ALIASED_NODES: usize = 10_000;
const ALIASED_BYTES: usize = 3 << 20;

pub(super) fn json(body: &[u8]) -> Result<Parsed, serde_json::Error> {
    if let Some(value) = crate::json::parse_without_duplicates(body) {
        return Ok(Parsed { value, duplicates: Vec::new() });
    }
    let mut tracker = FieldTracker::default();
    let text = valid_unicode(body);
    let mut deserializer = serde_json::Deserializer::from_str(&text);
    let value = Node::<String>::new(&mut tracker).deserialize(&mut deserializer)?;
    deserializer.end()?;
    let duplicates = tracker.duplicates;
    Ok(Parsed { value, duplicates })
}

pub(super) fn yaml(text: &str) -> Result<Parsed, serde_saphyr::Error> {
    let mut tracker = FieldTracker::default();
    let max_nodes = (ALIASED_NODES + 2 * text.len()).min(MAX_YAML_NODES);
    let max_bytes = ALIASED_BYTES + 2 * text.len();
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! { max_nodes: max_nodes, max_total_scalar_bytes: max_bytes },
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        // Kubernetes reads YAML 1.1.
        legacy_octal_numbers: true,
        with_snippet: false,
    };
    let value = serde_saphyr::with_deserializer_from_str_with_options(text, options, |deserializer| {
        Node::<Spanned<String>>::new(&mut tracker).deserialize(deserializer)
    });
    let value = value.map_err(|error| match error.to_string() {
        // Within an alias, the library keeps only the text of the cause.
        text if text.contains("budget breached: Nodes") || text.contains("budget breached: ScalarBytes") => {
            Error::custom(format!("document exceeds the limit of {max_nodes} values or {max_bytes} bytes, with its aliases expanded"))
        }
        _ => error,
    })?;
    let duplicates = tracker.duplicates;
    Ok(Parsed { value, duplicates })
}

/// Returns the paths of all fields in the order of the document.
pub(super) fn order(body: &[u8]) -> Vec<String> {
    let mut tracker = FieldTracker { order: Some((Vec::new(), 0)), ..FieldTracker::default() };
    let text = valid_unicode(body);
    let mut deserializer = serde_json::Deserializer::from_str(&text);
    match Node::<String>::new(&mut tracker).deserialize(&mut deserializer) {
        Ok(_) => tracker.order.unwrap_or_default().0,
        Err(_) => Vec::new(),
    }
}

#[derive(Default)]
struct FieldTracker {
    path: String,
    duplicates: Vec<Duplicate>,
    /// Paths in `duplicates`.
    reported: HashSet<String>,
    /// All field paths, if requested, with their total size in bytes.
    order: Option<(Vec<String>, usize)>,
}

/// Limit of `FieldTracker::order`: later fields are not recorded.
const MOST_BYTES_OF_PATHS: usize = 8 << 20;

/// A duplicate field: its path and, for YAML, its line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Duplicate {
    pub path: String,
    pub name: String,
    pub line: Option<u64>,
}

/// The name of a field and its line, if known.
trait Name: DeserializeOwned {
    /// Converts floats without a fractional part to integers: 1e3 becomes 1000, as when Kubernetes converts YAML to
    /// JSON.
    const WHOLE_IS_INTEGER: bool;

    fn into_parts(self) -> (String, Option<u64>);
}

impl Name for String {
    const WHOLE_IS_INTEGER: bool = false;

    fn into_parts(self) -> (String, Option<u64>) {
        (self, None)
    }
}

impl Name for Spanned<String> {
    const WHOLE_IS_INTEGER: bool = true;

    fn into_parts(self) -> (String, Option<u64>) {
        (self.value, Some(self.referenced.line()))
    }
}

struct Node<'a, N>(&'a mut FieldTracker, PhantomData<N>);

impl<'a, N> Node<'a, N> {
    fn new(tracker: &'a mut FieldTracker) -> Self {
        Self(tracker, PhantomData)
    }
}

impl<'de, N: Name> DeserializeSeed<'de> for Node<'_, N> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de, N: Name> Visitor<'de> for Node<'_, N> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, b: bool) -> Result<Value, E> {
        Ok(Value::Bool(b))
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_i64<E>(self, n: i64) -> Result<Value, E> {
        Ok(Value::from(n))
    }

    fn visit_u64<E>(self, n: u64) -> Result<Value, E> {
        Ok(Value::from(n))
    }

    fn visit_f64<E: Error>(self, n: f64) -> Result<Value, E> {
        if N::WHOLE_IS_INTEGER && n.fract() == 0.0 && n.abs() < i64::MAX as f64 {
            return Ok(Value::from(n as i64));
        }
        let number = Number::from_f64(n).ok_or_else(|| E::custom("number out of range"))?;
        Ok(Value::Number(number))
    }

    fn visit_str<E>(self, s: &str) -> Result<Value, E> {
        Ok(Value::from(s))
    }

    fn visit_string<E>(self, s: String) -> Result<Value, E> {
        Ok(Value::String(s))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let tracker = self.0;
        let mut list = Vec::new();
        loop {
            let end = tracker.path.len();
            tracker.path.push_str(&format!("[{}]", list.len()));
            let item = items.next_element_seed(Node::<N>::new(tracker))?;
            tracker.path.truncate(end);
            match item {
                Some(item) => list.push(item),
                None => return Ok(Value::Array(list)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let tracker = self.0;
        let mut map = Map::new();
        while let Some(name) = fields.next_key::<N>()? {
            let (name, line) = name.into_parts();
            let end = tracker.path.len();
            if end > 0 {
                tracker.path.push('.');
            }
            tracker.path.push_str(&name);
            if let Some((order, bytes)) = &mut tracker.order
                && *bytes < MOST_BYTES_OF_PATHS
            {
                let path = brief(&tracker.path);
                *bytes += path.len();
                order.push(path.into_owned());
            }
            let is_duplicate = map.contains_key(&name) && tracker.duplicates.len() < MOST_PROBLEMS;
            // JSON fields are reported once each.
            if is_duplicate && (line.is_some() || tracker.reported.insert(brief(&tracker.path).into_owned()))
            {
                let path = brief(&tracker.path).into_owned();
                let name = brief(&name).into_owned();
                tracker.duplicates.push(Duplicate { path, name, line });
            }
            let value = fields.next_value_seed(Node::<N>::new(tracker))?;
            map.insert(name, value);
            tracker.path.truncate(end);
        }
        Ok(Value::Object(map))
    }
}
