//! CronJob.

mod schedule;
pub mod time_zones;

pub use schedule::{CronSchedule, CronTimes};

use jiff::Timestamp;

use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::json::{Value, get, has, items, set_default, set_text, text};
use api::resource::{Resource, Strategy};

use super::job;
use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use crate::definitions::pod_spec;
use api::resource::columns::{age_cell, name_cell, or_none, since, template_cells, text_cell};
use api::selector;

pub const CRON_JOB: Builtin = Builtin::new("batch", "v1", "CronJob", "cronjobs", "sd5LIXh4Fjs=")
    .namespaced()
    .short(&["cj"])
    .categories(&["all"])
    .subresources(&[("status", "CronJob", GET_PATCH_UPDATE)])
    .columns(CRON_JOB_COLUMNS)
    .generation()
    .strategy(&CronJob);

const CRON_JOB_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Schedule", "string", "", 0),
    ("Timezone", "string", "", 0),
    ("Suspend", "boolean", "", 0),
    ("Active", "integer", "", 0),
    ("Last Schedule", "string", "", 0),
    ("Age", "string", "", 0),
    ("Containers", "string", "", 1),
    ("Images", "string", "", 1),
    ("Selector", "string", "", 1),
];

struct CronJob;

impl Strategy for CronJob {
    fn default(&self, _r: &Resource, object: &mut Value) {
        job::default_spec(object, "spec.jobTemplate.spec");
        set_text(object, "spec.concurrencyPolicy", "Allow");
        set_default(object, "spec.suspend", false);
        set_default(object, "spec.successfulJobsHistoryLimit", 3);
        set_default(object, "spec.failedJobsHistoryLimit", 1);
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let name = api::meta::name(object);
        if name.len() > MAX_NAME {
            errors.invalid("metadata.name", name, format!("must be no more than {MAX_NAME} characters"));
        }
        let spec = get(object, "spec");
        schedule(text(spec, "schedule"), &mut errors);
        errors.non_negative(spec, "spec", "startingDeadlineSeconds");
        if has(spec, "timeZone") {
            time_zone(text(spec, "timeZone"), &mut errors);
        }
        let policy = text(spec, "concurrencyPolicy");
        errors.one_of("spec.concurrencyPolicy", policy, &["Allow", "Forbid", "Replace"]);
        const TEMPLATE: &str = "spec.jobTemplate.spec";
        let template = get(object, TEMPLATE);
        job::validate_spec(template, TEMPLATE, &mut errors);
        if has(template, "selector") {
            let value = get(template, "selector").clone();
            errors.invalid(format!("{TEMPLATE}.selector"), value, "`selector` will be auto-generated");
        }
        if api::json::flag(template, "manualSelector") {
            let path = format!("{TEMPLATE}.manualSelector");
            errors.push(FieldError::not_supported(path, true, ["nil", "false"]));
        }
        errors.non_negative(spec, "spec", "successfulJobsHistoryLimit");
        errors.non_negative(spec, "spec", "failedJobsHistoryLimit");
        errors.0
    }

    fn warnings(&self, _r: &Resource, object: &Value, old: Option<&Value>) -> Vec<String> {
        const SPEC: &str = "spec.jobTemplate.spec";
        let mut found = pod_spec::of_workload(object, old, "spec.jobTemplate.spec.template");
        found.extend(job::many_indexes(object, SPEC));
        if old.is_some() && text(object, "spec.schedule").contains("TZ") {
            found.push("cannot use TZ or CRON_TZ in spec.spec.schedule, use timeZone instead, see https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details".into());
        }
        found
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let last = match has(object, "status.lastScheduleTime") {
            true => since(get(object, "status.lastScheduleTime"), now),
            false => "<none>".into(),
        };
        let suspended = match get(object, "spec.suspend") {
            Value::Bool(true) => "True",
            Value::Bool(false) => "False",
            _ => "<unset>",
        };
        let [names, images] = template_cells(object, "spec.jobTemplate.spec.template.spec");
        vec![
            name_cell(object),
            text_cell(object, "spec.schedule"),
            or_none(text(object, "spec.timeZone")).into(),
            suspended.into(),
            items(object, "status.active").len().into(),
            last.into(),
            age_cell(object, now),
            names,
            images,
            selector::format_value(get(object, "spec.jobTemplate.spec.selector")).into(),
        ]
    }
}

/// Maximum length of a name: the names of its jobs have eleven more characters.
const MAX_NAME: usize = 52;

fn schedule(schedule: &str, errors: &mut Errors) {
    const PATH: &str = "spec.schedule";
    if schedule.is_empty() {
        errors.required(PATH, "");
        return;
    }
    if let Err(error) = CronSchedule::parse(schedule) {
        errors.invalid(PATH, schedule, error);
    }
    if schedule.contains("TZ") {
        let detail = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead";
        errors.invalid(PATH, schedule, detail);
    }
}

fn time_zone(zone: &str, errors: &mut Errors) {
    const PATH: &str = "spec.timeZone";
    if zone.is_empty() {
        errors.invalid(PATH, zone, "timeZone must be nil or non-empty string");
    } else if zone.eq_ignore_ascii_case("local") {
        let detail = "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
        errors.invalid(PATH, zone, detail);
    } else if time_zones::find(zone).is_none() {
        errors.invalid(PATH, zone, format!("unknown time zone {zone}"));
    }
}
