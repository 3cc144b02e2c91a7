//! Validation of a Job's spec, which CronJobs have too.

use std::collections::HashSet;

use super::indexes;
use crate::definitions::checks::Errors;
use crate::definitions::pod_spec;
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, get, has, int, items, text};

/// Maximum of parallel pods and of failed indexes of an indexed job. Above this many completions, stricter limits keep
/// the lists of indexes in the status small.
const MAX_INDEXES: i64 = 100_000;
const MAX_INDEXES_OF_LARGE_JOB: i64 = 10_000;
const MAX_RULES: usize = 20;

/// Validates the job spec at `path`, without its selector.
pub fn validate_spec(spec: &Value, path: &str, errors: &mut Errors) {
    let counts = [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ];
    for field in counts {
        errors.non_negative(spec, path, field);
    }
    if has(spec, "maxFailedIndexes") && !has(spec, "backoffLimitPerIndex") {
        errors.required(format!("{path}.backoffLimitPerIndex"), "when maxFailedIndexes is specified");
    }
    if has(spec, "managedBy") {
        errors.controller_name(&format!("{path}.managedBy"), text(spec, "managedBy"), 63);
    }
    errors.supported_if_set(spec, path, "completionMode", &["NonIndexed", "Indexed"]);
    let only_indexed: &[&str] = match get(spec, "completionMode").as_str() {
        Some("Indexed") => {
            indexed(spec, path, errors);
            &[]
        }
        None | Some("NonIndexed") => &["backoffLimitPerIndex", "maxFailedIndexes", "successPolicy"],
        Some(_) => &["successPolicy"],
    };
    for field in only_indexed.iter().filter(|field| has(spec, field)) {
        errors.invalid(
            format!("{path}.{field}"),
            get(spec, field).clone(),
            "requires indexed completion mode",
        );
    }
    errors.at_most(spec, path, "podFailurePolicy.rules", MAX_RULES);
    for (i, rule) in items(spec, "podFailurePolicy.rules").iter().enumerate() {
        failure_rule(spec, rule, &format!("{path}.podFailurePolicy.rules[{i}]"), errors);
    }
    let replacement: &[&str] =
        if has(spec, "podFailurePolicy") { &["Failed"] } else { &["Failed", "TerminatingOrFailed"] };
    errors.supported_if_set(spec, path, "podReplacementPolicy", replacement);
    pod_spec::validate_template_value(get(spec, "template"), &format!("{path}.template"), errors);
    restart_policy(spec, path, errors);
}

fn indexed(spec: &Value, path: &str, errors: &mut Errors) {
    let completions = int(spec, "completions");
    if completions.is_none() {
        errors.required(format!("{path}.completions"), "when completion mode is Indexed");
    }
    let is_large = completions > Some(MAX_INDEXES) && has(spec, "backoffLimitPerIndex");
    if is_large && !has(spec, "maxFailedIndexes") {
        let detail = format!("must be specified when completions is above {MAX_INDEXES}");
        errors.required(format!("{path}.maxFailedIndexes"), detail);
    }
    let mut at_most = |field: &str, max: i64, limit: &str| {
        if let Some(number) = int(spec, field).filter(|number| *number > max) {
            errors.invalid(
                format!("{path}.{field}"),
                number,
                format!("must be less than or equal to {limit}"),
            );
        }
    };
    at_most("parallelism", MAX_INDEXES, &format!("{MAX_INDEXES} when completion mode is Indexed"));
    at_most("maxFailedIndexes", completions.unwrap_or(i64::MAX), "completions");
    at_most("maxFailedIndexes", MAX_INDEXES, &MAX_INDEXES.to_string());
    if is_large {
        let limit = format!(
            "{MAX_INDEXES_OF_LARGE_JOB} when completions are above {MAX_INDEXES} and used with backoff limit per index"
        );
        at_most("parallelism", MAX_INDEXES_OF_LARGE_JOB, &limit);
        at_most("maxFailedIndexes", MAX_INDEXES_OF_LARGE_JOB, &limit);
    }
    if let (true, Some(completions)) = (has(spec, "successPolicy"), completions) {
        let rules = items(spec, "successPolicy.rules");
        let at = format!("{path}.successPolicy.rules");
        if rules.is_empty() {
            errors.required(&*at, "at least one rules must be specified when the successPolicy is specified");
        }
        errors.at_most(spec, path, "successPolicy.rules", MAX_RULES);
        for (i, rule) in rules.iter().enumerate() {
            success_rule(rule, completions, &format!("{at}[{i}]"), errors);
        }
    }
}

fn success_rule(rule: &Value, completions: i64, path: &str, errors: &mut Errors) {
    const MAX_LIST: usize = 64 * 1024;
    if !has(rule, "succeededCount") && !has(rule, "succeededIndexes") {
        errors.required(path, "at least one of succeededCount or succeededIndexes must be specified");
    }
    let mut limits = vec![(completions, "specified completions")];
    if let Some(list) = get(rule, "succeededIndexes").as_str() {
        let at = format!("{path}.succeededIndexes");
        if list.len() > MAX_LIST {
            errors.push(FieldError::too_long(&*at, MAX_LIST));
        }
        let ranges = indexes::parse(list, completions).unwrap_or_else(|why| {
            errors.invalid(at, list, format!("error parsing succeededIndexes: {why}"));
            Vec::new()
        });
        let total = ranges.iter().map(|range| range.end() - range.start() + 1).sum();
        limits.push((total, "indexes in the specified succeededIndexes field"));
    }
    errors.non_negative(rule, path, "succeededCount");
    for (max, what) in limits {
        if let Some(count) = int(rule, "succeededCount").filter(|count| *count > max) {
            let detail = format!("must be less than or equal to {max} (the number of {what})");
            errors.invalid(format!("{path}.succeededCount"), count, detail);
        }
    }
}

fn failure_rule(spec: &Value, rule: &Value, path: &str, errors: &mut Errors) {
    let action = text(rule, "action");
    let at = format!("{path}.action");
    errors.one_of(&at, action, &["Count", "FailIndex", "FailJob", "Ignore"]);
    if action == "FailIndex" && !has(spec, "backoffLimitPerIndex") {
        errors.invalid(at, action, "requires the backoffLimitPerIndex to be set");
    }
    if has(rule, "onExitCodes") {
        exit_codes(spec, get(rule, "onExitCodes"), &format!("{path}.onExitCodes"), errors);
    }
    let patterns = items(rule, "onPodConditions");
    errors.at_most(rule, path, "onPodConditions", MAX_RULES);
    for (i, pattern) in patterns.iter().enumerate() {
        let kind = text(pattern, "type");
        let at = format!("{path}.onPodConditions[{i}]");
        errors.reasons(&format!("{at}.type"), kind, names::qualified(kind));
        errors.one_of(&format!("{at}.status"), text(pattern, "status"), &["False", "True", "Unknown"]);
    }
    let detail = match (has(rule, "onExitCodes"), !patterns.is_empty()) {
        (true, true) => "specifying both OnExitCodes and OnPodConditions is not supported",
        (false, false) => "specifying one of OnExitCodes and OnPodConditions is required",
        _ => return,
    };
    errors.invalid(path, rule.clone(), detail);
}

fn exit_codes(spec: &Value, codes: &Value, path: &str, errors: &mut Errors) {
    let operator = text(codes, "operator");
    errors.one_of(&format!("{path}.operator"), operator, &["In", "NotIn"]);
    let mut containers =
        items(spec, "template.spec.containers").iter().chain(items(spec, "template.spec.initContainers"));
    if let Some(name) = get(codes, "containerName").as_str()
        && !containers.any(|container| text(container, "name") == name)
    {
        let detail = "must be one of the container or initContainer names in the pod template";
        errors.invalid(format!("{path}.containerName"), name, detail);
    }
    let values: Vec<i64> = items(codes, "values").iter().filter_map(Value::as_i64).collect();
    let at = format!("{path}.values");
    if values.is_empty() {
        errors.invalid(&*at, Value::Null, "at least one value is required");
    }
    errors.at_most(codes, path, "values", 255);
    let mut seen = HashSet::new();
    for (i, &code) in values.iter().enumerate() {
        if operator == "In" && code == 0 {
            errors.invalid(format!("{at}[{i}]"), code, "must not be 0 for the In operator");
        }
        if !seen.insert(code) {
            errors.duplicate(format!("{at}[{i}]"), code);
        }
    }
    if !values.is_sorted() {
        errors.invalid(at, values, "must be ordered");
    }
}

fn restart_policy(spec: &Value, path: &str, errors: &mut Errors) {
    let at = format!("{path}.template.spec.restartPolicy");
    match text(spec, "template.spec.restartPolicy") {
        "" | "Always" => errors.required(at, "valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if has(spec, "podFailurePolicy") => {
            errors.invalid(at, "OnFailure", "only \"Never\" is supported when podFailurePolicy is specified");
        }
        other => errors.supported(&at, other, &["OnFailure", "Never"]),
    }
}
