//! Evaluation of validation rules for a value.
//!
//! A rule uses its value as `self` and, on updates, the old value as `oldSelf`. All rules of an object share the cost
//! budget [`BUDGET`].

use std::collections::HashMap;
use std::sync::Arc;

use base::panics;
use kube_cel::cel::objects::{Key, Map as CelMap, OptionalValue};

use super::formats::{self, Format};
use super::scalar::type_word;
use super::tree::{ListType, Schema, Type};
use super::validation_rule::ValidationRule;
use crate::cel::{
    Activation, Check, Decision, EvalError, ItemKey, Outcome, Program, UnorderedLists, Val, call_with_text,
    evaluate, field_key,
};
use crate::field::{FieldError, FieldErrorKind};
use crate::formats::byte_string;
use crate::json::Value;

/// Cost budget of all rules of an object (Kubernetes' `RuntimeCELCostBudget`).
pub(super) const BUDGET: u64 = 10_000_000;

/// The variables of a rule.
struct Variables {
    value: Val,
    old: Option<Val>,
    unordered: UnorderedLists,
}

impl Activation for Variables {
    fn json(&self, _name: &str) -> Option<&Value> {
        None
    }

    fn value(&self, name: &str) -> Option<Val> {
        match name {
            "self" => Some(self.value.clone()),
            "oldSelf" => self.old.clone(),
            _ => None,
        }
    }

    fn composed(&self, _name: &str) -> Option<Result<Val, EvalError>> {
        None
    }

    fn decide(&self, _check: &Check) -> Option<Decision> {
        None
    }

    fn unordered_lists(&self) -> UnorderedLists {
        self.unordered.clone()
    }
}

impl ValidationRule {
    /// Evaluates the rule and returns its validation error. Subtracts the cost from the budget; if that is not
    /// sufficient, the budget becomes 0.
    pub fn check(
        &self,
        schema: &Schema,
        value: &Value,
        old: Option<&Value>,
        path: &str,
        budget: &mut u64,
    ) -> Option<FieldError> {
        if self.is_transition && old.is_none() && !self.old_is_optional {
            return None;
        }
        let shown = match value {
            Value::Object(_) | Value::Array(_) => Value::Null,
            scalar => scalar.clone(),
        };
        let variables = self.variables(schema, value, old);
        let failed = |detail: String| Some(FieldError::invalid(path, Value::from(type_word(value)), detail));
        match run(&self.program, &variables, budget) {
            Ok(Val::Bool(true)) => None,
            Ok(Val::Bool(false)) => Some(self.error(&variables, shown, path, budget)),
            Ok(_) => failed(format!("cel expression must evaluate to a bool: {}", self.source)),
            Err(RunError::BudgetExhausted) => failed(
                "validation failed due to running out of cost budget, no further validation rules will be run"
                    .to_owned(),
            ),
            Err(RunError::CallLimit(text)) => failed(format!(
                "'{text}': no further validation rules will be run due to call cost exceeds limit for rule: {}",
                self.name()
            )),
            Err(RunError::Failed(text)) if text.starts_with("no such overload") => failed(format!(
                "'{text}': call arguments did not match a supported operator, function or macro signature for rule: {}",
                self.name()
            )),
            Err(RunError::Failed(text)) => failed(format!("{text} evaluating rule: {}", self.name())),
        }
    }

    fn variables(&self, schema: &Schema, value: &Value, old: Option<&Value>) -> Variables {
        let mut unordered = UnorderedLists::default();
        let old = old.map(|old| to_cel(schema, old, &mut unordered));
        let old = match self.old_is_optional {
            true => {
                let optional = old.map_or_else(OptionalValue::none, OptionalValue::of);
                Some(Val::Opaque(Arc::new(optional)))
            }
            false => old,
        };
        Variables { value: to_cel(schema, value, &mut unordered), old, unordered }
    }

    fn error(&self, variables: &Variables, shown: Value, path: &str, budget: &mut u64) -> FieldError {
        let message = self.message_expression.as_ref().and_then(|program| {
            match run(program, variables, budget) {
                Ok(Val::String(text)) => {
                    let text = text.trim().to_string();
                    (!text.is_empty() && !text.contains('\n')).then_some(text)
                }
                // If the message expression fails, the fixed message is used.
                _ => None,
            }
        });
        let detail = message.unwrap_or_else(|| match &self.message {
            Some(message) if !message.is_empty() => message.clone(),
            _ => format!("failed rule: {}", self.source.trim()),
        });
        let path = format!("{path}{}", self.field_path);
        let path = path.strip_prefix('.').unwrap_or(&path);
        let kind = self.reason.unwrap_or(FieldErrorKind::Invalid);
        FieldError::new(kind, path, shown, detail)
    }
}

/// Error of an expression.
enum RunError {
    Failed(String),
    /// The expression exceeds its own cost limit.
    CallLimit(String),
    /// The budget of the object is not sufficient.
    BudgetExhausted,
}

/// Evaluates an expression and subtracts its cost from the budget. Sets the budget to 0 if it is not sufficient, or if
/// the expression exceeds its own limit: no further rule is evaluated.
fn run(program: &Program, variables: &Variables, budget: &mut u64) -> Result<Val, RunError> {
    // The libraries may panic on unusual arguments: this counts as an error.
    let outcome = panics::catch(|| evaluate(program, variables));
    let Ok(Outcome { result, cost }) = outcome else {
        return Err(RunError::Failed("internal error".to_owned()));
    };
    let Some(left) = budget.checked_sub(cost) else {
        *budget = 0;
        return Err(RunError::BudgetExhausted);
    };
    *budget = left;
    result.map_err(|error| match error {
        EvalError::CostLimitExceeded => {
            *budget = 0;
            RunError::CallLimit(error.text())
        }
        error => RunError::Failed(error.text()),
    })
}

/// Converts a value with its schema, and records its unordered lists.
fn to_cel(schema: &Schema, value: &Value, unordered: &mut UnorderedLists) -> Val {
    match value {
        Value::Null => Val::Null,
        Value::Bool(b) => Val::Bool(*b),
        Value::Number(number) => match (schema.kind, number.as_i64()) {
            (Type::Number, _) | (_, None) => Val::Float(number.as_f64().unwrap_or(f64::NAN)),
            (_, Some(integer)) => Val::Int(integer),
        },
        Value::String(text) => string_to_cel(schema, text),
        Value::Array(items) => {
            let item = schema.item().cloned().unwrap_or_default();
            let items = items.iter().map(|value| to_cel(&item, value, unordered));
            let list: Arc<Vec<Val>> = Arc::new(items.collect());
            let key = match schema.list {
                ListType::Atomic => None,
                ListType::Set => Some(ItemKey::Value),
                ListType::Map => {
                    Some(ItemKey::Fields(schema.list_keys.iter().map(|name| field_key(name)).collect()))
                }
            };
            if let Some(key) = key {
                unordered.insert(list.clone(), key);
            }
            Val::List(list)
        }
        Value::Object(map) => {
            let untyped = Arc::new(Schema::default());
            let is_map = schema.additional.is_some();
            // A null field of an object counts as absent; a null value of a map does not.
            let entries = map.iter().filter(|(_, value)| is_map || !value.is_null()).map(|(name, value)| {
                let child = schema.child(name).unwrap_or(&untyped);
                let name = if is_map { name.clone() } else { field_key(name) };
                (Key::from(name), to_cel(child, value, unordered))
            });
            let entries: HashMap<Key, Val> = entries.collect();
            Val::Map(CelMap { map: Arc::new(entries) })
        }
    }
}

fn string_to_cel(schema: &Schema, text: &str) -> Val {
    let plain = || Val::String(Arc::new(text.to_string()));
    let format = schema.validations.as_ref().and_then(|validations| validations.format);
    match format {
        Some(Format::DateTime) => call_with_text("timestamp", text),
        Some(Format::Date) => call_with_text("timestamp", &format!("{text}T00:00:00Z")),
        Some(Format::Duration) => formats::duration(text)
            .and_then(|nanoseconds| call_with_text("duration", &format!("{nanoseconds}ns"))),
        Some(Format::Byte) => byte_string::decode(text).ok().map(|bytes| Val::Bytes(Arc::new(bytes))),
        _ => None,
    }
    .unwrap_or_else(plain)
}
