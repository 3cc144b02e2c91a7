//! The servers: conditional writes to the pod, and its release (`controllers/src/node/fencing/release.rs`).

use crate::protocol::Protocol;
use crate::scope::Rule;
use crate::state::{
    Answer, Api, Attempt, Declaration, Round, SERVERS, State, Steps, TermsId, Write, write_bit,
};

pub fn steps(protocol: &Protocol, steps: &mut Steps) {
    let api = steps.from.api;
    if api.is_released {
        return;
    }
    for declaration in protocol.scope.term_ids().map(Some).chain([None]) {
        if api.writes & write_bit(declaration) != 0 {
            let name =
                if declaration.is_some() { "a declaration is stored" } else { "a withdrawal is stored" };
            steps.add(name, |next| store(protocol, next, declaration));
        }
    }
    match (steps.from.attempt, api.declared) {
        (Some(attempt), _) => proceed(protocol, attempt, steps),
        (None, Some(terms)) => begin(protocol, terms, steps),
        (None, None) => {}
    }
}

/// Records that a grantor has a new version.
pub fn outdate(protocol: &Protocol, state: &mut State, index: usize) {
    let Some(attempt) = state.attempt else { return };
    if let Some(answer) = attempt.answers[index].filter(|answer| !answer.is_repeated) {
        state.attempt = with_answer(protocol, attempt, index, Answer { is_outdated: true, ..answer });
    }
}

fn store(protocol: &Protocol, state: &mut State, declaration: Declaration) {
    state.api.declared = declaration;
    state.api.writes &= !write_bit(declaration);
    if state.agent.write == Write::Sent(declaration) {
        state.agent.write = Write::Stored(declaration);
    }
    if protocol.scope.keeps(Rule::ConditionalWrite) {
        reject_writes(state);
    }
    // An attempt with a stale copy of the pod ends in a conflict, whatever the answers are.
    if protocol.scope.keeps(Rule::ConditionalRelease) {
        state.attempt = None;
    }
}

fn reject_writes(state: &mut State) {
    state.api.writes = 0;
    match &mut state.agent.write {
        Write::Read(pod) | Write::Prepared(pod, _) => pod.is_current = false,
        Write::Sent(_) => state.agent.write = Write::Idle,
        _ => {}
    }
}

/// The cache has an outdated Lease of any age, or the current one. A slow or restarted server has seen that one late.
fn begin(protocol: &Protocol, terms: TermsId, steps: &mut Steps) {
    for age in 0..=protocol.oldest {
        let is_outdated = age > steps.from.grantors[SERVERS].promised;
        let answer = Answer { silence_ms: protocol.elapsed_ms(age), is_outdated, is_repeated: false };
        let attempt = with_answer(protocol, Attempt { terms, ..Attempt::default() }, SERVERS, answer);
        if attempt.is_some() && protocol.is_due(terms, answer.silence_ms) {
            steps.add("the servers read their caches", |next| next.attempt = attempt);
        }
    }
}

/// Like `Releases::release_due`.
fn proceed(protocol: &Protocol, attempt: Attempt, steps: &mut Steps) {
    let state = steps.from;
    let witnesses = protocol.scope.terms[usize::from(attempt.terms)].1.iter().copied();
    match attempt.round {
        Round::First => {
            for index in witnesses.filter(|index| attempt.answers[*index].is_none()) {
                let silence_ms = protocol.ledger(state.grantors[index]).silence_ms;
                let answer = Answer { silence_ms, is_outdated: false, is_repeated: false };
                steps.add("a witness answers", |next| {
                    next.attempt = with_answer(protocol, attempt, index, answer)
                });
            }
            if can_succeed(protocol, attempt) {
                let read = Attempt { round: Round::LeaseRead, ..repeat(attempt, SERVERS) };
                steps.add("the servers read the Lease", |next| next.attempt = Some(read));
            }
        }
        Round::LeaseRead => {
            let read = Some(Attempt { round: Round::Second, ..attempt });
            steps.add("the servers read the Node", |next| next.attempt = read);
        }
        Round::Second => {
            for index in witnesses {
                steps.add("a witness answers again", |next| {
                    next.attempt = Some(decide(protocol, repeat(attempt, index)))
                });
            }
        }
        // The patch and the deletion are one step: a write of the agent before either makes the release fail.
        Round::Deleting => steps.add("the pod is released", |next| {
            reject_writes(next);
            next.api = Api { is_released: true, ..Api::default() };
            next.attempt = None;
        }),
    }
}

/// Returns `None` if the attempt can no longer succeed.
fn with_answer(protocol: &Protocol, mut attempt: Attempt, index: usize, answer: Answer) -> Option<Attempt> {
    attempt.answers[index] = protocol.is_useful(attempt.terms, index, answer).then_some(answer);
    let is_open = match attempt.round {
        Round::First => attempt.answers[SERVERS].is_some(),
        _ => can_succeed(protocol, attempt),
    };
    is_open.then_some(attempt)
}

fn can_succeed(protocol: &Protocol, attempt: Attempt) -> bool {
    protocol.may_release(attempt.terms, (0..attempt.answers.len()).fold(attempt, repeat).answers)
}

fn repeat(mut attempt: Attempt, index: usize) -> Attempt {
    attempt.answers[index] = attempt.answers[index].map(|answer| Answer { is_repeated: true, ..answer });
    attempt
}

fn decide(protocol: &Protocol, attempt: Attempt) -> Attempt {
    let deleting = Attempt { round: Round::Deleting, ..Attempt::default() };
    if protocol.may_release(attempt.terms, attempt.answers) { deleting } else { attempt }
}
