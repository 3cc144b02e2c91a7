//! Job.

mod indexes;
mod spec;
mod status;

pub use spec::validate_spec;

use jiff::Timestamp;

use crate::definitions::checks::Errors;
use api::accessors::Conditions;
use api::context::Ctx;
use api::field::FieldError;
use api::json::{
    Value, copy, ensure, flag, get, has, int, items, items_mut, remove_empty, set, set_default, set_text,
    text,
};
use api::resource::{Resource, Strategy};

use super::common;
use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use crate::definitions::pod_spec;
use api::formats::names;
use api::meta;
use api::resource::columns::{age_cell, human_duration, name_cell, template_cells};
use api::selector::{self, LabelSelector};

pub const JOB: Builtin = Builtin::new("batch", "v1", "Job", "jobs", "mudhfqk/qZY=")
    .namespaced()
    .categories(&["all"])
    .subresources(&[("status", "Job", GET_PATCH_UPDATE)])
    .columns(JOB_COLUMNS)
    .selectable(&[("status.successful=status.succeeded", "0")])
    .generation()
    .strategy(&Job);

const JOB_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Status", "string", "", 0),
    ("Completions", "string", "", 0),
    ("Duration", "string", "", 0),
    ("Age", "string", "", 0),
    ("Containers", "string", "", 1),
    ("Images", "string", "", 1),
    ("Selector", "string", "", 1),
];

struct Job;

impl Strategy for Job {
    fn default(&self, _r: &Resource, object: &mut Value) {
        default_spec(object, "spec");
        // A new job gets them later, with the generated labels. The manifest of a replacement has no uid.
        if has(object, "metadata.uid") || has(object, "metadata.resourceVersion") {
            default_labels(object);
        }
        set_default(object, "spec.completionMode", "NonIndexed");
        set_default(object, "spec.suspend", false);
        let failed = has(object, "spec.podFailurePolicy");
        let policy = if failed { "Failed" } else { "TerminatingOrFailed" };
        set_default(object, "spec.podReplacementPolicy", policy);
        set_default(object, "spec.manualSelector", false);
        let numbers = (has(object, "spec.completions"), has(object, "spec.parallelism"));
        if numbers == (false, false) {
            set(object, "spec.completions", 1);
        }
        set_default(object, "spec.parallelism", 1);
        let limit = match has(object, "spec.backoffLimitPerIndex") {
            true => i64::from(i32::MAX),
            false => 6,
        };
        set_default(object, "spec.backoffLimit", limit);
    }

    fn prepare_create(&self, _r: &Resource, object: &mut Value, _ctx: &Ctx) {
        if !flag(object, "spec.manualSelector") {
            generate_selector(object);
        }
        default_labels(object);
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        validate_generated(object, &mut errors);
        validate_spec(get(object, "spec"), "spec", &mut errors);
        let selector = get(object, "spec.selector");
        match selector.is_null() {
            true => errors.required("spec.selector", ""),
            false => errors.label_selector(selector, "spec.selector"),
        }
        common::selects_template(object, &mut errors);
        validate_host_names(object, &mut errors);
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        validate_completions(new, old, &mut errors);
        errors.immutable(new, old, "spec.selector");
        validate_template_change(new, old, &mut errors);
        for field in
            ["completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"]
        {
            errors.immutable(new, old, &format!("spec.{field}"));
        }
        errors.0
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, old: &Value) -> Vec<FieldError> {
        status::validate(new, old)
    }

    /// `batch/v1` has always orphaned the pods by default.
    fn orphans_by_default(&self) -> bool {
        true
    }

    fn warnings(&self, _r: &Resource, object: &Value, old: Option<&Value>) -> Vec<String> {
        let mut found = pod_spec::of_workload(object, old, "spec.template");
        found.extend(many_indexes(object, "spec"));
        found
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let done = int(object, "status.succeeded").unwrap_or_default();
        let parallel = int(object, "spec.parallelism").unwrap_or_default();
        let completions = match int(object, "spec.completions") {
            Some(wanted) => format!("{done}/{wanted}"),
            None if parallel > 1 => format!("{done}/1 of {parallel}"),
            None => format!("{done}/1"),
        };
        let time = |path| meta::parse_time(text(object, path));
        let end = time("status.completionTime").unwrap_or(now);
        let duration = time("status.startTime").map(|s| human_duration(end.as_second() - s.as_second()));
        let [names, images] = template_cells(object, "spec.template.spec");
        vec![
            name_cell(object),
            status_cell(object).into(),
            completions.into(),
            duration.unwrap_or_default().into(),
            age_cell(object, now),
            names,
            images,
            selector::format_value(get(object, "spec.selector")).into(),
        ]
    }
}

/// Template fields that may change while a job is suspended, besides the containers' resources.
const SCHEDULING: [&str; 6] = [
    "metadata.labels",
    "metadata.annotations",
    "spec.nodeSelector",
    "spec.tolerations",
    "spec.schedulingGates",
    "spec.affinity.nodeAffinity",
];

/// The template is immutable, except for scheduling fields while no pods run.
fn validate_template_change(new: &Value, old: &Value, errors: &mut Errors) {
    if !is_stopped(old) {
        return errors.immutable(new, old, "spec.template");
    }
    let mut new = new.clone();
    let mut before = old.clone();
    for path in SCHEDULING {
        copy(&new, &mut before, &format!("spec.template.{path}"));
    }
    for job in [&mut new, &mut before] {
        remove_empty(job, "spec.template.spec.affinity");
    }
    for list in ["spec.template.spec.containers", "spec.template.spec.initContainers"] {
        for (container, wanted) in items_mut(&mut before, list).zip(items(&new, list)) {
            if text(container, "name") == text(wanted, "name") {
                copy(wanted, container, "resources");
            }
        }
    }
    errors.immutable(&new, &before, "spec.template.spec");
}

/// Returns whether the job is suspended and the controller has stopped its pods.
fn is_stopped(job: &Value) -> bool {
    let stopped = !has(job, "status.startTime") || job.is_true("Suspended");
    flag(job, "spec.suspend") && stopped && int(job, "status.active").unwrap_or_default() == 0
}

/// Sets defaults of a job spec, which may be in the template of a CronJob.
pub fn default_spec(object: &mut Value, path: &str) {
    pod_spec::default_template(object, &format!("{path}.template"));
    if let Some(spec) = api::json::get_mut(object, path) {
        for rule in items_mut(spec, "podFailurePolicy.rules") {
            for pattern in items_mut(rule, "onPodConditions") {
                set_text(pattern, "status", "True");
            }
        }
    }
}

/// Gives a job without labels those of its template.
fn default_labels(job: &mut Value) {
    let labels = get(job, "spec.template.metadata.labels").clone();
    if !labels.is_null() && get(job, "metadata.labels").as_object().is_none_or(|own| own.is_empty()) {
        set(job, "metadata.labels", labels);
    }
}

const UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];
const NAME_LABELS: [&str; 2] = ["job-name", "batch.kubernetes.io/job-name"];

/// Generates the selector and labels: the job's uid identifies its pods.
fn generate_selector(object: &mut Value) {
    let name = meta::name(object).to_owned();
    let uid = text(object, "metadata.uid").to_owned();
    let labels = ensure(object, "spec.template.metadata.labels");
    for key in NAME_LABELS {
        labels.entry(key).or_insert_with(|| name.clone().into());
    }
    for key in UID_LABELS {
        labels.entry(key).or_insert_with(|| uid.clone().into());
    }
    let selector = ensure(object, "spec.selector.matchLabels");
    selector.entry(UID_LABELS[1]).or_insert_with(|| uid.into());
}

fn validate_generated(object: &Value, errors: &mut Errors) {
    if flag(object, "spec.manualSelector") || !has(object, "spec.selector") {
        return;
    }
    let labels = get(object, "spec.template.metadata.labels");
    let name = meta::name(object);
    let uid = text(object, "metadata.uid");
    let expected = UID_LABELS.map(|key| (key, uid)).into_iter().chain(NAME_LABELS.map(|key| (key, name)));
    let expected: Vec<(&str, &str)> = expected.collect();
    for (key, value) in &expected {
        let given = labels.get(key).and_then(Value::as_str);
        if given != Some(value) {
            let path = format!("spec.template.metadata.labels[{key}]");
            match given {
                None => errors.required(path, format!("must be '{value}'")),
                Some(given) => errors.invalid(path, given, format!("must be '{value}'")),
            }
        }
    }
    let selector = get(object, "spec.selector");
    if let Ok(Some(parsed)) = LabelSelector::from_value(selector)
        && !parsed.matches(&expected)
    {
        errors.invalid("spec.selector", selector.clone(), "`selector` not auto-generated");
    }
}

fn validate_completions(new: &Value, old: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.completions";
    if text(new, "spec.completionMode") != "Indexed" {
        errors.immutable(new, old, PATH);
    } else if has(new, PATH)
        && int(new, PATH) != int(old, PATH)
        && int(new, PATH) != int(new, "spec.parallelism")
    {
        let detail = "can only be modified in tandem with spec.parallelism";
        errors.invalid(PATH, get(new, PATH).clone(), detail);
    }
}

/// Pods of an indexed job have their index in the host name.
fn validate_host_names(job: &Value, errors: &mut Errors) {
    let completions = int(job, "spec.completions").unwrap_or_default();
    if text(job, "spec.completionMode") == "Indexed" && completions > 0 {
        let last = format!("{}-{}", meta::name(job), completions - 1);
        if !names::label(&last).is_empty() {
            let detail = format!("will not able to create pod with invalid DNS label: {last}");
            errors.invalid("metadata.name", meta::name(job), detail);
        }
    }
}

fn status_cell(object: &Value) -> &'static str {
    let is = |kind: &str| object.is_true(kind);
    match () {
        () if is("Complete") => "Complete",
        () if is("Failed") => "Failed",
        () if meta::is_deleting(object) => "Terminating",
        () if is("Suspended") => "Suspended",
        () if is("FailureTarget") => "FailureTarget",
        () if is("SuccessCriteriaMet") => "SuccessCriteriaMet",
        () => "Running",
    }
}

/// Returns a warning if the job has so many indexes that the status may not list all failed ones.
pub fn many_indexes(object: &Value, path: &str) -> Option<String> {
    let spec = get(object, path);
    let number = |field| int(spec, field).unwrap_or_default();
    let many = number("completions") > 100_000 && number("parallelism") > 10_000;
    (many && text(spec, "completionMode") == "Indexed").then(|| {
        format!("{path}: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes fail")
    })
}
