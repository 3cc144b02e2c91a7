//! Comparison of two objects: removed, modified and added fields.

use std::cmp::Ordering;

use base::deadline;

use super::set::{Element, Node, Set, compare_values};
use super::typed::{Place, Shape, by_identity};
use crate::json::{Map, Value};
use crate::schema::Schema;

/// Result of a comparison. The sets are disjoint.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    pub removed: Set,
    pub modified: Set,
    pub added: Set,
}

impl Comparison {
    pub(super) fn without(self, reset: &Set) -> Self {
        Self {
            removed: self.removed.recursive_difference(reset),
            modified: self.modified.recursive_difference(reset),
            added: self.added.recursive_difference(reset),
        }
    }
}

pub(super) fn compare(place: Place<'_>, old: &Value, new: &Value) -> Comparison {
    let Changes { removed, modified, added } = node(place, Some(old), Some(new));
    Comparison { removed: removed.children, modified: modified.children, added: added.children }
}

/// Changes of a value and its descendants.
#[derive(Default)]
struct Changes {
    removed: Node,
    modified: Node,
    added: Node,
}

impl Changes {
    /// Adds the changes of a child.
    fn child(&mut self, element: Element, child: Changes) {
        let Changes { removed, modified, added } = child;
        for (mine, found) in [(&mut self.removed, removed), (&mut self.modified, modified)] {
            if !found.is_empty() {
                mine.children.0.insert(element.clone(), found);
            }
        }
        if !added.is_empty() {
            self.added.children.0.insert(element, added);
        }
    }
}

fn node(place: Place<'_>, old: Option<&Value>, new: Option<&Value>) -> Changes {
    if is_unchanged(old, new) { Changes::default() } else { changed_node(place, old, new) }
}

fn is_unchanged(old: Option<&Value>, new: Option<&Value>) -> bool {
    deadline::check();
    old.is_some() && old == new
}

fn changed_node(place: Place<'_>, old: Option<&Value>, new: Option<&Value>) -> Changes {
    let mut changes = Changes::default();
    let empty_map = Map::new();
    match shapes(place, old, new) {
        Pair::Leaf => {
            if let (Some(old), Some(new)) = (old, new) {
                changes.modified.member = compare_values(old, new).is_ne();
            }
        }
        Pair::Maps(a, b) => maps(place, a.unwrap_or(&empty_map), b.unwrap_or(&empty_map), &mut changes),
        Pair::Lists(list, a, b) => lists(place, list, a, b, &mut changes),
    }
    // Adding or removing a map or list is itself a change.
    changes.added.member = old.is_none();
    changes.removed.member = old.is_some() && new.is_none();
    changes
}

fn maps(place: Place<'_>, old: &Map, new: &Map, changes: &mut Changes) {
    let mut added = new.len();
    for (name, value) in old {
        let now = new.get(name);
        added -= usize::from(now.is_some());
        if !is_unchanged(Some(value), now) {
            changes.child(Element::Field(name.clone()), changed_node(place.child(name), Some(value), now));
        }
    }
    for (name, value) in new.iter().filter(|(name, _)| !old.contains_key(*name)).take(added) {
        let child = node(place.child(name), None, Some(value));
        changes.child(Element::Field(name.clone()), child);
    }
}

/// Merges both lists in the order of their items' identities.
fn lists(place: Place<'_>, list: &Schema, old: &[Value], new: &[Value], changes: &mut Changes) {
    let old = by_identity(list, old);
    let new = by_identity(list, new);
    let same = |a: &Identified<'_>, b: &Identified<'_>| a.0 == b.0;
    let mut old = old.chunk_by(same).peekable();
    let mut new = new.chunk_by(same).peekable();
    loop {
        let order = match (old.peek(), new.peek()) {
            (Some(old), Some(new)) => old[0].0.cmp(&new[0].0),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return,
        };
        let before = if order.is_le() { old.next() } else { None }.unwrap_or_default();
        let after = if order.is_ge() { new.next() } else { None }.unwrap_or_default();
        if let Some((element, _)) = before.first().or(after.first()) {
            changes.child(element.clone(), items(place, before, after));
        }
    }
}

type Identified<'v> = (Element, &'v Value);

fn first<'v>(items: &[Identified<'v>]) -> Option<&'v Value> {
    items.first().map(|(_, item)| *item)
}

/// Compares the old and new items with one identity. Duplicates are compared as one leaf.
fn items(place: Place<'_>, old: &[Identified<'_>], new: &[Identified<'_>]) -> Changes {
    let mut changes;
    match (old, new) {
        ([_, _, ..], [_, _, ..]) => {
            changes = Changes::default();
            changes.modified.member = old != new;
        }
        ([_, _, ..], _) => {
            changes = first(new).map(|item| node(place.item(), None, Some(item))).unwrap_or_default();
            changes.removed.member = true;
        }
        (_, [_, _, ..]) => {
            changes = first(old).map(|item| node(place.item(), Some(item), None)).unwrap_or_default();
            changes.added.member = true;
        }
        _ => changes = node(place.item(), first(old), first(new)),
    }
    changes
}

enum Pair<'a> {
    Leaf,
    Maps(Option<&'a Map>, Option<&'a Map>),
    Lists(&'a Schema, &'a [Value], &'a [Value]),
}

/// Returns the common shape of two values; null takes the shape of the other one. Two empty containers are a leaf, so
/// that null and empty differ.
fn shapes<'a>(place: Place<'a>, old: Option<&'a Value>, new: Option<&'a Value>) -> Pair<'a> {
    let old = old.filter(|v| !v.is_null()).map(|v| place.shape(v));
    let new = new.filter(|v| !v.is_null()).map(|v| place.shape(v));
    match (old, new) {
        (Some(Shape::Map(a)), Some(Shape::Map(b))) if !a.is_empty() || !b.is_empty() => {
            Pair::Maps(Some(a), Some(b))
        }
        (Some(Shape::Map(a)), None) if !a.is_empty() => Pair::Maps(Some(a), None),
        (None, Some(Shape::Map(b))) if !b.is_empty() => Pair::Maps(None, Some(b)),
        (Some(Shape::List(list, a)), Some(Shape::List(_, b))) if !a.is_empty() || !b.is_empty() => {
            Pair::Lists(list, a, b)
        }
        (Some(Shape::List(list, a)), None) if !a.is_empty() => Pair::Lists(list, a, &[]),
        (None, Some(Shape::List(list, b))) if !b.is_empty() => Pair::Lists(list, &[], b),
        _ => Pair::Leaf,
    }
}
