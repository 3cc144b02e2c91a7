//! A node without root: the pods that it refuses, the owners of its files, and its reports of limits without effect.
//!
//! Invariant: on a node that runs as the machine's root, nothing here refuses, changes or reports anything.
//! A refused pod stays Pending. If it failed, its controller would create new pods without end.

use std::sync::LazyLock;

use api::accessors::Conditions;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{NodeCondition, NodeStatus, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use rules::trials::ROOTLESS;
use runtime::rootless::{
    MORE_USERS_ADVICE, has_one_user, host_user, is_mapped, is_rootless, unenforced_limits,
};

use crate::pod::{spec, total};

/// Remedy for limits that a node without root does not enforce.
pub const LIMITS_ADVICE: &str = "Limits need a delegated cgroup v2, or a cluster that is created with sudo";

/// Cgroup controllers that a node without root lacks.
static UNENFORCED: LazyLock<Vec<&str>> = LazyLock::new(|| {
    if !is_rootless() {
        return Vec::new();
    }
    unenforced_limits().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the cgroup controllers: all limits are reported as not enforced");
        vec!["cpu", "memory", "pids"]
    })
});

/// A pod needs something that a node without root lacks.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RootlessError {
    #[error("{feature} cannot work on a node without root: {instead}, or create the cluster with sudo")]
    NeedsRoot { feature: &'static str, instead: &'static str },
    #[error(
        "{field} {id} is not mapped on this node without root: use an ID below the number of your subordinate IDs in \
         /etc/subuid and /etc/subgid (usually 65536), or create the cluster with sudo"
    )]
    Unmapped { field: &'static str, id: u32 },
}

/// Fails on a node without root. `instead` is the advice for doing without the feature.
pub fn needs_root(feature: &'static str, instead: &'static str) -> Result<(), RootlessError> {
    if is_rootless() { Err(RootlessError::NeedsRoot { feature, instead }) } else { Ok(()) }
}

/// Returns the ID with which the node stores the files of a pod's user or group.
pub fn stored_id(id: u32) -> u32 {
    if has_one_user() { 0 } else { id }
}

/// Like [`stored_id`], for a user. The ID of the host's user can be beyond the subordinate IDs.
pub fn stored_user(id: u32) -> u32 {
    if host_user() == Some(id) && !is_mapped(id, 0) { 0 } else { stored_id(id) }
}

/// Fails if the user or the group of a pod cannot own files. The runtime checks the IDs of processes.
pub fn check_owner(user: Option<u32>, group: Option<u32>) -> Result<(), RootlessError> {
    match (user, group) {
        (Some(id), _) if !is_mapped(stored_user(id), 0) => {
            Err(RootlessError::Unmapped { field: "runAsUser", id })
        }
        (_, Some(id)) if !is_mapped(0, stored_id(id)) => {
            Err(RootlessError::Unmapped { field: "fsGroup", id })
        }
        _ => Ok(()),
    }
}

/// Returns the reasons and messages of the events about settings of `pod` that have no effect.
pub fn pod_events(pod: &Pod) -> Vec<(&'static str, String)> {
    ignored_settings(pod, &UNENFORCED, has_one_user())
}

fn ignored_settings(pod: &Pod, unenforced: &[&str], has_one_user: bool) -> Vec<(&'static str, String)> {
    let mut events = Vec::new();
    let limits: Vec<&str> =
        unenforced.iter().copied().filter(|name| total::limits(pod).contains_key(*name)).collect();
    if !limits.is_empty() {
        let message = format!(
            "Limits of {} are not enforced on this node without root. {LIMITS_ADVICE}",
            limits.join(", ")
        );
        events.push(("LimitsNotEnforced", message));
    }
    let has_groups = spec::spec(pod).security_context.as_ref().is_some_and(|context| {
        context.fs_group.is_some() || context.supplemental_groups.as_ref().is_some_and(|all| !all.is_empty())
    });
    if has_one_user && has_groups {
        let message = format!(
            "fsGroup and supplementalGroups are not applied: this node has one user ID, so each container owns all its \
             files. For more IDs, {MORE_USERS_ADVICE}"
        );
        events.push(("GroupsNotApplied", message));
    }
    events
}

/// Returns the reason and the message of the event for a root container that has failed on a node with one ID, if the end of
/// its log is about users.
pub fn failure_event(log: &str) -> Option<(&'static str, String)> {
    const SIGNS: [&str; 9] =
        ["chown", "setuid", "setgid", "setgroups", "setres", "switching", "privilege", "as root", "\"root\""];
    let log = log.to_lowercase();
    let message = || {
        format!(
            "This node has one user ID, so a container that starts as root cannot switch to another user. Set runAsUser to \
             the user of the image, or {MORE_USERS_ADVICE}"
        )
    };
    SIGNS.iter().any(|sign| log.contains(sign)).then(|| ("CannotSwitchUser", message()))
}

/// Returns the condition of a node without root. `known` is its status in the API.
pub fn condition(known: &NodeStatus, now: Timestamp) -> Option<NodeCondition> {
    let (reason, message) = is_rootless().then(|| describe(&UNENFORCED, has_one_user()))?;
    let before = known.condition(ROOTLESS);
    Some(NodeCondition {
        type_: ROOTLESS.to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_heartbeat_time: Some(Time(now)),
        last_transition_time: before.and_then(|own| own.last_transition_time.clone()).or(Some(Time(now))),
    })
}

fn describe(unenforced: &[&str], has_one_user: bool) -> (&'static str, String) {
    let users = if has_one_user { "; containers cannot switch users" } else { "" };
    match unenforced {
        [] => ("LimitsEnforced", format!("limits are enforced{users}")),
        names => ("LimitsNotEnforced", format!("limits of {} are not enforced{users}", names.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_settings_without_effect_cause_events() {
        let pod: Pod =
            serde_json::from_value(json!({"spec": {"securityContext": {"fsGroup": 7}, "containers": [
                {"name": "a"},
                {"name": "b", "resources": {"requests": {"cpu": "1"}, "limits": {"memory": "1Gi"}}},
            ]}}))
            .unwrap();
        assert!(ignored_settings(&pod, &["cpu", "pids"], false).is_empty());
        let events = ignored_settings(&pod, &["cpu", "memory", "pids"], true);
        assert!(events[0].1.starts_with("Limits of memory are not enforced"), "{events:?}");
        assert_eq!(events[1].0, "GroupsNotApplied");
    }

    #[test]
    fn only_failures_about_users_name_the_package() {
        for (log, is_named) in [
            ("error: failed switching to \"postgres\": operation not permitted", true),
            ("setpriv: setresuid failed: Invalid argument", true),
            ("\"root\" execution of the PostgreSQL server is not permitted.", true),
            ("cannot open /root/config: No such file or directory", false),
            ("", false),
        ] {
            assert_eq!(
                failure_event(log).is_some_and(|(_, text)| text.contains("uidmap")),
                is_named,
                "{log}"
            );
        }
    }

    #[test]
    fn the_condition_names_the_limits_that_are_not_enforced() {
        assert_eq!(describe(&[], false).0, "LimitsEnforced");
        assert_eq!(
            describe(&["cpu"], true).1,
            "limits of cpu are not enforced; containers cannot switch users"
        );
    }
}
