//! Objects with their schema: the field paths that they consist of.

use base::deadline;

use super::set::{Element, Node, Set};
use crate::json::{Map, Value};
use crate::schema::builtin;
use crate::schema::{Default as FieldDefault, Field, ListType, Schema, Type};

/// A schema together with the property that refers to it, which may override whether maps are atomic.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    /// `None`: untyped; lists are atomic, maps are granular.
    pub schema: Option<&'a Schema>,
    pub field: Option<&'a Field>,
    /// Preserves undeclared fields, here and in descendants.
    open: bool,
}

/// Ownership structure of a value.
pub(super) enum Shape<'a> {
    Leaf,
    Map(&'a Map),
    List(&'a Schema, &'a [Value]),
}

impl<'a> Place<'a> {
    pub(super) fn root(schema: &'a Schema) -> Self {
        Self { schema: Some(schema), field: None, open: schema.preserve_unknown }
    }

    pub(super) const UNTYPED: Place<'static> = Place { schema: None, field: None, open: true };

    /// Returns a child's place. Built-in definitions declare themselves whether they keep unknown fields.
    fn inner(&self, schema: Option<&'a Schema>, field: Option<&'a Field>) -> Place<'a> {
        let open = schema.is_none_or(|s| s.preserve_unknown || (self.open && !s.builtin));
        Place { schema, field, open }
    }

    /// Returns the place of a property or map value.
    pub(super) fn child(&self, name: &str) -> Place<'a> {
        let Some(schema) = self.schema.filter(|s| s.embedded || !s.is_untyped()) else {
            return Place::UNTYPED;
        };
        if schema.embedded && name == "metadata" {
            return self.inner(builtin::object_meta_schema(), None);
        }
        match schema.field(name) {
            Some(field) => self.inner(Some(field.link.get()), Some(field)),
            None => self.inner(schema.additional.as_ref().map(|values| &**values.get()), None),
        }
    }

    pub(super) fn item(&self) -> Place<'a> {
        self.inner(self.schema.and_then(|s| s.item().map(|item| &**item)), None)
    }

    /// Returns whether the schema declares this property.
    pub(super) fn declares(&self, name: &str) -> bool {
        self.schema.is_some_and(|s| s.field(name).is_some())
    }

    /// Returns whether the schema allows this property.
    pub(super) fn allows(&self, name: &str) -> bool {
        match self.schema {
            None => true,
            Some(s) => {
                self.open
                    || s.is_untyped()
                    || is_free_form(s)
                    || s.child(name).is_some()
                    || (s.embedded && matches!(name, "apiVersion" | "kind" | "metadata"))
            }
        }
    }

    fn is_atomic_map(&self) -> bool {
        self.schema.is_some_and(|s| s.is_atomic(self.field))
    }

    pub(super) fn shape(&self, value: &'a Value) -> Shape<'a> {
        match (value, self.schema) {
            (Value::Object(map), _) if !self.is_atomic_map() => Shape::Map(map),
            (Value::Array(items), Some(schema)) => match schema.list {
                ListType::Atomic => Shape::Leaf,
                ListType::Set | ListType::Map => Shape::List(schema, items),
            },
            _ => Shape::Leaf,
        }
    }

    /// Returns whether the schema makes the value here a single leaf, whether or not it is present.
    fn is_atomic(&self) -> bool {
        match self.schema {
            None => false,
            Some(s) if s.kind == Type::Array => s.list == ListType::Atomic,
            Some(_) => self.is_atomic_map(),
        }
    }
}

/// An object without declared properties accepts any field. (Pruning determines whether it is kept.)
fn is_free_form(schema: &Schema) -> bool {
    schema.properties.is_empty() && schema.additional.is_none() && !schema.embedded
}

/// Returns the identity of an item in a set or map list.
pub(super) fn identify(list: &Schema, item: &Value) -> Result<Element, String> {
    if list.list == ListType::Set {
        return match item {
            Value::Object(_) => Err("associative list without keys has an element that's a map type".into()),
            Value::Array(_) => Err("not supported: associative list with lists as elements".into()),
            Value::Null => Err("associative list without keys has an element that's an explicit null".into()),
            scalar => Ok(Element::Value(scalar.clone())),
        };
    }
    let Value::Object(map) = item else {
        return Err("associative list with keys may not have non-map elements".into());
    };
    let mut keys = Vec::with_capacity(list.list_keys.len());
    for name in &list.list_keys {
        if let Some(value) = map.get(&**name) {
            keys.push((name.to_string(), value.clone()));
            continue;
        }
        let field = list.item().and_then(|item| item.field(name));
        match field.and_then(|f| f.default.as_ref()) {
            Some(FieldDefault::Value(value) | FieldDefault::Zero(value)) => {
                keys.push((name.to_string(), value.clone()));
            }
            None => {}
        }
    }
    if keys.is_empty() {
        return Err(format!(
            "associative list with keys has an element that omits all key fields {:?} (and doesn't have default values for any key fields)",
            list.list_keys
        ));
    }
    keys.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(Element::Key(keys))
}

/// Returns the paths of all leaves and items in an object.
pub(super) fn to_set(place: Place<'_>, value: &Value) -> Set {
    let mut set = Set::default();
    if let Value::Object(map) = value {
        add_fields(place, map, &mut set);
    }
    set
}

fn add_fields(place: Place<'_>, map: &Map, set: &mut Set) {
    for (name, value) in map {
        let child = place.child(name);
        let mut node = Node::default();
        node.member = add(child, value, &mut node.children)
            || value.is_null()
            || value.as_object().is_some_and(Map::is_empty)
            || !place.declares(name);
        insert(set, Element::Field(name.clone()), node);
    }
}

/// Adds the paths below the value; returns whether the value itself is a leaf.
fn add(place: Place<'_>, value: &Value, below: &mut Set) -> bool {
    match place.shape(value) {
        Shape::Leaf => true,
        Shape::Map(map) => {
            add_fields(place, map, below);
            false
        }
        Shape::List(list, items) => {
            add_items(place, list, items, below);
            false
        }
    }
}

/// Adds the items of a list. Duplicates have one owner together.
fn add_items(place: Place<'_>, list: &Schema, items: &[Value], set: &mut Set) {
    for same in by_identity(list, items).chunk_by(|a, b| a.0 == b.0) {
        deadline::check();
        let mut node = Node { member: true, children: Set::default() };
        if let [(_, item)] = same {
            add(place.item(), item, &mut node.children);
        }
        insert(set, same[0].0.clone(), node);
    }
}

/// Returns the items of a set or map list with their identities, sorted by identity; items with the same identity
/// keep their order. Items without an identity are omitted: they have no owner.
pub(super) fn by_identity<'v>(list: &Schema, items: &'v [Value]) -> Vec<(Element, &'v Value)> {
    let mut found: Vec<(Element, &Value)> =
        items.iter().filter_map(|item| Some((identify(list, item).ok()?, item))).collect();
    found.sort_by(|a, b| a.0.cmp(&b.0));
    found
}

fn insert(set: &mut Set, element: Element, node: Node) {
    if node.member || !node.children.is_empty() {
        set.0.insert(element, node);
    }
}

fn below<'a>(place: Place<'a>, element: &Element) -> Place<'a> {
    match element {
        Element::Field(name) => place.child(name),
        _ => place.item(),
    }
}

/// Returns the set with the declared properties on the paths to its members as additional members.
pub(super) fn with_named_fields(place: Place<'_>, set: &Set) -> Set {
    let mut out = Set::default();
    for (element, node) in &set.0 {
        let named = match element {
            Element::Field(name) => place.declares(name),
            _ => false,
        };
        let extended = Node {
            member: node.member || (named && !node.children.is_empty()),
            children: with_named_fields(below(place, element), &node.children),
        };
        out.0.insert(element.clone(), extended);
    }
    out
}

/// Adapts a set to the current schema: values that have become atomic are owned as a whole.
pub(super) fn reconcile(place: Place<'_>, set: &mut Set) {
    for (element, node) in set.0.iter_mut().filter(|(_, node)| !node.children.is_empty()) {
        match below(place, element) {
            here if here.is_atomic() => *node = Node { member: true, children: Set::default() },
            here => reconcile(here, &mut node.children),
        }
    }
}

/// Returns an empty object of a built-in kind as Go encodes it; for a custom resource, an empty object.
pub(super) fn blank(schema: &Schema) -> Value {
    let mut map = Map::new();
    if schema.builtin {
        for field in &schema.properties {
            let child = field.link.get();
            let collection = child.kind == Type::Array || child.additional.is_some();
            match &field.default {
                Some(FieldDefault::Zero(Value::Object(_))) => {
                    map.insert(field.name.to_string(), blank(child));
                }
                Some(FieldDefault::Zero(zero)) => {
                    map.insert(field.name.to_string(), zero.clone());
                }
                None if collection && !field.drop_empty => {
                    map.insert(field.name.to_string(), Value::Null);
                }
                _ => {}
            }
        }
    }
    Value::Object(map)
}
