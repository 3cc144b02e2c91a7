//! Reads JSON as Go does. Webhooks, plugins, registries and images are made for Go's readers, and are tested only with them.
//!
//! `null` leaves a boolean, number, string or struct unchanged, and empties an `Option`, list or map. A repeated key assigns
//! again: it replaces a scalar, and extends a struct or map. Invalid Unicode becomes U+FFFD. An integer has no fraction or
//! exponent. Of unknown fields, only the syntax is checked. Structs need `#[serde(default)]` to get Go's zero values.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use serde::de::value::{MapDeserializer, SeqAccessDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Error as _, IgnoredAny, IntoDeserializer, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Error;

/// The Go function whose rules apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rules {
    /// That for API objects: the names of fields match exactly.
    Kubernetes,
    /// `json.Unmarshal`: they match in any case.
    Unmarshal,
    /// `json.Decoder`: they match in any case, and text after the first value is ignored.
    Decoder,
}

/// Reads a value. Errors of the syntax have a line and a column; those of a type name the field, but not its value.
pub fn read<T: DeserializeOwned>(json: &[u8], rules: Rules) -> Result<T, Error> {
    let text = valid_unicode(json);
    let mut syntax = serde_json::Deserializer::from_str(&text);
    IgnoredAny::deserialize(&mut syntax)?;
    if rules != Rules::Decoder {
        syntax.end()?;
    }
    let root = values(&text).next().unwrap_or(&text);
    let mut pass = Pass { rules, keeps_all: false, has_repeated_keys: Cell::new(false) };
    let value = T::deserialize(Variable { texts: vec![root], field: "", pass: &pass })?;
    if pass.has_repeated_keys.get() {
        pass.keeps_all = true;
        T::deserialize(Variable { texts: vec![root], field: "", pass: &pass })?;
    }
    Ok(value)
}

/// Replaces each byte that is not UTF-8, and each escaped half of a surrogate pair that lacks the other.
pub fn valid_unicode(json: &[u8]) -> Cow<'_, str> {
    let replaced =
        |chunk: std::str::Utf8Chunk<'_>| chunk.valid().to_owned() + &"\u{fffd}".repeat(chunk.invalid().len());
    let mut text = str::from_utf8(json)
        .map_or_else(|_| Cow::Owned(json.utf8_chunks().map(replaced).collect()), Cow::Borrowed);
    if !text.contains("\\ud") && !text.contains("\\uD") {
        return text;
    }
    let mut at = 0;
    while let Some(offset) = text.as_bytes().iter().skip(at).position(|byte| *byte == b'\\') {
        at += offset;
        let unit = |at: usize| u16::from_str_radix(text.get(at..at + 6)?.strip_prefix("\\u")?, 16).ok();
        match (unit(at), unit(at + 6)) {
            (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => at += 6,
            (Some(0xd800..0xe000), _) => text.to_mut().replace_range(at..at + 6, "\\ufffd"),
            _ => {}
        }
        at += 2;
    }
    text
}

/// Each value that is assigned to a field, for types with rules of their own. Only [`read`] can produce it.
pub struct Assignments<T>(pub Vec<T>);

const ASSIGNMENTS: &str = "go_json::Assignments";

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Assignments<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_newtype_struct(ASSIGNMENTS, AssignmentsVisitor(PhantomData))
    }
}

struct AssignmentsVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for AssignmentsVisitor<T> {
    type Value = Assignments<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a field that go_json reads")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, values: A) -> Result<Self::Value, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(values)).map(Assignments)
    }
}

struct Pass {
    rules: Rules,
    /// No value replaces an earlier one. This pass only finds wrong types among the replaced values.
    keeps_all: bool,
    has_repeated_keys: Cell<bool>,
}

/// The values that are assigned to one variable, in their order. There is at least one, and all are valid JSON.
struct Variable<'j> {
    texts: Vec<&'j str>,
    /// The innermost field, for errors.
    field: &'static str,
    pass: &'j Pass,
}

/// Returns the values in valid JSON, up to a closing bracket. Keys count as values.
fn values(mut rest: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        rest = rest.trim_start_matches([' ', '\t', '\r', '\n', ',', ':']);
        if rest.starts_with([']', '}']) {
            return None;
        }
        let mut stream = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        stream.next()?.ok()?;
        let (value, after) = rest.split_at(stream.byte_offset());
        rest = after;
        Some(value)
    })
}

/// Returns the members of valid objects.
fn members<'j>(objects: &[&'j str]) -> Result<Vec<(String, &'j str)>, Error> {
    let mut members = Vec::new();
    for object in objects {
        let mut parts = values(&object[1..]);
        while let (Some(key), Some(value)) = (parts.next(), parts.next()) {
            members.push((serde_json::from_str(key)?, value));
        }
    }
    Ok(members)
}

fn type_name(text: &str) -> &'static str {
    match text.as_bytes()[0] {
        b'n' => "null",
        b't' | b'f' => "bool",
        b'"' => "string",
        b'[' => "array",
        b'{' => "object",
        _ => "number",
    }
}

impl<'j> Variable<'j> {
    fn with(&self, texts: Vec<&'j str>) -> Self {
        Self { texts, ..*self }
    }

    fn mismatch(&self, text: &str, wanted: &str) -> Error {
        let place =
            if self.field.is_empty() { "a value".to_owned() } else { format!("field {}", self.field) };
        Error::custom(format!("json: cannot unmarshal {} into {place} of type {wanted}", type_name(text)))
    }

    /// Returns the values other than `null`, which must have this type.
    fn of_type(&self, wanted: &str) -> Result<Vec<&'j str>, Error> {
        let check = |text: &&'j str| match type_name(text) == wanted {
            true => Ok(*text),
            false => Err(self.mismatch(text, wanted)),
        };
        self.texts.iter().filter(|text| **text != "null").map(check).collect()
    }

    /// Forgets the values up to the last one that empties the variable.
    fn since(mut self, empties: fn(&str) -> bool) -> Self {
        if !self.pass.keeps_all {
            self.texts.drain(..self.texts.iter().rposition(|text| empties(text)).unwrap_or(0));
        }
        self
    }

    fn number<N: std::str::FromStr + Default>(&self) -> Result<N, Error> {
        let parse = |_, text: &str| text.parse().map_err(|_| self.mismatch(text, std::any::type_name::<N>()));
        self.of_type("number")?.into_iter().try_fold(N::default(), parse)
    }

    fn last(&self) -> serde_json::Deserializer<serde_json::de::StrRead<'j>> {
        serde_json::Deserializer::from_str(self.texts[self.texts.len() - 1])
    }
}

impl<'j> IntoDeserializer<'j, Error> for Variable<'j> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident),*) => {$(
        fn $method<V: Visitor<'j>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(self.number()?)
        }
    )*};
}

impl<'j> Deserializer<'j> for Variable<'j> {
    type Error = Error;

    numbers!(
        deserialize_i32 visit_i32, deserialize_i64 visit_i64, deserialize_u8 visit_u8, deserialize_u16 visit_u16,
        deserialize_u32 visit_u32, deserialize_u64 visit_u64
    );

    fn deserialize_any<V: Visitor<'j>>(self, visitor: V) -> Result<V::Value, Error> {
        self.last().deserialize_any(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'j>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_bool<V: Visitor<'j>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.of_type("bool")?.pop() == Some("true"))
    }

    fn deserialize_string<V: Visitor<'j>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(serde_json::from_str(self.of_type("string")?.pop().unwrap_or("\"\""))?)
    }

    fn deserialize_option<V: Visitor<'j>>(self, visitor: V) -> Result<V::Value, Error> {
        let variable = self.since(|text| text == "null");
        if variable.texts.iter().all(|text| *text == "null") {
            visitor.visit_none()
        } else {
            visitor.visit_some(variable)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'j>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match name {
            ASSIGNMENTS => {
                visitor.visit_seq(SeqDeserializer::new(self.texts.iter().map(|text| self.with(vec![text]))))
            }
            _ => visitor.visit_newtype_struct(self),
        }
    }

    /// The last list sets the length. Its items are assigned to those of the earlier lists.
    fn deserialize_seq<V: Visitor<'j>>(self, visitor: V) -> Result<V::Value, Error> {
        let variable =
            self.since(|text| text == "null" || (text.starts_with('[') && text[1..].trim_start() == "]"));
        let mut lists = Vec::from_iter(variable.of_type("array")?.into_iter().map(|list| values(&list[1..])));
        if variable.pass.keeps_all {
            return visitor.visit_seq(SeqDeserializer::new(
                lists.into_iter().flatten().map(|text| variable.with(vec![text])),
            ));
        }
        let items = lists.pop().into_iter().flatten().map(|last| {
            let mut texts = Vec::new();
            lists.retain_mut(|list| list.next().map(|text| texts.push(text)).is_some());
            texts.push(last);
            variable.with(texts)
        });
        visitor.visit_seq(SeqDeserializer::new(items))
    }

    fn deserialize_map<V: Visitor<'j>>(self, visitor: V) -> Result<V::Value, Error> {
        let variable = self.since(|text| text == "null");
        let members = members(&variable.of_type("object")?)?.into_iter();
        visitor.visit_map(MapDeserializer::new(members.map(|(key, text)| (key, variable.with(vec![text])))))
    }

    fn deserialize_struct<V: Visitor<'j>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let ignores_case = self.pass.rules != Rules::Kubernetes;
        let mut assigned: BTreeMap<&'static str, Self> = BTreeMap::new();
        for (key, text) in members(&self.of_type("object")?)? {
            let matches =
                |field: &&&str| **field == key || (ignores_case && field.eq_ignore_ascii_case(&key));
            let Some(&field) = fields.iter().find(matches) else { continue };
            let variable =
                assigned.entry(field).or_insert(Self { texts: Vec::new(), field, pass: self.pass });
            variable.texts.push(text);
            if variable.texts.len() > 1 {
                self.pass.has_repeated_keys.set(true);
            }
        }
        assigned.retain(|_, variable| variable.texts.iter().any(|text| *text != "null"));
        visitor.visit_map(MapDeserializer::new(assigned.into_iter()))
    }

    fn deserialize_enum<V: Visitor<'j>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        String::deserialize(self)?.into_deserializer().deserialize_enum(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        <W: Visitor<'j>>
        i8 i16 f32 f64 char str bytes byte_buf unit unit_struct tuple tuple_struct identifier
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, Deserialize)]
    #[serde(default)]
    struct Sample {
        name: String,
        list: Vec<String>,
        map: BTreeMap<String, String>,
        count: i32,
        inner: Option<Box<Sample>>,
    }

    fn shown(sample: Sample) -> String {
        let inner = sample.inner.map_or_else(String::new, |inner| format!(" ({})", shown(*inner)));
        format!("{} {:?} {:?} {}{inner}", sample.name, sample.list, sample.map, sample.count)
    }

    #[test]
    fn json_is_read_as_in_go() {
        for (text, expected) in [
            (&br#" {"NAME":"a","Map":{"Key":null},"list":[null]} rest"#[..], r#"a [""] {"Key": ""} 0"#),
            (br#"{"name":"a","Name":"b","name":null,"list":["x"],"list":null}"#, "b [] {} 0"),
            (br#"{"map":{"a":"1","b":"1"},"MAP":{"b":"2"}}"#, r#" [] {"a": "1", "b": "2"} 0"#),
            (br#"{"list":["a","b","c"],"list":[null,"d"],"count":-0,"other":1e999}"#, r#" ["a", "d"] {} 0"#),
            (br#"{"list":["a"],"list":[ ],"list":[null]}"#, r#" [""] {} 0"#),
            (br#"{"inner":{"name":"a"},"inner":{"count":2}}"#, " [] {} 0 (a [] {} 2)"),
            (br#"{"inner":{"name":"a"},"inner":null,"inner":{"count":2}}"#, " [] {} 0 ( [] {} 2)"),
            (br#"{"name":"\ud83d\ude00\udc80\\ud800\uD800"}"#, "\u{1f600}\u{fffd}\\ud800\u{fffd} [] {} 0"),
            (b"{\"name\":\"caf\xe9\xa0\"}", "caf\u{fffd}\u{fffd} [] {} 0"),
            (b"null", " [] {} 0"),
        ] {
            assert_eq!(shown(read(text, Rules::Decoder).expect(expected)), expected);
        }
    }

    #[test]
    fn wrong_types_are_refused_also_if_they_are_replaced() {
        for text in [
            r#"{"name":1}"#,
            r#"{"list":"a"}"#,
            r#"{"count":1.0}"#,
            r#"{"count":2147483648,"count":1}"#,
            r#"{"list":["a",1],"list":["a"]}"#,
            r#"{"inner":{"name":1},"inner":null}"#,
            "[]",
        ] {
            assert!(read::<Sample>(text.as_bytes(), Rules::Decoder).expect_err(text).is_data());
        }
        for text in ["{", "", "\"\\", "\"\\é\"", "1x"] {
            read::<Sample>(text.as_bytes(), Rules::Decoder).expect_err(text);
        }
    }

    #[test]
    fn the_rules_differ_in_case_and_trailing_text() {
        let name = |text: &str, rules| read::<Sample>(text.as_bytes(), rules).ok().map(|sample| sample.name);
        assert_eq!(name(r#"{"Name":"a"}"#, Rules::Kubernetes).as_deref(), Some(""));
        assert_eq!(name(r#"{"Name":"a"}"#, Rules::Unmarshal).as_deref(), Some("a"));
        assert_eq!([Rules::Kubernetes, Rules::Unmarshal].map(|rules| name("{} {}", rules)), [None, None]);
    }
}
