//! PriorityClass.

use jiff::Timestamp;

use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::json::{Value, flag, int, set_default};
use api::resource::{Resource, Strategy};

use crate::definitions::builtin::{Builtin, Col};
use api::context::Ctx;
use api::meta;
use api::resource::columns::{age_cell, int_cell, name_cell, text_cell};

pub const PRIORITY_CLASS: Builtin =
    Builtin::new("scheduling.k8s.io", "v1", "PriorityClass", "priorityclasses", "1QwjyaZjj3Y=")
        .short(&["pc"])
        .columns(PRIORITY_CLASS_COLUMNS)
        .strategy(&PriorityClass);

const PRIORITY_CLASS_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Value", "integer", "", 0),
    ("Global-Default", "boolean", "", 0),
    ("Age", "string", "", 0),
    ("PreemptionPolicy", "string", "", 0),
];

/// Maximum priority of user-defined classes.
const MAX_USER_PRIORITY: i64 = 1_000_000_000;

/// Name prefix that is reserved for system classes.
const SYSTEM_PREFIX: &str = "system-";

struct PriorityClass;

impl Strategy for PriorityClass {
    fn default(&self, _r: &Resource, object: &mut Value) {
        set_default(object, "preemptionPolicy", "PreemptLowerPriority");
        set_default(object, "value", 0);
    }

    /// The generation never changes.
    fn prepare_create(&self, _r: &Resource, object: &mut Value, _ctx: &Ctx) {
        meta::set_generation(object, 1);
    }

    fn validate_create(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let name = meta::name(object);
        let value = int(object, "value").unwrap_or_default();
        if name.starts_with(SYSTEM_PREFIX) {
            let known = [("system-node-critical", 2_000_001_000), ("system-cluster-critical", 2_000_000_000)];
            let problem = match known.iter().find(|(known, _)| *known == name) {
                None => Some(format!("{name} is not a known system priority class")),
                Some((_, fixed)) if *fixed != value => {
                    Some(format!("value of {name} PriorityClass must be {fixed}"))
                }
                _ => flag(object, "globalDefault")
                    .then(|| format!("globalDefault of {name} PriorityClass must be false")),
            };
            if let Some(problem) = problem {
                let detail = format!(
                    "priority class names with '{SYSTEM_PREFIX}' prefix are reserved for system use only. error: {problem}"
                );
                errors.forbidden("metadata.name", detail);
            }
        } else if value > MAX_USER_PRIORITY {
            let detail = format!("maximum allowed value of a user defined priority is {MAX_USER_PRIORITY}");
            errors.forbidden("value", detail);
        }
        let policy = api::json::text(object, "preemptionPolicy");
        errors.one_of("preemptionPolicy", policy, &["PreemptLowerPriority", "Never"]);
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        if int(new, "value") != int(old, "value") {
            errors.forbidden("value", "may not be changed in an update.");
        }
        errors.immutable(new, old, "preemptionPolicy");
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            name_cell(object),
            int_cell(object, "value"),
            flag(object, "globalDefault").into(),
            age_cell(object, now),
            text_cell(object, "preemptionPolicy"),
        ]
    }
}
