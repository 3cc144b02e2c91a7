//! The document that a JSON patch modifies.
//!
//! Values on the paths of operations are converted to a tree in which inserting or removing an item at any index
//! takes logarithmic time. A plain list moves all later items: ten thousand operations on a long list would take
//! minutes.

use std::collections::BTreeMap;

use imbl::Vector;

use crate::json::Value;

/// Error of a patch operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("path does not exist")]
    Path,
    #[error("\"from\" path does not exist")]
    From,
    #[error("\"op\" must be add, remove, replace, move, copy or test")]
    Operation,
    #[error("{0:?} must be a string")]
    Field(&'static str),
    #[error("the patched object is nested too deeply")]
    TooDeep,
    #[error(
        "Unable to complete the copy, the accumulated size increase of copy is {copied}, exceeding the limit {limit}"
    )]
    TooLarge { copied: usize, limit: usize },
    #[error("value does not match")]
    Mismatch,
}

/// A value in the document.
#[derive(Clone, Debug)]
pub(super) enum Node {
    /// The original value: no operation has accessed its members.
    Closed(Value),
    Object(BTreeMap<String, Node>),
    Array(Box<Vector<Node>>),
}

/// Returns a position below `length`. As in Kubernetes, negative indexes count from the end.
fn index(key: &str, length: usize) -> Option<usize> {
    let index: isize = key.parse().ok()?;
    let position = if index < 0 { length.checked_add_signed(index)? } else { index.unsigned_abs() };
    (position < length).then_some(position)
}

fn unescaped(key: &str) -> String {
    key.replace("~1", "/").replace("~0", "~")
}

impl Node {
    /// Returns the object or list that a path ends in, opened, and the last key.
    fn parent(&mut self, path: &str) -> Option<(&mut Node, String)> {
        let mut keys = path.split('/').skip(1).map(unescaped);
        let (mut node, mut key) = (self, keys.next()?);
        for next in keys {
            node = node.child(&std::mem::replace(&mut key, next))?;
        }
        node.open();
        Some((node, key))
    }

    fn child(&mut self, key: &str) -> Option<&mut Node> {
        self.open();
        match self {
            Node::Object(members) => members.get_mut(key),
            Node::Array(items) => items.get_mut(index(key, items.len())?),
            Node::Closed(_) => None,
        }
    }

    /// Returns the value at a path. An absent member of an object is null.
    pub(super) fn get(&mut self, path: &str) -> Option<&Node> {
        static NULL: Node = Node::Closed(Value::Null);
        match self.parent(path)? {
            (Node::Object(members), key) => Some(members.get(&key).unwrap_or(&NULL)),
            (other, key) => other.child(&key).map(|node| &*node),
        }
    }

    pub(super) fn test(&mut self, path: &str, value: &Value) -> Result<(), Refusal> {
        let found = if path.is_empty() { &*self } else { self.get(path).ok_or(Refusal::Path)? };
        if found.equals(value) { Ok(()) } else { Err(Refusal::Mismatch) }
    }

    pub(super) fn replace(&mut self, path: &str, value: Node) -> Result<(), Refusal> {
        if path.is_empty() && matches!(value, Node::Closed(Value::Object(_) | Value::Array(_))) {
            *self = value;
            return Ok(());
        }
        match self.parent(path).ok_or(Refusal::Path)? {
            (Node::Object(members), key) => drop(members.insert(key, value)),
            (other, key) => *other.child(&key).ok_or(Refusal::Path)? = value,
        }
        Ok(())
    }

    fn open(&mut self) {
        let Node::Closed(value) = self else { return };
        match value.take() {
            Value::Object(members) => {
                let members = members.into_iter().map(|(name, value)| (name, Node::Closed(value)));
                *self = Node::Object(members.collect());
            }
            Value::Array(items) => {
                *self = Node::Array(Box::new(items.into_iter().map(Node::Closed).collect()));
            }
            scalar => *value = scalar,
        }
    }

    pub(super) fn add(&mut self, path: &str, value: Node) -> Result<(), Refusal> {
        match self.parent(path).ok_or(Refusal::Path)? {
            (Node::Object(members), key) => drop(members.insert(key, value)),
            (Node::Array(items), key) if key == "-" => items.push_back(value),
            // -1 appends, -2 inserts before the last item.
            (Node::Array(items), key) => {
                items.insert(index(&key, items.len() + 1).ok_or(Refusal::Path)?, value)
            }
            (Node::Closed(_), _) => return Err(Refusal::Path),
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, path: &str) -> Option<Node> {
        match self.parent(path)? {
            (Node::Object(members), key) => members.remove(&key),
            (Node::Array(items), key) => index(&key, items.len()).map(|index| items.remove(index)),
            (Node::Closed(_), _) => None,
        }
    }

    fn equals(&self, value: &Value) -> bool {
        match (self, value) {
            (Node::Closed(own), value) => own == value,
            (Node::Object(own), Value::Object(members)) => {
                own.len() == members.len()
                    && own.iter().all(|(name, own)| members.get(name).is_some_and(|value| own.equals(value)))
            }
            (Node::Array(own), Value::Array(items)) => {
                own.len() == items.len() && own.iter().zip(items).all(|(own, value)| own.equals(value))
            }
            _ => false,
        }
    }

    /// Returns the nesting depth of objects and lists.
    pub(super) fn depth(&self) -> usize {
        match self {
            Node::Closed(value) => value.depth(),
            Node::Object(members) => 1 + members.values().map(Node::depth).max().unwrap_or(0),
            Node::Array(items) => 1 + items.iter().map(Node::depth).max().unwrap_or(0),
        }
    }

    pub(super) fn into_value(self) -> Value {
        match self {
            Node::Closed(value) => value,
            Node::Object(members) => {
                members.into_iter().map(|(name, node)| (name, node.into_value())).collect()
            }
            Node::Array(items) => items.into_iter().map(Node::into_value).collect(),
        }
    }
}
