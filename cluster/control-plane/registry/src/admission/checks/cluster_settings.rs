//! The annotations of `kube-system` that select behaviour which has changed between releases.
//!
//! A new or imported cluster gets them with the behaviour of Kubernetes. Their absence marks a cluster of an earlier release. So the
//! loss of one would change a running cluster, or repeat its upgrade, and it cannot be removed.

use api::annotations::{CRON_TIME_ZONE, LOCAL_TIME_ZONE};
use api::json::Value;
use api::well_known::SYSTEM_NAMESPACE;
use api::{FieldError, Status};
use kinds::time_zones;

use crate::admission::Attributes;

struct Setting {
    key: &'static str,
    of_new_cluster: &'static str,
    /// Returns the error of an invalid value in a field.
    validate: fn(String, &str) -> Option<FieldError>,
}

/// Servers of release 0.5 fence more pods unless both keys of fencing are `false`.
const SETTINGS: &[Setting] = &[
    Setting { key: api::annotations::FENCE_BY_DEFAULT, of_new_cluster: "false", validate: boolean },
    Setting { key: api::annotations::FENCE_BY_TOLERATION, of_new_cluster: "false", validate: only_false },
    Setting { key: CRON_TIME_ZONE, of_new_cluster: LOCAL_TIME_ZONE, validate: time_zone },
];

/// Adds the settings of a new cluster to its namespace `kube-system`, unless that has valid ones.
pub fn initialize_cluster_settings(namespace: &mut Value) {
    if api::meta::name(namespace) != SYSTEM_NAMESPACE {
        return;
    }
    for setting in SETTINGS {
        if setting.value(namespace).is_none_or(|value| setting.error(value).is_some()) {
            namespace["metadata"]["annotations"][setting.key] = setting.of_new_cluster.into();
        }
    }
}

/// Gives `zone` to the CronJobs of a new cluster, unless its namespace `kube-system` names a valid zone. Returns the one that applies.
pub fn initialize_time_zone(system: &mut Value, zone: &str) -> String {
    let stored = system["metadata"]["annotations"][CRON_TIME_ZONE].as_str();
    let zone = stored.filter(|name| time_zones::find(name).is_some()).unwrap_or(zone).to_owned();
    system["metadata"]["annotations"][CRON_TIME_ZONE] = zone.as_str().into();
    zone
}

/// Returns the setting for the time zone of this machine: its name, if it has one.
pub fn machine_time_zone() -> String {
    time_zones::name_of(&time_zones::of_machine()).unwrap_or_else(|| LOCAL_TIME_ZONE.to_owned())
}

/// Includes the subresources, which can change annotations, too.
pub(crate) fn is_target(attributes: &Attributes<'_>) -> bool {
    attributes.is_namespaces() && attributes.name == SYSTEM_NAMESPACE
}

/// Restores the stored values in an update that lacks them.
pub(crate) fn keep(attributes: &Attributes<'_>, namespace: &mut Value) {
    for key in SETTINGS.iter().map(|setting| setting.key).chain([api::annotations::FENCING_UPGRADED]) {
        let stored = attributes.old.and_then(|old| old["metadata"]["annotations"][key].as_str());
        let Some(stored) = stored.filter(|_| namespace["metadata"]["annotations"][key].is_null()) else {
            continue;
        };
        namespace["metadata"]["annotations"][key] = stored.into();
        if let Some(notes) = attributes.notes() {
            notes.warn(format!("the annotation {key} cannot be removed, and keeps the value {stored}"));
        }
    }
}

/// Refuses new values that are invalid.
pub(crate) fn check(attributes: &Attributes<'_>, namespace: &Value) -> Result<(), Status> {
    let error = |setting: &Setting| {
        let stored = attributes.old.and_then(|old| setting.value(old));
        setting.error(setting.value(namespace).filter(|value| stored != Some(value))?)
    };
    let errors: Vec<FieldError> = SETTINGS.iter().filter_map(error).collect();
    if errors.is_empty() { Ok(()) } else { Err(Status::invalid("", "Namespace", SYSTEM_NAMESPACE, errors)) }
}

impl Setting {
    fn value<'a>(&self, namespace: &'a Value) -> Option<&'a str> {
        namespace["metadata"]["annotations"][self.key].as_str()
    }

    fn error(&self, value: &str) -> Option<FieldError> {
        (self.validate)(format!("metadata.annotations[{}]", self.key), value)
    }
}

fn boolean(field: String, value: &str) -> Option<FieldError> {
    api::formats::settings::switch(value).err().map(|error| FieldError::invalid(field, value, error.reason))
}

fn only_false(field: String, value: &str) -> Option<FieldError> {
    let detail =
        format!("a toleration cannot ask for fencing: use the annotation {}", api::annotations::FENCING);
    (value != "false").then(|| FieldError::invalid(field, value, detail))
}

fn time_zone(field: String, value: &str) -> Option<FieldError> {
    let is_known = time_zones::find(value).is_some();
    let detail = format!("must be {LOCAL_TIME_ZONE}, or a time zone such as UTC or Europe/Berlin");
    (value != LOCAL_TIME_ZONE && !is_known).then(|| FieldError::invalid(field, value, detail))
}
