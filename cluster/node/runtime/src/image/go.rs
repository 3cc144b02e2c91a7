//! Reads JSON and base64 as Go's standard library does. Images, registries and pull secrets are made for those readers.
//!
//! In JSON, the names of fields match in any case, `null` is the zero value of every type, a repeated key replaces or
//! extends the earlier one, invalid Unicode becomes U+FFFD, and text after the value is ignored.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use regex::{Captures, Regex};
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Error, Value};

/// Parses the first JSON value of the bytes. Only errors of the syntax have a line and a column.
pub fn json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let text = valid_unicode(bytes);
    T::deserialize(Node::deserialize(&mut serde_json::Deserializer::from_str(&text))?)
}

/// Decodes the `auth` of a Docker configuration into user name and password. It may have line breaks, and lack its padding.
pub fn user_and_password(auth: &str) -> Option<(String, String)> {
    let settings = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let engine = GeneralPurpose::new(&base64::alphabet::STANDARD, settings);
    let pair = String::from_utf8(engine.decode(auth.trim().replace(['\r', '\n'], "")).ok()?).ok()?;
    let (user, password) = pair.split_once(':')?;
    Some((user.to_owned(), password.trim_end_matches('\0').to_owned()))
}

/// Replaces each byte that is not UTF-8, and each escaped half of a surrogate pair that lacks the other.
fn valid_unicode(bytes: &[u8]) -> String {
    static ESCAPES: LazyLock<Regex> = LazyLock::new(|| {
        let pattern =
            r"\\\\|\\u[dD][89abAB][[:xdigit:]]{2}\\u[dD][c-fC-F]|(\\u[dD][89a-fA-F][[:xdigit:]]{2})";
        Regex::new(pattern).expect("a constant pattern")
    });
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text += chunk.valid();
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    if !text.contains("\\ud") && !text.contains("\\uD") {
        return text;
    }
    let replace = |found: &Captures<'_>| found.get(1).map_or(&found[0], |_| "\u{fffd}").to_owned();
    ESCAPES.replace_all(&text, replace).into_owned()
}

/// A value whose objects have all their keys, in order.
enum Node {
    Null,
    Scalar(Value),
    List(Vec<Node>),
    Object(Vec<(String, Node)>),
}

struct NodeVisitor;

macro_rules! scalars {
    ($($method:ident $type:ty),*) => {$(
        fn $method<E>(self, value: $type) -> Result<Node, E> {
            Ok(Node::Scalar(value.into()))
        }
    )*};
}

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    scalars!(visit_bool bool, visit_i64 i64, visit_u64 u64, visit_f64 f64, visit_str &str);

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Node, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose()).collect::<Result<_, _>>().map(Node::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Node, A::Error> {
        std::iter::from_fn(|| entries.next_entry().transpose()).collect::<Result<_, _>>().map(Node::Object)
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Node, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

/// Returns the values of the fields. Those that are `null` are omitted, so that they get their defaults.
fn assign(entries: Vec<(String, Node)>, fields: &[&'static str]) -> BTreeMap<&'static str, Node> {
    let mut values = BTreeMap::new();
    for (key, value) in entries {
        let Some(&field) = fields.iter().find(|field| field.eq_ignore_ascii_case(&key)) else { continue };
        let merged = match (values.remove(field), value) {
            (Some(Node::Object(mut earlier)), Node::Object(later)) => {
                earlier.extend(later);
                Node::Object(earlier)
            }
            (Some(earlier @ Node::Scalar(_)), Node::Null) => earlier,
            (_, Node::Null) => continue,
            (_, later) => later,
        };
        values.insert(field, merged);
    }
    values
}

impl IntoDeserializer<'_, Error> for Node {
    type Deserializer = Node;

    fn into_deserializer(self) -> Node {
        self
    }
}

impl<'de> Deserializer<'de> for Node {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self {
            Node::Null => visitor.visit_unit(),
            Node::Scalar(value) => value.deserialize_any(visitor),
            Node::List(items) => visitor.visit_seq(SeqDeserializer::new(items.into_iter())),
            Node::Object(entries) => visitor.visit_map(MapDeserializer::new(entries.into_iter())),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if matches!(self, Node::Null) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if matches!(self, Node::Null) { visitor.visit_str("") } else { self.deserialize_any(visitor) }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if matches!(self, Node::Null) { Node::Object(Vec::new()) } else { self }.deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self {
            Node::Object(entries) => {
                visitor.visit_map(MapDeserializer::new(assign(entries, fields).into_iter()))
            }
            Node::List(_) => Err(serde::de::Error::invalid_type(serde::de::Unexpected::Seq, &visitor)),
            other => other.deserialize_map(visitor),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        Value::deserialize(self)?.deserialize_enum(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str bytes byte_buf unit unit_struct newtype_struct seq tuple
        tuple_struct identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, Deserialize, serde::Serialize)]
    #[serde(default)]
    struct Sample {
        name: String,
        list: Vec<String>,
        map: BTreeMap<String, String>,
    }

    #[test]
    fn json_is_read_as_in_go() {
        for (text, expected) in [
            (&br#"{"NAME":"a","Map":{"Key":null},"list":[null]} rest"#[..], r#"a [""] {"Key": ""}"#),
            (br#"{"name":"a","Name":"b","name":null,"list":["x"],"list":null}"#, "b [] {}"),
            (br#"{"map":{"a":"1","b":"1"},"MAP":{"b":"2"}}"#, r#" [] {"a": "1", "b": "2"}"#),
            (br#"{"name":"\ud83d\ude00\udc80\\ud800\uD800"}"#, "\u{1f600}\u{fffd}\\ud800\u{fffd} [] {}"),
            (b"{\"name\":\"caf\xe9\xa0\"}", "caf\u{fffd}\u{fffd} [] {}"),
            (b"null", " [] {}"),
        ] {
            let Sample { name, list, map } = json(text).expect(expected);
            assert_eq!(format!("{name} {list:?} {map:?}"), expected);
        }
        for text in [r#"{"name":1}"#, r#"{"list":"a"}"#, "[]", "{", ""] {
            json::<Sample>(text.as_bytes()).expect_err(text);
        }
    }

    #[test]
    fn credentials_may_have_line_breaks_and_lack_padding() {
        for text in ["dTpwOnc=", "dTpwOnc", "dTpw\r\nOnc=\n", "dTpwOnd="] {
            assert_eq!(user_and_password(text), Some(("u".into(), "p:w".into())), "{text}");
        }
        assert_eq!(user_and_password("dXNlcg=="), None);
    }
}
