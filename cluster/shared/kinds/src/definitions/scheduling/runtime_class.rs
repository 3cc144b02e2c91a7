//! RuntimeClass.

use std::collections::HashSet;

use jiff::Timestamp;

use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::json::{Value, get, items, text};
use api::resource::{Resource, Strategy};

use crate::definitions::builtin::{Builtin, Col};
use crate::definitions::{pod_spec, resources, warn};
use api::formats::names;
use api::resource::columns::{age_cell, name_cell, text_cell};

pub const RUNTIME_CLASS: Builtin =
    Builtin::new("node.k8s.io", "v1", "RuntimeClass", "runtimeclasses", "WQTu1GL3T2Q=")
        .columns(RUNTIME_CLASS_COLUMNS)
        .create_on_update()
        .conditional_update()
        .strategy(&RuntimeClass);

const RUNTIME_CLASS_COLUMNS: &[Col] =
    &[("Name", "string", "name", 0), ("Handler", "string", "", 0), ("Age", "string", "", 0)];

struct RuntimeClass;

impl Strategy for RuntimeClass {
    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        match text(object, "handler") {
            "" => errors.required("handler", ""),
            handler => errors.reasons("handler", handler, names::label(handler)),
        }
        resources::overhead(get(object, "overhead.podFixed"), "overhead", &mut errors);
        errors.labels(get(object, "scheduling.nodeSelector"), "scheduling.nodeSelector");
        let tolerations = items(object, "scheduling.tolerations");
        let key = |t: &Value| ["key", "operator", "value", "effect"].map(|field| text(t, field).to_owned());
        let mut seen = HashSet::new();
        for (i, of) in tolerations.iter().enumerate() {
            let at = format!("scheduling.tolerations[{i}]");
            pod_spec::toleration(of, &at, &mut errors);
            if !seen.insert(key(of)) {
                errors.duplicate(at, of.clone());
            }
        }
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.immutable(new, old, "handler");
        errors.0
    }

    fn warnings(&self, _r: &Resource, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let mut found = Vec::new();
        let labels = get(object, "scheduling.nodeSelector");
        warn::node_labels(labels, |_| "scheduling.nodeSelector".into(), &mut found);
        found
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![name_cell(object), text_cell(object, "handler"), age_cell(object, now)]
    }
}
