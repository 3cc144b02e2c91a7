//! Applies the list to API objects, and to the JSON that programs print.

use std::hash::BuildHasher;
use std::sync::Arc;

use api::json::{Map, Value, text};
use api::schema::{Schema, Type};

use crate::list::{self, Form, Source, is_name};
use crate::{Filter, HIDDEN};

/// Gets the form and the text of a listed value or a shown key, and returns its replacement.
type Visit<'v> = dyn FnMut(Form, &str) -> String + 'v;

impl Filter {
    /// Notes the names in the listed fields of an object, so that texts may show them.
    pub fn learn(&mut self, object: &Value) {
        let mut note = |form, value: &str| {
            if form == Form::Name && is_name(value) || form == Form::Image && list::is_image(value) {
                self.insert_name(value);
            }
            String::new()
        };
        walk_object(object, &mut note);
    }

    /// Returns the shareable version of an object with `apiVersion` and `kind`. Of a custom resource, it has only the metadata.
    pub fn object(&self, object: &Value) -> Value {
        walk_object(object, &mut |form, value| self.value(form, value))
    }

    /// Returns the shareable version of JSON whose keys a program has chosen. Its numbers must be listed, too.
    pub fn document(&self, document: &Value) -> Value {
        self.member("", document)
    }

    fn member(&self, key: &str, value: &Value) -> Value {
        let form = list::form(Source::Program, "", key);
        match (value, form) {
            (Value::Null | Value::Bool(_), _) | (Value::Number(_), Some(Form::Name)) => value.clone(),
            (Value::Array(items), _) => items.iter().map(|item| self.member(key, item)).collect(),
            (Value::Object(members), _) => {
                let named = members.iter().filter(|(key, _)| is_name(key));
                named.map(|(key, value)| (key.as_str(), self.member(key, value))).collect()
            }
            (Value::String(value), Some(form)) => self.value(form, value).into(),
            _ => HIDDEN.into(),
        }
    }

    pub(crate) fn value(&self, form: Form, value: &str) -> String {
        match form {
            _ if value.is_empty() => String::new(),
            Form::Name => crate::name(value).to_owned(),
            Form::Image => crate::image(value).to_owned(),
            Form::Term if self.literals.contains(value) => value.to_owned(),
            Form::Label if self.names.contains(value) => value.to_owned(),
            Form::Label => format!("[hidden {:06x}]", self.hasher.hash_one(value) >> 40),
            Form::Text => self.text(value),
            Form::Term | Form::Key => HIDDEN.to_owned(),
        }
    }
}

fn walk_object(object: &Value, visit: &mut Visit<'_>) -> Value {
    let api_version = text(object, "apiVersion");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    // No listed field of a Binding is outside of the metadata.
    let schema = api::schema::builtin(group, version, text(object, "kind"))
        .or_else(|| api::schema::builtin("", "v1", "Binding"))
        .expect("Binding is built in");
    walk(object, &schema, ["", ""], visit)
}

/// `place` has the keys of the value's parent and of the value. Items of a list have the place of the list.
fn walk(value: &Value, schema: &Arc<Schema>, place: [&str; 2], visit: &mut Visit<'_>) -> Value {
    match (value, schema.kind, schema.item()) {
        (Value::Null, ..) => Value::Null,
        (Value::Array(items), _, Some(item)) => {
            items.iter().map(|value| walk(value, item, place, visit)).collect()
        }
        (Value::Object(members), Type::Object, _) => walk_members(members, schema, place[1], visit),
        (Value::Bool(_), Type::Boolean, _)
        | (
            Value::Number(_),
            Type::Int32 | Type::Int64 | Type::Number | Type::IntOrString | Type::Quantity,
            _,
        ) => value.clone(),
        (Value::String(value), Type::Quantity | Type::Time | Type::MicroTime, _) => {
            visit(Form::Name, value).into()
        }
        (Value::String(value), ..) => match list::form(Source::Object, place[0], place[1]) {
            Some(form) => visit(form, value).into(),
            None => HIDDEN.into(),
        },
        _ => HIDDEN.into(),
    }
}

fn walk_members(members: &Map, schema: &Schema, key: &str, visit: &mut Visit<'_>) -> Value {
    if !schema.properties.is_empty() {
        let field = |(name, value): (&String, &Value)| {
            Some((name.clone(), walk(value, schema.field(name)?.link.get(), [key, name], visit)))
        };
        return members.iter().filter_map(field).collect();
    }
    let values = schema.additional.as_ref().map(|link| link.get());
    match values {
        Some(values) if values.kind == Type::Quantity || list::form(Source::Object, key, "*").is_some() => {
            let entry = |(name, value): (&String, &Value)| {
                (visit(Form::Name, name), walk(value, values, [key, "*"], visit))
            };
            members.iter().map(entry).collect()
        }
        _ if members.is_empty() => Value::Object(Map::default()),
        _ => HIDDEN.into(),
    }
}
