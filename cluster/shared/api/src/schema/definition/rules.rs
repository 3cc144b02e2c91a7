//! Validation of a definition's CEL rules: syntax, types and estimated cost.

use super::super::structural::{child, truth};
use super::super::validation_rule::ValidationRule;
use super::declaration::Declaration;
use super::{Checker, Node, Place, find_field};
use crate::cel::{self, Program, Scope, Type};
use crate::field::{self, FieldError};
use crate::json::Value;

/// Cost limits of one rule and of all rules in a definition (Kubernetes' published limits).
const RULE_COST: u64 = 10_000_000;
const TOTAL_COST: u64 = 100_000_000;

/// An expression of a rule, with its requirements and their names in errors.
struct Expression<'a> {
    program: &'a Program,
    path: String,
    kind: Type,
    wrong_kind: &'static str,
    /// Maximum number of evaluations per object.
    times: u64,
    cost: &'static str,
}

/// Formats by how much a cost exceeds its limit.
fn excess(name: &str, cost: u64, limit: u64) -> String {
    let times = cost as f64 / limit as f64;
    let factor = if times > 100.0 {
        "more than 100x".to_owned()
    } else if times < 1.5 {
        format!("{times:.6}x")
    } else {
        format!("{times:.1}x")
    };
    format!(
        "{name} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)"
    )
}

pub(super) fn total_cost(mut costs: Vec<(String, u64)>, path: &str) -> Vec<FieldError> {
    let total = costs.iter().fold(0_u64, |sum, (_, cost)| sum.saturating_add(*cost));
    if total <= TOTAL_COST {
        return Vec::new();
    }
    costs.retain(|(_, cost)| *cost >= TOTAL_COST / 100);
    costs.sort_by_key(|(_, cost)| std::cmp::Reverse(*cost));
    let detail = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
    let mut errors: Vec<FieldError> =
        costs.into_iter().take(4).map(|(at, _)| FieldError::forbidden(at, detail)).collect();
    let name = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
    errors.push(FieldError::forbidden(path, excess(name, total, TOTAL_COST)));
    errors
}

impl Checker {
    pub(super) fn validations(&mut self, node: &Node, path: &str, place: &Place) {
        let list = node.get("x-kubernetes-validations").and_then(Value::as_array);
        for (i, rule) in list.into_iter().flatten().enumerate() {
            let at = format!("{}[{i}]", child(path, "x-kubernetes-validations"));
            let before = field::count(&self.errors);
            self.rule_texts(node, rule, &at);
            if field::count(&self.errors) > before {
                continue;
            }
            self.rule(node, rule, &at, place);
        }
    }

    /// Compiles a rule. Errors of its `messageExpression` are only reported if its condition is valid.
    fn rule(&mut self, node: &Node, rule: &Value, at: &str, place: &Place) {
        let below = |error: FieldError| FieldError { path: child(at, &error.path), ..error };
        let (compiled, message_error) = match ValidationRule::compile(rule) {
            Err(error) if error.path == "messageExpression" => {
                let mut condition = rule.clone();
                crate::json::remove(&mut condition, "messageExpression");
                (ValidationRule::compile(&condition), Some(below(error)))
            }
            compiled => (compiled, None),
        };
        let compiled = compiled.map_err(|error| field::add(&mut self.rules, below(error))).ok();
        let valid = compiled.filter(|compiled| self.expressions(node, compiled, at, place));
        field::extend(&mut self.rules, message_error.filter(|_| valid.is_some()));
        self.old_self(rule, valid.as_ref(), at, place);
    }

    /// Checks types and costs of a rule's expressions. Returns whether its condition has valid types.
    fn expressions(&mut self, node: &Node, rule: &ValidationRule, at: &str, place: &Place) -> bool {
        if place.nested {
            return true;
        }
        let is_root = place.root || truth(node, "x-kubernetes-embedded-resource");
        let Some(subject) = Declaration::of_node(node, is_root) else { return true };
        let times = place.cardinality.unwrap_or_else(|| subject.max_occurrences());
        let old = if rule.old_is_optional { subject.optional() } else { subject.clone() };
        let variables = [("self", subject), ("oldSelf", old)];
        let condition = Expression {
            program: &rule.program,
            path: child(at, "rule"),
            kind: Type::Bool,
            wrong_kind: "cel expression must evaluate to a bool",
            times,
            cost: "estimated rule cost",
        };
        let message = rule.message_expression.as_ref().map(|program| Expression {
            program,
            path: child(at, "messageExpression"),
            kind: Type::String,
            wrong_kind: "messageExpression must evaluate to a string",
            times: 1,
            cost: "estimated messageExpression cost",
        });
        let is_valid = self.expression(condition, rule, &variables);
        if let Some(message) = message.filter(|_| is_valid) {
            self.expression(message, rule, &variables);
        }
        is_valid
    }

    fn expression(
        &mut self,
        e: Expression<'_>,
        rule: &ValidationRule,
        variables: &[(&str, Declaration)],
    ) -> bool {
        let types = variables.iter().map(|(name, of)| ((*name).to_owned(), of.kind.clone())).collect();
        let sizes = variables.iter().map(|(name, of)| ((*name).to_owned(), of.size.clone())).collect();
        let types = cel::check_nodes(e.program, &Scope { variables: types, constructs: false });
        let checked = types.and_then(|types| {
            let cost = cel::cost::estimate(e.program, &types, sizes)?;
            Ok((types.result(e.program).is(&e.kind), cost.saturating_mul(e.times)))
        });
        let invalid = |detail: String| FieldError::invalid(e.path.as_str(), rule.source.as_str(), detail);
        let is_valid = matches!(checked, Ok((true, _)));
        match checked {
            Err(problem) => field::add(&mut self.rules, invalid(format!("compilation failed: {problem}"))),
            Ok((false, _)) => field::add(&mut self.rules, invalid(e.wrong_kind.to_owned())),
            Ok((true, cost)) => {
                if cost > RULE_COST {
                    let detail = excess(e.cost, cost, RULE_COST);
                    field::add(&mut self.rules, FieldError::forbidden(e.path.as_str(), detail));
                }
                self.costs.push((e.path, cost));
            }
        }
        is_valid
    }

    fn rule_texts(&mut self, node: &Node, rule: &Value, at: &str) {
        let text = |name: &str| rule.get(name).and_then(Value::as_str).unwrap_or_default();
        let broken = |text: &str| text.contains(['\n', '\r']);
        let source = text("rule").trim();
        let message = text("message").trim();
        if source.is_empty() {
            field::add(&mut self.errors, FieldError::required(child(at, "rule"), "rule is not specified"));
        } else if !text("message").is_empty() && message.is_empty() {
            let detail = "must be non-empty if specified";
            field::add(&mut self.errors, FieldError::invalid(child(at, "message"), text("message"), detail));
        } else if broken(message) {
            let detail = "must not contain line breaks";
            field::add(&mut self.errors, FieldError::invalid(child(at, "message"), text("message"), detail));
        } else if broken(source) && message.is_empty() {
            let detail = "message must be specified if rule contains line breaks";
            field::add(&mut self.errors, FieldError::required(child(at, "message"), detail));
        }
        if !text("messageExpression").is_empty() && text("messageExpression").trim().is_empty() {
            let detail = "messageExpression must be non-empty if specified";
            field::add(&mut self.errors, FieldError::required(child(at, "messageExpression"), detail));
        }
        const REASONS: [&str; 4] =
            ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];
        if let Some(reason) = rule.get("reason").and_then(Value::as_str).filter(|r| !REASONS.contains(r)) {
            field::add(&mut self.errors, FieldError::not_supported(child(at, "reason"), reason, REASONS));
        }
        let field = text("fieldPath");
        if field.is_empty() {
            return;
        }
        let at = child(at, "fieldPath");
        if field.trim().is_empty() {
            field::add(
                &mut self.errors,
                FieldError::invalid(at.clone(), field, "must be non-empty if specified"),
            );
        }
        if broken(field) {
            field::add(
                &mut self.errors,
                FieldError::invalid(at.clone(), field, "must not contain line breaks"),
            );
        }
        if find_field(node, field, true).is_err() {
            field::add(&mut self.errors, FieldError::invalid(at, field, "must be a valid path"));
        }
    }

    fn old_self(&mut self, rule: &Value, compiled: Option<&ValidationRule>, at: &str, place: &Place) {
        if let Some(compiled) = compiled.filter(|compiled| compiled.is_transition) {
            if let Some(above) = &place.uncorrelatable {
                let detail = format!(
                    "oldSelf cannot be used on the uncorrelatable portion of the schema within {above}"
                );
                let source = compiled.source.as_str();
                field::add(&mut self.rules, FieldError::invalid(child(at, "rule"), source, detail));
            }
        } else if let Some(given) = rule.get("optionalOldSelf").filter(|g| !g.is_null()) {
            let detail = "may not be set if oldSelf is not used in rule";
            field::add(
                &mut self.rules,
                FieldError::invalid(child(at, "optionalOldSelf"), given.clone(), detail),
            );
        }
    }
}
