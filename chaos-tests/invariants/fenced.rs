//! Writes of leaders: a write under a lease's epoch is applied only while the lease has this epoch.

use std::collections::BTreeMap;

use super::facts::{Change, Facts};
use crate::history::{Call, Op, Outcome, Precondition, Token};

pub fn check(facts: &Facts) -> Vec<String> {
    // A history of two hours is too long to search for each operation.
    let by_key: BTreeMap<(&str, u64), &Change> =
        facts.changes.iter().map(|((revision, key), change)| ((*key, *revision), change)).collect();
    let mut puts = BTreeMap::new();
    for ((revision, key), change) in facts.changes.iter().filter(|(_, change)| !change.delete) {
        puts.entry((*key, change.token)).or_insert(*revision);
    }
    let mut broken = Vec::new();
    for operation in &facts.operations {
        let Call::Txn { preconditions, ops } = operation.call else { continue };
        let Some(revision) = revision_of(&puts, operation.outcome, ops) else { continue };
        for precondition in preconditions {
            let Precondition::Lease { key, epoch } = precondition else { continue };
            let before = by_key.range((key.as_str(), 0)..(key.as_str(), revision)).next_back();
            let held =
                before.filter(|(_, change)| !change.delete).and_then(|(_, c)| facts.epochs.get(&c.token));
            if held.is_none_or(|held| held != epoch) {
                let id = operation.id;
                broken.push(format!(
                    "operation {id} wrote under epoch {epoch} at revision {revision}, but {key} had {held:?}"
                ));
            }
        }
    }
    broken
}

/// Revision at which a transaction was applied; `None` if it was not or if that is unknown.
fn revision_of(puts: &BTreeMap<(&str, Token), u64>, outcome: Option<&Outcome>, ops: &[Op]) -> Option<u64> {
    if let Some(Outcome::Applied { revision }) = outcome {
        return Some(*revision);
    }
    let Some(Op::Put { key, token, .. }) = ops.first() else { return None };
    puts.get(&(key.as_str(), *token)).copied()
}
