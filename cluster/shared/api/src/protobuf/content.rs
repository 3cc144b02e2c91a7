//! Converts JSON text directly to the content of a protobuf message, without a value tree.
//!
//! JSON fields come in any order, but must be written by number, with zeros for missing ones. So contents are first
//! appended in input order, each with a [`Span`]; then a sorted copy is appended and the first one removed.

use std::fmt;

use serde_json::Number;

use super::messages::{Field, Kind, Leaf, Message, Shape, message};
use super::scalar::{write_int_or_string, write_quantity, write_time};
use super::wire::{Fields, LENGTH, put_bytes, put_tag, put_varint, wrap};
use crate::formats::byte_string;
use crate::json::reader::{InvalidJson, JsonReader, Token};

/// Output buffer, with the spans of the current message's contents at its end.
#[derive(Default)]
pub(super) struct Out {
    pub bytes: Vec<u8>,
    spans: Vec<Span>,
    /// Type error of the first omitted value.
    pub left_out: Option<String>,
}

/// Position of a content, and the slot of its field.
#[derive(Clone, Copy)]
struct Span {
    slot: u16,
    start: usize,
    end: usize,
}

/// True if a value was written; false for null and for a value that does not match its field.
type Written = Result<bool, InvalidJson>;

impl Out {
    pub(super) fn root(&mut self, message: &Message, json: &[u8]) -> Result<(), InvalidJson> {
        // Spans may be left from a call that failed.
        self.spans.clear();
        let mut reader = JsonReader::new(json)?;
        let token = reader.token()?;
        self.message(&mut reader, message, token)?;
        reader.end()
    }

    /// Omits a value that does not match its field, as if it were null.
    #[cold]
    fn omit(&mut self, why: impl fmt::Display) -> bool {
        self.left_out.get_or_insert_with(|| why.to_string());
        false
    }

    /// Omits a value of the wrong type.
    #[cold]
    fn omit_token(&mut self, reader: &mut JsonReader<'_>, token: &Token<'_>) -> Written {
        reader.skip_rest(token)?;
        Ok(match token {
            Token::Null => false,
            Token::Bool(_) => self.omit("unexpected boolean"),
            Token::Number(_) => self.omit("unexpected number"),
            Token::String(_) => self.omit("unexpected string"),
            Token::Array => self.omit("unexpected list"),
            Token::Object => self.omit("unexpected object"),
        })
    }

    /// Reads a value and appends it as a field's content.
    fn content(&mut self, reader: &mut JsonReader<'_>, kind: Kind) -> Written {
        if kind == Kind::Raw {
            let raw = reader.raw()?;
            if raw != "null" {
                put_bytes(&mut self.bytes, 1, raw.as_bytes());
            }
            return Ok(raw != "null");
        }
        let out = &mut self.bytes;
        match (kind, reader.token()?) {
            (Kind::Text, Token::String(text)) => out.extend_from_slice(text.as_bytes()),
            (Kind::Message(index), token) => return self.message(reader, message(index), token),
            (Kind::Bool, Token::Bool(flag)) => out.push(u8::from(flag)),
            (_, Token::String(text)) => return Ok(self.text(kind, &text)),
            (_, Token::Number(number)) => return Ok(self.number(kind, &number)),
            (_, token) => return self.omit_token(reader, &token),
        }
        Ok(true)
    }

    /// Like [`Out::content`], for elements and values of maps, which cannot be absent.
    fn content_or_zero(&mut self, reader: &mut JsonReader<'_>, kind: Kind) -> Result<(), InvalidJson> {
        if !self.content(reader, kind)? {
            kind.write_zero(&mut self.bytes);
        }
        Ok(())
    }

    /// Appends a JSON string as a quantity, IntOrString, time or bytes.
    fn text(&mut self, kind: Kind, text: &str) -> bool {
        let out = &mut self.bytes;
        match kind {
            Kind::Quantity => write_quantity(out, text),
            Kind::IntOrString => write_int_or_string(out, 0, Some(text)),
            Kind::Time | Kind::MicroTime => {
                if let Err(why) = write_time(out, text, kind == Kind::MicroTime) {
                    return self.omit(why);
                }
            }
            Kind::Bytes => match byte_string::decode(text) {
                Ok(bytes) => out.extend_from_slice(&bytes),
                Err(why) => return self.omit(why),
            },
            _ => return self.omit("unexpected string"),
        }
        true
    }

    fn number(&mut self, kind: Kind, number: &Number) -> bool {
        let float = number.as_f64().unwrap_or_default();
        let integer = number.as_i64().or(number.as_u64().map(|large| large as i64));
        let out = &mut self.bytes;
        match (kind, integer) {
            (Kind::Double, _) => out.extend_from_slice(&float.to_le_bytes()),
            (Kind::Quantity, Some(_)) => write_quantity(out, &number.to_string()),
            (Kind::Quantity, None) => write_quantity(out, &float.to_string()),
            (_, None) if float.fract() != 0.0 => return self.omit("unexpected fraction"),
            (Kind::Int, _) => put_varint(out, integer.unwrap_or(float as i64) as u64),
            (Kind::IntOrString, _) => write_int_or_string(out, integer.unwrap_or(float as i64), None),
            _ => return self.omit("unexpected number"),
        }
        true
    }

    /// Appends the message for a value that begins with `token`.
    fn message(&mut self, reader: &mut JsonReader<'_>, message: &Message, token: Token<'_>) -> Written {
        if message.union {
            return self.union(reader, message, token);
        }
        match token {
            Token::Object => {}
            Token::Null => return Ok(false),
            _ => {
                reader.skip_rest(&token)?;
                return Ok(self.omit(format_args!("expected an object of type {}", message.name)));
            }
        }
        let start = self.bytes.len();
        let first = self.spans.len();
        while let Some(name) = reader.key()? {
            match message.leaf(&name) {
                Some(leaf) => self.member(reader, leaf)?,
                None => drop(reader.raw()?),
            }
        }
        self.assemble(message, start, first);
        Ok(true)
    }

    /// Appends a message whose fields are the alternatives for an object, a list and a boolean.
    fn union(&mut self, reader: &mut JsonReader<'_>, union: &Message, token: Token<'_>) -> Written {
        match (&token, union.variant("{}"), union.variant("[]"), union.variant("!")) {
            (Token::Object, Some(&Field { number, kind: Kind::Message(inner), .. }), _, flag) => {
                if flag.is_some() {
                    self.bytes.extend_from_slice(&[0x08, 1]);
                }
                let start = self.bytes.len();
                self.message(reader, message(inner), token)?;
                wrap(&mut self.bytes, start, number);
            }
            (Token::Array, _, Some(field), _) => {
                while reader.has_element()? {
                    let start = self.bytes.len();
                    self.content_or_zero(reader, field.kind)?;
                    wrap(&mut self.bytes, start, field.number);
                }
            }
            (Token::Bool(flag), _, _, Some(_)) => self.bytes.extend_from_slice(&[0x08, u8::from(*flag)]),
            _ => return self.omit_token(reader, &token),
        }
        Ok(true)
    }

    /// Reads the value of a field: a single content, or those of a list or map.
    fn member(&mut self, reader: &mut JsonReader<'_>, leaf: Leaf) -> Result<(), InvalidJson> {
        if leaf.shape == Shape::One {
            let start = self.bytes.len();
            if self.content(reader, leaf.kind)? {
                self.span(leaf, start);
            }
            return Ok(());
        }
        match (leaf.shape, reader.token()?) {
            (Shape::List, Token::Array) => {
                while reader.has_element()? {
                    let start = self.bytes.len();
                    self.content_or_zero(reader, leaf.kind)?;
                    self.span(leaf, start);
                }
            }
            (Shape::Map, Token::Object) => self.entries(reader, leaf)?,
            (_, token) => drop(self.omit_token(reader, &token)?),
        }
        Ok(())
    }

    /// Appends the entries of a map, and sorts their spans by key.
    fn entries(&mut self, reader: &mut JsonReader<'_>, leaf: Leaf) -> Result<(), InvalidJson> {
        let first = self.spans.len();
        while let Some(key) = reader.key()? {
            let start = self.bytes.len();
            put_bytes(&mut self.bytes, 1, key.as_bytes());
            let value = self.bytes.len();
            if leaf.kind.wire_type() != LENGTH {
                put_tag(&mut self.bytes, 2, leaf.kind.wire_type());
            }
            self.content_or_zero(reader, leaf.kind)?;
            if leaf.kind.wire_type() == LENGTH {
                wrap(&mut self.bytes, value, 2);
            }
            self.span(leaf, start);
        }
        let key = |span: &Span| Fields(&self.bytes[span.start..span.end]).next()?.ok()?.1.bytes().ok();
        self.spans[first..].sort_by_key(key);
        Ok(())
    }

    fn span(&mut self, leaf: Leaf, start: usize) {
        self.spans.push(Span { slot: leaf.slot, start, end: self.bytes.len() });
    }

    /// Sorts the contents from span `first` on, which begin at byte `start`.
    fn assemble(&mut self, message: &Message, start: usize, first: usize) {
        self.spans[first..].sort_by_key(|span| span.slot);
        let end = self.bytes.len();
        self.fields(message, 0, first);
        self.spans.truncate(first);
        self.bytes.copy_within(end.., start);
        self.bytes.truncate(start + (self.bytes.len() - end));
    }

    /// Appends the fields of a message whose slots begin at `first_slot`, from span `next` on. Returns the span after them.
    fn fields(&mut self, message: &Message, first_slot: u16, mut next: usize) -> usize {
        let mut first_unwritten = 0;
        while let Some(&span) = self.spans.get(next) {
            let Some((index, field)) = message.field_of_slot(span.slot - first_slot) else { break };
            if first_unwritten < index {
                self.bytes.extend_from_slice(message.zeros(first_unwritten..index));
            }
            first_unwritten = index + 1;
            if let (Shape::Inline, Kind::Message(inner)) = (field.shape, field.kind) {
                let start = self.bytes.len();
                next = self.fields(self::message(inner), first_slot + field.first_slot, next);
                wrap(&mut self.bytes, start, field.number);
                continue;
            }
            put_tag(&mut self.bytes, field.number, field.wire_type());
            if field.wire_type() == LENGTH {
                put_varint(&mut self.bytes, (span.end - span.start) as u64);
            }
            self.bytes.extend_from_within(span.start..span.end);
            next += 1;
        }
        self.bytes.extend_from_slice(message.zeros(first_unwritten..message.fields.len()));
        next
    }
}
