//! Node.

use std::collections::HashSet;

use jiff::Timestamp;

use super::checks::Errors;
use api::field::{FieldError, FieldErrorKind};
use api::json::{Value, flag, get, has, int, items, members, remove, set, text, texts};
use api::resource::{Resource, Strategy};

use super::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use super::pod_spec::EFFECTS;
use super::{resources, warn};
use api::context::Ctx;
use api::formats::names;
use api::resource::columns::{age_cell, name_cell, text_cell};

pub const NODE: Builtin = Builtin::new("", "v1", "Node", "nodes", "XwShjMxG9Fs=")
    .short(&["no"])
    .subresources(&[
        ("proxy", "NodeProxyOptions", &["create", "delete", "get", "patch", "update"]),
        ("status", "Node", GET_PATCH_UPDATE),
    ])
    .columns(NODE_COLUMNS)
    .selectable(&[("spec.unschedulable", "false")])
    .status_on_create()
    .strategy(&Node);

const NODE_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Status", "string", "", 0),
    ("Roles", "string", "", 0),
    ("Age", "string", "", 0),
    ("Version", "string", "", 0),
    ("Internal-IP", "string", "", 1),
    ("External-IP", "string", "", 1),
    ("OS-Image", "string", "", 1),
    ("Kernel-Version", "string", "", 1),
    ("Container-Runtime", "string", "", 1),
];

struct Node;

impl Strategy for Node {
    fn default(&self, _r: &Resource, object: &mut Value) {
        if has(object, "status.capacity") && !has(object, "status.allocatable") {
            let capacity = get(object, "status.capacity").clone();
            set(object, "status.allocatable", capacity);
        }
        // `podCIDR` must equal the first item of `podCIDRs`. If they differ, `podCIDR` takes precedence.
        let one = text(object, "spec.podCIDR").to_owned();
        let first = texts(object, "spec.podCIDRs").next().unwrap_or_default().to_owned();
        match (one.as_str(), first.as_str()) {
            ("", "") => {}
            ("", _) => set(object, "spec.podCIDR", first),
            (one, first) if one != first => set(object, "spec.podCIDRs", vec![one]),
            _ => {}
        }
    }

    fn prepare_create(&self, r: &Resource, object: &mut Value, ctx: &Ctx) {
        self.prepare_update(r, object, &Value::Null, ctx);
    }

    /// Drops the fields of dynamic kubelet configuration, which Kubernetes has removed, unless the node has them.
    fn prepare_update(&self, _r: &Resource, new: &mut Value, old: &Value, _ctx: &Ctx) {
        for path in ["spec.configSource", "status.config"].into_iter().filter(|path| !has(old, path)) {
            remove(new, path);
        }
    }

    fn prepare_subresource(&self, r: &Resource, _s: &str, new: &mut Value, old: &Value, ctx: &Ctx) {
        self.prepare_update(r, new, old, ctx);
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        validate_annotations(get(object, "metadata.annotations"), &mut errors);
        validate_taints(items(object, "spec.taints"), "metadata.taints", &mut errors);
        validate_status(object, &mut errors);
        if let Some(bytes) = int(object, "status.nodeInfo.swap.capacity").filter(|bytes| *bytes <= 0) {
            errors.invalid("metadata.nodeSwapStatus.capacity", bytes, "must be greater than zero");
        }
        let mut families = Vec::new();
        for (i, cidr) in texts(object, "spec.podCIDRs").enumerate() {
            errors.cidr(&format!("spec.podCIDRs[{i}]"), cidr);
            families.push(cidr.parse::<ipnet::IpNet>().ok().map(|c| c.addr().is_ipv4()));
        }
        let has_invalid = families.len() > 1 && families.contains(&None);
        if has_invalid {
            let detail = "invalid PodCIDRs. failed to check with dual stack";
            errors.push(FieldError::new(FieldErrorKind::Internal, "spec.podCIDRs", Value::Null, detail));
        }
        if has_invalid || families.len() > 2 || families.len() == 2 && families[0] == families[1] {
            let detail = "may specify no more than one CIDR for each IP family";
            errors.invalid("spec.podCIDRs", get(object, "spec.podCIDRs").clone(), detail);
        }
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let detail = "node updates may not change podCIDR except from \"\" to valid";
        if !items(old, "spec.podCIDRs").is_empty()
            && items(old, "spec.podCIDRs") != items(new, "spec.podCIDRs")
        {
            errors.forbidden("spec.podCIDRs", detail);
        }
        if text(new, "spec.externalID") != text(old, "spec.externalID") {
            errors.forbidden("spec.externalID", "may not be updated");
        }
        let provider = text(old, "spec.providerID");
        if !provider.is_empty() && provider != text(new, "spec.providerID") {
            let detail = "node updates may not change providerID except from \"\" to valid";
            errors.forbidden("spec.providerID", detail);
        }
        errors.0
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, _old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        validate_annotations(get(new, "metadata.annotations"), &mut errors);
        validate_status(new, &mut errors);
        let mut seen = HashSet::new();
        for (i, address) in items(new, "status.addresses").iter().enumerate() {
            if !seen.insert(address) {
                errors.duplicate(format!("status.addresses[{i}]"), address.clone());
            }
        }
        errors.0
    }

    fn warnings(&self, _r: &Resource, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let mut found = Vec::new();
        if has(object, "spec.configSource") {
            found.push("spec.configSource: the feature is removed".into());
        }
        if !text(object, "spec.externalID").is_empty() {
            found.push("spec.externalID: this field is deprecated, and is unused by Kubernetes".into());
        }
        for (i, range) in texts(object, "spec.podCIDRs").enumerate() {
            warn::cidr(&format!("spec.podCIDRs[{i}]"), range, &mut found);
        }
        found
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let info = |field: &str| match text(object, &format!("status.nodeInfo.{field}")) {
            "" => "<unknown>".to_owned(),
            text => text.to_owned(),
        };
        let mut kernel = info("kernelVersion");
        let architecture = text(object, "status.nodeInfo.architecture");
        if !architecture.is_empty() {
            kernel.push_str(&format!(" ({architecture})"));
        }
        vec![
            name_cell(object),
            status(object).into(),
            roles(object).into(),
            age_cell(object, now),
            text_cell(object, "status.nodeInfo.kubeletVersion"),
            address(object, "InternalIP").into(),
            address(object, "ExternalIP").into(),
            info("osImage").into(),
            kernel.into(),
            info("containerRuntimeVersion").into(),
        ]
    }
}

fn status(object: &Value) -> String {
    let ready = items(object, "status.conditions").iter().find(|c| text(c, "type") == "Ready");
    let word = match ready.map(|c| text(c, "status")) {
        Some("True") => "Ready",
        Some(_) => "NotReady",
        None => "Unknown",
    };
    match flag(object, "spec.unschedulable") {
        true => format!("{word},SchedulingDisabled"),
        false => word.to_owned(),
    }
}

fn roles(object: &Value) -> String {
    let mut roles: Vec<&str> = Vec::new();
    for (key, value) in members(object, "metadata.labels") {
        match key.strip_prefix("node-role.kubernetes.io/") {
            Some("") => {}
            Some(role) => roles.push(role),
            None if key == "kubernetes.io/role" => roles.extend(value.as_str().filter(|v| !v.is_empty())),
            None => {}
        }
    }
    roles.sort_unstable();
    roles.dedup();
    api::resource::columns::or_none(&roles.join(","))
}

fn address(object: &Value, kind: &str) -> String {
    let found = items(object, "status.addresses").iter().find(|a| text(a, "type") == kind);
    api::resource::columns::or_none(found.map_or("", |a| text(a, "address")))
}

fn validate_status(object: &Value, errors: &mut Errors) {
    for list in ["status.capacity", "status.allocatable"] {
        for (name, value) in members(object, list) {
            resources::amount(name, value, &format!("{list}.{name}"), errors);
        }
    }
    let mut previous = None;
    for (i, feature) in texts(object, "status.declaredFeatures").enumerate() {
        let at = format!("status.declaredFeatures[{i}]");
        if let Some(problem) = feature_problem(feature) {
            errors.invalid(&at, feature, format!("invalid feature name {feature:?}: {problem}"));
        }
        match previous.replace(feature) {
            Some(previous) if previous == feature => errors.duplicate(at, feature),
            Some(previous) if previous > feature => {
                errors.invalid(at, feature, "list must be sorted alphabetically")
            }
            _ => {}
        }
    }
}

fn feature_problem(name: &str) -> Option<&'static str> {
    let is_word =
        |part: &str| part.starts_with(char::is_alphabetic) && part.bytes().all(|b| b.is_ascii_alphanumeric());
    if name.len() > 253 {
        return Some("must be no more than 253 characters");
    }
    (!name.starts_with(char::is_uppercase) || !name.split('/').all(is_word)).then_some(
        "must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., MyFeature or MyFeature/mySubFeature), and contain only alphanumeric characters and slashes",
    )
}

/// Validates the JSON in the annotations that preceded taints.
fn validate_annotations(annotations: &Value, errors: &mut Errors) {
    const PATH: &str = "metadata.annotations";
    const TAINTS: &str = "scheduler.alpha.kubernetes.io/taints";
    const AVOID: &str = "scheduler.alpha.kubernetes.io/preferAvoidPods";
    let given = |key: &str| annotations[key].as_str().filter(|text| !text.is_empty());
    match given(TAINTS).map(serde_json::from_str::<Option<Vec<Value>>>) {
        Some(Ok(Some(taints))) => validate_taints(&taints, &format!("{PATH}.{TAINTS}"), errors),
        Some(Err(error)) => errors.invalid(PATH, TAINTS, error.to_string()),
        _ => {}
    }
    let avoided = match given(AVOID).map(serde_json::from_str::<Option<api::json::Map>>) {
        Some(Ok(Some(avoided))) => Value::Object(avoided),
        Some(Err(error)) => return errors.invalid(format!("{PATH}.AvoidPods"), AVOID, error.to_string()),
        _ => return,
    };
    for (i, entry) in avoided["preferAvoidPods"].as_array().into_iter().flatten().enumerate() {
        let at = format!("{PATH}.{AVOID}[{i}].PodSignature");
        match &entry["podSignature"]["podController"] {
            Value::Null => errors.required(at, ""),
            owner if flag(owner, "controller") => {}
            _ => {
                errors.invalid(format!("{at}.PodController.Controller"), false, "must point to a controller")
            }
        }
    }
}

fn validate_taints(taints: &[Value], path: &str, errors: &mut Errors) {
    let mut seen: HashSet<(&str, &str)> = HashSet::new();
    for (i, taint) in taints.iter().enumerate() {
        let path = format!("{path}[{i}]");
        let key = text(taint, "key");
        let value = text(taint, "value");
        let effect = text(taint, "effect");
        errors.reasons(&format!("{path}.key"), key, names::qualified(key));
        let reasons = names::label_value(value);
        if !reasons.is_empty() {
            errors.invalid(format!("{path}.value"), value, reasons.join(";"));
        }
        errors.one_of(&format!("{path}.effect"), effect, &EFFECTS);
        if !seen.insert((key, effect)) {
            let detail = "taints must be unique by key and effect pair";
            let kind = FieldErrorKind::Duplicate;
            errors.push(FieldError::new(kind, path, taint.clone(), detail));
        }
    }
}
