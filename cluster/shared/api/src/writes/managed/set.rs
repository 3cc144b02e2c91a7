//! Sets of field paths, and their FieldsV1 encoding.

use std::cmp::Ordering;
use std::fmt;

use crate::json;
use crate::json::reader::{InvalidJson, JsonReader, Token};
use crate::json::sorted_map::SortedMap;
use crate::json::{Map, Number, Value, write_string};

/// An element of a path.
#[derive(Clone, Debug)]
pub enum Element {
    /// A property or map key.
    Field(String),
    /// An item of a map list by its keys, sorted by name.
    Key(Vec<(String, Value)>),
    /// An item of a set list by its value.
    Value(Value),
    /// An item of an atomic list; only decoded, never created.
    Index(i64),
}

impl Element {
    fn rank(&self) -> u8 {
        match self {
            Self::Field(_) => 0,
            Self::Key(_) => 1,
            Self::Value(_) => 2,
            Self::Index(_) => 3,
        }
    }

    /// `f:spec`, `k:{"name":"a"}`, `v:"a"`, `i:0`.
    pub(super) fn encode(&self) -> String {
        match self {
            Self::Field(name) => ["f:", name].concat(),
            Self::Key(keys) => {
                let mut text = b"k:".to_vec();
                json::write_object(&mut text, keys.iter().map(|(k, v)| (k, v)), json::write);
                String::from_utf8(text).expect("JSON is UTF-8")
            }
            Self::Value(value) => format!("v:{value}"),
            Self::Index(index) => format!("i:{index}"),
        }
    }

    /// Returns `None` for an element type that this version does not support.
    pub(super) fn decode(text: &str) -> Result<Option<Self>, BadFields> {
        let bad = || BadFields(text.to_string());
        let (kind, rest) = text.split_once(':').ok_or_else(bad)?;
        match kind {
            "f" => Ok(Some(Self::Field(rest.to_string()))),
            "v" => {
                let value = serde_json::from_str(rest).map_err(|_| bad())?;
                Ok(Some(Self::Value(value)))
            }
            "i" => Ok(Some(Self::Index(rest.parse().map_err(|_| bad())?))),
            "k" => {
                let Ok(Value::Object(keys)) = json::parse(rest.as_bytes()) else { return Err(bad()) };
                Ok(Some(Self::Key(keys.into_iter().collect())))
            }
            _ => Ok(None),
        }
    }
}

impl fmt::Display for Element {
    /// `.spec`, `[name="a"]`, `[="a"]`, `[0]`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(name) => write!(f, ".{name}"),
            Self::Key(keys) => {
                f.write_str("[")?;
                for (i, (name, value)) in keys.iter().enumerate() {
                    let comma = if i == 0 { "" } else { "," };
                    write!(f, "{comma}{name}={value}")?;
                }
                f.write_str("]")
            }
            Self::Value(value) => write!(f, "[={value}]"),
            Self::Index(index) => write!(f, "[{index}]"),
        }
    }
}

impl Ord for Element {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Field(a), Self::Field(b)) => a.cmp(b),
            (Self::Value(a), Self::Value(b)) => compare_values(a, b),
            (Self::Index(a), Self::Index(b)) => a.cmp(b),
            (Self::Key(a), Self::Key(b)) => {
                for ((name_a, a), (name_b, b)) in a.iter().zip(b) {
                    let order = name_a.cmp(name_b).then_with(|| compare_values(a, b));
                    if order != Ordering::Equal {
                        return order;
                    }
                }
                a.len().cmp(&b.len())
            }
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

impl PartialOrd for Element {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Element {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Field(a), Self::Field(b)) => a == b,
            _ => self.cmp(other) == Ordering::Equal,
        }
    }
}

impl Eq for Element {}

/// A total order that compares numbers by value (`1` equals `1.0`).
pub(super) fn compare_values(a: &Value, b: &Value) -> Ordering {
    let rank = |v: &Value| match v {
        Value::Number(_) => 0,
        Value::String(_) => 1,
        Value::Bool(_) => 2,
        Value::Array(_) => 3,
        Value::Object(_) => 4,
        Value::Null => 5,
    };
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => compare_numbers(a, b),
        (Value::String(a), Value::String(b)) => a.cmp(b),
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Array(a), Value::Array(b)) => {
            let differing = a.iter().zip(b).map(|(a, b)| compare_values(a, b));
            let first = differing.into_iter().find(|order| order.is_ne());
            first.unwrap_or_else(|| a.len().cmp(&b.len()))
        }
        (Value::Object(a), Value::Object(b)) => {
            let differing =
                a.iter().zip(b).map(|((k, a), (l, b))| k.cmp(l).then_with(|| compare_values(a, b)));
            let first = differing.into_iter().find(|order| order.is_ne());
            first.unwrap_or_else(|| a.len().cmp(&b.len()))
        }
        _ => rank(a).cmp(&rank(b)),
    }
}

/// Exact, so that the order is total: lists are sorted by it.
fn compare_numbers(a: &Number, b: &Number) -> Ordering {
    let float = |n: &Number| n.as_f64().unwrap_or_default();
    match (a.as_i128(), b.as_i128()) {
        (Some(a), Some(b)) => a.cmp(&b),
        (Some(a), None) => compare_with_float(a, float(b)),
        (None, Some(b)) => compare_with_float(b, float(a)).reverse(),
        // JSON has no NaN.
        (None, None) => float(a).partial_cmp(&float(b)).unwrap_or(Ordering::Equal),
    }
}

fn compare_with_float(integer: i128, float: f64) -> Ordering {
    let whole = float.floor();
    let fraction = if float > whole { Ordering::Less } else { Ordering::Equal };
    integer.cmp(&(whole as i128)).then(fraction)
}

/// An invalid FieldsV1 document.
#[derive(Debug, thiserror::Error)]
#[error("not a field path element: {0}")]
pub struct BadFields(String);

impl From<InvalidJson> for BadFields {
    fn from(error: InvalidJson) -> Self {
        Self(error.to_string())
    }
}

/// A set of paths. It never contains the empty path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set(pub(super) SortedMap<Element, Node>);

/// The part of a set below a path element. Every node is a member or has children.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Node {
    pub member: bool,
    pub children: Set,
}

impl Node {
    pub(super) fn is_empty(&self) -> bool {
        !self.member && self.children.is_empty()
    }

    /// Reads a part of a FieldsV1 document. Other values than objects have no fields.
    fn read(reader: &mut JsonReader<'_>) -> Result<Self, BadFields> {
        let token = reader.token()?;
        let mut node = Node::default();
        if token == Token::Array {
            reader.skip_rest(&token)?;
        }
        while token == Token::Object
            && let Some(key) = reader.key()?
        {
            node.member |= key == ".";
            match if key == "." { None } else { Element::decode(&key)? } {
                Some(element) => drop(node.children.0.insert(element, Self::read(reader)?)),
                None => drop(reader.raw()?),
            }
        }
        node.member |= node.children.is_empty();
        Ok(node)
    }
}

impl Set {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn insert(&mut self, path: &[Element]) {
        let Some((first, rest)) = path.split_first() else {
            return;
        };
        let node = self.0.get_or_insert_with(first.clone(), Node::default);
        match rest.is_empty() {
            true => node.member = true,
            false => node.children.insert(rest),
        }
    }

    /// Creates a set from paths of property names.
    pub fn of_fields(paths: &[&[&str]]) -> Self {
        let mut set = Self::default();
        for path in paths {
            let path: Vec<Element> = path.iter().map(|f| Element::Field(f.to_string())).collect();
            set.insert(&path);
        }
        set
    }

    pub fn union(mut self, other: &Self) -> Self {
        self.extend(other);
        self
    }

    fn extend(&mut self, other: &Self) {
        for (element, theirs) in &other.0 {
            match self.0.get_mut(element) {
                Some(ours) => {
                    ours.member |= theirs.member;
                    ours.children.extend(&theirs.children);
                }
                None => {
                    self.0.insert(element.clone(), theirs.clone());
                }
            }
        }
    }

    pub fn is_subset(&self, other: &Self) -> bool {
        self.0.iter().all(|(element, ours)| {
            let theirs = other.0.get(element);
            theirs.is_some_and(|theirs| {
                (theirs.member || !ours.member) && ours.children.is_subset(&theirs.children)
            })
        })
    }

    pub fn intersection(&self, other: &Self) -> Self {
        let mut both = Self::default();
        for (element, ours) in &self.0 {
            let Some(theirs) = other.0.get(element) else {
                continue;
            };
            let node = Node {
                member: ours.member && theirs.member,
                children: ours.children.intersection(&theirs.children),
            };
            if !node.is_empty() {
                both.0.insert(element.clone(), node);
            }
        }
        both
    }

    /// Returns the paths of `self` that are not in `other`. A path in `other` does not remove its children.
    pub fn difference(mut self, other: &Self) -> Self {
        self.subtract(other, false);
        self
    }

    /// Like [`Set::difference`], but a path in `other` also removes its descendants.
    pub fn recursive_difference(mut self, other: &Self) -> Self {
        self.subtract(other, true);
        self
    }

    fn subtract(&mut self, other: &Self, recursive: bool) {
        if other.is_empty() {
            return;
        }
        self.0.retain(|element, ours| {
            let Some(theirs) = other.0.get(element) else {
                return true;
            };
            if theirs.member {
                ours.member = false;
                if recursive {
                    return false;
                }
            }
            ours.children.subtract(&theirs.children, recursive);
            !ours.is_empty()
        });
    }

    /// Returns the number of paths.
    pub fn count(&self) -> usize {
        self.0.iter().map(|(_, node)| usize::from(node.member) + node.children.count()).sum()
    }

    /// Calls `visit` for each path in order, parents first.
    pub fn each(&self, visit: &mut impl FnMut(&[Element])) {
        fn walk(set: &Set, path: &mut Vec<Element>, visit: &mut impl FnMut(&[Element])) {
            for (element, node) in &set.0 {
                path.push(element.clone());
                if node.member {
                    visit(path);
                }
                walk(&node.children, path, visit);
                path.pop();
            }
        }
        walk(self, &mut Vec::new(), visit);
    }

    /// Returns the FieldsV1 document.
    pub fn to_fields(&self) -> Value {
        let mut text = Vec::with_capacity(1024);
        let depth = self.write(&mut text, false);
        Value::Object(Map::from_text(str::from_utf8(&text).expect("JSON is UTF-8"), depth))
    }

    /// Appends the document with sorted keys, and returns its nesting depth.
    fn write(&self, out: &mut Vec<u8>, is_member: bool) -> usize {
        if self.is_empty() {
            out.extend_from_slice(b"{}");
            return 1;
        }
        out.extend_from_slice(if is_member { br#"{".":{},"# } else { b"{" });
        let mut deepest = 0;
        let mut write_value = |out: &mut Vec<u8>, node: &Node| {
            out.push(b':');
            deepest = deepest.max(node.children.write(out, node.member));
            out.push(b',');
        };
        // Fields come first, and are in the order of their keys already.
        let mut items = Vec::new();
        for (element, node) in &self.0 {
            if let Element::Field(name) = element {
                let start = out.len();
                out.extend_from_slice(b"\"f");
                write_string(out, name);
                // The colon replaces the opening quote of the name.
                out[start + 2] = b':';
                write_value(out, node);
            } else {
                items.push((element.encode(), node));
            }
        }
        items.sort_by(|a, b| a.0.cmp(&b.0));
        for (key, node) in items {
            write_string(out, &key);
            write_value(out, node);
        }
        out.pop();
        out.push(b'}');
        deepest + 1
    }

    /// Parses a FieldsV1 document.
    pub fn from_fields(fields: &Value) -> Result<Self, BadFields> {
        let text = json::to_vec(fields);
        Ok(Node::read(&mut JsonReader::new(&text)?)?.children)
    }
}
