//! StatefulSet.

use std::collections::HashSet;

use jiff::Timestamp;

use crate::definitions::checks::{Errors, is_zero};
use crate::definitions::{pod_spec, warn};
use api::context::Ctx;
use api::field::FieldError;
use api::json::{
    Value, copy, get, get_mut, int, items, items_mut, json, remove, same, set, set_default, set_text, text,
};
use api::resource::{Resource, Strategy};

use super::common;
use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use api::formats::names;
use api::meta::NameRule;
use api::resource::columns::{age_cell, name_cell, template_cells};

pub const STATEFUL_SET: Builtin = Builtin::new("apps", "v1", "StatefulSet", "statefulsets", "H+vl74LkKdo=")
    .namespaced()
    .short(&["sts"])
    .categories(&["all"])
    .subresources(&[
        ("scale", "autoscaling/v1.Scale", GET_PATCH_UPDATE),
        ("status", "StatefulSet", GET_PATCH_UPDATE),
    ])
    .columns(STATEFUL_SET_COLUMNS)
    .names(NameRule::Label)
    .generation()
    .strategy(&StatefulSet);

const STATEFUL_SET_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Ready", "string", "", 0),
    ("Age", "string", "", 0),
    ("Containers", "string", "", 1),
    ("Images", "string", "", 1),
];

struct StatefulSet;

impl Strategy for StatefulSet {
    fn default(&self, _r: &Resource, object: &mut Value) {
        pod_spec::default_template(object, "spec.template");
        set_text(object, "spec.podManagementPolicy", "OrderedReady");
        const STRATEGY: &str = "spec.updateStrategy";
        if text(object, "spec.updateStrategy.type").is_empty() {
            set(object, "spec.updateStrategy.type", "RollingUpdate");
            set_default(object, "spec.updateStrategy.rollingUpdate", json!({}));
        }
        if text(object, "spec.updateStrategy.type") == "RollingUpdate"
            && let Some(strategy) = get_mut(object, STRATEGY)
            && let Some(rolling) = get_mut(strategy, "rollingUpdate")
        {
            set_default(rolling, "partition", 0);
        }
        set_text(object, "spec.persistentVolumeClaimRetentionPolicy.whenDeleted", "Retain");
        set_text(object, "spec.persistentVolumeClaimRetentionPolicy.whenScaled", "Retain");
        set_default(object, "spec.replicas", 1);
        set_default(object, "spec.revisionHistoryLimit", 10);
        for claim in items_mut(object, "spec.volumeClaimTemplates") {
            set(claim, "apiVersion", "v1");
            set(claim, "kind", "PersistentVolumeClaim");
            set_default(claim, "spec.volumeMode", "Filesystem");
            set_text(claim, "status.phase", "Pending");
        }
    }

    fn prepare_create(&self, _r: &Resource, object: &mut Value, _ctx: &Ctx) {
        set(object, "status", json!({"replicas": 0, "availableReplicas": 0}));
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let spec = get(object, "spec");
        let policy = text(spec, "podManagementPolicy");
        if !matches!(policy, "OrderedReady" | "Parallel") {
            errors.invalid("spec.podManagementPolicy", policy, "must be 'OrderedReady' or 'Parallel'");
        }
        validate_strategy(get(spec, "updateStrategy"), &mut errors);
        for field in ["whenDeleted", "whenScaled"] {
            let path = format!("persistentVolumeClaimRetentionPolicy.{field}");
            errors.one_of(&format!("spec.{path}"), text(spec, &path), &["Retain", "Delete"]);
        }
        errors.non_negative(spec, "spec", "replicas");
        errors.non_negative(spec, "spec", "minReadySeconds");
        errors.non_negative(get(spec, "ordinals"), "spec.ordinals", "start");
        common::selector_and_template(&as_for_pods(object), "statefulset", &mut errors);
        errors.0
    }

    fn validate_create(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        for (i, claim) in items(object, "spec.volumeClaimTemplates").iter().enumerate() {
            let path = format!("spec.volumeClaimTemplates[{i}].spec");
            pod_spec::validate_claim_spec(get(claim, "spec"), &path, &mut errors);
        }
        if !text(object, "spec.serviceName").is_empty() {
            errors.name_if_set(object, "", "spec.serviceName", names::label);
        }
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let mut munged = new.clone();
        for field in UPDATABLE {
            copy(old, &mut munged, &format!("spec.{field}"));
        }
        if !same(get(&munged, "spec"), get(old, "spec")) {
            let detail = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";
            errors.forbidden("spec", detail);
        }
        errors.0
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let parts = ["readyReplicas", "currentReplicas", "updatedReplicas", "availableReplicas"];
        common::status(new, old, &parts, &mut errors);
        errors.0
    }

    fn warnings(&self, _r: &Resource, object: &Value, old: Option<&Value>) -> Vec<String> {
        let mut found = pod_spec::of_template(object, old, "spec.template");
        for (i, claim) in items(object, "spec.volumeClaimTemplates").iter().enumerate() {
            // Kubernetes' message has this field name.
            let place = if old.is_some() { ".Spec" } else { "" };
            let path = format!("spec.volumeClaimTemplates[{i}]{place}");
            warn::claim_spec(get(claim, "spec"), &path, &mut found);
        }
        if int(object, "spec.revisionHistoryLimit").is_some_and(|limit| limit < 0) {
            found.push("spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is recommended".into());
        }
        found
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let ready = int(object, "status.readyReplicas").unwrap_or_default();
        let wanted = int(object, "spec.replicas").unwrap_or_default();
        let [names, images] = template_cells(object, "spec.template.spec");
        vec![name_cell(object), format!("{ready}/{wanted}").into(), age_cell(object, now), names, images]
    }
}

const UPDATABLE: [&str; 7] = [
    "replicas",
    "ordinals",
    "template",
    "updateStrategy",
    "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy",
    "minReadySeconds",
];

/// Returns the set with the template as the controller uses it: claims are volumes, and the host name is replaced.
fn as_for_pods(object: &Value) -> Value {
    let mut claimed = HashSet::new();
    let names = items(object, "spec.volumeClaimTemplates").iter().map(|claim| text(claim, "metadata.name"));
    let mut volumes: Vec<Value> = names
        .filter(|name| claimed.insert(*name))
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
        .collect();
    let own = items(object, "spec.template.spec.volumes").iter();
    volumes.extend(own.filter(|volume| !claimed.contains(text(volume, "name"))).cloned());
    let mut object = object.clone();
    set(&mut object, "spec.template.spec.volumes", volumes);
    remove(&mut object, "spec.template.spec.hostname");
    remove(&mut object, "spec.template.spec.subdomain");
    object
}

fn validate_strategy(strategy: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.updateStrategy";
    let rolling = get(strategy, "rollingUpdate");
    match text(strategy, "type") {
        "" => errors.required(PATH, ""),
        "OnDelete" if !rolling.is_null() => {
            let detail = "only allowed for updateStrategy 'RollingUpdate'";
            errors.invalid(format!("{PATH}.rollingUpdate"), rolling.clone(), detail);
        }
        "OnDelete" => {}
        "RollingUpdate" => {
            let at = format!("{PATH}.rollingUpdate");
            errors.non_negative(rolling, &at, "partition");
            let unavailable = get(rolling, "maxUnavailable");
            let at = format!("{at}.maxUnavailable");
            errors.count_or_percent(unavailable, &at);
            if is_zero(unavailable) {
                errors.invalid(at, unavailable.clone(), "cannot be 0");
            }
        }
        other => {
            errors.invalid(PATH, other, "must be 'RollingUpdate' or 'OnDelete'");
        }
    }
}
