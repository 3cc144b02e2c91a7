//! Claim mappings and validation rules of an issuer, compiled from its configuration.

use std::collections::HashSet;

use api::cel::{Expression, Type};
use api::formats::names;
use api::{FieldError, FieldErrorKind};

use super::config::{ClaimMappings, ClaimOrExpression, JwtAuthenticator, PrefixedClaimOrExpression};

/// Source of a user attribute: a claim or a CEL expression.
#[derive(Debug)]
pub(crate) enum AttributeSource {
    Claim { claim: String, prefix: String },
    Expression(Expression),
}

/// A validation rule that must evaluate to true, and its error message.
#[derive(Debug)]
pub(crate) struct Rule {
    pub expression: Expression,
    pub message: String,
}

/// Compiled claim mappings and validation rules.
#[derive(Debug)]
pub(crate) struct CompiledClaims {
    pub required: Vec<(String, String)>,
    pub claim_rules: Vec<Rule>,
    pub username: AttributeSource,
    pub groups: Option<AttributeSource>,
    pub uid: Option<AttributeSource>,
    pub extra: Vec<(String, Expression)>,
    pub user_rules: Vec<Rule>,
}

impl JwtAuthenticator {
    /// Compiles the configuration of an issuer. None if it is invalid.
    pub(super) fn compile(&self, path: &str, errors: &mut Vec<FieldError>) -> Option<CompiledClaims> {
        let before = errors.len();
        let (required, claim_rules) = self.claim_rules(&format!("{path}.claimValidationRules"), errors);
        let at = format!("{path}.claimMappings");
        let mappings = &self.claim_mappings;
        let username = mappings.username.source(&format!("{at}.username"), true, errors);
        let groups = mappings.groups.source(&format!("{at}.groups"), false, errors);
        let uid = mappings.uid.source(&format!("{at}.uid"), errors);
        let extra = mappings.extras(&format!("{at}.extra"), errors);
        check_email(&mappings.username, username.as_ref(), &extra, &claim_rules, &at, errors);
        let user_rules = self.user_rules(&format!("{path}.userValidationRules"), errors);
        let username = username.filter(|_| errors.len() == before)?;
        Some(CompiledClaims { required, claim_rules, username, groups, uid, extra, user_rules })
    }

    fn claim_rules(&self, path: &str, errors: &mut Vec<FieldError>) -> (Vec<(String, String)>, Vec<Rule>) {
        let mut required = Vec::new();
        let mut rules = Vec::new();
        let mut claims = HashSet::new();
        let mut expressions = HashSet::new();
        for (i, rule) in self.claim_validation_rules.iter().enumerate() {
            let path = format!("{path}[{i}]");
            let invalid = |field: &str, value: &str, why: &str| {
                FieldError::invalid(format!("{path}{field}"), value, why)
            };
            match (rule.claim.as_str(), rule.expression.as_str()) {
                ("", "") => errors.push(FieldError::required(&path, "claim or expression is required")),
                (claim, "") => {
                    if !rule.message.is_empty() {
                        let why = "may not be specified when claim is set";
                        errors.push(invalid(".message", &rule.message, why));
                    }
                    if !claims.insert(claim) {
                        errors.push(FieldError::duplicate(format!("{path}.claim"), claim));
                    }
                    required.push((claim.to_owned(), rule.required_value.clone()));
                }
                ("", expression) => {
                    if !rule.required_value.is_empty() {
                        let why = "may not be specified when expression is set";
                        errors.push(invalid(".requiredValue", &rule.required_value, why));
                    }
                    let path = format!("{path}.expression");
                    if !expressions.insert(expression) {
                        errors.push(FieldError::duplicate(path, expression));
                        continue;
                    }
                    let compiled = compile_rule(expression, CelVariable::Claims, &path, errors);
                    rules.extend(compiled.map(|e| Rule { expression: e, message: rule.message.clone() }));
                }
                (claim, _) => errors.push(invalid("", claim, "claim and expression can't both be set")),
            }
        }
        (required, rules)
    }

    fn user_rules(&self, path: &str, errors: &mut Vec<FieldError>) -> Vec<Rule> {
        let mut rules = Vec::new();
        let mut expressions = HashSet::new();
        for (i, rule) in self.user_validation_rules.iter().enumerate() {
            let path = format!("{path}[{i}].expression");
            let expression = rule.expression.as_str();
            if expression.is_empty() {
                errors.push(FieldError::required(path, ""));
            } else if !expressions.insert(expression) {
                errors.push(FieldError::duplicate(path, expression));
            } else {
                let compiled = compile_rule(expression, CelVariable::User, &path, errors);
                rules.extend(compiled.map(|e| Rule { expression: e, message: rule.message.clone() }));
            }
        }
        rules
    }
}

/// The variable that an expression can use.
#[derive(Clone, Copy)]
enum CelVariable {
    Claims,
    User,
}

fn compile_expression(
    source: &str,
    variable: CelVariable,
    path: &str,
    errors: &mut Vec<FieldError>,
) -> Option<Expression> {
    let compiled = match variable {
        CelVariable::Claims => Expression::compile(source, "claims", Type::map(Type::Dyn)),
        CelVariable::User => Expression::compile(source, "user", user_type()),
    };
    compiled
        .map_err(|why| errors.push(FieldError::invalid(path, source, format!("compilation failed: {why}"))))
        .ok()
}

/// Compiles an expression that must evaluate to a boolean.
fn compile_rule(
    source: &str,
    variable: CelVariable,
    path: &str,
    errors: &mut Vec<FieldError>,
) -> Option<Expression> {
    let compiled = compile_expression(source, variable, path, errors)?;
    if matches!(compiled.kind(), Type::Bool) {
        return Some(compiled);
    }
    errors.push(FieldError::invalid(path, source, "must evaluate to bool"));
    None
}

fn user_type() -> Type {
    let texts = || Type::list(Type::String);
    Type::fields(
        "kubernetes.UserInfo",
        [
            ("username", Type::String),
            ("uid", Type::String),
            ("groups", texts()),
            ("extra", Type::map(texts())),
        ],
    )
}

impl PrefixedClaimOrExpression {
    fn source(&self, path: &str, required: bool, errors: &mut Vec<FieldError>) -> Option<AttributeSource> {
        match (self.claim.as_str(), self.expression.as_str()) {
            ("", "") => {
                if required {
                    errors.push(FieldError::required(path, "claim or expression is required"));
                }
                None
            }
            ("", expression) => {
                if let Some(prefix) = &self.prefix {
                    let why = "may not be specified when expression is set";
                    errors.push(FieldError::invalid(format!("{path}.prefix"), prefix.as_str(), why));
                }
                compile_expression(expression, CelVariable::Claims, &format!("{path}.expression"), errors)
                    .map(AttributeSource::Expression)
            }
            (claim, "") => {
                if self.prefix.is_none() {
                    let why = "prefix is required when claim is set. It can be set to an empty string to disable prefixing";
                    errors.push(FieldError::required(format!("{path}.prefix"), why));
                }
                let prefix = self.prefix.clone().unwrap_or_default();
                Some(AttributeSource::Claim { claim: claim.to_owned(), prefix })
            }
            _ => {
                errors.push(FieldError::invalid(path, "", "claim and expression can't both be set"));
                None
            }
        }
    }
}

impl ClaimOrExpression {
    fn source(&self, path: &str, errors: &mut Vec<FieldError>) -> Option<AttributeSource> {
        match (self.claim.as_str(), self.expression.as_str()) {
            ("", "") => None,
            (claim, "") => Some(AttributeSource::Claim { claim: claim.to_owned(), prefix: String::new() }),
            ("", expression) => {
                compile_expression(expression, CelVariable::Claims, &format!("{path}.expression"), errors)
                    .map(AttributeSource::Expression)
            }
            _ => {
                errors.push(FieldError::invalid(path, "", "claim and expression can't both be set"));
                None
            }
        }
    }
}

impl ClaimMappings {
    fn extras(&self, path: &str, errors: &mut Vec<FieldError>) -> Vec<(String, Expression)> {
        let mut extras = Vec::new();
        let mut keys = HashSet::new();
        for (i, mapping) in self.extra.iter().enumerate() {
            let path = format!("{path}[{i}]");
            let key = mapping.key.as_str();
            check_key(key, &format!("{path}.key"), errors);
            let expression = mapping.value_expression.as_str();
            if !keys.insert(key) {
                errors.push(FieldError::duplicate(format!("{path}.key"), key));
            } else if expression.is_empty() {
                errors.push(FieldError::required(format!("{path}.valueExpression"), ""));
            } else {
                let compiled = compile_expression(
                    expression,
                    CelVariable::Claims,
                    &format!("{path}.valueExpression"),
                    errors,
                );
                extras.extend(compiled.map(|e| (key.to_owned(), e)));
            }
        }
        extras
    }
}

/// Validates the key of an extra attribute: a lowercase domain-prefixed path such as `example.org/foo`, outside of
/// Kubernetes' own domains.
fn check_key(key: &str, path: &str, errors: &mut Vec<FieldError>) {
    if key.is_empty() {
        return errors.push(FieldError::required(path, ""));
    }
    let Some((domain, rest)) =
        key.split_once('/').filter(|(domain, rest)| !domain.is_empty() && !rest.is_empty())
    else {
        let why = "must be a domain-prefixed path (such as \"acme.io/foo\")";
        return errors.push(FieldError::invalid(path, key, why));
    };
    for why in names::subdomain(domain) {
        errors.push(FieldError::invalid(path, domain, why));
    }
    let in_path = |c: char| c.is_ascii_alphanumeric() || "/%-._~!$&'()*+,;=:".contains(c);
    if !rest.chars().all(in_path) {
        let why = "Invalid path (regex used for validation is '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')";
        errors.push(FieldError::invalid(path, rest, why));
    }
    if key != key.to_lowercase() {
        errors.push(FieldError::invalid(path, key, "must be lowercase"));
    }
    let of = |own: &str| domain == own || domain.strip_suffix(own).is_some_and(|d| d.ends_with('.'));
    if of("kubernetes.io") || of("k8s.io") {
        let why = "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use";
        errors.push(FieldError::invalid(path, key, why));
    }
}

/// If the user name comes from the `email` claim, an expression must also check `email_verified`.
fn check_email(
    mapping: &PrefixedClaimOrExpression,
    username: Option<&AttributeSource>,
    extra: &[(String, Expression)],
    rules: &[Rule],
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let Some(AttributeSource::Expression(expression)) = username else { return };
    let checks_verified = |e: &Expression| e.reads("email_verified");
    if !expression.reads("email")
        || checks_verified(expression)
        || extra.iter().any(|(_, e)| checks_verified(e))
        || rules.iter().any(|r| checks_verified(&r.expression))
    {
        return;
    }
    let why = "claims.email_verified must be used in claimMappings.username.expression or claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used in claimMappings.username.expression";
    let path = format!("{path}.username.expression");
    errors.push(FieldError::new(FieldErrorKind::Invalid, path, mapping.expression.as_str(), why));
}
