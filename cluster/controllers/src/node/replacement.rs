//! Decides about the pods of a machine that answers nobody: which are evicted before their toleration has expired,
//! and which terminating ones are removed without their agent's confirmation. Pure.

use super::{
    classes::Class,
    options::{DEFAULT_TOLERATION, KUBERNETES_GRACE, NodeMonitoring},
};
use crate::{
    pods::{fenced_by, is_active, is_deleting},
    sabotage::{self, Sabotage},
};
use k8s_openapi::api::core::v1::Pod;
use rules::fencing::unreachable_toleration;
use std::{ops::Range, time::Duration};
use tokio::time::Instant;

/// Time after the node's grace period at which interchangeable pods are replaced.
const INTERCHANGEABLE_DELAY: Duration = Duration::from_secs(5);
/// Two nodes have failed together if their heartbeats stopped within this time.
const SIMULTANEOUS: Duration = Duration::from_secs(10);
/// A node with a heartbeat within this time is connected.
const RECENT_HEARTBEAT: Duration = Duration::from_secs(2);

/// Node whose machine answers nobody.
pub(super) struct SilentNode {
    pub silent_for: Duration,
    /// The node has the NoExecute taint: the state of its zone allows evictions.
    pub is_tainted: bool,
    pub last_heartbeat: Instant,
    /// Last heartbeats of the other agents, except those whose machines answer without them.
    pub others: Vec<Instant>,
    /// Times for which other agents were away.
    pub absences: Vec<Range<Instant>>,
}

impl SilentNode {
    /// Returns the time until the node may have been the only silent one for `duration`; zero if it has.
    fn until_alone_for(&self, duration: Duration, now: Instant) -> Duration {
        let is_silent_too = |other: &Instant| {
            now - *other >= RECENT_HEARTBEAT && *other + SIMULTANEOUS >= self.last_heartbeat
        };
        if self.others.iter().any(is_silent_too) && !sabotage::is(Sabotage::SimultaneousFailuresIgnored) {
            return RECENT_HEARTBEAT;
        }
        // After a common failure, this node is likely to return, too. Short absences that began later have another cause.
        let was_common = |absence: &&Range<Instant>| {
            absence.start <= self.last_heartbeat + SIMULTANEOUS
                || absence.end - absence.start >= KUBERNETES_GRACE
        };
        let returned = self.absences.iter().filter(was_common).map(|absence| absence.end).max();
        returned.map_or(Duration::ZERO, |returned| returned + duration - now)
    }
}

/// Decision about one pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Keep,
    CheckAfter(Duration),
    Evict,
    /// Delete the terminating pod without its agent's confirmation.
    Remove,
}

pub(super) fn decide(
    pod: &Pod,
    class: Class,
    node: &SilentNode,
    options: &NodeMonitoring,
    now: Instant,
) -> Action {
    let after =
        |left: Duration, action: Action| if left.is_zero() { action } else { Action::CheckAfter(left) };
    let until_silent_for = |delay: Duration| (options.silent_grace() + delay).saturating_sub(node.silent_for);
    match class {
        // Its class may have changed since its node declared it.
        _ if fenced_by(pod).is_some() => Action::Keep,
        Class::Interchangeable if is_deleting(pod) => {
            after(until_silent_for(INTERCHANGEABLE_DELAY), Action::Remove)
        }
        Class::Interchangeable if is_active(pod) && node.is_tainted && options.replaces_early => {
            let alone = node.until_alone_for(options.silent_grace() + INTERCHANGEABLE_DELAY, now);
            after(until_silent_for(INTERCHANGEABLE_DELAY).max(alone), Action::Evict)
        }
        Class::Other if is_deleting(pod) => {
            let toleration = unreachable_toleration(pod).unwrap_or(DEFAULT_TOLERATION);
            after(until_silent_for(toleration.max(INTERCHANGEABLE_DELAY)), Action::Remove)
        }
        _ => Action::Keep,
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{CheckAfter, Evict, Keep, Remove};
    use super::Class::{Interchangeable, Other, Pinned, RunsOnce};
    use super::*;
    use crate::testing::{START, object};
    use serde_json::json;

    #[test]
    fn what_happens_to_each_class_and_when() {
        let start = Instant::now();
        let seconds = Duration::from_secs;
        for (class, is_terminating, silent_s, circumstance, expected) in [
            (Interchangeable, false, 6, "", CheckAfter(seconds(4))),
            (Interchangeable, false, 10, "", Evict),
            (Interchangeable, true, 10, "", Remove),
            (Interchangeable, false, 200, "another is silent", CheckAfter(seconds(2))),
            (Interchangeable, false, 30, "another flaps", Evict),
            (Interchangeable, false, 12, "another has just returned", CheckAfter(seconds(10))),
            (Interchangeable, false, 200, "not tainted", Keep),
            (Interchangeable, false, 200, "toleration option", Keep),
            (Other, false, 1000, "", Keep),
            (Other, true, 10, "", CheckAfter(seconds(295))),
            (Other, true, 305, "", Remove),
            (RunsOnce, false, 1000, "", Keep),
            (RunsOnce, true, 1000, "", Keep),
            (Pinned, true, 1000, "", Keep),
        ] {
            let now = start + seconds(silent_s);
            let node = SilentNode {
                silent_for: seconds(silent_s),
                is_tainted: circumstance != "not tainted",
                last_heartbeat: start,
                others: vec![now, if circumstance == "another is silent" { start } else { now }],
                absences: Vec::from_iter(match circumstance {
                    "another has just returned" => Some(start..now),
                    "another flaps" => Some(now - seconds(6)..now),
                    _ => None,
                }),
            };
            let options =
                NodeMonitoring { replaces_early: circumstance != "toleration option", ..Default::default() };
            let pod = object(json!({ "metadata": { "deletionTimestamp": is_terminating.then_some(START) },
                "spec": { "containers": [], "tolerations": [{ "operator": "Exists", "tolerationSeconds": 300 }] } }));
            let case = format!("{class:?} {is_terminating} {silent_s} {circumstance}");
            assert_eq!(decide(&pod, class, &node, &options, now), expected, "{case}");
        }
    }
}
