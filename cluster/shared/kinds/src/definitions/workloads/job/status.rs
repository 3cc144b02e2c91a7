//! Validation of a Job's status. Other controllers may manage a job, and clients rely on these rules.

use std::collections::HashSet;

use super::indexes;
use crate::definitions::checks::Errors;
use api::accessors::Conditions;
use api::field::FieldError;
use api::json::{Value, flag, get, has, int, text, texts};
use api::meta;

const START: &str = "status.startTime";
const COMPLETION: &str = "status.completionTime";

pub fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    counts(new, old, &mut errors);
    conditions(new, old, &mut errors);
    times(new, old, &mut errors);
    index_lists(new, &mut errors);
    errors.0
}

fn is_finished(job: &Value) -> bool {
    job.is_true("Complete") || job.is_true("Failed")
}

fn refuse(job: &Value, path: &str, detail: impl Into<String>, errors: &mut Errors) {
    errors.invalid(path, get(job, path).clone(), detail);
}

fn counts(new: &Value, old: &Value, errors: &mut Errors) {
    const UNCOUNTED: &str = "status.uncountedTerminatedPods";
    let count = |job, field| int(get(job, "status"), field).unwrap_or_default();
    for field in ["active", "succeeded", "failed", "ready", "terminating"] {
        errors.non_negative(get(new, "status"), "status", field);
    }
    let mut seen = HashSet::new();
    for list in ["succeeded", "failed"].map(|list| format!("{UNCOUNTED}.{list}")) {
        for (i, uid) in texts(new, &list).enumerate() {
            if uid.is_empty() {
                errors.invalid(format!("{list}[{i}]"), uid, "must not be empty");
            } else if !seen.insert(uid.to_owned()) {
                errors.duplicate(format!("{list}[{i}]"), uid);
            }
        }
    }
    if is_finished(new) {
        for field in ["active", "terminating"].into_iter().filter(|field| count(new, field) > 0) {
            refuse(new, &format!("status.{field}"), format!("{field}>0 is invalid for finished job"), errors);
        }
        if !seen.is_empty() {
            refuse(new, UNCOUNTED, "must be empty for finished job", errors);
        }
    }
    if has(new, "status.ready") && count(new, "ready") > count(new, "active") {
        refuse(new, "status.ready", "cannot set more ready pods than active", errors);
    }
    // Such a job can be scaled down, and then loses indexes that had succeeded.
    let is_elastic = text(new, "spec.completionMode") == "Indexed"
        && int(new, "spec.completions") == int(new, "spec.parallelism");
    for (field, may_decrease) in [("failed", false), ("succeeded", is_elastic)] {
        if !may_decrease && count(new, field) < count(old, field) {
            let detail = format!("cannot decrease the {field} counter");
            errors.invalid(format!("status.{field}"), count(new, field), detail);
        }
    }
}

fn conditions(new: &Value, old: &Value, errors: &mut Errors) {
    const MET: &str = "SuccessCriteriaMet";
    let is = |kind| new.is_true(kind);
    let was = |kind| old.is_true(kind);
    let mut refuse = |detail: String| errors.invalid("status.conditions", Value::Null, detail);
    for success in ["Complete", MET] {
        for failure in ["Failed", "FailureTarget"].into_iter().filter(|failure| is(success) && is(failure)) {
            refuse(format!("cannot set {success}=True and {failure}=true conditions"));
        }
    }
    for (end, announcement) in [("Failed", "FailureTarget"), ("Complete", MET)] {
        if is(end) && !is(announcement) {
            refuse(format!("cannot set {end}=True condition without the {announcement}=true condition"));
        }
    }
    for kind in ["Failed", "Complete", "FailureTarget", MET].into_iter().filter(|kind| was(kind) && !is(kind))
    {
        refuse(format!("cannot disable the terminal {kind}=True condition"));
    }
    if was("Complete") && !was(MET) && is(MET) {
        refuse(format!("cannot set {MET}=True for Job already has Complete=true conditions"));
    }
}

fn times(new: &Value, old: &Value, errors: &mut Errors) {
    let time = |job, path| meta::parse_time(text(job, path));
    let start = time(new, START);
    let completion = time(new, COMPLETION);
    match (new.is_true("Complete"), completion) {
        (true, None) => errors.required(COMPLETION, "completionTime is required for Complete jobs"),
        (false, Some(_)) => {
            refuse(
                new,
                COMPLETION,
                "cannot set completionTime when there is no Complete=True condition",
                errors,
            );
        }
        _ => {}
    }
    if completion.is_some() && completion < start {
        refuse(new, COMPLETION, "must be equal to or after `startTime`", errors);
    }
    if completion.is_some() && time(old, COMPLETION).is_some_and(|before| Some(before) != completion) {
        refuse(new, COMPLETION, meta::IMMUTABLE, errors);
    }
    let is_suspended = flag(new, "spec.suspend");
    if is_finished(new) && start.is_none() && !(is_suspended && int(new, "spec.completions") == Some(0)) {
        errors.required(START, "startTime is required for finished job");
    }
    let resumes = old.is_true("Suspended") && new.condition_with("Suspended", "False").is_some();
    if !is_suspended && !resumes && time(old, START).is_some_and(|before| Some(before) != start) {
        refuse(new, START, "field is immutable for unsuspended job once set", errors);
    }
}

fn index_lists(job: &Value, errors: &mut Errors) {
    const COMPLETED: &str = "status.completedIndexes";
    const FAILED: &str = "status.failedIndexes";
    let has_limit = has(job, "spec.backoffLimitPerIndex");
    if !text(job, COMPLETED).is_empty() && text(job, "spec.completionMode") != "Indexed" {
        refuse(
            job,
            COMPLETED,
            "cannot set non-empty completedIndexes when non-indexed completion mode",
            errors,
        );
    }
    if has(job, FAILED) && !has_limit {
        refuse(job, FAILED, "cannot set non-null failedIndexes when backoffLimitPerIndex is null", errors);
    }
    let Some(completions) = int(job, "spec.completions") else { return };
    let mut parse = |path: &str| {
        indexes::parse(text(job, path), completions).unwrap_or_else(|why| {
            refuse(job, path, format!("error parsing {}: {why}", path.trim_start_matches("status.")), errors);
            Vec::new()
        })
    };
    let completed = parse(COMPLETED);
    if has_limit && let Some(index) = indexes::first_common(&completed, &parse(FAILED)) {
        refuse(job, FAILED, format!("failedIndexes and completedIndexes overlap at index: {index}"), errors);
    }
}
