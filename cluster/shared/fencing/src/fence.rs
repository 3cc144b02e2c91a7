//! The deadline of one pod, as its agent calculates it.
//!
//! A declaration is changed in four steps: [`Fence::prepare`], passing the deadline to the guard, the conditional write, and
//! [`Fence::confirm`]. A withdrawal needs only the last two.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::promises::Promises;
use crate::sabotage::{self, Sabotage};
use crate::terms::Terms;

/// Limit of the terms that bind a pod at once. Only writes that fail add to them.
const MAX_TERMS: usize = 4;

/// Times by the node's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Deadline {
    pub stop_at: Duration,
    pub kill_at: Duration,
}

impl Deadline {
    /// Returns whether the pod must be killed. No later deadline may replace this one then.
    pub fn has_passed(self, now: Duration) -> bool {
        now >= self.kill_at
    }

    /// Returns the deadline that satisfies all the terms; `None` if a promise is missing.
    fn under(all: &[Terms], promises: &Promises) -> Option<Deadline> {
        let under_one = |terms: &Terms| {
            let promised = promises.latest(terms)?;
            Some(Deadline {
                stop_at: promised + terms.limits.stop_after(),
                kill_at: promised + terms.limits.kill_after(),
            })
        };
        let each: Vec<Deadline> = all.iter().map(under_one).collect::<Option<_>>()?;
        each.into_iter().reduce(Deadline::earliest)
    }

    fn earliest(self, other: Deadline) -> Deadline {
        Deadline { stop_at: self.stop_at.min(other.stop_at), kill_at: self.kill_at.min(other.kill_at) }
    }
}

/// The state of one pod. The default is that of a pod without a declaration. The pod's guard keeps a copy for the next agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fence {
    /// All terms that the API holds, or may get from a write whose result is unknown.
    pub terms: Vec<Terms>,
    /// `None` while there are no terms.
    pub deadline: Option<Deadline>,
    /// The pod may have been released. Only a successful write shows that it was not.
    pub is_held: bool,
}

impl Fence {
    /// Returns the state of a pod that has no guard, but may have a declaration of an earlier agent.
    pub fn unknown() -> Fence {
        Fence { is_held: !sabotage::is(Sabotage::UnknownPodStarts), ..Fence::default() }
    }

    /// Returns whether a container of the pod may be started.
    pub fn may_start(&self, now: Duration) -> bool {
        !self.is_held && !self.must_stop(now)
    }

    /// Returns whether the graceful termination of the pod is due.
    pub fn must_stop(&self, now: Duration) -> bool {
        self.deadline.is_some_and(|deadline| now >= deadline.stop_at)
    }

    /// Returns whether the pod needs no write, given that the API holds `declared`.
    pub fn is_settled(&self, declared: Option<&Terms>, now: Duration) -> bool {
        !self.is_held && !self.has_expired(now) && self.terms.iter().eq(declared)
    }

    fn has_expired(&self, now: Duration) -> bool {
        self.deadline.is_some_and(|deadline| deadline.has_passed(now))
    }

    /// Extends the deadline, unless it has passed. `now` must be read after `promises`.
    pub fn renew(&mut self, promises: &Promises, now: Duration) {
        if self.has_expired(now) && !sabotage::is(Sabotage::ExpiredDeadlineRenewed) {
            return;
        }
        let both = self.deadline.into_iter().chain(Deadline::under(&self.terms, promises));
        self.deadline = both.max_by_key(|deadline| deadline.kill_at);
    }

    /// Binds the pod to `terms`, too. Returns `false`, and changes nothing, if the promises do not keep the pod running for
    /// another `reserve`.
    #[must_use]
    pub fn prepare(&mut self, terms: &Terms, promises: &Promises, now: Duration, reserve: Duration) -> bool {
        let mut all = self.terms.clone();
        all.retain(|earlier| earlier != terms && !sabotage::is(Sabotage::EarlierTermsDropped));
        all.push(terms.clone());
        // The current deadline satisfies the earlier terms, also if the promises behind it are no longer on record.
        let under_new = Deadline::under(std::slice::from_ref(terms), promises);
        let continued = self.deadline.zip(under_new).map(|(current, new)| current.earliest(new));
        let latest = continued
            .into_iter()
            .chain(Deadline::under(&all, promises))
            .max_by_key(|deadline| deadline.kill_at);
        let deadline = latest.filter(|deadline| deadline.stop_at > now + reserve);
        if deadline.is_none() || all.len() > MAX_TERMS {
            return false;
        }
        self.is_held |= self.has_expired(now) && !sabotage::is(Sabotage::ExpiredPodStartsBeforeWrite);
        self.terms = all;
        self.deadline = deadline;
        true
    }

    /// Records the successful write of prepared terms, or of a withdrawal (`None`). All earlier writes have failed or are replaced.
    pub fn confirm(&mut self, written: Option<&Terms>) {
        assert!(
            written.is_none_or(|terms| self.terms.contains(terms)),
            "terms are prepared before they are written"
        );
        self.terms = written.into_iter().cloned().collect();
        self.deadline = self.deadline.filter(|_| written.is_some());
        self.is_held = false;
    }
}
