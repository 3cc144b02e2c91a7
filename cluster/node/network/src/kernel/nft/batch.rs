//! An nf_tables transaction: the kernel applies all of its changes or none.

use std::sync::Arc;

use super::expression::{Expression, Verdict};
use super::{features, numbers as n};
use crate::addresses::family::{Address, Family};
use crate::kernel::netlink::{Message, RequestError, Socket};

const NLM_F_REQUEST: u16 = 0x1;
const NLM_F_ACK: u16 = 0x4;
const NLM_F_CREATE: u16 = 0x400;
const NLM_F_APPEND: u16 = 0x800;
/// Maximum size of an element list in bytes: a list is one attribute, which has at most 65,535 bytes.
const ELEMENTS_BYTES: usize = 60_000;

/// Netfilter hook of a base chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hook {
    /// `filter` or `nat`.
    pub kind: &'static str,
    /// `NF_INET_*`.
    pub number: u32,
    /// Chains with a lower priority run first.
    pub priority: i32,
}

/// Kind of a set or map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetKind {
    Set,
    /// A set of ranges, which must not overlap. Each part of a key has its own range.
    Ranges,
    /// A set of ranges of addresses: see [`Batch::add_intervals`].
    Intervals,
    /// A map to values of these parts.
    Map(&'static [Part]),
    VerdictMap,
    /// A map that rules add elements to, with a timeout.
    DynamicMap {
        value: &'static [Part],
        size: u32,
    },
}

/// Part of a key or value. Each occupies whole words of four bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Address,
    Protocol,
    Port,
    /// Any number, in native byte order.
    Number,
}

impl Part {
    /// Length without padding, in bytes.
    fn len(self, family: Family) -> u32 {
        match self {
            Part::Address => family.address_len().into(),
            Part::Number => 4,
            Part::Protocol => 1,
            Part::Port => 2,
        }
    }
}

/// Returns the data type that `nft` uses to display the parts. The kernel ignores it.
fn type_of(parts: &[Part], family: Family) -> u32 {
    let number = |part: &Part| match part {
        Part::Address if family == Family::V6 => n::data::TYPE_IPV6_ADDRESS,
        Part::Address => n::data::TYPE_IPV4_ADDRESS,
        Part::Protocol => n::data::TYPE_PROTOCOL,
        Part::Port => n::data::TYPE_PORT,
        Part::Number => n::data::TYPE_MARK,
    };
    parts.iter().fold(0, |all, part| all << n::data::TYPE_BITS | number(part))
}

fn len_of(parts: &[Part], family: Family) -> u32 {
    parts.iter().map(|part| part.len(family).next_multiple_of(4)).sum()
}

/// Value of an element.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Nothing,
    /// The element is the range of keys up to this one.
    UpTo(Vec<u8>),
    /// The key is the first one after an interval.
    IntervalEnd,
    Bytes(Vec<u8>),
    Verdict(Verdict),
}

/// Element of a set or map. Each part of a concatenated key is padded to four bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Element {
    pub key: Vec<u8>,
    pub value: Value,
}

/// A transaction for the tables of one name.
pub struct Batch {
    /// Family of the table that changes apply to.
    pub family: Family,
    /// `NFPROTO_*` of a table whose family is fixed. `family` then applies only to expressions.
    table_family: Option<u8>,
    table: Arc<str>,
    message: Message,
    sequence: u32,
    sets: u32,
}

impl Batch {
    pub fn new(family: Family, table: &str) -> Self {
        let mut batch = Self {
            family,
            table_family: None,
            table: table.into(),
            message: Message::default(),
            sequence: 0,
            sets: 0,
        };
        batch.frame(n::BATCH_BEGIN);
        batch
    }

    /// Starts a transaction for a table of any family (`NFPROTO_*`), such as `inet`.
    pub fn for_table(table_family: u8, table: &str) -> Self {
        Self { table_family: Some(table_family), ..Self::new(Family::V4, table) }
    }

    /// Returns whether it has no changes. The kernel does not respond to such a batch.
    pub fn is_empty(&self) -> bool {
        self.sequence == 1
    }

    /// Returns its size in bytes.
    pub fn size(&self) -> usize {
        self.message.len()
    }

    pub fn add_table(&mut self) {
        let table = &self.table.clone();
        self.push(n::message::NEW_TABLE, NLM_F_CREATE, |m| m.string(n::table::NAME, table));
    }

    /// Deletes the table, which must exist: call [`Self::add_table`] first.
    pub fn delete_table(&mut self) {
        let table = &self.table.clone();
        self.push(n::message::DELETE_TABLE, 0, |m| m.string(n::table::NAME, table));
    }

    pub fn add_chain(&mut self, name: &str, hook: Option<Hook>) {
        let table = &self.table.clone();
        self.push(n::message::NEW_CHAIN, NLM_F_CREATE, |m| {
            m.string(n::chain::TABLE, table);
            m.string(n::chain::NAME, name);
            let Some(hook) = hook else { return };
            m.nested(n::chain::HOOK, |m| {
                m.be32(n::chain::HOOK_NUMBER, hook.number);
                m.be32(n::chain::HOOK_PRIORITY, hook.priority as u32);
            });
            m.be32(n::chain::POLICY, n::verdict::ACCEPT as u32);
            m.string(n::chain::TYPE, hook.kind);
        });
    }

    /// Deletes all rules of a chain.
    pub fn flush_chain(&mut self, name: &str) {
        let table = &self.table.clone();
        self.push(n::message::DELETE_RULE, 0, |m| {
            m.string(n::rule::TABLE, table);
            m.string(n::rule::CHAIN, name);
        });
    }

    /// Deletes a chain with its rules. Nothing may refer to it.
    pub fn delete_chain(&mut self, name: &str) {
        self.flush_chain(name);
        let table = &self.table.clone();
        self.push(n::message::DELETE_CHAIN, 0, |m| {
            m.string(n::chain::TABLE, table);
            m.string(n::chain::NAME, name);
        });
    }

    /// Appends a rule to a chain.
    pub fn add_rule(&mut self, chain: &str, expressions: &[Expression]) {
        let table = &self.table.clone();
        let family = self.family;
        self.push(n::message::NEW_RULE, NLM_F_CREATE | NLM_F_APPEND, |m| {
            m.string(n::rule::TABLE, table);
            m.string(n::rule::CHAIN, chain);
            m.nested(n::rule::EXPRESSIONS, |m| expressions.iter().for_each(|e| e.encode(m, family)));
        });
    }

    /// Appends a rule with a comment to a chain.
    pub fn append_rule(&mut self, chain: &str, expressions: &[Expression], comment: &str) {
        self.insert_rule(chain, None, expressions, comment);
    }

    /// Inserts a rule with a comment before the rule with this handle, or else at the end.
    pub fn insert_rule(
        &mut self,
        chain: &str,
        before: Option<u64>,
        expressions: &[Expression],
        comment: &str,
    ) {
        let table = &self.table.clone();
        let family = self.family;
        let flags = if before.is_some() { NLM_F_CREATE } else { NLM_F_CREATE | NLM_F_APPEND };
        self.push(n::message::NEW_RULE, flags, |m| {
            if let Some(handle) = before {
                m.be64(n::rule::POSITION, handle);
            }
            m.string(n::rule::TABLE, table);
            m.string(n::rule::CHAIN, chain);
            m.nested(n::rule::EXPRESSIONS, |m| expressions.iter().for_each(|e| e.encode(m, family)));
            m.attribute(n::rule::USER_DATA, &comment_data(comment));
        });
    }

    /// Deletes one rule, which must exist.
    pub fn delete_rule(&mut self, chain: &str, handle: u64) {
        let table = &self.table.clone();
        self.push(n::message::DELETE_RULE, 0, |m| {
            m.string(n::rule::TABLE, table);
            m.string(n::rule::CHAIN, chain);
            m.be64(n::rule::HANDLE, handle);
        });
    }

    pub fn add_set(&mut self, name: &str, key: &[Part], kind: SetKind) {
        let table = &self.table.clone();
        self.sets += 1;
        let id = self.sets;
        let family = self.family;
        let (flags, data) = match kind {
            SetKind::Set => (0, None),
            SetKind::Ranges => (n::set::FLAG_INTERVAL | n::set::FLAG_CONCATENATION, None),
            SetKind::Intervals => (n::set::FLAG_INTERVAL, None),
            SetKind::Map(value) => (n::set::FLAG_MAP, Some((type_of(value, family), len_of(value, family)))),
            SetKind::VerdictMap => (n::set::FLAG_MAP, Some((n::data::TYPE_VERDICT, 16))),
            SetKind::DynamicMap { value, .. } => {
                let flags = n::set::FLAG_MAP | n::set::FLAG_TIMEOUT | n::set::FLAG_DYNAMIC;
                (flags, Some((type_of(value, family), len_of(value, family))))
            }
        };
        self.push(n::message::NEW_SET, NLM_F_CREATE, |m| {
            m.string(n::set::TABLE, table);
            m.string(n::set::NAME, name);
            m.be32(n::set::FLAGS, flags);
            m.be32(n::set::KEY_TYPE, type_of(key, family));
            m.be32(n::set::KEY_LEN, len_of(key, family));
            if let Some((data_type, len)) = data {
                m.be32(n::set::DATA_TYPE, data_type);
                m.be32(n::set::DATA_LEN, len);
            }
            m.be32(n::set::ID, id);
            match kind {
                SetKind::DynamicMap { size, .. } => {
                    m.nested(n::set::DESCRIPTION, |m| m.be32(n::set::DESCRIPTION_SIZE, size));
                }
                SetKind::Ranges => m.nested(n::set::DESCRIPTION, |m| describe_parts(m, key, family)),
                SetKind::Set | SetKind::Intervals | SetKind::Map(_) | SetKind::VerdictMap => {}
            }
        });
    }

    pub fn add_elements(&mut self, set: &str, elements: impl IntoIterator<Item = Element>) {
        self.elements(n::message::NEW_ELEMENT, NLM_F_CREATE, set, elements);
    }

    /// Adds inclusive ranges, which must not overlap, to a set of the kind [`SetKind::Intervals`].
    pub fn add_intervals(&mut self, set: &str, ranges: impl IntoIterator<Item = (u128, u128)>) {
        let family = self.family;
        let element = |key: u128, value| Element { key: family.address(key).bytes(), value };
        let bounds = ranges.into_iter().flat_map(|(first, last)| {
            let is_last_address = last == family.address(u128::MAX).bits();
            [
                Some(element(first, Value::Nothing)),
                (!is_last_address).then(|| element(last + 1, Value::IntervalEnd)),
            ]
        });
        self.add_elements(set, bounds.flatten());
    }

    /// Deletes a set with its elements. No rule may refer to it.
    pub fn delete_set(&mut self, name: &str) {
        let table = &self.table.clone();
        self.push(n::message::DELETE_SET, 0, |m| {
            m.string(n::set::TABLE, table);
            m.string(n::set::NAME, name);
        });
    }

    /// Deletes all elements of a set.
    pub fn flush_set(&mut self, name: &str) {
        let table = &self.table.clone();
        self.push(n::message::DELETE_ELEMENT, 0, |m| {
            m.string(n::element::LIST_TABLE, table);
            m.string(n::element::LIST_SET, name);
        });
    }

    /// Deletes elements, which must exist.
    pub fn delete_elements(&mut self, set: &str, keys: impl IntoIterator<Item = Vec<u8>>) {
        let elements = keys.into_iter().map(|key| Element { key, value: Value::Nothing });
        self.elements(n::message::DELETE_ELEMENT, 0, set, elements);
    }

    /// Sends the transaction. On an error, nothing has changed.
    pub fn commit(mut self, socket: &Socket) -> Result<(), RequestError> {
        self.frame(n::BATCH_END);
        socket.transact(&self.message).map_err(|error| {
            let RequestError::Rejected { sequence, .. } = error else { return error };
            let missing =
                error.errno().and_then(|errno| features::explain(socket, &self.message, sequence, errno));
            missing.map_or(error, RequestError::Missing)
        })
    }

    /// Replaces the first occurrence of `old` by as many bytes.
    #[cfg(test)]
    pub(super) fn replace_bytes(&mut self, old: &[u8], new: &[u8]) {
        let bytes = self.message.as_bytes_mut();
        let at = bytes.windows(old.len()).position(|window| window == old).unwrap();
        bytes[at..at + old.len()].copy_from_slice(new);
    }

    /// Returns the bytes that [`Self::commit`] would send.
    #[cfg(test)]
    pub(super) fn into_bytes(mut self) -> Vec<u8> {
        self.frame(n::BATCH_END);
        self.message.as_bytes().to_vec()
    }

    fn elements(&mut self, kind: u16, flags: u16, set: &str, elements: impl IntoIterator<Item = Element>) {
        let table = &self.table.clone();
        let mut elements = elements.into_iter().peekable();
        while elements.peek().is_some() {
            self.push(kind, flags, |m| {
                m.string(n::element::LIST_TABLE, table);
                m.string(n::element::LIST_SET, set);
                m.nested(n::element::LIST_ELEMENTS, |m| {
                    let start = m.len();
                    // The end of an interval stays in the message of its start.
                    while let Some(element) = elements
                        .next_if(|e| m.len() - start < ELEMENTS_BYTES || e.value == Value::IntervalEnd)
                    {
                        m.nested(n::element::LIST_ELEMENT, |m| element.encode(m));
                    }
                });
            });
        }
    }

    /// Appends a message. The first one requests an acknowledgement, so that the kernel always responds to
    /// a batch.
    fn push(&mut self, kind: u16, flags: u16, body: impl FnOnce(&mut Message)) {
        let acknowledge = if self.sequence == 1 { NLM_F_ACK } else { 0 };
        let flags = NLM_F_REQUEST | acknowledge | flags;
        self.message.push(n::SUBSYSTEM << 8 | kind, flags, self.sequence, |m| {
            m.raw(&[self.table_family.unwrap_or(self.family.number()), 0, 0, 0]);
            body(m);
        });
        self.sequence += 1;
    }

    fn frame(&mut self, kind: u16) {
        let subsystem = n::SUBSYSTEM.to_be_bytes();
        self.message.push(kind, NLM_F_REQUEST, self.sequence, |m| m.raw(&[0, 0, subsystem[0], subsystem[1]]));
        self.sequence += 1;
    }
}

/// Encodes the lengths of a key's parts.
fn describe_parts(m: &mut Message, key: &[Part], family: Family) {
    m.nested(n::set::DESCRIPTION_PARTS, |m| {
        for part in key {
            m.nested(n::set::LIST_PART, |m| m.be32(n::set::PART_LEN, part.len(family)));
        }
    });
}

impl Element {
    fn encode(&self, m: &mut Message) {
        m.nested(n::element::KEY, |m| m.attribute(n::data::VALUE, &self.key));
        match &self.value {
            Value::Nothing => {}
            Value::UpTo(end) => m.nested(n::element::KEY_END, |m| m.attribute(n::data::VALUE, end)),
            Value::IntervalEnd => m.be32(n::element::FLAGS, n::element::FLAG_INTERVAL_END),
            Value::Bytes(bytes) => m.nested(n::element::DATA, |m| m.attribute(n::data::VALUE, bytes)),
            Value::Verdict(verdict) => m.nested(n::element::DATA, |m| verdict.encode(m)),
        }
    }
}

/// Encodes a comment as `nft` stores it in a rule's user data: type, length, NUL-terminated text.
pub(super) fn comment_data(comment: &str) -> Vec<u8> {
    let mut data = vec![n::rule::USER_DATA_COMMENT, comment.len() as u8 + 1];
    data.extend(comment.as_bytes());
    data.push(0);
    data
}
