//! The history is linearizable: revisions respect real time, and each group of keys that transactions connect has a
//! sequential order of operations that is consistent with every response.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::{Facts, Operation};
use super::linearizability::{self, Action, Condition, Linearizability, TimedAction};
use crate::history::{Call, Op, Outcome, Precondition, Token};

/// Prefix of the violation text for histories that the checker gave up on.
pub const UNDECIDED: &str = "undecided";

pub fn check(facts: &Facts) -> Vec<String> {
    let mut broken = real_time(facts);
    for keys in groups(facts) {
        if !broken.is_empty() {
            // The search may take long for a history that is not linearizable.
            break;
        }
        let operations: Vec<&Operation> = facts
            .operations
            .iter()
            .filter(|operation| keys_of(operation.call).any(|k| keys.contains(k)))
            .collect();
        let actions: Vec<TimedAction> =
            operations.iter().filter_map(|operation| timed_action(facts, operation, &keys)).collect();
        match linearizability::check(&actions, keys.len()) {
            Linearizability::Linearizable => {}
            Linearizability::Violated { stuck_at } => {
                let names: Vec<&str> = keys.iter().copied().collect();
                let stuck = facts.operations.iter().find(|operation| operation.id == stuck_at);
                let text = stuck.map(|o| {
                    format!(
                        "{:?} of client {} on member {} returned {:?}",
                        o.call, o.client, o.member, o.outcome
                    )
                });
                broken.push(format!(
                    "no sequential order of {names:?}; operation {stuck_at}: {}",
                    text.unwrap_or_default()
                ));
            }
            Linearizability::Undecided => {
                let count = actions.len();
                broken.push(format!(
                    "{UNDECIDED}: {count} operations on {keys:?} have too many possible orders"
                ));
            }
        }
    }
    broken
}

/// Real-time order: an operation that starts after another returned has a higher revision, or, for a read, the same
/// or a higher one.
fn real_time(facts: &Facts) -> Vec<String> {
    let mut by_return: Vec<&Operation> = facts.operations.iter().filter(|o| o.returned.is_some()).collect();
    by_return.sort_by_key(|operation| operation.returned);
    let mut by_invoke: Vec<&Operation> = by_return.clone();
    by_invoke.sort_by_key(|operation| operation.invoked);
    let mut broken = Vec::new();
    let mut newest = 0;
    let mut newest_id = 0;
    let mut next = 0;
    for operation in by_invoke {
        while next < by_return.len() && by_return[next].returned < Some(operation.invoked) {
            if let Some((revision, _)) = revision_of(by_return[next])
                && revision > newest
            {
                (newest, newest_id) = (revision, by_return[next].id);
            }
            next += 1;
        }
        let Some((revision, is_write)) = revision_of(operation) else { continue };
        if revision < newest + u64::from(is_write) {
            let id = operation.id;
            broken.push(format!(
                "operation {id} has revision {revision}, but {newest_id} had returned {newest} before it started"
            ));
        }
    }
    broken
}

fn revision_of(operation: &Operation) -> Option<(u64, bool)> {
    match operation.outcome? {
        Outcome::Read { revision, .. } if *revision > 0 => Some((*revision, false)),
        Outcome::Applied { revision } => Some((*revision, true)),
        _ => None,
    }
}

fn keys_of(call: &Call) -> Box<dyn Iterator<Item = &str> + '_> {
    match call {
        Call::Read { keys } => Box::new(keys.iter().map(String::as_str)),
        Call::Txn { preconditions, ops } => {
            Box::new(preconditions.iter().map(key_of).chain(ops.iter().map(Op::key)))
        }
    }
}

fn key_of(precondition: &Precondition) -> &str {
    match precondition {
        Precondition::Absent { key } | Precondition::At { key, .. } | Precondition::Lease { key, .. } => key,
    }
}

/// Groups of keys that occur together in operations. Groups with expiring keys are left out: expiry is not recorded.
fn groups<'a>(facts: &'a Facts) -> Vec<BTreeSet<&'a str>> {
    let mut groups: Vec<BTreeSet<&str>> = Vec::new();
    let mut expiring: BTreeSet<&str> = BTreeSet::new();
    for operation in &facts.operations {
        let keys: BTreeSet<&'a str> = keys_of(operation.call).collect();
        if let Call::Txn { ops, .. } = operation.call {
            let expires = |op: &&Op| matches!(op, Op::Put { expires: true, .. });
            expiring.extend(ops.iter().filter(expires).map(Op::key));
        }
        if groups.iter().any(|group| group.is_superset(&keys)) {
            continue;
        }
        let (mut joined, rest): (Vec<_>, Vec<_>) = groups.into_iter().partition(|g| !g.is_disjoint(&keys));
        joined.push(keys);
        groups = rest;
        groups.push(joined.into_iter().flatten().collect());
    }
    groups.retain(|group| group.is_disjoint(&expiring));
    groups
}

/// Translates an operation for the checker; `None` if its outcome is independent of the data.
fn timed_action(facts: &Facts, operation: &Operation, keys: &BTreeSet<&str>) -> Option<TimedAction> {
    let place: BTreeMap<&str, usize> = keys.iter().enumerate().map(|(at, key)| (*key, at)).collect();
    let action = match (operation.call, operation.outcome) {
        (Call::Read { .. }, Some(Outcome::Read { seen, .. })) => {
            let seen = seen.iter().filter_map(|s| Some((*place.get(s.key.as_str())?, s.found.map(|f| f.1))));
            Action::Read { seen: seen.collect() }
        }
        (Call::Read { .. }, _) | (_, Some(Outcome::Rejected { .. })) => return None,
        (Call::Txn { preconditions, ops }, outcome) => {
            let conditions = preconditions
                .iter()
                .map(|precondition| condition(facts, precondition, place[key_of(precondition)]));
            let mut conditions: Vec<Condition> = conditions.collect();
            for op in ops {
                if let Op::Delete { key } = op {
                    conditions.push(Condition::Present { key: place[key.as_str()] });
                }
            }
            let write = |op: &Op| match op {
                Op::Put { key, token, .. } => (place[key.as_str()], Some(*token)),
                Op::Delete { key } => (place[key.as_str()], None),
            };
            let writes = ops.iter().map(write).collect();
            match outcome {
                Some(Outcome::Applied { .. }) => Action::Applied { conditions, writes },
                Some(Outcome::Conflict { key, current }) => {
                    let key = place[key.as_str()];
                    let current = current_token(facts, keys, key, *current);
                    Action::Rejected { conditions, key, current }
                }
                Some(Outcome::StaleEpoch { key, current }) => {
                    let current = current.is_none().then_some(None);
                    Action::Rejected { conditions, key: place[key.as_str()], current }
                }
                _ => Action::Unknown { conditions, writes },
            }
        }
    };
    let returned = operation.returned.filter(|_| !matches!(action, Action::Unknown { .. }));
    Some(TimedAction { id: operation.id, invoked: operation.invoked, returned, action })
}

/// Token of the key that a conflict reports; the outer `None` means unknown.
fn current_token(
    facts: &Facts,
    keys: &BTreeSet<&str>,
    key: usize,
    current: Option<u64>,
) -> Option<Option<Token>> {
    let Some(revision) = current else { return Some(None) };
    let name = keys.iter().nth(key)?;
    facts.changes.get(&(revision, *name)).map(|change| Some(change.token))
}

fn condition(facts: &Facts, precondition: &Precondition, key: usize) -> Condition {
    match precondition {
        Precondition::Absent { .. } => Condition::Absent { key },
        Precondition::At { token, .. } => Condition::OneOf { key, tokens: vec![*token] },
        Precondition::Lease { epoch, .. } => {
            let tokens = facts.epochs.iter().filter(|(_, known)| *known == epoch).map(|(token, _)| *token);
            Condition::OneOf { key, tokens: tokens.collect() }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::history::{Call, Op, Outcome, Record, Seen, What};

    /// 40 concurrent writes of unknown outcome have too many possible orders.
    #[test]
    fn an_undecided_history_is_a_violation() {
        let put = |token| Op::Put { key: "k".to_owned(), token, epoch: None, expires: false };
        let invoke = |op, call| What::Invoke { op, client: op, member: 1, call };
        let mut lines: Vec<What> =
            (1..=40).map(|op| invoke(op, Call::Txn { preconditions: vec![], ops: vec![put(op)] })).collect();
        let seen = vec![Seen { key: "k".to_owned(), found: Some((1, 1_000)) }];
        lines.push(invoke(99, Call::Read { keys: vec!["k".to_owned()] }));
        lines.push(What::Return { op: 99, outcome: Outcome::Read { revision: 0, seen } });
        let records: Vec<Record> = lines.into_iter().map(|what| Record { at_ms: 0, what }).collect();
        let violations = crate::invariants::check(&records);
        assert_eq!(crate::invariants::undecided(&violations), 1, "{violations:?}");
    }
}
