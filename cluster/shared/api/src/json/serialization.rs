//! Parses and writes JSON values, with the same results as `serde_json`.
//!
//! These functions are faster than it because they check UTF-8 once for the
//! whole text, and examine 16 bytes of a string at a time. Escapes, numbers and error messages are left to `serde_json`.

use std::fmt;

use crate::json::reader::{JsonReader, Token, first_special};
use crate::json::{Map, Value};

/// Maximum nesting depth that `serde_json` parses.
const MAX_DEPTH: usize = 127;

/// Parses JSON. Of duplicate keys, the last one is kept.
pub fn parse(json: &[u8]) -> Result<Value, serde_json::Error> {
    parse_without_duplicates(json).map_or_else(|| serde_json::from_slice(json), Ok)
}

/// Parses JSON; `None` if it is invalid or has duplicate keys.
pub(crate) fn parse_without_duplicates(json: &[u8]) -> Option<Value> {
    let mut reader = JsonReader::new(json).ok()?;
    let value = read(&mut reader, 0)?;
    reader.end().ok().map(|()| value)
}

fn read(reader: &mut JsonReader<'_>, depth: usize) -> Option<Value> {
    Some(match reader.token().ok()? {
        Token::Null => Value::Null,
        Token::Bool(flag) => Value::Bool(flag),
        Token::Number(number) => Value::Number(number),
        Token::String(text) => Value::String(text.into_owned()),
        Token::Array | Token::Object if depth == MAX_DEPTH => return None,
        Token::Array => {
            let mut array = Vec::new();
            while reader.has_element().ok()? {
                array.push(read(reader, depth + 1)?);
            }
            Value::Array(array)
        }
        Token::Object => {
            let mut object = Map::new();
            while let Some(key) = reader.key().ok()? {
                if object.insert(key.into_owned(), read(reader, depth + 1)?).is_some() {
                    return None;
                }
            }
            Value::Object(object)
        }
    })
}

/// Appends a value as JSON without white space.
pub fn write(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::String(text) => write_string(out, text),
        Value::Array(items) => write_array(out, items, write),
        Value::Object(members) if let Some(text) = members.text() => out.extend_from_slice(text.as_bytes()),
        Value::Object(members) => write_object(out, members, write),
        Value::Null | Value::Bool(_) | Value::Number(_) => write_with_serde(out, value),
    }
}

/// JSON without white space; `{:#}` indents it.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return f.write_str(&serde_json::to_string_pretty(self).map_err(|_| fmt::Error)?);
        }
        f.write_str(str::from_utf8(&to_vec(self)).map_err(|_| fmt::Error)?)
    }
}

/// Returns a value as JSON without white space.
pub fn to_vec(value: &Value) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    write(&mut out, value);
    out
}

/// Appends a string with its quotes.
pub fn write_string(out: &mut Vec<u8>, text: &str) {
    if needs_escapes(text.as_bytes()) {
        return write_with_serde(out, text);
    }
    out.reserve(text.len() + 2);
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

fn needs_escapes(text: &[u8]) -> bool {
    // Most strings are short. Two overlapping parts cover them, and are copied without a function call.
    let mut parts = [b' '; 16];
    match text.len() {
        0..4 => text.iter().zip(&mut parts).for_each(|(byte, part)| *part = *byte),
        len @ 4..8 => {
            parts[..4].copy_from_slice(&text[..4]);
            parts[4..8].copy_from_slice(&text[len - 4..]);
        }
        len @ 8..16 => {
            parts[..8].copy_from_slice(&text[..8]);
            parts[8..].copy_from_slice(&text[len - 8..]);
        }
        len => {
            let last = text[len - 16..].as_chunks().0;
            return text.as_chunks().0.iter().chain(last).any(|chunk| first_special(*chunk).is_some());
        }
    }
    first_special(parts).is_some()
}

/// Appends an array. `write_item` appends one of its items.
pub fn write_array<T>(
    out: &mut Vec<u8>,
    items: impl IntoIterator<Item = T>,
    write_item: impl Fn(&mut Vec<u8>, T),
) {
    write_separated(out, *b"[]", items, write_item);
}

/// Appends an object. `write_value` appends the value of one of its members.
pub fn write_object<T>(
    out: &mut Vec<u8>,
    members: impl IntoIterator<Item = (impl AsRef<str>, T)>,
    write_value: impl Fn(&mut Vec<u8>, T),
) {
    write_separated(out, *b"{}", members, |out, (key, value)| {
        write_string(out, key.as_ref());
        out.push(b':');
        write_value(out, value);
    });
}

/// Appends an object whose members have different types.
pub struct ObjectWriter<'o> {
    out: &'o mut Vec<u8>,
    is_empty: bool,
}

impl<'o> ObjectWriter<'o> {
    pub fn new(out: &'o mut Vec<u8>) -> Self {
        out.push(b'{');
        Self { out, is_empty: true }
    }

    /// Appends a key, which must need no escapes. The caller appends its value to the result.
    #[inline]
    pub fn key(&mut self, key: &'static str) -> &mut Vec<u8> {
        debug_assert!(!needs_escapes(key.as_bytes()));
        if !std::mem::take(&mut self.is_empty) {
            self.out.push(b',');
        }
        self.out.push(b'"');
        self.out.extend_from_slice(key.as_bytes());
        self.out.extend_from_slice(b"\":");
        self.out
    }

    #[inline]
    pub fn string(&mut self, key: &'static str, text: &str) {
        write_string(self.key(key), text);
    }

    #[inline]
    pub fn string_unless_empty(&mut self, key: &'static str, text: &str) {
        if !text.is_empty() {
            self.string(key, text);
        }
    }

    pub fn end(self) {
        self.out.push(b'}');
    }
}

fn write_separated<T>(
    out: &mut Vec<u8>,
    [opening, closing]: [u8; 2],
    items: impl IntoIterator<Item = T>,
    write_item: impl Fn(&mut Vec<u8>, T),
) {
    out.push(opening);
    for (position, item) in items.into_iter().enumerate() {
        if position > 0 {
            out.push(b',');
        }
        write_item(out, item);
    }
    out.push(closing);
}

fn write_with_serde(out: &mut Vec<u8>, value: &(impl serde::Serialize + ?Sized)) {
    serde_json::to_writer(out, value).expect("strings and JSON values can be encoded");
}

#[cfg(test)]
mod tests {
    use crate::json::json;

    use super::*;

    const DOCUMENT: &str = r#" { "a" : [ 1 , -2.5e+3, true,false , null, {} ,[ ], -0, 18446744073709551615] ,
        "\u00e9\ud83d\ude00é":"x\\", "k:{\"name\":\"web\"}": {"b": "a string of more than sixteen bytes\n"}}  "#;

    fn assert_parsed_like_serde_json(json: &[u8]) {
        let expected = serde_json::from_slice::<Value>(json).ok();
        assert_eq!(parse_without_duplicates(json), expected, "{}", String::from_utf8_lossy(json));
    }

    #[test]
    fn accepts_and_rejects_the_same_as_serde_json() {
        let others =
            ["[1,]", "[,1]", "[1 2]", "{,}", "{\"a\":1,}", "{\"a\"}", "{1:2}", "[}", "{]", "[] []", "nul"];
        let values = ["01", "-", "1e999", "18446744073709551616", "\"\\x\"", "\"\\é\"", "\"\\ud83d\"", "é"];
        others.iter().chain(&values).for_each(|json| assert_parsed_like_serde_json(json.as_bytes()));
        for depth in MAX_DEPTH - 1..MAX_DEPTH + 3 {
            assert_parsed_like_serde_json(("[".repeat(depth) + &"]".repeat(depth)).as_bytes());
            assert_parsed_like_serde_json((r#"{"a":"#.repeat(depth) + "1" + &"}".repeat(depth)).as_bytes());
        }
    }

    #[test]
    fn each_change_of_one_byte_has_the_same_effect_as_for_serde_json() {
        let document = DOCUMENT.as_bytes();
        assert!(parse_without_duplicates(document).is_some());
        for at in 0..document.len() {
            let (before, after) = document.split_at(at);
            assert_parsed_like_serde_json(before);
            assert_parsed_like_serde_json(&[before, &after[1..]].concat());
            for byte in 0..=u8::MAX {
                assert_parsed_like_serde_json(&[before, &[byte], after].concat());
                assert_parsed_like_serde_json(&[before, &[byte], &after[1..]].concat());
            }
        }
    }

    #[test]
    fn the_last_of_duplicate_keys_is_kept() {
        let json = br#"[{"a":1,"b":2,"\u0061":3}]"#;
        assert_eq!(parse_without_duplicates(json), None);
        assert_eq!(parse(json).unwrap(), json!([{"a": 3, "b": 2}]));
    }

    #[test]
    fn writes_the_same_as_serde_json() {
        let assert_written = |value: Value| {
            let mut out = Vec::new();
            write(&mut out, &value);
            assert_eq!(out, serde_json::to_vec(&value).unwrap(), "{value}");
        };
        assert_written(serde_json::from_str(DOCUMENT).unwrap());
        for character in ('\0'..='\u{a2}').chain(['\u{2028}', '😀']) {
            for (before, after) in
                (0..34).flat_map(|before| [0, 1, 3, 4, 7, 8, 15, 16].map(|after| (before, after)))
            {
                let text = format!("{}{character}{}", "a".repeat(before), "b".repeat(after));
                assert_written(json!({&text: [text]}));
            }
        }
    }
}
