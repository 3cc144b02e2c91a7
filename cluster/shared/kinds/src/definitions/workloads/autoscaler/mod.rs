//! HorizontalPodAutoscaler: stored as `autoscaling/v2`, also served as `v1`.

mod v1;
mod validate;

use jiff::Timestamp;

use crate::definitions::checks::Errors;
use api::context::Ctx;
use api::field::FieldError;
use api::json::{Value, get, get_mut, int, items, json, set, set_default, text};
use api::resource::{Resource, Strategy};

use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use api::resource::columns::{age_cell, int_cell, name_cell};

pub const HORIZONTAL_POD_AUTOSCALER_V1: Builtin =
    Builtin::new("autoscaling", "v1", "HorizontalPodAutoscaler", "horizontalpodautoscalers", "qwQve8ut294=")
        .namespaced()
        .short(&["hpa"])
        .categories(&["all"])
        .subresources(&[("status", "HorizontalPodAutoscaler", GET_PATCH_UPDATE)])
        .generation()
        .stored_as("autoscaling", "v2")
        .columns(HORIZONTAL_POD_AUTOSCALER_COLUMNS)
        .strategy(&v1::OldAutoscaler);

pub const HORIZONTAL_POD_AUTOSCALER_V2: Builtin =
    Builtin::new("autoscaling", "v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers", "qwQve8ut294=")
        .namespaced()
        .short(&["hpa"])
        .categories(&["all"])
        .subresources(&[("status", "HorizontalPodAutoscaler", GET_PATCH_UPDATE)])
        .generation()
        .columns(HORIZONTAL_POD_AUTOSCALER_COLUMNS)
        .strategy(&Autoscaler);

const HORIZONTAL_POD_AUTOSCALER_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Reference", "string", "", 0),
    ("Targets", "string", "", 0),
    ("MinPods", "string", "", 0),
    ("MaxPods", "string", "", 0),
    ("Replicas", "string", "", 0),
    ("Age", "string", "", 0),
];

struct Autoscaler;

impl Strategy for Autoscaler {
    fn default(&self, _r: &Resource, object: &mut Value) {
        v1::drop_annotations(object);
        set_default(object, "spec.minReplicas", 1);
        if items(object, "spec.metrics").is_empty() {
            set(object, "spec.metrics", json!([cpu_metric(DEFAULT_UTILIZATION)]));
        }
        if let Some(behavior) = get_mut(object, "spec.behavior") {
            default_behavior(behavior);
        }
    }

    fn prepare_create(&self, _r: &Resource, object: &mut Value, _ctx: &Ctx) {
        set(object, "status", json!({"desiredReplicas": 0, "currentMetrics": null}));
    }

    fn validate_create(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        validate::spec(object, None)
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        validate::spec(new, Some(old))
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, _old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        for field in ["currentReplicas", "desiredReplicas"] {
            errors.non_negative(get(new, "status"), "status", field);
        }
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let target = get(object, "spec.scaleTargetRef");
        let low = int(object, "spec.minReplicas").map(|n| n.to_string());
        vec![
            name_cell(object),
            format!("{}/{}", text(target, "kind"), text(target, "name")).into(),
            metrics(object).into(),
            low.unwrap_or_else(|| "<unset>".into()).into(),
            int_cell(object, "spec.maxReplicas"),
            int_cell(object, "status.currentReplicas"),
            age_cell(object, now),
        ]
    }
}

/// Default target utilization, in percent of the requested CPU.
const DEFAULT_UTILIZATION: i64 = 80;

fn cpu_metric(percent: i64) -> Value {
    json!({
        "type": "Resource",
        "resource": {
            "name": "cpu",
            "target": {"type": "Utilization", "averageUtilization": percent},
        },
    })
}

fn default_behavior(behavior: &mut Value) {
    let up = json!([
        {"type": "Pods", "value": 4, "periodSeconds": 15},
        {"type": "Percent", "value": 100, "periodSeconds": 15},
    ]);
    let down = json!([{"type": "Percent", "value": 100, "periodSeconds": 15}]);
    for (rules, policies) in [("scaleUp", up), ("scaleDown", down)] {
        set_default(behavior, &format!("{rules}.selectPolicy"), "Max");
        set_default(behavior, &format!("{rules}.policies"), policies);
    }
    set_default(behavior, "scaleUp.stabilizationWindowSeconds", 0);
}

const SOURCES: [(&str, &str); 5] = [
    ("Object", "object"),
    ("Pods", "pods"),
    ("Resource", "resource"),
    ("ContainerResource", "containerResource"),
    ("External", "external"),
];

/// Formats current and target value of the first two metrics.
fn metrics(object: &Value) -> String {
    const MAX: usize = 2;
    let specs = items(object, "spec.metrics");
    let current = items(object, "status.currentMetrics");
    let list: Vec<String> = specs.iter().enumerate().map(|(i, spec)| metric(spec, current.get(i))).collect();
    match list.len() {
        0 => "<none>".into(),
        count if count > MAX => format!("{} + {} more...", list[..MAX].join(", "), count - MAX),
        _ => list.join(", "),
    }
}

fn metric(spec: &Value, status: Option<&Value>) -> String {
    let Some((kind, field)) = SOURCES.iter().find(|(k, _)| *k == text(spec, "type")) else {
        return "<unknown type>".into();
    };
    let source = get(spec, field);
    let target = get(spec, &format!("{field}.target"));
    let now = status.map_or(&Value::Null, |s| get(s, &format!("{field}.current")));
    let amount = |v: &Value| v.as_str().map(str::to_owned);
    let or_unknown = |v: Option<String>| v.unwrap_or_else(|| "<unknown>".into());
    let of_resource = matches!(*kind, "Resource" | "ContainerResource");
    let shown = match (amount(get(target, "averageValue")), of_resource) {
        (Some(wanted), _) => {
            let average = or_unknown(amount(get(now, "averageValue")));
            let note = if matches!(*kind, "Object" | "External") { " (avg)" } else { "" };
            format!("{average}/{wanted}{note}")
        }
        (None, true) => {
            let percent = |v: &Value| int(v, "averageUtilization").map(|p| format!("{p}%"));
            let wanted = percent(target).unwrap_or_else(|| "<auto>".into());
            format!("{}/{wanted}", or_unknown(percent(now)))
        }
        (None, false) => {
            let wanted = amount(get(target, "value")).unwrap_or_default();
            format!("{}/{wanted}", or_unknown(amount(get(now, "value"))))
        }
    };
    match of_resource {
        true => format!("{}: {shown}", text(source, "name")),
        false => shown,
    }
}
