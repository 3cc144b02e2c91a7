//! The annotation of `kube-system` with the time zone of CronJobs that name none.
//!
//! Clusters from before release 0.5 lack it, and use UTC. So its loss would shift schedules, and it cannot be removed.

use api::annotations::{CRON_TIME_ZONE, LOCAL_TIME_ZONE};
use api::json::Value;
use api::{FieldError, Status};
use jiff::tz::TimeZone;

use super::Attributes;

const NAMESPACE: &str = "kube-system";

/// Selects the time zone of the server, if this namespace of a new cluster is `kube-system` and has no valid choice.
pub fn initialize_cron_time_zone(namespace: &mut Value) {
    if api::meta::name(namespace) == NAMESPACE && !choice(namespace).is_some_and(is_valid) {
        namespace["metadata"]["annotations"][CRON_TIME_ZONE] = LOCAL_TIME_ZONE.into();
    }
}

/// Includes the subresources, which can change annotations, too.
pub(super) fn is_target(attributes: &Attributes<'_>) -> bool {
    attributes.is_namespaces() && attributes.name == NAMESPACE
}

/// Restores the stored value in an update that lacks it.
pub(super) fn keep(attributes: &Attributes<'_>, namespace: &mut Value) {
    let Some(stored) = attributes.old.and_then(choice).filter(|_| choice(namespace).is_none()) else {
        return;
    };
    namespace["metadata"]["annotations"][CRON_TIME_ZONE] = stored.into();
    if let Some(notes) = attributes.notes() {
        notes
            .warn(format!("the annotation {CRON_TIME_ZONE} cannot be removed, and keeps the value {stored}"));
    }
}

/// Refuses a new value that names no time zone.
pub(super) fn check(attributes: &Attributes<'_>, namespace: &Value) -> Result<(), Status> {
    let Some(value) = choice(namespace) else { return Ok(()) };
    if attributes.old.and_then(choice) == Some(value) || is_valid(value) {
        return Ok(());
    }
    let detail = format!("must be {LOCAL_TIME_ZONE}, or a time zone such as UTC or Europe/Berlin");
    let error = FieldError::invalid(format!("metadata.annotations[{CRON_TIME_ZONE}]"), value, detail);
    Err(Status::invalid("", "Namespace", NAMESPACE, vec![error]))
}

fn is_valid(zone: &str) -> bool {
    zone == LOCAL_TIME_ZONE || TimeZone::get(zone).is_ok_and(|known| known.iana_name() == Some(zone))
}

fn choice(namespace: &Value) -> Option<&str> {
    namespace["metadata"]["annotations"][CRON_TIME_ZONE].as_str()
}
