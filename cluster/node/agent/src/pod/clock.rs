//! Keeps waiting times unaffected when the machine's clock is set: an action due in ten seconds stays due in ten
//! seconds.

use jiff::{SignedDuration, Timestamp};

use super::backoff::RecentAttempts;
use super::state::{PodState, Run, SetupStep, Stage};

/// Smaller changes are clock corrections and are ignored.
pub const MIN_CHANGE: SignedDuration = SignedDuration::from_secs(1);

/// Shifts all times that the pod waits for. Times in its status (start and end of containers) stay unchanged.
pub fn shift(state: &mut PodState, by: SignedDuration) {
    let moved = |at: &mut Timestamp| {
        let end = if by.is_negative() { Timestamp::MIN } else { Timestamp::MAX };
        *at = at.checked_add(by).unwrap_or(end);
    };
    for step in [&mut state.volumes, &mut state.sandbox] {
        if let SetupStep::Failed { retry_at, .. } = step {
            moved(retry_at);
        }
    }
    match &mut state.stage {
        Stage::WaitingForProxies { until, deadline } => [until, deadline].into_iter().for_each(moved),
        Stage::Stopping { deadline } => moved(deadline),
        _ => {}
    }
    state.fenced_at.iter_mut().for_each(moved);
    state.resize.retry_at.iter_mut().for_each(moved);
    for c in &mut state.containers {
        match &mut c.run {
            Run::Waiting { until, .. } => until.iter_mut().for_each(moved),
            Run::Stopping { deadline, .. } => moved(deadline),
            _ => {}
        }
        let uses = [&mut c.restarts, &mut c.pulls].into_iter().filter_map(RecentAttempts::used_at);
        uses.for_each(moved);
    }
}
