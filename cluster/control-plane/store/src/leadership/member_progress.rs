//! Progress of the members, from Raft's metrics: how far each has replicated the log, and when it last responded.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::Instant as _;
use openraft::type_config::alias::InstantOf;

use crate::common::member::{Member, MemberId};
use crate::raft::{Peer, Types};

pub(crate) type Metrics = openraft::RaftMetrics<Types>;

/// Returns all members, from the metrics of member `me`.
pub(crate) fn list(metrics: &Metrics, me: MemberId) -> Vec<Member> {
    let membership = &metrics.membership_config;
    let voters: BTreeSet<MemberId> = membership.voter_ids().collect();
    let last = metrics.last_log_index.unwrap_or(0);
    let leads = metrics.state.is_leader();
    let matched = |id: &MemberId| match leads && *id == me {
        true => Some(last),
        false => metrics.replication.as_ref()?.get(id).copied().flatten().map(|log_id| log_id.index),
    };
    let silent_ms = |id: &MemberId| match leads && *id == me {
        true => Some(0),
        false => since_response(metrics, id).map(|elapsed| elapsed.as_millis() as u64),
    };
    let member = |(id, node): (&MemberId, &Peer)| Member {
        id: *id,
        addr: node.addr.clone(),
        voter: voters.contains(id),
        matched: matched(id),
        behind: matched(id).map(|index| last.saturating_sub(index)),
        silent_ms: silent_ms(id),
    };
    membership.nodes().map(member).collect()
}

/// Returns the time since a member last responded to this one, which leads.
fn since_response(metrics: &Metrics, id: &MemberId) -> Option<Duration> {
    metrics.heartbeat.as_ref()?.get(id).copied().flatten().map(|at| at.elapsed())
}

/// Returns whether a member has responded to a request after `time`. Reads no clock, so that the result is repeatable.
pub(crate) fn responded_after(metrics: &Metrics, id: MemberId, time: InstantOf<Types>) -> bool {
    metrics.heartbeat.as_ref().and_then(|all| *all.get(&id)?).is_some_and(|at| *at > time)
}

/// Returns whether a member, which may be the leader itself, has the log up to `index` on its disk.
pub(crate) fn has_stored(metrics: &Metrics, id: MemberId, index: u64) -> bool {
    metrics.replication.as_ref().and_then(|all| *all.get(&id)?).is_some_and(|stored| stored.index >= index)
}

/// Returns the member that should lead next, or why there is none.
pub(crate) fn select_next_leader(
    metrics: &Metrics,
    me: MemberId,
    wanted: Option<MemberId>,
    recent: Duration,
    is_unavailable: impl Fn(MemberId) -> bool,
) -> Result<MemberId, String> {
    let voters: BTreeSet<MemberId> = metrics.membership_config.voter_ids().filter(|id| *id != me).collect();
    let responded = |id: &MemberId| since_response(metrics, id).is_some_and(|elapsed| elapsed < recent);
    let is_reachable = |id: &MemberId| responded(id) && !is_unavailable(*id);
    match wanted {
        None => {
            let reachable = voters.into_iter().filter(is_reachable);
            let newest = reachable.min_by_key(|id| behind(metrics, *id).unwrap_or(u64::MAX));
            newest.ok_or_else(|| "no other voter can be reached".to_owned())
        }
        Some(id) if !voters.contains(&id) => {
            Err(format!("member {id} is not a voter: it cannot become leader"))
        }
        Some(id) if !is_reachable(&id) => {
            Err(format!("member {id} cannot be reached: it cannot become leader"))
        }
        Some(id) => Ok(id),
    }
}

/// Returns how many log entries of this member, which leads, another one has not acknowledged.
pub(crate) fn behind(metrics: &Metrics, id: MemberId) -> Option<u64> {
    let matched = metrics.replication.as_ref()?.get(&id).copied().flatten()?;
    Some(metrics.last_log_index.unwrap_or(0).saturating_sub(matched.index))
}

#[cfg(test)]
mod tests {
    use openraft::type_config::TypeConfigExt as _;

    use super::*;

    #[test]
    fn a_response_just_before_a_check_does_not_count() {
        let started = Types::now();
        let moment = Duration::from_nanos(1);
        let responses = [Some(started - moment), Some(started), Some(started + moment), None];
        let mut metrics = Metrics::new_initial(9);
        metrics.heartbeat = Some((1..).zip(responses.map(|at| at.map(Into::into))).collect());
        let responded = [1, 2, 3, 4, 5].map(|id| responded_after(&metrics, id, started));
        assert_eq!(responded, [false, false, true, false, false]);
    }
}
