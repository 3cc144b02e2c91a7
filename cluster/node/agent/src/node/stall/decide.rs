//! Decides from the faults of each second whether the node is stalled, and whether it is still ready. Pure.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::NodeCondition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use rules::nodes::STALLED;

/// Time is counted in ticks, so that a pause of the whole process does not count as a stall.
pub const TICK: Duration = Duration::from_secs(1);
/// Ticks without a fault after which a stall is over.
const RECOVERY_TICKS: u32 = 10;
/// Score from which the node is not ready. With the time to detect a fault, this is just below a kubelet's 3 minutes.
const NOT_READY_SCORE: u32 = 160;
const MAX_SCORE: u32 = 180;

/// State of a node that cannot start pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stall {
    pub cause: String,
    pub is_ready: bool,
}

impl Stall {
    /// Returns the status of the node's condition Ready.
    pub fn status(&self) -> &'static str {
        if self.is_ready { "True" } else { "False" }
    }

    /// Returns the condition that must replace `ready`. A node that is not ready for another reason keeps that reason.
    pub(super) fn correct(&self, ready: &NodeCondition, now: Timestamp) -> Option<NodeCondition> {
        let is_reported = ready.reason.as_deref() == Some(STALLED);
        let has_status = ready.status == self.status();
        let is_current = is_reported && has_status && ready.message.as_ref() == Some(&self.cause);
        if is_current || (!is_reported && ready.status != "True") {
            return None;
        }
        Some(NodeCondition {
            type_: ready.type_.clone(),
            status: self.status().to_owned(),
            reason: Some(STALLED.to_owned()),
            message: Some(self.cause.clone()),
            last_heartbeat_time: Some(Time(now)),
            last_transition_time: if has_status {
                ready.last_transition_time.clone()
            } else {
                Some(Time(now))
            },
        })
    }
}

/// Adds up the time with faults.
#[derive(Default)]
pub struct StallTimer {
    /// A tick with a fault adds one, and any other subtracts two. So brief progress does not reset it.
    score: u32,
    ticks_since_fault: u32,
    cause: Option<String>,
}

impl StallTimer {
    /// Includes the earlier ticks of the current fault, so that a raised time limit does not delay NotReady.
    pub fn count_at_least(&mut self, ticks: u32) {
        self.score = self.score.max(ticks.min(MAX_SCORE));
    }

    /// Counts one tick, and returns the node's state.
    pub fn tick(&mut self, fault: Option<String>) -> Option<Stall> {
        if fault.is_some() {
            self.score = (self.score + 1).min(MAX_SCORE);
            self.ticks_since_fault = 0;
            self.cause = fault;
        } else {
            self.score = self.score.saturating_sub(2);
            self.ticks_since_fault = self.ticks_since_fault.saturating_add(1);
        }
        // As with a kubelet, any progress makes the node ready, which cancels the eviction of its pods.
        let is_ready = self.score < NOT_READY_SCORE || self.ticks_since_fault > 0;
        let cause = self.cause.as_ref().filter(|_| self.ticks_since_fault < RECOVERY_TICKS)?;
        Some(Stall { cause: cause.clone(), is_ready })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_add_up_and_progress_subtracts() {
        // Rounds of ticks with and without a fault, final ticks with a fault, and the status if the node is stalled.
        for (rounds, bad, good, last, expected) in [
            (1, 0, 100, 0, None),
            (0, 0, 0, 1, Some("True")),
            (0, 0, 0, 159, Some("True")),
            (0, 0, 0, 160, Some("False")),
            (1, 1000, 1, 0, Some("True")),
            (1, 1000, 9, 0, Some("True")),
            (1, 1000, 10, 0, None),
            (1, 1000, 6, 1, Some("False")),
            (1, 1000, 90, 159, Some("True")),
            (4, 55, 6, 1, Some("False")),
            (100, 10, 6, 10, Some("True")),
        ] {
            let round = [vec![true; bad], vec![false; good]].concat();
            let mut timer = StallTimer::default();
            let mut stall = None;
            for has_fault in [round.repeat(rounds), vec![true; last]].concat() {
                stall = timer.tick(has_fault.then(String::new));
            }
            assert_eq!(stall.as_ref().map(Stall::status), expected, "{rounds} x ({bad}, {good}), {last}");
        }
    }

    #[test]
    fn only_a_ready_or_stalled_condition_is_corrected() {
        for (status, reason, is_ready, expected) in [
            ("True", "KubeletReady", true, Some("True")),
            ("True", STALLED, true, None),
            ("True", STALLED, false, Some("False")),
            ("False", STALLED, true, Some("True")),
            ("False", "KubeletNotReady", true, None),
            ("Unknown", "NodeStatusUnknown", true, None),
        ] {
            let ready = NodeCondition {
                status: status.to_owned(),
                reason: Some(reason.to_owned()),
                message: Some("disk".to_owned()),
                ..NodeCondition::default()
            };
            let new = Stall { cause: "disk".to_owned(), is_ready }.correct(&ready, Timestamp::UNIX_EPOCH);
            assert_eq!(new.map(|new| new.status).as_deref(), expected, "{ready:?}");
        }
    }
}
