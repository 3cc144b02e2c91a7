//! Validation of transactions before any other member is involved, and their effect on the size of the store.

use std::collections::HashSet;
use std::sync::Arc;

use crate::config::Limits;
use crate::error::Rejection;
use crate::object::{Object, Op, Put, Txn};

/// Approximate size of an operation in the log, in bytes.
pub(crate) fn encoded_size(op: &Op) -> usize {
    match op {
        Op::Put(put) => put.memory_bytes(MAX_DIGITS) as usize,
        Op::Delete { key } => key.len() + 16,
    }
}

/// Rejects transactions that are invalid or exceed a limit.
pub(crate) fn check_txn(txn: &Txn, limits: &Limits) -> Result<(), Rejection> {
    let too_large = |what: String, size: usize, limit: usize| {
        Err(Rejection::TooLarge { what, size: size as u64, limit: limit as u64 })
    };
    let invalid = |reason: &str| Err(Rejection::Invalid { reason: reason.to_owned() });
    if txn.ops.is_empty() {
        return invalid("a transaction without operations");
    }
    if txn.ops.len() + txn.preconditions.len() > limits.txn_ops {
        let size = txn.ops.len() + txn.preconditions.len();
        return too_large("the number of operations and guards".to_owned(), size, limits.txn_ops);
    }
    let mut keys = HashSet::new();
    let mut bytes = 0;
    for op in &txn.ops {
        let key = op.key();
        if key.is_empty() {
            return invalid("an empty key");
        }
        if key.len() > limits.key_bytes {
            return too_large("a key".to_owned(), key.len(), limits.key_bytes);
        }
        if !keys.insert(key) {
            return invalid("two operations on one key");
        }
        if let Op::Put(put) = op {
            if put.value.len() > limits.object_bytes {
                return too_large(format!("the object {key}"), put.value.len(), limits.object_bytes);
            }
            if put.splice_at.is_some_and(|at| at as usize > put.value.len()) {
                return invalid("the position of the revision is outside of the value");
            }
            bytes += put.value.len();
        }
    }
    if bytes > limits.txn_bytes {
        return too_large("the transaction".to_owned(), bytes, limits.txn_bytes);
    }
    Ok(())
}

/// Priority of a write when the store is at its size limit, or no quorum has disk space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// Refused if it grows the store.
    Normal,
    /// May grow the store by 8 KiB, up to an eighth above its size limit: for changes without which nothing could be
    /// deleted, and no failure handled.
    High,
}

/// Maximum growth of a full store by one write, in bytes: enough for a lease, or for the first status of a pod.
pub(crate) const VITAL_GROWTH: u64 = 8192;
/// Divisor of the size limit that gives the reserve above it for writes of [`Priority::High`].
pub(crate) const RESERVE_DIVISOR: u64 = 8;

/// Returns whether a transaction is accepted even if the store is full, see [`Limits::vital`].
pub(crate) fn is_vital(txn: &Txn, growth: i64, vital: &[&str]) -> bool {
    growth <= VITAL_GROWTH as i64
        && txn.ops.iter().all(|op| vital.iter().any(|prefix| op.key().starts_with(prefix)))
}

/// Returns the number of bytes by which an operation grows the store.
pub(crate) fn growth_of(op: &Op, old: Option<&Arc<Object>>) -> i64 {
    let before = old.map_or(0, |object| object.memory_bytes());
    // The new revision replaces one of about the same length: an object that is rewritten with the same length,
    // such as a renewed lease, does not grow.
    let digits = old.and_then(|object| object.splice).map_or(MAX_DIGITS, |splice| splice.len.get() as usize);
    let after = match op {
        Op::Delete { .. } => 0,
        Op::Put(put) => put.memory_bytes(digits),
    };
    after as i64 - before as i64
}

/// Maximum number of digits of a revision in decimal.
const MAX_DIGITS: usize = 20;

impl Put {
    /// Returns the accounted memory in bytes of the object, with a revision of this many digits.
    fn memory_bytes(&self, digits: usize) -> u64 {
        let digits = if self.splice_at.is_some() { digits } else { 0 };
        crate::object::memory_bytes(
            self.key.len(),
            self.value.len() + digits,
            self.labels.iter().chain(&self.fields).map(|(k, v)| k.len() + v.len()),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{Head, Pairs, spliced};

    #[test]
    fn rewriting_an_object_with_the_same_length_does_not_grow_the_store() {
        // The old value's length and revision, the new one's length, the growth.
        let table = [
            (None, 100, 100 + 20 + 9 + 192),
            (Some((100, 7_u64)), 100, 0),
            (Some((100, 123_456)), 100, 0),
            (Some((100, 7)), 101, 1),
            (Some((100, 7)), 90, -10),
        ];
        for (old, len, growth) in table {
            let put = Put {
                key: "/leases/x".to_owned(),
                value: vec![b' '; len].into(),
                splice_at: Some(3),
                labels: Vec::new(),
                fields: Vec::new(),
                ttl: None,
            };
            let old = old.map(|(len, revision)| {
                let (value, splice) = spliced(&vec![b' '; len], &[], revision);
                Arc::new(Object {
                    head: Head { key: "/leases/x".into(), revision, create_revision: 1, expires_ms: None },
                    value,
                    labels: Pairs::default(),
                    fields: Pairs::default(),
                    splice: Some(splice),
                })
            });
            let found = growth_of(&Op::Put(put), old.as_ref());
            assert_eq!(found, growth, "{old:?} {len}");
        }
    }
}
