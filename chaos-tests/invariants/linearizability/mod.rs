//! Linearizability checker: searches a sequential order of concurrent operations that is consistent with every
//! response.
//!
//! The algorithm of Wing and Gong with the improvements of Lowe ("Testing for linearizability", 2017): linearize one
//! of the operations that were invoked before the first return of the remaining ones, and cache pairs of (linearized
//! operations, state) that were visited. An operation of unknown outcome may take effect at any time after its
//! invocation, or never.

use std::collections::HashSet;

use crate::history::Token;

/// Token of each key; `None` if the key does not exist.
type State = Vec<Option<Token>>;

/// Size of the cache at which the search gives up.
const MAX_CACHED_STATES: usize = 200_000;

/// An operation with the positions of its invocation and its return.
#[derive(Debug, Clone)]
pub struct TimedAction {
    pub id: u64,
    pub invoked: usize,
    /// `None` if the operation may take effect at any later time, or never.
    pub returned: Option<usize>,
    pub action: Action,
}

/// An operation with its outcome; keys are indexes.
#[derive(Debug, Clone)]
pub enum Action {
    Read {
        seen: Vec<(usize, Option<Token>)>,
    },
    Applied {
        conditions: Vec<Condition>,
        writes: Vec<(usize, Option<Token>)>,
    },
    /// Not applied because of this key. `current` is the token that the response reports for it; the outer `None` means
    /// that it reports none.
    Rejected {
        conditions: Vec<Condition>,
        key: usize,
        current: Option<Option<Token>>,
    },
    /// Applied while its conditions hold, or never.
    Unknown {
        conditions: Vec<Condition>,
        writes: Vec<(usize, Option<Token>)>,
    },
}

/// Precondition of a transaction.
#[derive(Debug, Clone)]
pub enum Condition {
    Absent { key: usize },
    Present { key: usize },
    OneOf { key: usize, tokens: Vec<Token> },
}

impl Condition {
    fn holds(&self, state: &State) -> bool {
        match self {
            Condition::Absent { key } => state[*key].is_none(),
            Condition::Present { key } => state[*key].is_some(),
            Condition::OneOf { key, tokens } => state[*key].is_some_and(|token| tokens.contains(&token)),
        }
    }
}

impl Action {
    /// Returns the next state, or `None` if the operation is inconsistent with this state.
    fn apply(&self, state: &State) -> Option<State> {
        match self {
            Action::Read { seen } => {
                seen.iter().all(|(key, found)| state[*key] == *found).then(|| state.clone())
            }
            Action::Applied { conditions, writes } | Action::Unknown { conditions, writes } => {
                if !conditions.iter().all(|condition| condition.holds(state)) {
                    return None;
                }
                let mut next = state.clone();
                writes.iter().for_each(|(key, token)| next[*key] = *token);
                Some(next)
            }
            Action::Rejected { conditions, key, current } => {
                let matches = current.is_none_or(|current| state[*key] == current);
                let rejected = !conditions.iter().all(|condition| condition.holds(state));
                (matches && rejected).then(|| state.clone())
            }
        }
    }
}

/// Result of the check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Linearizability {
    Linearizable,
    /// The longest partial order ends before this operation.
    Violated {
        stuck_at: u64,
    },
    /// The search reached [`MAX_CACHED_STATES`].
    Undecided,
}

/// An invocation or a return in the event list.
#[derive(Clone, Copy)]
struct Entry {
    operation: usize,
    is_call: bool,
    before: usize,
    after: usize,
}

/// Doubly linked list of invocations and returns in real-time order; entry 0 is its head.
struct EventList {
    entries: Vec<Entry>,
    /// Index of each operation's invocation and return.
    calls: Vec<usize>,
    returns: Vec<Option<usize>>,
}

const END: usize = usize::MAX;

impl EventList {
    fn new(operations: &[TimedAction]) -> EventList {
        let mut times: Vec<(usize, usize, bool)> = Vec::new();
        for (at, operation) in operations.iter().enumerate() {
            times.push((operation.invoked, at, true));
            times.extend(operation.returned.map(|returned| (returned, at, false)));
        }
        times.sort_unstable();
        let mut list = EventList {
            entries: vec![Entry { operation: END, is_call: true, before: END, after: END }],
            calls: vec![0; operations.len()],
            returns: vec![None; operations.len()],
        };
        for (place, (_, operation, is_call)) in times.into_iter().enumerate() {
            let place = place + 1;
            list.entries.push(Entry { operation, is_call, before: place - 1, after: END });
            list.entries[place - 1].after = place;
            if is_call {
                list.calls[operation] = place;
            } else {
                list.returns[operation] = Some(place);
            }
        }
        list
    }

    fn remove(&mut self, place: usize) {
        let Entry { before, after, .. } = self.entries[place];
        self.entries[before].after = after;
        if after != END {
            self.entries[after].before = before;
        }
    }

    fn put_back(&mut self, place: usize) {
        let Entry { before, after, .. } = self.entries[place];
        self.entries[before].after = place;
        if after != END {
            self.entries[after].before = place;
        }
    }

    fn lift(&mut self, operation: usize) {
        self.remove(self.calls[operation]);
        if let Some(place) = self.returns[operation] {
            self.remove(place);
        }
    }

    fn unlift(&mut self, operation: usize) {
        if let Some(place) = self.returns[operation] {
            self.put_back(place);
        }
        self.put_back(self.calls[operation]);
    }
}

/// Checks a history of `keys` keys, none of which exists at the start.
#[must_use]
pub fn check(operations: &[TimedAction], keys: usize) -> Linearizability {
    let mut list = EventList::new(operations);
    let mut state: State = vec![None; keys];
    let mut done = vec![0u64; operations.len().div_ceil(64)];
    let mut visited: HashSet<(Vec<u64>, State)> = HashSet::new();
    let mut stack: Vec<(usize, State)> = Vec::new();
    let mut deepest = 0;
    let mut stuck_at = 0;
    let mut place = list.entries[0].after;
    while place != END {
        let Entry { operation, is_call, after, .. } = list.entries[place];
        if is_call {
            let next = operations[operation].action.apply(&state);
            place = after;
            let Some(next) = next else { continue };
            done[operation / 64] |= 1 << (operation % 64);
            if visited.insert((done.clone(), next.clone())) {
                if visited.len() > MAX_CACHED_STATES {
                    return Linearizability::Undecided;
                }
                stack.push((operation, std::mem::replace(&mut state, next)));
                list.lift(operation);
                place = list.entries[0].after;
            } else {
                done[operation / 64] &= !(1 << (operation % 64));
            }
            continue;
        }
        // This operation returned before any other remaining one: it should have been linearized. Backtrack.
        if stack.len() >= deepest {
            (deepest, stuck_at) = (stack.len(), operations[operation].id);
        }
        let Some((last, before)) = stack.pop() else { return Linearizability::Violated { stuck_at } };
        state = before;
        done[last / 64] &= !(1 << (last % 64));
        list.unlift(last);
        place = list.entries[list.calls[last]].after;
    }
    Linearizability::Linearizable
}

#[cfg(test)]
mod tests;
