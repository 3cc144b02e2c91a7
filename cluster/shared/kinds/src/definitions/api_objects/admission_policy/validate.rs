//! Validation of admission policies and their bindings.

use std::collections::HashSet;

use crate::definitions::api_objects::webhook::{match_conditions, rule_with_operations};
use crate::definitions::checks::Errors;
use api::cel::admission::{Composed, Environment, Returns};
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, get, has, items, json, same, text, texts};
use api::meta;

const MAX_ANNOTATIONS: usize = 20;
const MAX_ANNOTATION_EXPRESSION: usize = 5 << 10;

/// Validates a policy; `old` is the previous version on an update.
pub fn policy(object: &Value, old: Option<&Value>, mutating: bool) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = get(object, "spec");
    errors.supported("spec.failurePolicy", text(spec, "failurePolicy"), &["Fail", "Ignore"]);
    if has(spec, "paramKind") {
        param_kind(get(spec, "paramKind"), &mut errors);
    }
    let constraints = get(spec, "matchConstraints");
    match constraints.is_null() {
        true => errors.required("spec.matchConstraints", ""),
        false => {
            match_resources(constraints, "spec.matchConstraints", &mut errors);
            if items(constraints, "resourceRules").is_empty() {
                errors.required("spec.matchConstraints.resourceRules", "");
            }
            if mutating {
                forbid_delete(constraints, "spec.matchConstraints", &mut errors);
            }
        }
    }
    let unchanged = |field: &str| old.is_some_and(|old| same(get(get(old, "spec"), field), get(spec, field)));
    if !(unchanged("paramKind") && unchanged("matchConditions")) {
        let params = has(spec, "paramKind");
        match_conditions(items(spec, "matchConditions"), "spec.matchConditions", params, &mut errors);
    }
    let mut environment = Environment::new(has(spec, "paramKind"), true);
    for (i, variable) in items(spec, "variables").iter().enumerate() {
        let path = format!("spec.variables[{i}]");
        match text(variable, "name") {
            name if name.trim().is_empty() => {
                errors.required(format!("{path}.name"), "name is not specified");
            }
            name if !is_identifier(name) => {
                errors.invalid(format!("{path}.name"), name, "must be a valid CEL identifier");
            }
            _ => {}
        }
        let kind = expression(variable, "expression", &path, &environment, Returns::Anything, &mut errors);
        environment.add_variable(text(variable, "name"), kind);
    }
    match mutating {
        true => mutations(spec, &environment, &mut errors),
        false => validations(object, spec, &environment, &mut errors),
    }
    errors.0
}

/// Validates a required expression. Returns its type and depth for composed variables.
fn expression(
    of: &Value,
    field: &str,
    path: &str,
    environment: &Environment,
    returns: Returns,
    errors: &mut Errors,
) -> Option<Composed> {
    let at = format!("{path}.{field}");
    let source = text(of, field);
    if source.trim().is_empty() {
        errors.required(at, format!("{field} is not specified"));
        return None;
    }
    match environment.compile(source, returns) {
        Ok(compiled) => Some(Composed::new(&compiled)),
        Err(why) => {
            errors.invalid(at, source, why);
            None
        }
    }
}

fn is_identifier(name: &str) -> bool {
    names::c_identifier(name).is_empty() && !api::cel::is_reserved(name)
}

fn validations(object: &Value, spec: &Value, environment: &Environment, errors: &mut Errors) {
    let rules = items(spec, "validations");
    let annotations = items(spec, "auditAnnotations");
    if rules.is_empty() && annotations.is_empty() {
        let detail = "validations or auditAnnotations must contain at least one item";
        errors.required("spec.validations", detail);
        return errors.required("spec.auditAnnotations", detail);
    }
    for (i, rule) in rules.iter().enumerate() {
        let path = format!("spec.validations[{i}]");
        expression(rule, "expression", &path, environment, Returns::Bool, errors);
        if !text(rule, "messageExpression").trim().is_empty() {
            let message_environment = environment.without_authorizer();
            expression(rule, "messageExpression", &path, &message_environment, Returns::Text, errors);
        }
        for field in ["messageExpression", "message"] {
            let given = text(rule, field);
            if !given.is_empty() && given.trim().is_empty() {
                errors.invalid(format!("{path}.{field}"), given, "must be non-empty if specified");
            }
        }
        let message = text(rule, "message");
        if message.trim().contains(['\n', '\r']) {
            errors.invalid(format!("{path}.message"), message, "must not contain line breaks");
        }
        errors.supported_if_set(rule, &path, "reason", &["Forbidden", "Invalid", "RequestEntityTooLarge"]);
    }
    audit_annotations(annotations, meta::name(object), environment, errors);
}

fn audit_annotations(annotations: &[Value], name: &str, environment: &Environment, errors: &mut Errors) {
    const PATH: &str = "spec.auditAnnotations";
    if annotations.len() > MAX_ANNOTATIONS {
        let detail = format!("must not have more than {MAX_ANNOTATIONS} auditAnnotations");
        errors.invalid(PATH, annotations.to_vec(), detail);
    }
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, annotation) in annotations.iter().enumerate() {
        let path = format!("{PATH}[{i}]");
        let key = text(annotation, "key");
        let at = format!("{path}.key");
        let whole = format!("{name}/{key}");
        match name {
            "" => errors.invalid(&at, key, "requires metadata.name be non-empty"),
            _ => errors.reasons(&at, &whole, names::qualified(&whole)),
        }
        if text(annotation, "valueExpression").trim().len() > MAX_ANNOTATION_EXPRESSION {
            let detail = format!("must not exceed {MAX_ANNOTATION_EXPRESSION} bytes in length");
            errors.required(format!("{path}.valueExpression"), detail);
        } else {
            expression(annotation, "valueExpression", &path, environment, Returns::TextOrNull, errors);
        }
        if seen.contains(key) {
            errors.duplicate(at, key);
        }
        seen.insert(key);
    }
}

fn mutations(spec: &Value, environment: &Environment, errors: &mut Errors) {
    let list = items(spec, "mutations");
    if list.is_empty() {
        errors.required("spec.mutations", "mutations must contain at least one item");
    }
    for (i, mutation) in list.iter().enumerate() {
        let path = format!("spec.mutations[{i}]");
        let kind = text(mutation, "patchType");
        let (own, other, returns) = match kind {
            "JSONPatch" => ("jsonPatch", "applyConfiguration", Returns::JsonPatch),
            "ApplyConfiguration" => ("applyConfiguration", "jsonPatch", Returns::Object),
            kind => {
                errors.one_of(&format!("{path}.patchType"), kind, &["ApplyConfiguration", "JSONPatch"]);
                continue;
            }
        };
        let source = text(get(mutation, own), "expression").trim();
        if !has(mutation, own) {
            errors.required(format!("{path}.{own}"), format!("must be specified when patchType is {kind}"));
        } else if source.is_empty() {
            errors.required(format!("{path}.{own}.expression"), "");
        } else if let Err(why) = environment.compile(source, returns) {
            errors.invalid(format!("{path}.{own}.expression"), source, why);
        }
        if has(mutation, other) {
            let detail = format!("must not be specified when patchType is {kind}");
            errors.invalid(format!("{path}.{other}"), format!("{{{other}}}"), detail);
        }
    }
    let policy = text(spec, "reinvocationPolicy");
    errors.one_of("spec.reinvocationPolicy", policy, &["IfNeeded", "Never"]);
}

fn param_kind(param: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.paramKind.apiVersion";
    let version = text(param, "apiVersion");
    let mut refuse = |value: &str, why: String| errors.invalid(PATH, value, why);
    match version.split('/').collect::<Vec<_>>().as_slice() {
        [""] => errors.required(PATH, ""),
        [version] => reasons_in_one(version, names::label_1035(version), refuse),
        [group, short] => {
            if !group.is_empty() {
                reasons_in_one(group, names::subdomain(group), &mut refuse);
            }
            match short.is_empty() {
                true => refuse(version, "version must be specified".into()),
                false => reasons_in_one(short, names::label_1035(short), refuse),
            }
        }
        _ => refuse(version, format!("unexpected GroupVersion string: {version}")),
    }
    let kind = text(param, "kind");
    let reasons = names::label_1035(&kind.to_lowercase());
    if kind.is_empty() {
        errors.required("spec.paramKind.kind", "");
    } else if !reasons.is_empty() {
        let detail = format!("may have mixed case, but should otherwise match: {}", reasons.join(","));
        errors.invalid("spec.paramKind.kind", kind, detail);
    }
}

fn reasons_in_one(value: &str, reasons: Vec<String>, mut refuse: impl FnMut(&str, String)) {
    if !reasons.is_empty() {
        refuse(value, reasons.join(","));
    }
}

fn match_resources(resources: &Value, path: &str, errors: &mut Errors) {
    let policy = text(resources, "matchPolicy");
    errors.supported(&format!("{path}.matchPolicy"), policy, &["Equivalent", "Exact"]);
    for field in ["namespaceSelector", "objectSelector"] {
        errors.label_selector(get(resources, field), &format!("{path}.{field}"));
    }
    for list in ["resourceRules", "excludeResourceRules"] {
        for (i, rule) in items(resources, list).iter().enumerate() {
            let path = format!("{path}.{list}[{i}]");
            let mut seen = HashSet::new();
            for (i, name) in texts(rule, "resourceNames").enumerate() {
                let at = format!("{path}.resourceNames[{i}]");
                errors.reasons(&at, name, names::path_segment(name));
                if !seen.insert(name) {
                    errors.duplicate(at, name);
                }
            }
            rule_with_operations(rule, &path, errors);
        }
    }
}

/// Rejects the operation DELETE: deleted objects cannot be mutated.
fn forbid_delete(resources: &Value, path: &str, errors: &mut Errors) {
    let rules = items(resources, "resourceRules").iter();
    let known = ["*", "CONNECT", "CREATE", "UPDATE"];
    for operation in rules.flat_map(|rule| texts(rule, "operations")).filter(|o| !known.contains(o)) {
        let at = format!("{path}.resourceRules.operations");
        errors.push(FieldError::not_supported(at, operation, known));
    }
}

/// Validates the status of a ValidatingAdmissionPolicy.
pub fn status(object: &Value) -> Vec<FieldError> {
    const WARNINGS: &str = "status.typeChecking.expressionWarnings";
    let mut errors = Errors::default();
    for (i, warning) in items(object, WARNINGS).iter().enumerate() {
        errors.present(warning, &format!("{WARNINGS}[{i}]"), "warning");
        let at = format!("{WARNINGS}[{i}].fieldRef");
        let reference = text(warning, "fieldRef").trim();
        if reference.is_empty() {
            errors.required(at, "");
        } else if let Some(problem) = json_path_problem(reference) {
            errors.invalid(at, reference, format!("invalid JSONPath: {problem}"));
        }
    }
    errors.standard_conditions(items(object, "status.conditions"), "status.conditions");
    errors.0
}

/// Checks the first step and the brackets of a JSONPath.
fn json_path_problem(path: &str) -> Option<String> {
    let start = path.strip_prefix("..").unwrap_or(path);
    let number = start.split(|c: char| c != '.' && !c.is_ascii_digit()).next().unwrap_or_default();
    match start.chars().next()? {
        first if !first.is_alphanumeric() && !"_.$@['\"+-".contains(first) => {
            Some(format!("unrecognized character in action: U+{:04X} {first:?}", u32::from(first)))
        }
        '0'..='9' if number.parse::<f64>().is_err() => Some(format!("cannot parse number {number}")),
        _ => (path.rfind('[') > path.rfind(']')).then(|| "unterminated array".into()),
    }
}

/// Validates a binding.
pub fn binding(object: &Value, mutating: bool) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = get(object, "spec");
    match text(spec, "policyName") {
        "" => errors.required("spec.policyName", ""),
        name => errors.reasons("spec.policyName", name, names::subdomain(name)),
    }
    if has(spec, "paramRef") {
        param_ref(get(spec, "paramRef"), &mut errors);
    }
    let resources = get(spec, "matchResources");
    if !resources.is_null() {
        match_resources(resources, "spec.matchResources", &mut errors);
    }
    if mutating {
        forbid_delete(resources, "spec.matchResources", &mut errors);
        return errors.0;
    }
    const ACTIONS: &str = "spec.validationActions";
    let actions: Vec<&str> = texts(spec, "validationActions").collect();
    let mut seen = HashSet::new();
    for (i, action) in actions.iter().enumerate() {
        let known = ["Audit", "Deny", "Warn"];
        if !known.contains(action) {
            errors.push(FieldError::not_supported(format!("{ACTIONS}[{i}]"), *action, known));
        }
        if !seen.insert(action) {
            errors.duplicate(format!("{ACTIONS}[{i}]"), *action);
        }
    }
    if actions.contains(&"Deny") && actions.contains(&"Warn") {
        let detail = "must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)";
        errors.invalid(ACTIONS, json!(actions), detail);
    }
    if actions.is_empty() {
        errors.required(ACTIONS, "at least one validation action is required");
    }
    errors.0
}

fn param_ref(param: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.paramRef";
    const EXCLUSIVE: &str = "name and selector are mutually exclusive";
    let name = text(param, "name");
    let selector = get(param, "selector");
    if !name.is_empty() {
        errors.reasons(&format!("{PATH}.name"), name, names::path_segment(name));
    }
    errors.label_selector(selector, &format!("{PATH}.selector"));
    match (name.is_empty(), selector.is_null()) {
        (true, true) => errors.required(PATH, "one of name or selector must be specified"),
        (false, false) => {
            errors.forbidden(format!("{PATH}.name"), EXCLUSIVE);
            errors.forbidden(format!("{PATH}.selector"), EXCLUSIVE);
        }
        _ => {}
    }
    let action = text(param, "parameterNotFoundAction");
    errors.one_of(&format!("{PATH}.parameterNotFoundAction"), action, &["Deny", "Allow"]);
}
