//! Leadership transfers. None of them goes to a passive member, which would hand the leadership back.

use openraft::async_runtime::watch::WatchReceiver;

use super::MembershipManager;
use crate::common::member::MemberId;
use crate::error::MembershipError;
use crate::leadership::member_progress::select_next_leader;

impl MembershipManager {
    /// Transfers leadership to voter `to`, or to the one with the most log entries.
    pub(crate) async fn transfer_leadership(&self, to: Option<MemberId>) -> Result<(), MembershipError> {
        self.transfer(to, |_| true).await
    }

    /// Transfers leadership to the one of these voters with the most log entries.
    pub(crate) async fn transfer_leadership_among(&self, voters: &[MemberId]) -> Result<(), MembershipError> {
        self.transfer(None, |id| voters.contains(&id)).await
    }

    async fn transfer(
        &self,
        to: Option<MemberId>,
        may_lead: impl Fn(MemberId) -> bool + Sync,
    ) -> Result<(), MembershipError> {
        let metrics = self.metrics();
        if !metrics.state.is_leader() || to == Some(self.peers.me()) {
            return Ok(());
        }
        if let Some(id) = to.filter(|id| self.peers.is_passive(*id)) {
            let reason = format!("member {id} is passive: restart it without --passive to let it lead");
            return Err(MembershipError::Unsafe { reason });
        }
        self.quiescence.wake("leadership is transferred");
        let me = self.peers.me();
        let (passive, active): (Vec<MemberId>, Vec<MemberId>) =
            self.voters().into_iter().filter(|id| *id != me).partition(|id| self.peers.is_passive(*id));
        let recent = self.timings.response();
        // A new leader has not received responses of all members yet.
        let is_unavailable =
            |id: MemberId| !may_lead(id) || self.peers.is_passive(id) || self.peers.is_unavailable(id);
        let mut newest = self.raft.metrics();
        let found = newest.wait_until(|now| select_next_leader(now, me, to, recent, is_unavailable).is_ok());
        let all_unavailable = self.until_unavailable(active);
        tokio::select! {
            _ = tokio::time::timeout(recent, found) => {}
            () = all_unavailable => {}
        }
        let note = if passive.is_empty() || to.is_some() { "" } else { ", apart from passive ones" };
        let next = select_next_leader(&self.metrics(), me, to, recent, is_unavailable)
            .map_err(|reason| MembershipError::Unsafe { reason: format!("{reason}{note}") })?;
        tracing::info!(to = next, "transferring leadership");
        let failed = |error: &dyn std::fmt::Display| MembershipError::Unknown { reason: error.to_string() };
        let term = self.metrics().current_term;
        self.raft.trigger().transfer_leader(next).await.map_err(|error| failed(&error))?;
        let mut leadership = self.leadership.clone();
        let changed = leadership.wait_for(|now| now.term > term && now.leader.is_some());
        tokio::select! {
            biased;
            changed = tokio::time::timeout(recent * 2, changed) => match changed {
                // A member that is slow to store its vote loses against the next candidate.
                Ok(Ok(now)) if now.is_self || to.is_some_and(|to| now.leader != Some(to)) => {
                    Err(failed(&format!("member {next} lost the election")))
                }
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) => Err(MembershipError::ShuttingDown),
                Err(_) => Err(failed(&format!("member {next} did not become leader in time"))),
            },
            () = self.until_unavailable(vec![next]) => Err(failed(&format!("member {next} stopped before it became leader"))),
        }
    }

    /// Returns when all of these members are unavailable.
    async fn until_unavailable(&self, ids: Vec<MemberId>) {
        let mut changes = self.peers.address_book().changes();
        while !ids.iter().all(|id| self.peers.is_unavailable(*id)) {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}
