//! Merging an applied configuration into an object, and removing fields from it.

use std::collections::BTreeMap;

use base::deadline;

use super::set::{Element, Set};
use super::typed::{Place, Shape, identify};
use crate::json::{Map, Value};
use crate::schema::Schema;

/// Merges `config` into `live` without removing anything. Lists take the order of the configuration; other items keep
/// their position between the shared ones.
pub(super) fn merge(place: Place<'_>, live: &Value, config: &Value) -> Value {
    match (place.shape(live), place.shape(config)) {
        (Shape::Map(live), Shape::Map(config)) => {
            // The result shares what stays the same.
            let mut merged = live.clone();
            for (name, wanted) in config {
                let value = match live.get(name) {
                    Some(value) if value == wanted => continue,
                    Some(value) => {
                        Some(merge(place.child(name), value, wanted)).filter(|merged| merged != value)
                    }
                    None => Some(wanted.clone()),
                };
                merged.extend(value.map(|value| (name.clone(), value)));
            }
            Value::Object(merged)
        }
        (Shape::List(list, live), Shape::List(_, config)) => {
            Value::Array(merge_lists(place, list, live, config))
        }
        // A null cannot remove a map or list; items are only removed by giving up their ownership.
        (Shape::Map(_) | Shape::List(..), Shape::Leaf) if config.is_null() => live.clone(),
        _ => config.clone(),
    }
}

fn merge_lists(place: Place<'_>, list: &Schema, live: &[Value], config: &[Value]) -> Vec<Value> {
    let (live_ids, config_ids, places) = number(list, live, config);
    let take = |at: usize| match places[config_ids[at]].live {
        Occurs::Once(i) => merge(place.item(), &live[i], &config[at]),
        _ => config[at].clone(),
    };
    let in_config = |id: usize| places[id].in_config;
    let mut shared =
        config_ids.iter().copied().filter(|id| !matches!(places[*id].live, Occurs::Never)).peekable();
    let mut merged = vec![false; places.len()];
    let mut out = Vec::with_capacity(live.len().max(config.len()));
    let mut l = 0;
    let mut r = 0;
    while l < live.len() || r < config.len() {
        deadline::check();
        if l < live.len() && r < config.len() {
            if live_ids[l] == config_ids[r] {
                merged[config_ids[r]] = true;
                out.push(take(r));
                l += 1;
                r += 1;
                shared.next();
                continue;
            }
            if in_config(live_ids[l]) && shared.peek().is_some_and(|next| *next != live_ids[l]) {
                // In both lists, but later in the configuration.
                l += 1;
                continue;
            }
        }
        if l < live.len() {
            if !in_config(live_ids[l]) {
                out.push(live[l].clone());
                l += 1;
                continue;
            }
            if merged[live_ids[l]] {
                l += 1;
            }
        }
        if r < config.len() {
            merged[config_ids[r]] = true;
            out.push(take(r));
            if shared.peek() == Some(&config_ids[r]) {
                shared.next();
            }
            r += 1;
        }
    }
    out
}

/// Positions of the items with one identity.
#[derive(Clone, Copy, Default)]
struct Places {
    live: Occurs,
    in_config: bool,
}

#[derive(Clone, Copy, Default)]
enum Occurs {
    #[default]
    Never,
    /// At this index.
    Once(usize),
    Repeatedly,
}

/// Replaces the identities of two lists' items by numbers, which are indexes of the returned positions. All items
/// without an identity share one number.
fn number(list: &Schema, live: &[Value], config: &[Value]) -> (Vec<usize>, Vec<usize>, Vec<Places>) {
    let mut numbers: BTreeMap<Option<Element>, usize> = BTreeMap::new();
    let mut number = |item: &Value| {
        let next = numbers.len();
        *numbers.entry(identify(list, item).ok()).or_insert(next)
    };
    let live: Vec<usize> = live.iter().map(&mut number).collect();
    let config: Vec<usize> = config.iter().map(&mut number).collect();
    let mut places = vec![Places::default(); numbers.len()];
    for (at, id) in live.iter().enumerate() {
        places[*id].live = match places[*id].live {
            Occurs::Never => Occurs::Once(at),
            _ => Occurs::Repeatedly,
        };
    }
    for id in &config {
        places[*id].in_config = true;
    }
    (live, config, places)
}

/// Returns the value without the fields and items in the set, or `None` if nothing remains.
pub(super) fn remove(place: Place<'_>, value: &Value, removed: &Set) -> Option<Value> {
    match value {
        Value::Object(map) if !matches!(place.shape(value), Shape::Leaf) => {
            remove_fields(place, map, removed).map(Value::Object)
        }
        Value::Array(items) => match place.shape(value) {
            Shape::List(list, _) => remove_items(place, list, items, removed).map(Value::Array),
            _ => None,
        },
        Value::Object(_) => None,
        scalar => Some(scalar.clone()),
    }
}

/// Like [`remove`], but an emptied container remains.
fn remove_below(place: Place<'_>, value: &Value, removed: &Set) -> Value {
    remove(place, value, removed).unwrap_or_else(|| match value {
        Value::Object(_) => Value::Object(Map::new()),
        Value::Array(_) => Value::Array(Vec::new()),
        _ => Value::Null,
    })
}

fn remove_fields(place: Place<'_>, map: &Map, removed: &Set) -> Option<Map> {
    let mut left = Map::new();
    let mut matched = false;
    for (name, value) in map {
        let node = removed.0.get(&Element::Field(name.clone()));
        match node {
            Some(node) if node.member => {}
            Some(node) => {
                matched = true;
                let value = remove_below(place.child(name), value, &node.children);
                left.insert(name.clone(), value);
            }
            None => {
                left.insert(name.clone(), value.clone());
            }
        }
    }
    (matched || !left.is_empty()).then_some(left)
}

fn remove_items(place: Place<'_>, list: &Schema, items: &[Value], removed: &Set) -> Option<Vec<Value>> {
    let mut left = Vec::with_capacity(items.len());
    let mut matched = false;
    for item in items {
        let node = identify(list, item).ok().and_then(|id| removed.0.get(&id));
        match node {
            Some(node) if node.member => {}
            Some(node) => {
                matched = true;
                left.push(remove_below(place.item(), item, &node.children));
            }
            None => left.push(item.clone()),
        }
    }
    (matched || !left.is_empty()).then_some(left)
}
