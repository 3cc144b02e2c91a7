//! Values, and objects that are shared and parsed on demand.

use std::ops::Range;
use std::sync::OnceLock;

use serde_json::Number;
use triomphe::Arc;

use crate::json::reader::{JsonReader, Token};
use crate::json::sorted_map::SortedMap;

/// Maximum nesting depth that `serde_json` parses.
const MAX_DEPTH: usize = 127;

/// A JSON value.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub enum Value {
    #[default]
    Null,
    Bool(bool),
    Number(Number),
    String(String),
    Array(Vec<Value>),
    Object(Map),
}

/// A JSON object, ordered by key. An empty one needs no allocation.
#[derive(Clone, Default)]
pub struct Map(Option<Arc<Shared>>);

pub(super) type Members = SortedMap<String, Value>;

/// At least one of the fields is set.
struct Shared {
    text: Option<Text>,
    members: OnceLock<Members>,
}

/// The JSON of an object, as a part of a document.
#[derive(Clone)]
struct Text {
    document: Arc<str>,
    range: Range<usize>,
    depth: usize,
}

/// Parses JSON that a server has written. Returns `None` if its strings, brackets or outermost level are invalid; other errors
/// cause a panic when their part is read. Each part of the result keeps the whole text in memory.
pub fn parse_lazily(json: &[u8]) -> Option<Value> {
    let document: Arc<str> = Arc::from(str::from_utf8(json).ok()?);
    let mut parser = LevelParser { reader: JsonReader::from_text(&document), document: &document, offset: 0 };
    let value = match parser.reader.token().ok()? {
        Token::Object => Value::Object(Map::from_members(parser.root_members()?)),
        _ => return None,
    };
    parser.reader.end().ok().map(|()| value).filter(|value| value.depth() <= MAX_DEPTH)
}

/// Parses one object, without the objects in it.
struct LevelParser<'d> {
    reader: JsonReader<'d>,
    document: &'d Arc<str>,
    /// Position of the reader's text in the document.
    offset: usize,
}

impl LevelParser<'_> {
    /// Like [`Self::members`], but also parses the first level of the parts that nearly every caller reads. This saves one
    /// pass over their text.
    fn root_members(&mut self) -> Option<Members> {
        let mut members = Members::new();
        while let Some(key) = self.reader.key().ok()? {
            let is_read = matches!(&*key, "metadata" | "spec" | "status")
                && self.document[self.reader.position()..].starts_with("{\"");
            let value = if is_read { self.parsed_part()? } else { self.value()? };
            members.insert(key.into_owned(), value);
        }
        Some(members)
    }

    /// Reads a member of the root that is an object, and keeps both its members and its text.
    fn parsed_part(&mut self) -> Option<Value> {
        let start = self.reader.position();
        self.reader.token().ok()?;
        let members = self.members()?;
        let depth = 1 + members.iter().map(|(_, value)| value.depth()).max().unwrap_or(0);
        let text = Text { document: self.document.clone(), range: start..self.reader.position(), depth };
        Some(Value::Object(Map(Some(Arc::new(Shared { text: Some(text), members: members.into() })))))
    }

    /// Reads the rest of an object that was just opened.
    fn members(&mut self) -> Option<Members> {
        let mut members = Members::new();
        while let Some(key) = self.reader.key().ok()? {
            members.insert(key.into_owned(), self.value()?);
        }
        Some(members)
    }

    fn value(&mut self) -> Option<Value> {
        Some(match self.reader.token().ok()? {
            Token::Null => Value::Null,
            Token::Bool(flag) => Value::Bool(flag),
            Token::Number(number) => Value::Number(number),
            Token::String(text) => Value::String(text.into_owned()),
            Token::Array => {
                let mut items = Vec::new();
                while self.reader.has_element().ok()? {
                    items.push(self.value()?);
                }
                Value::Array(items)
            }
            Token::Object => {
                let (range, depth) = self.reader.skip_container().ok()?;
                let range = self.offset + range.start..self.offset + range.end;
                Value::Object(Map::from_part(self.document, range, depth))
            }
        })
    }
}

impl Value {
    /// Like `clone`, but reading the copy of an unchanged object leaves no parsed members in the original.
    pub fn detached(&self) -> Value {
        let Value::Object(map) = self else { return self.clone() };
        let copy = map.unparsed().map(|text| Map::from_part(&text.document, text.range.clone(), text.depth));
        Value::Object(copy.unwrap_or_else(|| map.clone()))
    }

    /// Gives this object the text of a stored one that has the same JSON. They are then compared as texts, and the stored one is
    /// not parsed for that.
    pub(crate) fn share_if_equal(&mut self, stored: &Value, to_json: fn(&Value) -> Vec<u8>) {
        let (Value::Object(own), Value::Object(other)) = (&*self, stored) else { return };
        let (Some(text), Some(json)) = (other.unparsed(), other.text()) else { return };
        if own.text().is_some() || to_json(self) != json.as_bytes() {
            return;
        }
        if let Value::Object(own) = self {
            let members = std::mem::take(own).into_members().into();
            *own = Map(Some(Arc::new(Shared { text: Some(text.clone()), members })));
        }
    }

    /// Returns the nesting depth of objects and arrays.
    pub fn depth(&self) -> usize {
        let deepest = match self {
            Value::Array(items) => items.iter().map(Value::depth).max(),
            Value::Object(map) => match map.unparsed() {
                Some(text) => return text.depth,
                None => map.members().iter().map(|(_, value)| value.depth()).max(),
            },
            _ => return 0,
        };
        1 + deepest.unwrap_or(0)
    }
}

impl Map {
    pub const fn new() -> Self {
        Self(None)
    }

    /// Returns the object of a text that is valid JSON with this nesting depth, and has no white space.
    pub(crate) fn from_text(json: &str, depth: usize) -> Self {
        Self::from_part(&Arc::from(json), 0..json.len(), depth)
    }

    fn from_part(document: &Arc<str>, range: Range<usize>, depth: usize) -> Self {
        let text = (range.len() > "{}".len()).then(|| Text { document: document.clone(), range, depth });
        Self(text.map(|text| Arc::new(Shared { text: Some(text), members: OnceLock::new() })))
    }

    fn from_members(members: Members) -> Self {
        Self(Some(Arc::new(Shared { text: None, members: members.into() })))
    }

    fn unparsed(&self) -> Option<&Text> {
        self.0.as_ref()?.text.as_ref()
    }

    /// Returns the JSON of an object that a server has written, unless the object may have changed since then.
    pub fn text(&self) -> Option<&str> {
        self.unparsed().map(|text| &text.document[text.range.clone()])
    }

    /// Returns whether one of the objects is a copy of the other, and neither has changed.
    pub fn is_shared_with(&self, other: &Self) -> bool {
        self.0.as_ref().zip(other.0.as_ref()).is_some_and(|(own, other)| Arc::ptr_eq(own, other))
    }

    #[inline]
    pub(super) fn members(&self) -> &Members {
        static EMPTY: Members = Members::new();
        let Some(shared) = &self.0 else { return &EMPTY };
        shared
            .members
            .get_or_init(|| shared.text.as_ref().and_then(Text::parse).expect("stored JSON is valid"))
    }

    /// Returns members that belong to this object alone.
    #[inline]
    pub(super) fn members_mut(&mut self) -> &mut Members {
        if self.0.as_ref().is_none_or(|shared| shared.text.is_some() || !shared.is_unique()) {
            self.separate();
        }
        let shared = self.0.as_mut().and_then(Arc::get_mut);
        shared.and_then(|shared| shared.members.get_mut()).expect("separated above")
    }

    fn separate(&mut self) {
        *self = Self::from_members(std::mem::take(self).into_members());
    }

    pub(super) fn into_members(self) -> Members {
        self.members();
        let members = match self.0.map(Arc::try_unwrap) {
            None => None,
            Some(Ok(own)) => own.members.into_inner(),
            Some(Err(shared)) => shared.members.get().cloned(),
        };
        members.unwrap_or_default()
    }
}

impl Text {
    fn parse(&self) -> Option<Members> {
        let reader = JsonReader::from_text(&self.document[self.range.clone()]);
        let mut parser = LevelParser { reader, document: &self.document, offset: self.range.start };
        parser.reader.token().ok()?;
        parser.members()
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Self) -> bool {
        self.is_shared_with(other)
            || self.text().is_some_and(|text| Some(text) == other.text())
            || self.members() == other.members()
    }
}

impl Eq for Map {}

impl std::hash::Hash for Map {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        state.write_usize(self.members().len());
        self.members().iter().for_each(|member| member.hash(state));
    }
}
