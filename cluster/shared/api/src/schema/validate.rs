//! Validation of custom resources against their schema.
//!
//! Messages are those of kube-openapi's validator. On an update, unchanged values are not validated again
//! (ratcheting), except by transition rules.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use base::deadline;

use super::rule_evaluation::BUDGET;
use super::scalar::type_word;
use super::tree::{Bound, ListType, Schema, Type, ValueValidations};
use crate::field::{self, FieldError, FieldErrorKind};
use crate::json::{Map, Value, brief, json};

pub(super) fn validate(schema: &Schema, value: &Value, old: Option<&Value>) -> Vec<FieldError> {
    validate_from(schema, value, old, "")
}

/// Like [`validate`], for a new value at `path`.
pub(super) fn validate_at(schema: &Schema, value: &Value, path: &str) -> Vec<FieldError> {
    validate_from(schema, value, None, path)
}

fn validate_from(schema: &Schema, value: &Value, old: Option<&Value>, path: &str) -> Vec<FieldError> {
    let mut errors = Vec::new();
    check(schema, value, old, path, &mut errors);
    check_lists(schema, value, old, path, &mut errors);
    let blocked = errors.iter().any(|error| {
        matches!(
            error.kind,
            FieldErrorKind::Required
                | FieldErrorKind::TooLong
                | FieldErrorKind::TooMany
                | FieldErrorKind::TypeInvalid
        )
    });
    if !blocked {
        check_rules(schema, value, old, path, &mut RuleRun { errors: &mut errors, budget: BUDGET });
    } else if has_rules(schema, 0) {
        let detail = "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";
        field::add(&mut errors, FieldError::invalid("<nil>", "null", detail));
    }
    errors
}

fn join(path: &str, name: &str) -> String {
    match path.is_empty() {
        true => name.to_string(),
        false => format!("{path}.{name}"),
    }
}

/// Items of the old list by their keys. Only items of map lists can be correlated.
struct OldItems<'a> {
    keys: &'a [Arc<str>],
    items: HashMap<Vec<Option<&'a Value>>, &'a Value>,
}

impl<'a> OldItems<'a> {
    fn new(list: &'a Schema, old: Option<&'a Value>) -> Self {
        let old = old.and_then(Value::as_array).filter(|_| list.list == ListType::Map);
        let mut old_items = Self { keys: &list.list_keys, items: HashMap::new() };
        for item in old.into_iter().flatten() {
            old_items.items.entry(keys_of(old_items.keys, item)).or_insert(item);
        }
        old_items
    }

    /// Returns the old value of an item.
    fn of(&self, item: &Value) -> Option<&'a Value> {
        match self.items.is_empty() {
            true => None,
            false => self.items.get(&keys_of(self.keys, item)).copied(),
        }
    }
}

fn keys_of<'v>(keys: &[Arc<str>], item: &'v Value) -> Vec<Option<&'v Value>> {
    keys.iter().map(|key| item.get(&**key)).collect()
}

fn check(schema: &Schema, value: &Value, old: Option<&Value>, path: &str, errors: &mut Vec<FieldError>) {
    deadline::check();
    if schema.builtin || old == Some(value) || field::is_full(errors) {
        return;
    }
    let path = &*brief(path);
    if value.is_null() && schema.nullable {
        return;
    }
    if let Some(wanted) = mismatch(schema, value) {
        let found = type_word(value);
        let detail = format!("{path} in body must be of type {wanted}: {found:?}");
        field::add(errors, FieldError::type_invalid(path, found, detail));
        return;
    }
    if let Some(validations) = &schema.validations {
        check_value(validations, value, path, errors);
        check_alternatives(validations, value, path, errors);
    }
    match value {
        Value::Object(map) => {
            for name in schema.required.iter().filter(|n| !map.contains_key(&***n)) {
                field::add(errors, FieldError::required(join(path, name), ""));
            }
            for (name, value) in map {
                if let Some(child) = schema.child(name) {
                    let old = old.and_then(|old| old.get(name));
                    check(child, value, old, &join(path, name), errors);
                }
            }
        }
        Value::Array(items) => {
            if let Some(child) = schema.item() {
                let old_items = OldItems::new(schema, old);
                for (i, item) in items.iter().enumerate() {
                    let old = old_items.of(item);
                    check(child, item, old, &format!("{path}[{i}]"), errors);
                }
            }
        }
        _ => {}
    }
}

/// Returns the expected type if the value has another one.
fn mismatch(schema: &Schema, value: &Value) -> Option<&'static str> {
    let is_integer = |n: &serde_json::Number| !n.is_f64() || n.as_f64().is_some_and(|f| f.fract() == 0.0);
    let (wanted, fits) = match schema.kind {
        Type::Any => return None,
        Type::Object => ("object", value.is_object()),
        Type::Array => ("array", value.is_array()),
        Type::Boolean => ("boolean", value.is_boolean()),
        Type::Number => ("number", value.is_number()),
        Type::Int32 | Type::Int64 => ("integer", value.as_number().is_some_and(is_integer)),
        Type::IntOrString | Type::Quantity => {
            ("integer,string", value.is_string() || value.as_number().is_some_and(is_integer))
        }
        Type::String | Type::Bytes | Type::Time | Type::MicroTime => ("string", value.is_string()),
    };
    (!fits).then_some(wanted)
}

fn check_value(validations: &ValueValidations, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mut invalid = |detail: String| {
        let detail = format!("{path} in body {detail}");
        field::add(errors, FieldError::invalid(path, value.clone(), detail));
    };
    match value {
        Value::Number(number) => {
            let number = number.as_f64().unwrap_or_default();
            check_number(validations, number, &mut invalid);
        }
        Value::String(text) => {
            let length = text.chars().count() as u64;
            if validations.min_length.is_some_and(|min| length < min) {
                let min = validations.min_length.unwrap_or_default();
                invalid(format!("should be at least {min} chars long"));
            }
            if let Some(reason) = validations.pattern.as_ref().and_then(|pattern| pattern.mismatch(text)) {
                invalid(reason);
            }
            if let Some(max) = validations.max_length.filter(|max| length > *max) {
                field::add(errors, FieldError::too_long(path, max as usize));
            }
            if let Some(format) = validations.format.filter(|format| !format.accepts(text)) {
                let detail = format!("{path} in body must be of type {}: {text:?}", format.name());
                field::add(errors, FieldError::type_invalid(path, text.as_str(), detail));
            }
        }
        Value::Array(items) => {
            if let Some(min) = validations.min_items.filter(|min| (items.len() as u64) < *min) {
                let detail = format!("{path} in body should have at least {min} items");
                field::add(errors, FieldError::invalid(path, items.len(), detail));
            }
            if let Some(max) = validations.max_items.filter(|max| items.len() as u64 > *max) {
                field::add(errors, FieldError::too_many(path, items.len(), max as usize));
            }
        }
        Value::Object(map) => {
            if let Some(min) = validations.min_properties.filter(|min| (map.len() as u64) < *min) {
                let detail = format!("{path} in body should have at least {min} properties");
                field::add(errors, FieldError::invalid(path, map.len(), detail));
            }
            if let Some(max) = validations.max_properties.filter(|max| map.len() as u64 > *max) {
                field::add(errors, FieldError::too_many(path, map.len(), max as usize));
            }
        }
        _ => {}
    }
    if !validations.values.is_empty() && !validations.values.iter().any(|v| same(v, value)) {
        let known = validations.values.iter().map(|known| match known {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        });
        field::add(errors, FieldError::not_supported(path, value.clone(), known));
    }
}

fn same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => a.as_f64() == b.as_f64(),
        _ => a == b,
    }
}

fn check_number(validations: &ValueValidations, number: f64, invalid: &mut impl FnMut(String)) {
    if let Some(Bound { at, exclusive }) = validations.minimum {
        match exclusive {
            true if number <= at => invalid(format!("should be greater than {at}")),
            false if number < at => invalid(format!("should be greater than or equal to {at}")),
            _ => {}
        }
    }
    if let Some(Bound { at, exclusive }) = validations.maximum {
        match exclusive {
            true if number >= at => invalid(format!("should be less than {at}")),
            false if number > at => invalid(format!("should be less than or equal to {at}")),
            _ => {}
        }
    }
    if let Some(factor) = validations.multiple_of {
        let times = number / factor;
        if (times - times.round()).abs() > 1e-9 {
            invalid(format!("should be a multiple of {factor}"));
        }
    }
}

fn check_alternatives(
    validations: &ValueValidations,
    value: &Value,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let problems = |schema: &Schema| {
        let mut found = Vec::new();
        check(schema, value, None, path, &mut found);
        found
    };
    let mut composite = |detail: String| field::add(errors, FieldError::invalid(path, "", detail));
    let valid = |list: &[Schema]| list.iter().filter(|s| problems(s).is_empty()).count();
    if !validations.any_of.is_empty() && valid(&validations.any_of) == 0 {
        composite(format!("{path:?} must validate at least one schema (anyOf)"));
        // Report the errors of the alternative with the fewest.
        let nearest = validations.any_of.iter().map(problems).min_by_key(Vec::len);
        field::extend(errors, nearest.into_iter().flatten());
    }
    let mut composite = |detail: String| field::add(errors, FieldError::invalid(path, "", detail));
    if !validations.one_of.is_empty() {
        match valid(&validations.one_of) {
            1 => {}
            0 => {
                composite(format!(
                    "{path:?} must validate one and only one schema (oneOf). Found none valid"
                ));
                let nearest = validations.one_of.iter().map(problems).min_by_key(Vec::len);
                field::extend(errors, nearest.into_iter().flatten());
            }
            count => composite(format!(
                "{path:?} must validate one and only one schema (oneOf). Found {count} valid alternatives"
            )),
        }
    }
    let all: Vec<FieldError> = validations.all_of.iter().flat_map(problems).collect();
    if !all.is_empty() {
        field::extend(errors, all);
        let detail = format!("{path:?} must validate all the schemas (allOf)");
        field::add(errors, FieldError::invalid(path, "", detail));
    }
    if let Some(not) = &validations.not
        && problems(not).is_empty()
    {
        let detail = format!("{path:?} must not validate the schema (not)");
        field::add(errors, FieldError::invalid(path, "", detail));
    }
}

/// Checks that items of sets and map lists are unique.
fn check_lists(
    schema: &Schema,
    value: &Value,
    old: Option<&Value>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    deadline::check();
    if schema.builtin || old == Some(value) || field::is_full(errors) {
        return;
    }
    let path = &*brief(path);
    match value {
        Value::Object(map) => {
            for (name, value) in map {
                if let Some(child) = schema.child(name) {
                    let old = old.and_then(|old| old.get(name));
                    check_lists(child, value, old, &join(path, name), errors);
                }
            }
        }
        Value::Array(items) => {
            let old_items = OldItems::new(schema, old);
            let mut seen = HashSet::new();
            for (i, item) in items.iter().enumerate() {
                let path = format!("{path}[{i}]");
                if let Some(again) = identity(schema, item).and_then(|identity| seen.replace(identity)) {
                    field::add(errors, FieldError::duplicate(&path, again));
                }
                if let Some(child) = schema.item() {
                    let old = old_items.of(item);
                    check_lists(child, item, old, &path, errors);
                }
            }
        }
        _ => {}
    }
}

fn identity(list: &Schema, item: &Value) -> Option<Value> {
    match (list.list, item) {
        (ListType::Atomic, _) => None,
        (ListType::Set, item) => Some(item.clone()),
        (ListType::Map, Value::Object(map)) => {
            let keys = list.list_keys.iter().filter_map(|key| {
                let value = map.get(&**key)?;
                Some((key.to_string(), value.clone()))
            });
            Some(Value::Object(keys.collect::<Map>()))
        }
        (ListType::Map, _) => Some(json!({})),
    }
}

/// State of evaluating an object's CEL rules.
struct RuleRun<'e> {
    errors: &'e mut Vec<FieldError>,
    /// Remaining cost budget; if 0, no further rules are evaluated.
    budget: u64,
}

/// Evaluates CEL rules, outermost first.
fn check_rules(schema: &Schema, value: &Value, old: Option<&Value>, path: &str, run: &mut RuleRun<'_>) {
    deadline::check();
    if schema.builtin || value.is_null() {
        return;
    }
    let path = &*brief(path);
    if let Some(validations) = &schema.validations {
        let old_given = old.filter(|old| !old.is_null());
        for rule in &validations.rules {
            if run.budget == 0 || (!rule.is_transition && old == Some(value)) {
                continue;
            }
            let error = rule.check(schema, value, old_given, path, &mut run.budget);
            field::extend(run.errors, error);
        }
        for part in &validations.all_of {
            check_rules(part, value, old, path, run);
        }
    }
    match value {
        Value::Object(map) => {
            for (name, value) in map {
                if let Some(child) = schema.child(name) {
                    let old = old.and_then(|old| old.get(name));
                    let is_map = schema.additional.is_some();
                    let path = if is_map { format!("{path}[{name}]") } else { join(path, name) };
                    check_rules(child, value, old, &path, run);
                }
            }
        }
        Value::Array(items) => {
            if let Some(child) = schema.item() {
                let old_items = OldItems::new(schema, old);
                for (i, item) in items.iter().enumerate() {
                    let old = old_items.of(item);
                    check_rules(child, item, old, &format!("{path}[{i}]"), run);
                }
            }
        }
        _ => {}
    }
}

/// Schemas of custom resources are trees; the depth limit is only a safeguard.
fn has_rules(schema: &Schema, depth: usize) -> bool {
    if schema.builtin || depth > 64 {
        return false;
    }
    let here = schema.validations.as_ref().is_some_and(|validations| !validations.rules.is_empty());
    let fields = schema.properties.iter().map(|field| field.link.get());
    let others = schema.additional.iter().chain(&schema.items).map(|l| l.get());
    here || fields.chain(others).any(|child| has_rules(child, depth + 1))
}
