//! Converts a document to the type that its reader expects.

use std::fmt::Display;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Error as _, Expected, Unexpected, Visitor};

use super::Unusable;
use super::tree::{Content, Entry, Node};

/// Maximum number of valid names that an error lists.
const MAX_LISTED: usize = 8;

impl Node {
    /// Converts the value.
    ///
    /// # Errors
    /// It does not match `T`.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, Unusable> {
        T::deserialize(self)
    }
}

/// Returns whether two keys differ only in case, `-` and `_`.
pub fn is_same_key(one: &str, other: &str) -> bool {
    letters(one).eq(letters(other))
}

fn letters(key: &str) -> impl Iterator<Item = char> {
    key.chars().filter(|letter| !matches!(letter, '-' | '_')).map(|letter| letter.to_ascii_lowercase())
}

/// Returns the name of which `word` is probably a misspelling.
pub fn closest<'n>(word: &str, names: impl IntoIterator<Item = &'n str>) -> Option<&'n str> {
    let word: String = letters(word).take(100).collect();
    let distances =
        names.into_iter().map(|name| (strsim::osa_distance(&word, &String::from_iter(letters(name))), name));
    distances.min().filter(|(distance, _)| *distance <= (word.len() / 3).min(3)).map(|(_, name)| name)
}

impl de::Error for Unusable {
    /// Replaces the text between the first and the last quotation mark with `...`.
    fn custom<T: Display>(message: T) -> Self {
        let mut reason = message.to_string();
        if let Some((first, last)) =
            reason.find('"').zip(reason.rfind('"')).filter(|(first, last)| first < last)
        {
            reason.replace_range(first + 1..last, "...");
        }
        Unusable { reason, ..Unusable::default() }
    }

    fn invalid_type(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let expected = expected.to_string();
        let is_integer = expected
            .strip_prefix(['u', 'i'])
            .is_some_and(|bits| bits == "size" || bits.parse::<u8>().is_ok());
        Self::custom(match expected.as_str() {
            _ if is_integer => format!("must be a whole number ({expected})"),
            "a boolean" => "must be true or false".to_owned(),
            "a sequence" => "must be a list".to_owned(),
            _ if expected.starts_with("struct ") || expected == "a map" => {
                "must have keys, as in `KEY: VALUE`".to_owned()
            }
            _ => format!("must be {expected}"),
        })
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::invalid_type(found, expected)
    }

    fn unknown_variant(_: &str, names: &'static [&'static str]) -> Self {
        Self::custom(format!("must be one of {}", names.join(", ")))
    }

    fn unknown_field(field: &str, names: &'static [&'static str]) -> Self {
        Self::custom(match closest(field, names.iter().copied()) {
            Some(name) => format!("unknown field `{field}`: did you mean `{name}`?"),
            None if (1..=MAX_LISTED).contains(&names.len()) => {
                format!("unknown field `{field}`: expected {}", names.join(", "))
            }
            None => format!("unknown field `{field}`"),
        })
    }
}

impl Unusable {
    fn or_at(self, line: usize) -> Unusable {
        Unusable { line: self.line.or(Some(line)), ..self }
    }

    fn below(self, parent: &str) -> Unusable {
        let separator = if self.path.is_empty() || self.path.starts_with('[') { "" } else { "." };
        Unusable { path: format!("{parent}{separator}{}", self.path), ..self }
    }
}

/// Returns the boolean that plain text is in YAML 1.1, which Kubernetes reads. Go's further spellings are text or numbers there.
fn boolean(text: &str) -> Option<bool> {
    if ["0", "1", "t", "T", "f", "F"].contains(&text) { None } else { crate::switch::parse(text) }
}

fn visit_number<'de, V: Visitor<'de>>(text: &str, visitor: V) -> Result<V::Value, Unusable> {
    let digits = text.replace('_', "");
    let prefixed = [("0x", 16), ("0o", 8), ("0b", 2)].into_iter();
    let prefixed = prefixed
        .filter_map(|(prefix, radix)| u64::from_str_radix(digits.strip_prefix(prefix)?, radix).ok())
        .next();
    let is_numeric =
        text.starts_with(|first: char| first.is_ascii_digit() || matches!(first, '-' | '+' | '.'));
    match (prefixed.or(digits.parse().ok()), digits.parse(), digits.parse::<f64>()) {
        _ if !is_numeric => visitor.visit_str(text),
        (Some(unsigned), ..) => visitor.visit_u64(unsigned),
        (_, Ok(signed), _) => visitor.visit_i64(signed),
        (.., Ok(float)) if float.is_finite() => visitor.visit_f64(float),
        _ => visitor.visit_str(text),
    }
}

/// Splits text that stands for a list. A comma could also be part of an expression or of a distinguished name.
fn split(text: &str, line: usize) -> Result<Vec<Node>, Unusable> {
    let parts: Vec<&str> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    if parts.len() > 1 && parts.iter().any(|part| part.contains([' ', '=', '"', '\'', '(', '{'])) {
        return Err(Unusable::custom(
            "must be a list, and its commas are ambiguous: write each value in a line that begins with `- `",
        ));
    }
    Ok(parts.into_iter().map(|part| Node { line, content: Content::Plain(part.to_owned()) }).collect())
}

macro_rules! numbers {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unusable> {
            match self.text() {
                Some(text) => visit_number(text.trim(), visitor).map_err(|error| error.or_at(self.line)),
                None => self.deserialize_any(visitor),
            }
        }
    )*};
}

impl<'de> de::Deserializer<'de> for &Node {
    type Error = Unusable;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unusable> {
        let result = match &self.content {
            _ if self.is_null() => visitor.visit_unit(),
            Content::Quoted(text) => visitor.visit_str(text),
            Content::Plain(text) => match boolean(text) {
                Some(value) => visitor.visit_bool(value),
                None => visit_number(text, visitor),
            },
            Content::List(items) => visitor.visit_seq(Items(items.iter().enumerate())),
            Content::Map(entries) => visitor.visit_map(Entries::new(entries, &[])),
        };
        result.map_err(|error| error.or_at(self.line))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unusable> {
        match self.text().and_then(crate::switch::parse) {
            Some(value) => visitor.visit_bool(value),
            None => self.deserialize_any(visitor),
        }
    }

    numbers!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_f32 deserialize_f64);
    numbers!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unusable> {
        match self.text().or(self.is_null().then_some("")) {
            Some(text) => visitor.visit_str::<Unusable>(text).map_err(|error| error.or_at(self.line)),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unusable> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unusable> {
        if self.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Unusable> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unusable> {
        let items = match (&self.content, self.text()) {
            (Content::List(_), _) => return self.deserialize_any(visitor),
            (Content::Map(entries), _) if !entries.is_empty() => vec![self.clone()],
            (Content::Quoted(text), _) if !text.contains(',') => vec![self.clone()],
            (_, text) => {
                split(text.unwrap_or_default(), self.line).map_err(|error| error.or_at(self.line))?
            }
        };
        visitor.visit_seq(Items(items.iter().enumerate())).map_err(|error| error.or_at(self.line))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unusable> {
        self.deserialize_struct("", &[], visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Unusable> {
        let result = match &self.content {
            Content::Map(entries) => visitor.visit_map(Entries::new(entries, fields)),
            _ if self.is_null() => visitor.visit_map(Entries::new(&[], fields)),
            _ => Err(Unusable::invalid_type(Unexpected::Other(""), &visitor)),
        };
        result.map_err(|error| error.or_at(self.line))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Unusable> {
        let result = match (&self.content, self.text()) {
            (_, Some(text)) => visitor.visit_enum(StrDeserializer::new(spelling(text, variants))),
            (Content::Map(entries), _) if entries.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(Entries::new(entries, variants)))
            }
            _ => Err(Unusable::unknown_variant("", variants)),
        };
        result.map_err(|error| error.or_at(self.line))
    }

    serde::forward_to_deserialize_any!(char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any);
}

/// Returns the name that `key` stands for, or else the key.
fn spelling<'k>(key: &'k str, names: &[&'k str]) -> &'k str {
    if names.contains(&key) { key } else { names.iter().find(|name| is_same_key(name, key)).unwrap_or(&key) }
}

struct Items<'n>(std::iter::Enumerate<std::slice::Iter<'n, Node>>);

impl<'de> de::SeqAccess<'de> for Items<'_> {
    type Error = Unusable;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Unusable> {
        let Some((index, item)) = self.0.next() else { return Ok(None) };
        seed.deserialize(item).map(Some).map_err(|error| error.or_at(item.line).below(&format!("[{index}]")))
    }
}

struct Entries<'n> {
    rest: std::slice::Iter<'n, Entry>,
    current: Option<&'n Entry>,
    fields: &'static [&'static str],
}

impl<'n> Entries<'n> {
    fn new(entries: &'n [Entry], fields: &'static [&'static str]) -> Self {
        Entries { rest: entries.iter(), current: None, fields }
    }
}

impl<'de> de::MapAccess<'de> for Entries<'_> {
    type Error = Unusable;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Unusable> {
        let fields = self.fields;
        // As in Go, a field without a value keeps its default.
        self.current = self
            .rest
            .find(|entry| !(entry.value.is_null() && fields.contains(&spelling(&entry.key, fields))));
        let Some(entry) = self.current else { return Ok(None) };
        let key = StrDeserializer::<Unusable>::new(spelling(&entry.key, fields));
        seed.deserialize(key).map(Some).map_err(|error| error.or_at(entry.line))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Unusable> {
        let entry = self.current.take().expect("serde reads the key first");
        seed.deserialize(&entry.value).map_err(|error| error.or_at(entry.line).below(&entry.key))
    }
}
