//! Calls of the crate `fencing`: converts the relative state into its types, and the results back.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fencing::{
    Answers, Deadline, Fence, Ledger, Promises, Silence, Terms, Witness, may_release, release_delay,
};

use crate::memo::Memo;
use crate::scope::{GUARD_LAG_MS, Rule, Scope};
use crate::state::{Age, Answer, Declaration, GRANTORS, Grantor, RelativeFence, SERVERS, State, TermsId};

/// The present, by every clock.
const NOW_MS: i32 = 1_000_000;
const NOW: Duration = time(0);
const RESERVE: Duration = Duration::from_secs(2);
const NODE: &str = "node";

type Ages = [Age; GRANTORS];
type AllAnswers = [Option<Answer>; GRANTORS];
type Fences = Arc<[RelativeFence]>;

pub struct Protocol {
    pub scope: Scope,
    /// The age at which every promise has run out by every clock.
    pub oldest: Age,
    terms: Vec<Terms>,
    extended: Memo<(RelativeFence, Option<TermsId>, Ages), Fences>,
    confirmed: Memo<(RelativeFence, Declaration), RelativeFence>,
    startable: Memo<RelativeFence, bool>,
    ledgers: Memo<Grantor, LedgerFacts>,
    releases: Memo<(TermsId, AllAnswers), bool>,
    useful: Memo<(TermsId, usize, Answer), bool>,
}

/// Answer of a witness's ledger, and the events that would change its version.
#[derive(Clone, Copy)]
pub struct LedgerFacts {
    pub silence_ms: u32,
    pub shows_promise: bool,
    pub shows_restart: bool,
}

impl Protocol {
    pub fn new(scope: Scope) -> Protocol {
        let witness = |index: &usize| Witness { node: index.to_string(), address: address(*index) };
        let terms: Vec<Terms> = scope
            .terms
            .iter()
            .map(|(limits, witnesses)| Terms {
                limits: *limits,
                witnesses: witnesses.iter().map(witness).collect(),
            })
            .collect();
        let ticks = |terms: &Terms| {
            let until_release =
                release_delay(terms.limits).as_millis().div_ceil(scope.clocks.others_ms as u128);
            until_release.max(terms.limits.kill_after().as_millis().div_ceil(scope.clocks.node_ms as u128))
        };
        Protocol {
            oldest: terms.iter().map(ticks).max().expect("a scope has terms") as Age,
            scope,
            terms,
            extended: Memo::default(),
            confirmed: Memo::default(),
            startable: Memo::default(),
            ledgers: Memo::default(),
            releases: Memo::default(),
            useful: Memo::default(),
        }
    }

    /// Returns all results of `Fence::prepare` with `new` terms, or else of `Fence::renew`.
    pub fn extend(&self, state: &State, fence: RelativeFence, new: Option<TermsId>) -> Fences {
        let counts_from_request = self.scope.keeps(Rule::PromiseCountsFromRequest);
        let newest = state.grantors.map(|grantor| if counts_from_request { grantor.promised } else { 0 });
        let with = |promises: &Promises| {
            let mut fence = self.absolute(fence);
            match new {
                Some(new) => fence.prepare(self.terms(new), promises, NOW, RESERVE).then_some(())?,
                None => fence.renew(promises, NOW),
            }
            Some(self.relative(&fence))
        };
        self.extended.get((fence, new, newest), || {
            let distinct: BTreeSet<_> = self.possible_promises(newest).iter().filter_map(with).collect();
            distinct.into_iter().collect()
        })
    }

    /// Returns all that the node may hold: of each grantor nothing, or a promise that it requested at any time up to the last
    /// grant. This covers any number of lost, late and reordered messages. A promise that has run out is like none.
    fn possible_promises(&self, newest: Ages) -> Vec<Promises> {
        let mut all = vec![Promises::default()];
        for (index, newest) in newest.into_iter().enumerate() {
            let without = all.clone();
            for age in newest..self.oldest {
                let sent = time(-i32::from(age) * self.scope.clocks.node_ms);
                for mut promises in without.iter().cloned() {
                    match index {
                        SERVERS => promises.servers = Some(sent),
                        _ => promises.record(address(index), sent),
                    }
                    all.push(promises);
                }
            }
        }
        all
    }

    pub fn confirm(&self, fence: RelativeFence, written: Declaration) -> RelativeFence {
        self.confirmed.get((fence, written), || {
            let mut fence = self.absolute(fence);
            fence.confirm(written.map(|id| self.terms(id)));
            self.relative(&fence)
        })
    }

    pub fn may_start(&self, fence: RelativeFence) -> bool {
        self.startable.get(fence, || self.absolute(fence).may_start(NOW))
    }

    pub fn unknown_fence(&self) -> RelativeFence {
        self.relative(&Fence::unknown())
    }

    /// Returns an age by the clocks of servers and witnesses.
    pub fn elapsed_ms(&self, age: Age) -> u32 {
        u32::from(age) * self.scope.clocks.others_ms as u32
    }

    pub fn ledger(&self, witness: Grantor) -> LedgerFacts {
        self.ledgers.get(witness, || {
            let elapsed = |age| Duration::from_millis(self.elapsed_ms(age).into());
            let mut ledger = Ledger::new(100);
            let uptime = witness.restarted.map_or(NOW, elapsed);
            if witness.restarted.is_none() {
                ledger.grant(NODE, uptime - elapsed(witness.promised));
            }
            let silence = ledger.silence(NODE, uptime);
            ledger.grant(NODE, uptime);
            LedgerFacts {
                silence_ms: silence.duration.min(elapsed(self.oldest)).as_millis() as u32,
                shows_promise: ledger.silence(NODE, uptime).version != silence.version,
                shows_restart: Ledger::new(200).silence(NODE, Duration::ZERO).version != silence.version,
            }
        })
    }

    pub fn is_due(&self, terms: TermsId, silence_ms: u32) -> bool {
        u128::from(silence_ms) >= release_delay(self.terms(terms).limits).as_millis()
    }

    pub fn may_release(&self, terms: TermsId, answers: AllAnswers) -> bool {
        self.releases.get((terms, answers), || {
            let first = round(answers, |answer| {
                Some(Silence { version: 0, duration: Duration::from_millis(answer.silence_ms.into()) })
            });
            let second = round(answers, |answer| {
                answer
                    .is_repeated
                    .then_some(Silence { version: answer.is_outdated.into(), duration: Duration::ZERO })
            });
            first.zip(second).is_some_and(|(first, second)| may_release(self.terms(terms), &first, &second))
        })
    }

    /// Returns whether the answer decides a release together with any set of consents. Otherwise it is like a lost one.
    pub fn is_useful(&self, terms: TermsId, index: usize, answer: Answer) -> bool {
        let decides = |consenting: u8| {
            let consent = Answer { silence_ms: u32::MAX, is_outdated: false, is_repeated: true };
            let mut answers: AllAnswers =
                std::array::from_fn(|other| (consenting & (1 << other) != 0).then_some(consent));
            let is_needed = !self.may_release(terms, answers);
            answers[index] = Some(Answer { is_repeated: true, ..answer });
            is_needed && self.may_release(terms, answers)
        };
        self.useful.get((terms, index, answer), || (0..1 << GRANTORS).any(decides))
    }

    fn terms(&self, id: TermsId) -> &Terms {
        &self.terms[usize::from(id)]
    }

    fn absolute(&self, fence: RelativeFence) -> Fence {
        let ids = self.scope.term_ids().filter(|id| fence.terms & (1 << id) != 0);
        Fence {
            terms: ids.map(|id| self.terms(id).clone()).collect(),
            deadline: deadline(fence),
            is_held: fence.is_held,
        }
    }

    fn relative(&self, fence: &Fence) -> RelativeFence {
        let ids = self.scope.term_ids().filter(|id| fence.terms.contains(self.terms(*id)));
        let until = |time: Duration| time.as_millis() as i32 - NOW_MS;
        let deadline_ms = fence.deadline.map(|deadline| (until(deadline.stop_at), until(deadline.kill_at)));
        after(RelativeFence { terms: ids.map(|id| 1 << id).sum(), deadline_ms, is_held: fence.is_held }, 0)
    }
}

/// Returns the fence as it is some time later. Its times saturate when they make no more difference.
pub fn after(fence: RelativeFence, elapsed_ms: i32) -> RelativeFence {
    let later =
        |(stop, kill): (i32, i32)| ((stop - elapsed_ms).max(0), (kill - elapsed_ms).max(-GUARD_LAG_MS));
    RelativeFence { deadline_ms: fence.deadline_ms.map(later), ..fence }
}

/// Returns whether the deadline had passed `ago_ms` before the present.
pub fn had_passed(fence: RelativeFence, ago_ms: i32) -> bool {
    deadline(fence).is_some_and(|deadline| deadline.has_passed(time(-ago_ms)))
}

fn deadline(fence: RelativeFence) -> Option<Deadline> {
    fence.deadline_ms.map(|(stop, kill)| Deadline { stop_at: time(stop), kill_at: time(kill) })
}

fn round(answers: AllAnswers, silence: impl Fn(Answer) -> Option<Silence>) -> Option<Answers> {
    let witnesses = (1..GRANTORS).filter_map(|index| Some((address(index), silence(answers[index]?)?)));
    Some(Answers { servers: silence(answers[SERVERS]?)?, witnesses: witnesses.collect() })
}

const fn time(from_now_ms: i32) -> Duration {
    Duration::from_millis((NOW_MS + from_now_ms) as u64)
}

fn address(witness: usize) -> SocketAddr {
    ([10, 0, 0, witness as u8], 10250).into()
}
