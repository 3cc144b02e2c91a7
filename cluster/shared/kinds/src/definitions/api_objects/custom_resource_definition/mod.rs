//! CustomResourceDefinition.

mod formats;
mod nested;
mod versions;

use std::collections::HashSet;

use super::webhook::{client_config, review_versions};
use crate::definitions::builtin::{Builtin, GET_PATCH_UPDATE};
use crate::definitions::checks::Errors;
use api::context::Ctx;
use api::field::FieldError;
use api::formats::names;
use api::json::{
    Value, flag, get, get_mut, has, items, items_mut, json, remove, set, set_default, set_text, text, texts,
};
use api::resource::{Resource, Strategy};

/// Finalizer that keeps a definition until its custom resources are deleted.
pub const FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// Returns whether the custom resources are served: always, unless the names of the definition were never accepted.
pub fn is_served(definition: &Value) -> bool {
    let mut conditions = definition["status"]["conditions"].as_array().into_iter().flatten();
    !conditions.any(|condition| condition["type"] == "Established" && condition["status"] == "False")
}

pub const CUSTOM_RESOURCE_DEFINITION: Builtin = Builtin::new(
    "apiextensions.k8s.io",
    "v1",
    "CustomResourceDefinition",
    "customresourcedefinitions",
    "jfWCUB31mvA=",
)
.short(&["crd", "crds"])
.categories(&["api-extensions"])
.subresources(&[("status", "CustomResourceDefinition", GET_PATCH_UPDATE)])
.conditional_update()
.generation()
.strategy(&Definition);

struct Definition;

impl Strategy for Definition {
    fn default(&self, _r: &Resource, object: &mut Value) {
        let kind = text(object, "spec.names.kind").to_owned();
        if !kind.is_empty() {
            set_text(object, "spec.names.singular", kind.to_lowercase());
            set_text(object, "spec.names.listKind", format!("{kind}List"));
        }
        set_default(object, "spec.conversion", json!({"strategy": "None"}));
        let webhook = get(object, "spec.conversion.webhook");
        if !has(webhook, "clientConfig") && items(webhook, "conversionReviewVersions").is_empty() {
            remove(object, "spec.conversion.webhook");
        }
        for root in
            items_mut(object, "spec.versions").filter_map(|version| get_mut(version, versions::SCHEMA))
        {
            // Validation reports the error.
            let _ = nested::fit(root);
        }
        const SERVICE: &str = "spec.conversion.webhook.clientConfig.service";
        if has(object, SERVICE) {
            set_default(object, &format!("{SERVICE}.port"), 443);
        }
    }

    fn prepare_create(&self, _r: &Resource, object: &mut Value, _ctx: &Ctx) {
        let status = json!({
            "conditions": [],
            "acceptedNames": {"plural": "", "kind": ""},
            "storedVersions": [],
        });
        set(object, "status", status);
        add_stored_version(object);
    }

    fn prepare_update(&self, _r: &Resource, new: &mut Value, _old: &Value, _ctx: &Ctx) {
        add_stored_version(new);
    }

    fn prepare_subresource(&self, _r: &Resource, _s: &str, new: &mut Value, _old: &Value, _ctx: &Ctx) {
        if items(new, "status.storedVersions").is_empty() {
            add_stored_version(new);
        }
    }

    fn warnings(&self, _r: &Resource, object: &Value, old: Option<&Value>) -> Vec<String> {
        let mut found = formats::warnings(object, old);
        if bad_bundle(object).is_some_and(|bytes| !bytes.trim_ascii().is_empty()) {
            found.push(format!("{BUNDLE}: {BAD_BUNDLE}"));
        }
        found
    }

    fn deletion_finalizer(&self) -> Option<&'static str> {
        Some(FINALIZER)
    }

    fn prepare_delete(&self, _r: &Resource, object: &mut Value, ctx: &Ctx) {
        let condition = json!({
            "type": "Terminating", "status": "True", "reason": "InstanceDeletionInProgress",
            "message": "CustomResource deletion is in progress",
            "lastTransitionTime": ctx.now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        });
        let mut conditions = items(object, "status.conditions").to_vec();
        if !conditions.iter().any(|c| text(c, "type") == "Terminating") {
            conditions.push(condition);
            set(object, "status.conditions", conditions);
        }
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.immutable(new, old, "spec.group");
        errors.immutable(new, old, "spec.names.plural");
        let established = |c: &Value| text(c, "type") == "Established" && text(c, "status") == "True";
        if items(old, "status.conditions").iter().any(established) {
            errors.immutable(new, old, "spec.scope");
            errors.immutable(new, old, "spec.names.kind");
            let has_webhook = text(new, "spec.conversion.strategy") == "Webhook";
            if has_webhook && bad_bundle(new).is_some() && bad_bundle(old).is_none() {
                errors.invalid(format!("{CLIENT_CONFIG}.caBundle"), text(new, BUNDLE), BAD_BUNDLE);
            }
        }
        // An unchanged spec is not validated again: an accepted definition can always be written again.
        if get(new, "spec") != get(old, "spec") {
            validate_spec(new, Some(old), &mut errors);
        }
        validate_approval(new, Some(old), &mut errors);
        if flag(new, "spec.preserveUnknownFields") && !flag(old, "spec.preserveUnknownFields") {
            preserved(&mut errors);
        }
        stored_versions(new, &mut errors);
        errors.0
    }

    fn validate_create(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let wanted = format!("{}.{}", text(object, "spec.names.plural"), text(object, "spec.group"));
        for path in ["metadata.generateName", "metadata.name"] {
            let name = text(object, path);
            if !name.is_empty() && name != wanted {
                errors.invalid(path, name, "must be spec.names.plural+\".\"+spec.group");
            }
        }
        validate_spec(object, None, &mut errors);
        stored_versions(object, &mut errors);
        validate_approval(object, None, &mut errors);
        if flag(object, "spec.preserveUnknownFields") {
            preserved(&mut errors);
        }
        errors.0
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, _old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        check_names(get(new, "status.acceptedNames"), "status.acceptedNames", &mut errors);
        errors.0
    }
}

fn validate_spec(object: &Value, old: Option<&Value>, errors: &mut Errors) {
    validate_group(object, errors);
    errors.one_of("spec.scope", text(object, "spec.scope"), &["Cluster", "Namespaced"]);
    versions::validate(object, old, errors);
    validate_names(get(object, "spec.names"), errors);
    validate_conversion(get(object, "spec"), errors);
}

fn preserved(errors: &mut Errors) {
    let detail = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
    errors.invalid("spec.preserveUnknownFields", true, detail);
}

const BUNDLE: &str = "spec.conversion.webhook.clientConfig.caBundle";
const BAD_BUNDLE: &str = "unable to load root certificates: unable to parse bytes as PEM block";
/// Paths of the conversion webhook in Kubernetes' errors.
const CLIENT_CONFIG: &str = "spec.conversion.webhookClientConfig";
const REVIEW_VERSIONS: &str = "spec.conversion.conversionReviewVersions";

/// Returns the CA bundle of the conversion webhook if it is set but has no certificate.
fn bad_bundle(object: &Value) -> Option<Vec<u8>> {
    let bytes = api::formats::byte_string::decode(text(object, BUNDLE)).ok()?;
    (!bytes.is_empty() && !String::from_utf8_lossy(&bytes).contains("-----BEGIN CERTIFICATE-----"))
        .then_some(bytes)
}

fn storage_version(object: &Value) -> &str {
    let found = items(object, "spec.versions").iter().find(|v| flag(v, "storage"));
    found.map_or("", |v| text(v, "name"))
}

/// Adds the storage version to `status.storedVersions`: objects may exist in any former storage version.
fn add_stored_version(object: &mut Value) {
    let current = storage_version(object).to_owned();
    let mut stored = items(object, "status.storedVersions").to_vec();
    if !current.is_empty() && !stored.iter().any(|v| *v == current.as_str()) {
        stored.push(current.into());
        set(object, "status.storedVersions", stored);
    }
}

fn stored_versions(object: &Value, errors: &mut Errors) {
    const PATH: &str = "status.storedVersions";
    let value = get(object, PATH).clone();
    let current = storage_version(object);
    if items(object, PATH).is_empty() {
        errors.invalid(PATH, json!([]), "must have at least one stored version");
        return;
    }
    if !current.is_empty() && !texts(object, PATH).any(|v| v == current) {
        errors.invalid(PATH, value, format!("must have the storage version {current}"));
    }
    let served: HashSet<&str> = items(object, "spec.versions").iter().map(|v| text(v, "name")).collect();
    for (i, version) in texts(object, "status.storedVersions").enumerate() {
        if !served.contains(version) {
            let detail = format!(
                "missing from spec.versions; {version} was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in {version} and removes {version} from status.storedVersions"
            );
            errors.invalid(format!("status.storedVersions[{i}]"), version, detail);
        }
    }
}

/// Annotation that a definition in one of the Kubernetes project's groups must have.
const APPROVED: &str = "api-approved.kubernetes.io";

fn validate_group(object: &Value, errors: &mut Errors) {
    match text(object, "spec.group") {
        "" => errors.required("spec.group", ""),
        group if !names::subdomain(group).is_empty() => {
            errors.invalid("spec.group", group, names::subdomain(group).join(","));
        }
        group if !group.contains('.') => {
            errors.invalid("spec.group", group, "should be a domain with at least one dot");
        }
        _ => {}
    }
}

/// Checks that a definition in a group of the Kubernetes project is approved. Unchanged values are not validated
/// again.
fn validate_approval(object: &Value, old: Option<&Value>, errors: &mut Errors) {
    let group = text(object, "spec.group");
    let protected = ["k8s.io", "kubernetes.io"]
        .iter()
        .any(|domain| group == *domain || group.ends_with(&format!(".{domain}")));
    let annotation = |object: &Value| {
        let text = get(object, "metadata.annotations").get(APPROVED).and_then(Value::as_str);
        text.unwrap_or_default().to_owned()
    };
    let given = annotation(object);
    let is_url = |text: &str| text.starts_with("https://") || text.starts_with("http://");
    let state = |text: &str| (text.is_empty(), text.starts_with("unapproved"), is_url(text));
    if !protected || old.is_some_and(|old| state(&annotation(old)) == state(&given)) {
        return;
    }
    let at = format!("metadata.annotations[{APPROVED}]");
    match state(&given) {
        (true, ..) => {
            let detail = format!(
                "protected groups must have approval annotation {APPROVED:?}, see https://github.com/kubernetes/enhancements/pull/1111"
            );
            errors.required(at, detail);
        }
        (_, true, _) | (.., true) => {}
        _ => {
            let detail = format!(
                "protected groups must have approval annotation {APPROVED:?} with either a URL or a reason starting with \"unapproved\", see https://github.com/kubernetes/enhancements/pull/1111"
            );
            errors.invalid(at, given, detail);
        }
    }
}

fn validate_names(given: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.names";
    for field in ["plural", "singular", "kind", "listKind"] {
        errors.present(given, PATH, field);
    }
    check_names(given, PATH, errors);
}

fn check_names(given: &Value, path: &str, errors: &mut Errors) {
    let mut check = |field: String, value: &str, prefix: &str| {
        let reasons =
            names::label_1035(&if prefix.is_empty() { value.to_owned() } else { value.to_lowercase() });
        if !reasons.is_empty() {
            errors.invalid(format!("{path}.{field}"), value, format!("{prefix}{}", reasons.join(",")));
        }
    };
    const MIXED: &str = "may have mixed case, but should otherwise match: ";
    for (field, prefix) in [("plural", ""), ("singular", ""), ("kind", MIXED), ("listKind", MIXED)] {
        if !text(given, field).is_empty() {
            check(field.to_owned(), text(given, field), prefix);
        }
    }
    for list in ["shortNames", "categories"] {
        for (i, name) in texts(given, list).enumerate() {
            check(format!("{list}[{i}]"), name, "");
        }
    }
    let kind = text(given, "kind");
    let list = text(given, "listKind");
    if !kind.is_empty() && kind == list {
        errors.invalid(format!("{path}.listKind"), list, "kind and listKind may not be the same");
    }
}

fn validate_conversion(spec: &Value, errors: &mut Errors) {
    const STRATEGY: &str = "spec.conversion.strategy";
    let strategy = text(spec, "conversion.strategy");
    let webhook = get(spec, "conversion.webhook");
    if strategy != "None" && flag(spec, "preserveUnknownFields") {
        errors.invalid(STRATEGY, strategy, "must be None if spec.preserveUnknownFields is true");
    }
    errors.one_of(STRATEGY, strategy, &["None", "Webhook"]);
    let config = get(webhook, "clientConfig");
    let versions = items(webhook, "conversionReviewVersions");
    if strategy != "Webhook" {
        for (path, is_set) in [(CLIENT_CONFIG, !config.is_null()), (REVIEW_VERSIONS, !versions.is_empty())] {
            if is_set {
                errors.forbidden(path, "should not be set when strategy is not set to Webhook");
            }
        }
        return;
    }
    match config {
        Value::Null => errors.required(CLIENT_CONFIG, "required when strategy is set to Webhook"),
        config => client_config(config, CLIENT_CONFIG, errors),
    }
    match versions {
        [] => errors.required(REVIEW_VERSIONS, ""),
        versions => review_versions(versions, REVIEW_VERSIONS, errors),
    }
}
