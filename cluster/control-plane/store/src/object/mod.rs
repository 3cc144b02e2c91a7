//! Objects, and the transactions that change them.

mod pairs;
mod value;

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use self::pairs::Pairs;
pub(crate) use self::value::ValueFile;
pub use self::value::{PREFETCH_DISTANCE, Value};

/// Revision counter of the store: +1 for each committed write. Also every object's `resourceVersion`.
pub type Revision = u64;

/// Type of a change of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// Created (without a previous object) or updated.
    Put,
    /// Deleted.
    Delete,
}

/// Position of the decimal revision in [`Object::value`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpliceRange {
    /// Offset of the first digit.
    pub at: u32,
    /// Number of digits.
    pub len: NonZeroU32,
}

/// Metadata of an object, available without decoding its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    /// Full key, for example `/apps/deployments/default/web`.
    pub key: Arc<str>,
    /// Revision of the last change.
    pub revision: Revision,
    /// Revision of the write that created the object.
    pub create_revision: Revision,
    /// Expiry time in milliseconds since the Unix epoch, by the clock in the log.
    pub expires_ms: Option<NonZeroU64>,
}

/// One stored object: immutable, shared by all readers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// Key and revisions.
    pub head: Head,
    /// Final bytes, including [`Head::revision`].
    pub value: Value,
    /// Labels for selection by readers.
    pub labels: Pairs,
    /// Fields for selection by readers and for the index of watchers.
    pub fields: Pairs,
    /// Position of the revision in `value`; `None` if nothing was spliced.
    pub splice: Option<SpliceRange>,
}

// With the counts of its `Arc`, it fills a size class of the allocator. The history has up to 200,000 of them.
const _: () = assert!(size_of::<Object>() <= 96);

impl std::ops::Deref for Object {
    type Target = Head;

    fn deref(&self) -> &Head {
        &self.head
    }
}

impl Object {
    /// Returns the value of an indexed field.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.get(name)
    }

    /// Returns the value of an indexed label.
    #[must_use]
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.get(name)
    }

    /// Returns a copy with another revision, also in its bytes, as delete events contain it.
    #[must_use]
    pub(crate) fn with_revision(&self, revision: Revision) -> Object {
        let (value, splice) = self.value.with_bytes(|old| {
            let Some(range) = self.splice else { return (old.into(), None) };
            let (head, rest) = old.split_at(range.at as usize);
            let (value, splice) = spliced(head, &rest[range.len.get() as usize..], revision);
            (value, Some(splice))
        });
        let head = Head { revision, ..self.head.clone() };
        Object { head, value, labels: self.labels.clone(), fields: self.fields.clone(), splice }
    }

    /// Returns the bytes that count for this object against [`crate::Limits::total_bytes`].
    #[must_use]
    pub(crate) fn memory_bytes(&self) -> u64 {
        let pairs = self.labels.iter_bytes().chain(self.fields.iter_bytes()).map(|(k, v)| k.len() + v.len());
        memory_bytes(self.key.len(), self.value.len(), pairs)
    }
}

/// Returns the accounted memory in bytes of an object with a key, a value and pairs of these lengths.
pub(crate) fn memory_bytes(key: usize, value: usize, pairs: impl Iterator<Item = usize>) -> u64 {
    (key + value + OBJECT_OVERHEAD) as u64 + pairs.map(|len| (len + PAIR_OVERHEAD) as u64).sum::<u64>()
}

/// Memory overhead of a label or field, in bytes.
const PAIR_OVERHEAD: usize = 64;

/// Memory overhead of an object, in bytes: the structure, its reference count, its slot in the tree.
const OBJECT_OVERHEAD: usize = 192;

/// Returns the expiry time of an object that is written at `now_ms`.
pub(crate) fn expiry(now_ms: u64, ttl_ms: u64) -> NonZeroU64 {
    NonZeroU64::new(now_ms.saturating_add(ttl_ms)).unwrap_or(NonZeroU64::MIN)
}

/// Joins `head`, the decimal `revision` and `tail`.
pub(crate) fn spliced(head: &[u8], tail: &[u8], revision: Revision) -> (Value, SpliceRange) {
    let mut digits = [0u8; 20];
    let mut first = digits.len();
    let mut rest = revision;
    loop {
        first -= 1;
        digits[first] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    let digits = &digits[first..];
    let len = NonZeroU32::new(digits.len() as u32).expect("a number has a digit");
    ([head, digits, tail].concat().as_slice().into(), SpliceRange { at: head.len() as u32, len })
}

/// Creates or replaces the object at a key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Put {
    /// Key of the object.
    pub key: String,
    /// Value without the revision.
    pub value: Bytes,
    /// Byte offset in `value` at which the decimal revision is inserted: between the quotes of
    /// `"resourceVersion":""`. `None` inserts nothing.
    pub splice_at: Option<u32>,
    /// Labels for selection by readers.
    pub labels: Vec<(String, String)>,
    /// Fields for selection by readers and for the index of watchers.
    pub fields: Vec<(String, String)>,
    /// Time after this write at which the object is deleted, unless it is written again.
    pub ttl: Option<Duration>,
}

/// One operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Creates or replaces an object.
    Put(Put),
    /// Deletes an object; the transaction is rejected if the key has none.
    Delete {
        /// Key to delete.
        key: String,
    },
}

impl Op {
    /// Returns the key that this operation changes.
    #[must_use]
    pub fn key(&self) -> &str {
        match self {
            Op::Put(put) => &put.key,
            Op::Delete { key } => key,
        }
    }
}

/// Precondition, checked at apply: if it fails, the transaction changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Precondition {
    /// The key has no object.
    Absent {
        /// The key.
        key: String,
    },
    /// The object at the key was last changed at this revision.
    AtRevision {
        /// The key.
        key: String,
        /// Its revision.
        revision: Revision,
    },
    /// The object at the key has the field `epoch` with this value: the writer is still the leader.
    Lease {
        /// The key of the Lease.
        key: String,
        /// The epoch in which the writer became leader.
        epoch: String,
    },
}

impl Precondition {
    /// Returns the key that this precondition checks.
    #[must_use]
    pub fn key(&self) -> &str {
        match self {
            Precondition::Absent { key }
            | Precondition::AtRevision { key, .. }
            | Precondition::Lease { key, .. } => key,
        }
    }
}

/// Atomic transaction with one revision: all preconditions hold and all operations are applied, or none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Txn {
    /// Preconditions.
    pub preconditions: Vec<Precondition>,
    /// Operations. Each key occurs at most once.
    pub ops: Vec<Op>,
}

/// Result of a committed transaction: synced on a quorum and applied on this member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// Revision of the whole transaction.
    pub revision: Revision,
    /// One object per operation: for a put the new object, for a delete the last object with the revision of the
    /// deletion.
    pub objects: Vec<Arc<Object>>,
}
