//! Maps verified claims to a user.

use std::collections::BTreeMap;

use api::cel::Expression;
use api::json::{Map, Value, json};
use api::well_known::CREDENTIAL_ID_EXTRA;

use super::compile::{AttributeSource, CompiledClaims, Rule};
use api::User;

impl CompiledClaims {
    /// Returns the user; the error gives the missing claim or the failed validation rule.
    pub(super) fn user(&self, claims: &Map) -> Result<User, String> {
        let claims_value = Value::Object(claims.clone());
        let name = self.name(claims, &claims_value)?;
        let groups = match &self.groups {
            None => Vec::new(),
            Some(AttributeSource::Claim { claim, prefix }) => match claims.get(claim) {
                None => Vec::new(),
                Some(value) => {
                    let groups = strings(value).ok_or_else(|| {
                        format!("parse groups claim {claim:?}: it is neither a string nor a list of strings")
                    })?;
                    groups.into_iter().map(|group| format!("{prefix}{group}")).collect()
                }
            },
            Some(AttributeSource::Expression(e)) => evaluate_strings(e, &claims_value)
                .map_err(|why| format!("error evaluating group claim expression: {why}"))?,
        };
        let uid = match &self.uid {
            None => String::new(),
            Some(AttributeSource::Claim { claim, .. }) => {
                string_claim(claims, claim).map_err(|why| format!("parse uid claim {claim:?}: {why}"))?
            }
            Some(AttributeSource::Expression(e)) => evaluate_string(e, &claims_value)
                .map_err(|why| format!("error evaluating uid claim expression: {why}"))?,
        };
        let user = User { name, uid, groups, extra: self.extras(claims, &claims_value)?, controller: None };
        self.check(claims, &claims_value, &user)?;
        Ok(user)
    }

    fn name(&self, claims: &Map, claims_value: &Value) -> Result<String, String> {
        let (name, prefix) = match &self.username {
            AttributeSource::Expression(e) => {
                let name = evaluate_string(e, claims_value)
                    .map_err(|why| format!("error evaluating username claim expression: {why}"))?;
                (name, "")
            }
            AttributeSource::Claim { claim, prefix } => {
                let name = string_claim(claims, claim)
                    .map_err(|why| format!("parse username claims {claim:?}: {why}"))?;
                let unverified = claim == "email"
                    && claims.get("email_verified").is_some_and(|verified| *verified != Value::Bool(true));
                if unverified {
                    return Err("email not verified".to_owned());
                }
                (name, prefix.as_str())
            }
        };
        match name.is_empty() {
            true => Err("empty username is not allowed".to_owned()),
            false => Ok(format!("{prefix}{name}")),
        }
    }

    fn extras(&self, claims: &Map, claims_value: &Value) -> Result<BTreeMap<String, Vec<String>>, String> {
        let mut extra = BTreeMap::new();
        if let Some(id) = claims.get("jti").and_then(Value::as_str).filter(|id| !id.is_empty()) {
            extra.insert(CREDENTIAL_ID_EXTRA.to_owned(), vec![format!("JTI={id}")]);
        }
        for (key, expression) in &self.extra {
            let values = evaluate_strings(expression, claims_value).map_err(|why| {
                format!("error evaluating extra claim expression: {}: {why}", expression.source())
            })?;
            if !values.is_empty() {
                extra.insert(key.clone(), values);
            }
        }
        Ok(extra)
    }

    fn check(&self, claims: &Map, claims_value: &Value, user: &User) -> Result<(), String> {
        for (claim, value) in &self.required {
            if !claims.contains_key(claim) {
                return Err(format!("required claim {claim} not present in ID token"));
            }
            let found = string_claim(claims, claim).map_err(|why| format!("parse claim {claim}: {why}"))?;
            if found != *value {
                return Err(format!(
                    "required claim {claim} value does not match. Got = {found}, want = {value}"
                ));
            }
        }
        for rule in &self.claim_rules {
            rule.check(claims_value)
                .map_err(|why| format!("error evaluating claim validation expression: {why}"))?;
        }
        if self.user_rules.is_empty() {
            return Ok(());
        }
        let shown =
            json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        for rule in &self.user_rules {
            rule.check(&shown).map_err(|why| format!("error evaluating user info validation rule: {why}"))?;
        }
        Ok(())
    }
}

impl Rule {
    fn check(&self, value: &Value) -> Result<(), String> {
        match self.expression.evaluate(value)? {
            Value::Bool(true) => Ok(()),
            Value::Bool(false) => {
                let source = self.expression.source();
                Err(format!("validation expression '{source}' failed: {}", self.message))
            }
            _ => Err("validation expression must return a boolean".to_owned()),
        }
    }
}

fn string_claim(claims: &Map, claim: &str) -> Result<String, &'static str> {
    let value = claims.get(claim).ok_or("claim not present")?;
    value.as_str().map(str::to_owned).ok_or("not a string")
}

/// Returns the strings of a string or of a list of strings.
fn strings(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::String(text) => Some(vec![text.clone()]),
        Value::Array(items) => items.iter().map(|item| item.as_str().map(str::to_owned)).collect(),
        _ => None,
    }
}

fn evaluate_string(expression: &Expression, claims: &Value) -> Result<String, String> {
    match expression.evaluate(claims)? {
        Value::String(text) => Ok(text),
        _ => Err("expression must return a string".to_owned()),
    }
}

/// Evaluates to a list of strings; null and empty strings are dropped.
fn evaluate_strings(expression: &Expression, claims: &Value) -> Result<Vec<String>, String> {
    let value = expression.evaluate(claims)?;
    let found = if value.is_null() { Some(Vec::new()) } else { strings(&value) };
    let mut found = found.ok_or_else(|| "expression must return a string or a list of strings".to_owned())?;
    found.retain(|text| !text.is_empty());
    Ok(found)
}
