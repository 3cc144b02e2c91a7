//! Decides whether an extra replica or its original stays. Pure.

use crate::{
    common::pods::{is_available, is_ready, next_available},
    sabotage::{self, Sabotage},
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use std::time::Duration;

/// The active pod for which an extra replica was started.
#[derive(Clone, Copy)]
pub(super) struct Original<'a> {
    pub pod: &'a Pod,
    /// Its node reports to the servers again.
    pub is_reachable: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Both stay. Has the time until the extra replica is available, if it is ready.
    Undecided(Option<Duration>),
    DeleteOriginal,
    DeleteExtra,
    /// The node of the extra replica has failed, too. It makes room for another one.
    DeleteStranded,
    /// The original is gone, so the extra replica becomes an ordinary one.
    Promote,
}

/// `is_stranded`: the node of the extra replica is unreachable.
pub(super) fn decide(
    extra: &Pod,
    is_stranded: bool,
    original: Option<Original<'_>>,
    min_ready_seconds: i32,
    now: Timestamp,
) -> Outcome {
    let Some(original) = original else { return Outcome::Promote };
    if is_ready(original.pod) {
        Outcome::DeleteExtra
    } else if is_available(extra, min_ready_seconds, now) || sabotage::is(Sabotage::OriginalDeletedFirst) {
        Outcome::DeleteOriginal
    } else if original.is_reachable && !is_ready(extra) {
        Outcome::DeleteExtra
    } else if is_stranded && !is_ready(extra) {
        Outcome::DeleteStranded
    } else {
        Outcome::Undecided(next_available([extra].into_iter(), min_ready_seconds, now))
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{DeleteExtra, DeleteOriginal, DeleteStranded, Promote, Undecided};
    use super::*;
    use crate::testing::{at, pod};
    use serde_json::json;

    #[test]
    fn the_original_goes_only_for_an_available_replacement() {
        let in_state = |is_ready| pod("a", if is_ready { json!({ "ready": true }) } else { json!({}) });
        let seconds_left = Undecided(Some(Duration::from_secs(7)));
        // The ReplicaSet has 10 `minReadySeconds`.
        for (original, extra_ready_s, expected) in [
            ("away", None, &Undecided(None)),
            ("away", Some(3), &seconds_left),
            ("away", Some(10), &DeleteOriginal),
            ("both away", None, &DeleteStranded),
            ("back", None, &DeleteExtra),
            // After a reboot, only the extra replica serves.
            ("back", Some(3), &seconds_left),
            ("back", Some(10), &DeleteOriginal),
            ("ready", None, &DeleteExtra),
            ("ready", Some(10), &DeleteExtra),
            ("gone", None, &Promote),
        ] {
            let old = in_state(original == "ready");
            let found = (original != "gone")
                .then(|| Original { pod: &old, is_reachable: !original.ends_with("away") });
            let outcome = decide(
                &in_state(extra_ready_s.is_some()),
                original == "both away",
                found,
                10,
                at(extra_ready_s.unwrap_or(0)),
            );
            assert_eq!(&outcome, expected, "{original} {extra_ready_s:?}");
        }
    }
}
