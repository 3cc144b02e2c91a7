//! The document that a JSON patch modifies.
//!
//! Values on the paths of operations are converted to a tree in which inserting or removing an item at any index
//! takes logarithmic time. A plain list moves all later items: ten thousand operations on a long list would take
//! minutes.

use std::collections::BTreeMap;

use imbl::Vector;
use json_patch::PatchOperation;
use json_patch::jsonptr::{Pointer, Token};

use crate::json::Value;

/// Error of a patch operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("path does not exist")]
    Path,
    #[error("\"from\" path does not exist")]
    From,
    #[error("cannot move a value into itself")]
    IntoItself,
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

/// Returns the position of an existing item. As in Kubernetes, negative indexes count from the end.
fn index(token: &Token<'_>, length: usize) -> Option<usize> {
    match token.to_index() {
        Ok(index) => index.for_len(length).ok(),
        Err(_) => {
            length.checked_sub(token.encoded().strip_prefix('-')?.parse().ok().filter(|back| *back > 0)?)
        }
    }
}

impl Node {
    pub(super) fn apply(&mut self, operation: &PatchOperation) -> Result<(), Refusal> {
        match operation {
            PatchOperation::Add(add) => self.add(&add.path, Node::Closed(add.value.clone().into())),
            PatchOperation::Remove(remove) => self.remove(&remove.path).map(drop).ok_or(Refusal::Path),
            PatchOperation::Replace(replace) => {
                *self.at(&replace.path).ok_or(Refusal::Path)? = Node::Closed(replace.value.clone().into());
                Ok(())
            }
            PatchOperation::Move(moved) => {
                if moved.path.starts_with(&moved.from) && moved.path != moved.from {
                    return Err(Refusal::IntoItself);
                }
                let value = self.remove(&moved.from).ok_or(Refusal::From)?;
                self.add(&moved.path, value)
            }
            PatchOperation::Copy(copy) => {
                let value = self.at(&copy.from).ok_or(Refusal::From)?.clone();
                self.add(&copy.path, value)
            }
            PatchOperation::Test(test) => match self.at(&test.path) {
                None => Err(Refusal::Path),
                Some(found) if found.equals(&test.value.clone().into()) => Ok(()),
                Some(_) => Err(Refusal::Mismatch),
            },
        }
    }

    /// Returns the value at a path, and opens its parents.
    pub(super) fn at(&mut self, path: &Pointer) -> Option<&mut Node> {
        path.tokens().try_fold(self, |node, token| node.child(&token))
    }

    /// Returns whether a path refers to an absent member of an object.
    pub(super) fn is_absent(&mut self, path: &Pointer) -> bool {
        let Some((parent, last)) = path.split_back() else { return false };
        let Some(parent) = self.at(parent) else { return false };
        parent.open();
        matches!(parent, Node::Object(members) if !members.contains_key(&*last.decoded()))
    }

    fn child(&mut self, token: &Token<'_>) -> Option<&mut Node> {
        self.open();
        match self {
            Node::Object(members) => members.get_mut(&*token.decoded()),
            Node::Array(items) => items.get_mut(index(token, items.len())?),
            Node::Closed(_) => None,
        }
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

    fn add(&mut self, path: &Pointer, value: Node) -> Result<(), Refusal> {
        let Some((parent, last)) = path.split_back() else {
            *self = value;
            return Ok(());
        };
        let parent = self.at(parent).ok_or(Refusal::Path)?;
        parent.open();
        match parent {
            Node::Object(members) => {
                members.insert(last.decoded().into_owned(), value);
            }
            Node::Array(items) => {
                let index = match last.to_index() {
                    Ok(index) => index.for_len_incl(items.len()).ok(),
                    // -1 appends, -2 inserts before the last item.
                    Err(_) => index(&last, items.len() + 1),
                };
                items.insert(index.ok_or(Refusal::Path)?, value);
            }
            Node::Closed(_) => return Err(Refusal::Path),
        }
        Ok(())
    }

    fn remove(&mut self, path: &Pointer) -> Option<Node> {
        let (parent, last) = path.split_back()?;
        let parent = self.at(parent)?;
        parent.open();
        match parent {
            Node::Object(members) => members.remove(&*last.decoded()),
            Node::Array(items) => {
                let index = index(&last, items.len())?;
                Some(items.remove(index))
            }
            Node::Closed(_) => None,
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
