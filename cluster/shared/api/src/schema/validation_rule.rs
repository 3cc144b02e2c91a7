//! `x-kubernetes-validations`: compiled validation rules.

use crate::cel::Program;
use crate::field::{FieldError, FieldErrorKind};
use crate::json::Value;

/// A compiled rule.
#[derive(Debug)]
pub struct ValidationRule {
    pub source: String,
    pub program: Program,
    pub message: Option<String>,
    pub message_expression: Option<Program>,
    pub reason: Option<FieldErrorKind>,
    /// `.spec.size`, appended to the value's path in errors.
    pub field_path: String,
    /// A transition rule, which uses `oldSelf`. Other rules are skipped for unchanged values.
    pub is_transition: bool,
    /// `oldSelf` is an optional value (`optionalOldSelf`).
    pub old_is_optional: bool,
}

impl ValidationRule {
    /// Compiles an item of `x-kubernetes-validations`. The error's path is relative to it.
    pub fn compile(rule: &Value) -> Result<Self, FieldError> {
        let text = |name: &str| rule.get(name).and_then(Value::as_str);
        let source = text("rule").unwrap_or_default().to_string();
        if source.trim().is_empty() {
            return Err(FieldError::required("rule", "rule is not specified"));
        }
        let compile = |field: &str, source: &str| {
            Program::compile(source)
                .map_err(|e| FieldError::invalid(field, source, format!("compilation failed: {e}")))
        };
        let program = compile("rule", &source)?;
        let message_expression = match text("messageExpression") {
            Some(source) => Some(compile("messageExpression", source)?),
            None => None,
        };
        let reason = match text("reason") {
            None => None,
            Some("FieldValueInvalid") => Some(FieldErrorKind::Invalid),
            Some("FieldValueForbidden") => Some(FieldErrorKind::Forbidden),
            Some("FieldValueRequired") => Some(FieldErrorKind::Required),
            Some("FieldValueDuplicate") => Some(FieldErrorKind::Duplicate),
            Some(other) => {
                let known =
                    ["FieldValueInvalid", "FieldValueForbidden", "FieldValueRequired", "FieldValueDuplicate"];
                return Err(FieldError::not_supported("reason", other, known));
            }
        };
        Ok(Self {
            is_transition: program.uses("oldSelf"),
            program,
            message: text("message").map(|m| m.trim().to_string()),
            message_expression,
            reason,
            field_path: field_path(text("fieldPath").unwrap_or_default()),
            old_is_optional: rule.get("optionalOldSelf") == Some(&Value::Bool(true)),
            source,
        })
    }

    /// Returns the text that identifies the rule in errors: its message or expression.
    pub fn name(&self) -> &str {
        match &self.message {
            Some(message) if !message.is_empty() => message,
            _ => &self.source,
        }
    }
}

/// Converts `.a['b c'].d` to `.a[b c].d`.
fn field_path(text: &str) -> String {
    text.replace("['", "[").replace("']", "]")
}
