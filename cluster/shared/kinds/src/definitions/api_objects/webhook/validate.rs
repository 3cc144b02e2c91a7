//! Validation of webhooks, and of the rules and conditions that they share with admission policies.

use std::collections::HashSet;

use crate::definitions::checks::Errors;
use api::cel::admission::{Environment, Returns};
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, get, has, int, items, text, texts};

const ACCEPTED: [&str; 2] = ["v1", "v1beta1"];
const NO_SIDE_EFFECTS: [&str; 2] = ["None", "NoneOnDryRun"];
const MAX_CONDITIONS: usize = 64;

/// Validates the webhooks of a configuration; `old` is the previous version on an update.
pub fn hooks(object: &Value, old: Option<&Value>, mutating: bool) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let before = old.map_or(&[][..], |old| items(old, "webhooks"));
    let mut seen: HashSet<&str> = HashSet::new();
    let hooks = items(object, "webhooks");
    let same_conditions = old.is_some()
        && hooks.len() == before.len()
        && hooks.iter().zip(before).all(|(new, old)| new["matchConditions"] == old["matchConditions"]);
    for (i, hook) in hooks.iter().enumerate() {
        let path = format!("webhooks[{i}]");
        let name = text(hook, "name");
        errors.domain(&format!("{path}.name"), name, 3);
        hook_policies(hook, &path, mutating, &mut errors);
        if !same_conditions {
            let conditions = items(hook, "matchConditions");
            match_conditions(conditions, &format!("{path}.matchConditions"), false, &mut errors);
        }
        let at = format!("{path}.admissionReviewVersions");
        match items(hook, "admissionReviewVersions") {
            [] => errors.required(at, format!("must specify one of {}", ACCEPTED.join(", "))),
            versions => review_versions(versions, &at, &mut errors),
        }
        if !name.is_empty() && !seen.insert(name) {
            errors.duplicate(format!("{path}.name"), name);
        }
    }
    errors.0
}

fn hook_policies(hook: &Value, path: &str, mutating: bool, errors: &mut Errors) {
    for (i, rule) in items(hook, "rules").iter().enumerate() {
        rule_with_operations(rule, &format!("{path}.rules[{i}]"), errors);
    }
    errors.supported_if_set(hook, path, "failurePolicy", &["Fail", "Ignore"]);
    errors.supported_if_set(hook, path, "matchPolicy", &["Equivalent", "Exact"]);
    if mutating {
        errors.supported_if_set(hook, path, "reinvocationPolicy", &["IfNeeded", "Never"]);
    }
    if !has(hook, "sideEffects") {
        errors.required(
            format!("{path}.sideEffects"),
            format!("must specify one of {}", NO_SIDE_EFFECTS.join(", ")),
        );
    }
    errors.supported_if_set(hook, path, "sideEffects", &NO_SIDE_EFFECTS);
    if let Some(seconds) = int(hook, "timeoutSeconds").filter(|s| !(1..=30).contains(s)) {
        let detail = "the timeout value must be between 1 and 30 seconds";
        errors.invalid(format!("{path}.timeoutSeconds"), seconds, detail);
    }
    errors.label_selector(get(hook, "namespaceSelector"), &format!("{path}.namespaceSelector"));
    errors.label_selector(get(hook, "objectSelector"), &format!("{path}.objectSelector"));
    client_config(get(hook, "clientConfig"), &format!("{path}.clientConfig"), errors);
}

/// Validates the versions of AdmissionReview or ConversionReview that a webhook accepts.
pub fn review_versions(versions: &[Value], path: &str, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for (i, version) in versions.iter().filter_map(Value::as_str).enumerate() {
        let at = format!("{path}[{i}]");
        match seen.insert(version) {
            false => errors.invalid(at, version, "duplicate version"),
            true => errors.reasons(&at, version, names::label_1035(version)),
        }
    }
    if !ACCEPTED.iter().any(|version| seen.contains(version)) {
        errors.invalid(path, versions, format!("must include at least one of {}", ACCEPTED.join(", ")));
    }
}

/// Validates the webhook's address: either a URL or a Service.
pub fn client_config(config: &Value, path: &str, errors: &mut Errors) {
    match (has(config, "url"), has(config, "service")) {
        (true, true) | (false, false) => {
            errors.required(path, "exactly one of url or service is required");
        }
        (true, false) => url(text(config, "url"), &format!("{path}.url"), errors),
        (false, true) => service(get(config, "service"), &format!("{path}.service"), errors),
    }
}

fn url(url: &str, path: &str, errors: &mut Errors) {
    const FORM: &str = "; desired format: https://host[/path]";
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let host = match scheme {
        "" => "",
        _ => rest.split('/').next().unwrap_or_default(),
    };
    let (user, host) = host.rsplit_once('@').map_or((None, host), |(user, host)| (Some(user), host));
    if let Some(problem) = syntax_problem(url, rest, host) {
        return errors.required(path, format!("url must be a valid URL: parse {url:?}: {problem}{FORM}"));
    }
    if !scheme.eq_ignore_ascii_case("https") {
        errors.invalid(path, scheme, format!("'https' is the only allowed URL scheme{FORM}"));
    }
    if host.is_empty() {
        errors.invalid(path, host, format!("host must be specified{FORM}"));
    }
    if let Some(user) = user {
        errors.invalid(path, user, "user information is not permitted in the URL");
    }
    if !fragment.is_empty() {
        errors.invalid(path, fragment, "fragments are not permitted in the URL");
    }
    if !query.is_empty() {
        errors.invalid(path, query, "query parameters are not permitted in the URL");
    }
}

/// Returns the reason why a URL cannot be parsed. `rest` is the URL without scheme, query and fragment.
fn syntax_problem(url: &str, rest: &str, host: &str) -> Option<&'static str> {
    let is_escape =
        |text: &str| text.get(..2).is_some_and(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()));
    let port = host.rsplit(']').next().and_then(|end| end.split_once(':')).map_or("", |(_, port)| port);
    let problems = [
        (url.bytes().any(|b| b.is_ascii_control()), "net/url: invalid control character in URL"),
        (url.starts_with(':'), "missing protocol scheme"),
        (host.starts_with('[') && !host.contains(']'), "missing ']' in host"),
        (!port.bytes().all(|b| b.is_ascii_digit()), "invalid port after host"),
        (host.contains([' ', '\\', '^', '`', '{', '|', '}']), "invalid character in host name"),
        (!rest.split('%').skip(1).all(is_escape), "invalid URL escape"),
    ];
    problems.into_iter().find_map(|(is_found, problem)| is_found.then_some(problem))
}

fn service(service: &Value, path: &str, errors: &mut Errors) {
    // Kubernetes reports each of these fields with the path of the other.
    for (field, reported) in [("namespace", "name"), ("name", "namespace")] {
        if text(service, field).is_empty() {
            errors.required(format!("{path}.{reported}"), format!("the {field} of the service is empty"));
        }
    }
    let port = int(service, "port").unwrap_or_default();
    let reasons = names::port(port);
    if !reasons.is_empty() {
        errors.invalid(format!("{path}.port"), port, format!("port is not valid: {}", reasons.join(", ")));
    }
    let at = format!("{path}.path");
    let route = text(service, "path");
    match route {
        "" | "/" => return,
        "//" => return errors.invalid(at, route, "segment[0] may not be empty"),
        _ if !route.starts_with('/') => errors.invalid(at.as_str(), route, "must start with a '/'"),
        _ => {}
    }
    let mut letters = route.chars();
    letters.next();
    let steps = letters.as_str();
    for (i, step) in steps.strip_suffix('/').unwrap_or(steps).split('/').enumerate() {
        if step.is_empty() {
            errors.invalid(at.as_str(), route, format!("segment[{i}] may not be empty"));
            continue;
        }
        for reason in names::subdomain(step) {
            errors.invalid(at.as_str(), route, format!("segment[{i}]: {reason}"));
        }
    }
}

/// Validates the operations and resources that a webhook or policy matches.
pub fn rule_with_operations(rule: &Value, path: &str, errors: &mut Errors) {
    for (field, words) in
        [("operations", "operations"), ("apiGroups", "API groups"), ("apiVersions", "API versions")]
    {
        let values = items(rule, field);
        let at = format!("{path}.{field}");
        if values.is_empty() {
            errors.required(at, "");
        } else if values.len() > 1 && values.iter().any(|v| v == "*") {
            let detail = format!("if '*' is present, must not specify other {words}");
            errors.invalid(at, values.to_vec(), detail);
        }
    }
    for (i, operation) in texts(rule, "operations").enumerate() {
        let known = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
        if !known.contains(&operation) {
            errors.push(FieldError::not_supported(format!("{path}.operations[{i}]"), operation, known));
        }
    }
    for (i, _) in texts(rule, "apiVersions").enumerate().filter(|(_, version)| version.is_empty()) {
        errors.required(format!("{path}.apiVersions[{i}]"), "");
    }
    resources(items(rule, "resources"), &format!("{path}.resources"), errors);
    errors.supported_if_set(rule, path, "scope", &["*", "Cluster", "Namespaced"]);
}

/// Validates resources: `pods`, `pods/status`, `pods/*`, `*/scale`, `*/*`. None may include another one.
fn resources(list: &[Value], path: &str, errors: &mut Errors) {
    if list.is_empty() {
        errors.required(path, "");
    }
    let (mut whole, mut subs): (HashSet<&str>, HashSet<&str>) = Default::default();
    let mut plain = false;
    for (i, resource) in list.iter().map(|v| v.as_str().unwrap_or_default()).enumerate() {
        let at = format!("{path}[{i}]");
        if resource.is_empty() {
            errors.required(at, "");
            continue;
        }
        let Some((name, sub)) = resource.split_once('/') else {
            plain = resource != "*";
            continue;
        };
        if whole.contains(name) {
            let detail = format!("if '{name}/*' is present, must not specify {resource}");
            errors.invalid(at.as_str(), resource, detail);
        }
        if subs.contains(sub) {
            let detail = format!("if '*/{sub}' is present, must not specify {resource}");
            errors.invalid(at, resource, detail);
        }
        if sub == "*" {
            whole.insert(name);
        }
        if name == "*" {
            subs.insert(sub);
        }
    }
    if list.len() > 1 && list.iter().any(|v| v == "*/*") {
        let detail = "if '*/*' is present, must not specify other resources";
        errors.invalid(path, list.to_vec(), detail);
    }
    if plain && list.iter().any(|v| v == "*") {
        let detail = "if '*' is present, must not specify other resources without subresources";
        errors.invalid(path, list.to_vec(), detail);
    }
}

/// Validates the CEL match conditions of a webhook or policy.
///
/// `params`: whether they may use parameters.
pub fn match_conditions(conditions: &[Value], path: &str, params: bool, errors: &mut Errors) {
    let environment = Environment::new(params, false);
    if conditions.len() > MAX_CONDITIONS {
        errors.push(FieldError::too_many(path, conditions.len(), MAX_CONDITIONS));
    }
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, condition) in conditions.iter().enumerate() {
        let path = format!("{path}[{i}]");
        match text(condition, "expression").trim() {
            "" => errors.required(format!("{path}.expression"), ""),
            source => {
                if let Err(why) = environment.compile(source, Returns::Bool) {
                    errors.invalid(format!("{path}.expression"), source, why);
                }
            }
        }
        let name = text(condition, "name");
        let at = format!("{path}.name");
        match name {
            "" => errors.required(at, ""),
            name => {
                errors.reasons(&at, name, names::qualified(name));
                if seen.contains(name) {
                    errors.duplicate(at, name);
                }
                seen.insert(name);
            }
        }
    }
}
