//! Parsed table of protobuf messages.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::OnceLock;

use super::scalar::{write_int_or_string, write_quantity};
use super::table::MESSAGES;
use super::wire::{FIXED64, LENGTH, VARINT, put_tag, wrap};

/// Type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Bool,
    Int,
    Double,
    Bytes,
    Time,
    MicroTime,
    Quantity,
    IntOrString,
    /// Raw JSON: raw extensions, field sets, values in schemas.
    Raw,
    /// Index of a message, see [`message`].
    Message(u16),
}

impl Kind {
    pub(super) fn wire_type(self) -> u32 {
        match self {
            Kind::Bool | Kind::Int => VARINT,
            Kind::Double => FIXED64,
            _ => LENGTH,
        }
    }

    /// Appends the zero value, without tag and length.
    pub(super) fn write_zero(self, out: &mut Vec<u8>) {
        match self {
            Kind::Bool | Kind::Int => out.push(0),
            Kind::Double => out.extend_from_slice(&[0; 8]),
            Kind::Quantity => write_quantity(out, "0"),
            Kind::IntOrString => write_int_or_string(out, 0, None),
            Kind::Message(inner) => {
                let inner = message(inner);
                out.extend_from_slice(inner.zeros(0..inner.fields.len()));
            }
            Kind::Text | Kind::Bytes | Kind::Time | Kind::MicroTime | Kind::Raw => {}
        }
    }
}

/// Cardinality of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    One,
    List,
    /// Keys are strings.
    Map,
    /// The inner message's fields are members of the outer JSON object.
    Inline,
}

#[derive(Debug)]
pub(super) struct Field {
    pub number: u32,
    /// Name of the JSON member.
    pub name: &'static str,
    pub kind: Kind,
    pub shape: Shape,
    /// Absent and zero differ.
    pub pointer: bool,
    /// Zero is omitted in JSON.
    pub omit: bool,
    /// Slot in its message, see [`Leaf::slot`]. For an inlined message, that of its first field.
    pub first_slot: u16,
}

impl Field {
    pub(super) fn wire_type(&self) -> u32 {
        if self.shape == Shape::Map { LENGTH } else { self.kind.wire_type() }
    }

    /// Appends the field with its zero value, unless Kubernetes omits it when it is absent in JSON.
    fn write_zero(&self, out: &mut Vec<u8>) {
        let is_value = self.shape == Shape::One && !self.pointer && self.kind != Kind::Bytes;
        if !is_value && self.shape != Shape::Inline {
            return;
        }
        let start = out.len();
        if self.wire_type() != LENGTH {
            put_tag(out, self.number, self.wire_type());
        }
        self.kind.write_zero(out);
        if self.wire_type() == LENGTH {
            wrap(out, start, self.number);
        }
    }
}

#[derive(Debug)]
pub(super) struct Message {
    pub name: &'static str,
    /// Sorted by number.
    pub fields: Vec<Field>,
    /// Fields of this and inlined messages, by slot.
    leaves: Vec<Leaf>,
    /// [`fingerprint`] of the name of each leaf.
    fingerprints: Vec<u32>,
    /// The encoding of an empty object, with the offset of each field and of the end.
    zeros: OnceLock<(Vec<u8>, Vec<usize>)>,
    /// The JSON value is not an object, or not always one.
    pub union: bool,
}

/// A field as found by its JSON name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leaf {
    pub name: &'static str,
    /// Position in the order of writing, including inlined fields.
    pub slot: u16,
    /// Index in [`Message::fields`]. Fields of an inlined message have the index of that message.
    field: u16,
    pub kind: Kind,
    pub shape: Shape,
}

impl Message {
    pub(super) fn field(&self, number: u32) -> Option<&Field> {
        let at = self.fields.binary_search_by_key(&number, |f| f.number).ok()?;
        self.fields.get(at)
    }

    /// Returns the field of a JSON member.
    pub(super) fn leaf(&self, name: &str) -> Option<Leaf> {
        let wanted = fingerprint(name);
        let mut leaves = self.fingerprints.iter().zip(&self.leaves);
        leaves.find(|(fingerprint, leaf)| **fingerprint == wanted && leaf.name == name).map(|(_, leaf)| *leaf)
    }

    /// Returns the field that has or inlines a slot, with its index.
    pub(super) fn field_of_slot(&self, slot: u16) -> Option<(usize, &Field)> {
        let index = usize::from(self.leaves.get(usize::from(slot))?.field);
        Some((index, &self.fields[index]))
    }

    /// Returns the encoding of the fields with these indexes, if all are absent in JSON.
    pub(super) fn zeros(&self, fields: Range<usize>) -> &[u8] {
        let (bytes, offsets) = self.zeros.get_or_init(|| {
            let mut bytes = Vec::new();
            let mut offsets = vec![0];
            for field in &self.fields {
                field.write_zero(&mut bytes);
                offsets.push(bytes.len());
            }
            (bytes, offsets)
        });
        &bytes[offsets[fields.start]..offsets[fields.end]]
    }

    /// Returns all possible JSON members.
    #[cfg(test)]
    pub(super) fn leaves(&self) -> &[Leaf] {
        &self.leaves
    }

    /// Returns the field of a union for objects (`{}`), lists (`[]`) or booleans (`!`).
    pub(super) fn variant(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find(|f| f.name == name)
    }
}

/// Returns a number that differs for most names, and is faster to compare than they are.
fn fingerprint(name: &str) -> u32 {
    let byte = |byte: Option<&u8>| u32::from(byte.copied().unwrap_or_default());
    (name.len() as u32) << 16 | byte(name.as_bytes().first()) << 8 | byte(name.as_bytes().last())
}

struct Table {
    all: Vec<Message>,
    by_name: HashMap<&'static str, u16>,
}

fn table() -> &'static Table {
    static TABLE: OnceLock<Table> = OnceLock::new();
    TABLE.get_or_init(read)
}

/// Returns all messages.
pub(super) fn all() -> &'static [Message] {
    &table().all
}

pub(super) fn message(index: u16) -> &'static Message {
    &table().all[usize::from(index)]
}

/// Returns the message of a kind.
pub(super) fn of_kind(version: &str, kind: &str) -> Option<&'static Message> {
    let table = table();
    let own = || table.by_name.get(format!("{version}.{kind}").as_str());
    let meta = || table.by_name.get(format!("meta.{kind}").as_str());
    let found = match version {
        // DeleteOptions exist in every group.
        _ if kind == "DeleteOptions" => meta(),
        // APIVersions have no version.
        "" | "meta.k8s.io/v1" | "meta.k8s.io/v1beta1" => meta(),
        "v1" => own().or_else(meta),
        _ => own(),
    };
    found.map(|index| message(*index))
}

fn read() -> Table {
    let lines: Vec<&'static str> = MESSAGES.lines().filter(|l| !l.is_empty()).collect();
    let name_of = |line: &'static str| line.split(' ').next().unwrap_or_default();
    let by_name: HashMap<_, _> = (0..).zip(&lines).map(|(index, line)| (name_of(line), index)).collect();
    let mut all: Vec<Message> = lines.iter().map(|line| read_line(line, &by_name)).collect();
    for index in 0..all.len() {
        let mut leaves = Vec::new();
        for at in 0..all[index].fields.len() {
            all[index].fields[at].first_slot = leaves.len() as u16;
            gather(&all, &all[index].fields[at], at as u16, &mut leaves);
        }
        all[index].fingerprints = leaves.iter().map(|leaf| fingerprint(leaf.name)).collect();
        all[index].leaves = leaves;
    }
    Table { all, by_name }
}

fn read_line(line: &'static str, by_name: &HashMap<&'static str, u16>) -> Message {
    let mut words = line.split(' ');
    let name = words.next().unwrap_or_default();
    let mut fields: Vec<Field> = words.filter_map(|word| read_field(word, by_name)).collect();
    fields.sort_by_key(|field| field.number);
    let union = fields.iter().any(|f| matches!(f.name, "{}" | "[]" | "!"));
    Message { name, fields, leaves: Vec::new(), fingerprints: Vec::new(), zeros: OnceLock::new(), union }
}

fn read_field(word: &'static str, by_name: &HashMap<&'static str, u16>) -> Option<Field> {
    let (number, rest) = word.split_once(':')?;
    let (name, kind) = rest.split_once(':')?;
    let (kind, omit) = kind.strip_suffix('~').map_or((kind, false), |k| (k, true));
    let (kind, pointer) = kind.strip_suffix('?').map_or((kind, false), |k| (k, true));
    let (kind, shape) = match kind.as_bytes().first()? {
        b'*' => (&kind[1..], Shape::List),
        b'%' => (&kind[1..], Shape::Map),
        _ if name == "." => (kind, Shape::Inline),
        _ => (kind, Shape::One),
    };
    let kind = match kind {
        "s" => Kind::Text,
        "b" => Kind::Bool,
        "i" => Kind::Int,
        "d" => Kind::Double,
        "y" => Kind::Bytes,
        "T" => Kind::Time,
        "U" => Kind::MicroTime,
        "Q" => Kind::Quantity,
        "I" => Kind::IntOrString,
        "R" | "F" => Kind::Raw,
        message => Kind::Message(*by_name.get(message.strip_prefix('M')?)?),
    };
    Some(Field { number: number.parse().ok()?, name, kind, shape, pointer, omit, first_slot: 0 })
}

/// Appends the leaves of a field. `outer` becomes their [`Leaf::field`].
fn gather(all: &[Message], field: &Field, outer: u16, leaves: &mut Vec<Leaf>) {
    let Field { name, kind, shape, .. } = *field;
    match (shape, kind) {
        (Shape::Inline, Kind::Message(inner)) => {
            all[usize::from(inner)].fields.iter().for_each(|field| gather(all, field, outer, leaves));
        }
        _ => leaves.push(Leaf { name, slot: leaves.len() as u16, field: outer, kind, shape }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_table_is_valid() {
        let lines: Vec<_> = MESSAGES.lines().filter(|l| !l.is_empty()).collect();
        assert_eq!(lines.len(), all().len());
        assert_eq!(table().by_name.len(), all().len(), "a message is in the table twice");
        for (line, message) in lines.iter().zip(all()) {
            assert_eq!(line.split(' ').count() - 1, message.fields.len(), "{line}");
            let numbers = message.fields.windows(2).all(|pair| pair[0].number < pair[1].number);
            assert!(numbers, "{}: two fields have the same number", message.name);
            let names = message.leaves.iter().all(|leaf| message.leaf(leaf.name).unwrap().slot == leaf.slot);
            assert!(names, "{}: two fields have the same name", message.name);
            assert!(
                line.bytes().all(|byte| !matches!(byte, b'"' | b'\\' | ..b' ')),
                "{line}: needs an escape"
            );
        }
    }
}
