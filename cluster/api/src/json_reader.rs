//! Reads JSON without building values: token by token, or as the text of members and elements.
//!
//! Skipped values are only checked for closed strings and brackets: callers pass JSON that a server has written, or parse the
//! returned text. Escapes and numbers are left to serde_json.
//!
//! Use it instead of serde_json's `RawValue`. Its feature `raw_value` makes every `Value` parse the string after the key
//! `$serde_json::private::RawValue` as JSON, without a limit on recursion.

use std::borrow::Cow;

use serde_json::Number;

/// Maximum nesting depth of objects and arrays that are not skipped.
const MAX_DEPTH: usize = 128;

/// Error of reading JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid JSON at byte {0}")]
pub struct InvalidJson(usize);

/// A value, or the beginning of an array or an object.
#[derive(Debug, PartialEq)]
pub(crate) enum Token<'j> {
    Null,
    Bool(bool),
    Number(Number),
    String(Cow<'j, str>),
    Array,
    Object,
}

/// Returns the JSON of the members with these names. `object` must be exactly one object.
pub fn members<'j, const N: usize>(
    object: &'j str,
    names: [&str; N],
) -> Result<[Option<&'j str>; N], InvalidJson> {
    let (mut reader, mut found) = (JsonReader::after_opening_bracket(object, &Token::Object)?, [None; N]);
    while let Some(key) = reader.key()? {
        let value = reader.raw()?;
        if let Some(index) = names.iter().position(|name| *name == key) {
            found[index] = Some(value);
        }
    }
    reader.end().map(|()| found)
}

/// Returns the JSON of a member of the object at the start of `json`. Reads nothing after that member.
pub fn find_member<'j>(json: &'j str, name: &str) -> Result<Option<&'j str>, InvalidJson> {
    let mut reader = JsonReader::after_opening_bracket(json, &Token::Object)?;
    while let Some(key) = reader.key()? {
        let value = reader.raw()?;
        if key == name {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

/// Returns the JSON of each element of an array.
pub fn elements(array: &str) -> Result<Vec<&str>, InvalidJson> {
    let (mut reader, mut elements) = (JsonReader::after_opening_bracket(array, &Token::Array)?, Vec::new());
    while reader.has_element()? {
        elements.push(reader.raw()?);
    }
    reader.end().map(|()| elements)
}

/// Position in JSON text. The inlining of its methods is forced, which saves a tenth of the time of encoding protobuf.
pub(crate) struct JsonReader<'j> {
    json: &'j str,
    /// Offset of the next byte.
    at: usize,
    /// Number of open arrays and objects.
    depth: usize,
    /// The innermost array or object has just begun, so no comma follows.
    is_first: bool,
}

impl<'j> JsonReader<'j> {
    pub(crate) fn new(json: &'j [u8]) -> Result<Self, InvalidJson> {
        let json = std::str::from_utf8(json).map_err(|error| InvalidJson(error.valid_up_to()))?;
        Ok(Self { json, at: 0, depth: 0, is_first: false })
    }

    /// Returns a reader after the opening bracket of an array or an object.
    fn after_opening_bracket(json: &'j str, opening: &Token<'_>) -> Result<Self, InvalidJson> {
        let mut reader = Self { json, at: 0, depth: 0, is_first: false };
        if reader.token()? == *opening { Ok(reader) } else { Err(InvalidJson(0)) }
    }

    /// Reads the next value. An array must then be read with [`Self::has_element`], an object with [`Self::key`].
    #[inline(always)]
    pub(crate) fn token(&mut self) -> Result<Token<'j>, InvalidJson> {
        match self.peek()? {
            b'"' => self.string().map(Token::String),
            b'{' => self.open(Token::Object),
            b'[' => self.open(Token::Array),
            _ => self.literal(),
        }
    }

    /// Returns whether the open array has another element; otherwise closes it.
    pub(crate) fn has_element(&mut self) -> Result<bool, InvalidJson> {
        self.has_more(b']')
    }

    /// Reads the next key of the open object, or closes it.
    #[inline(always)]
    pub(crate) fn key(&mut self) -> Result<Option<Cow<'j, str>>, InvalidJson> {
        if !self.has_more(b'}')? {
            return Ok(None);
        }
        let key = self.string()?;
        self.expect(b':')?;
        Ok(Some(key))
    }

    /// Skips the next value and returns its JSON.
    pub(crate) fn raw(&mut self) -> Result<&'j str, InvalidJson> {
        self.peek()?;
        let start = self.at;
        let token = self.token()?;
        self.skip_rest(&token)?;
        Ok(&self.json[start..self.at])
    }

    /// Skips the content of an array or an object that was just opened. Other tokens have none.
    pub(crate) fn skip_rest(&mut self, token: &Token<'_>) -> Result<(), InvalidJson> {
        if !matches!(token, Token::Array | Token::Object) {
            return Ok(());
        }
        let (bytes, mut at, mut open) = (self.json.as_bytes(), self.at, 1_usize);
        while open > 0 {
            let byte = *bytes.get(at).ok_or(InvalidJson(at))?;
            at += 1;
            match byte {
                b'"' => at = end_of_string(bytes, at)?.0,
                b'{' | b'[' => open += 1,
                b'}' | b']' => open -= 1,
                _ => {}
            }
        }
        (self.at, self.depth, self.is_first) = (at, self.depth - 1, false);
        Ok(())
    }

    /// Checks that only white space is left.
    pub(crate) fn end(mut self) -> Result<(), InvalidJson> {
        self.peek().map_or(Ok(()), |_| Err(InvalidJson(self.at)))
    }

    /// Skips white space and returns the next byte.
    #[inline(always)]
    fn peek(&mut self) -> Result<u8, InvalidJson> {
        loop {
            match *self.json.as_bytes().get(self.at).ok_or(InvalidJson(self.at))? {
                b' ' | b'\n' | b'\r' | b'\t' => self.at += 1,
                byte => return Ok(byte),
            }
        }
    }

    #[inline(always)]
    fn expect(&mut self, byte: u8) -> Result<(), InvalidJson> {
        if self.peek()? != byte {
            return Err(InvalidJson(self.at));
        }
        self.at += 1;
        Ok(())
    }

    fn open(&mut self, token: Token<'j>) -> Result<Token<'j>, InvalidJson> {
        if self.depth == MAX_DEPTH {
            return Err(InvalidJson(self.at));
        }
        (self.at, self.depth, self.is_first) = (self.at + 1, self.depth + 1, true);
        Ok(token)
    }

    #[inline(always)]
    fn has_more(&mut self, closing: u8) -> Result<bool, InvalidJson> {
        let is_first = std::mem::take(&mut self.is_first);
        if self.peek()? == closing {
            (self.at, self.depth) = (self.at + 1, self.depth - 1);
            return Ok(false);
        }
        if !is_first {
            self.expect(b',')?;
        }
        Ok(true)
    }

    #[inline(always)]
    fn string(&mut self) -> Result<Cow<'j, str>, InvalidJson> {
        self.expect(b'"')?;
        let start = self.at;
        let (end, has_escapes) = end_of_string(self.json.as_bytes(), start)?;
        self.at = end;
        if has_escapes {
            return unescape(&self.json[start - 1..end]).map(Cow::Owned).ok_or(InvalidJson(start));
        }
        Ok(Cow::Borrowed(&self.json[start..end - 1]))
    }

    /// Reads null, a boolean or a number.
    fn literal(&mut self) -> Result<Token<'j>, InvalidJson> {
        let (start, rest) = (self.at, &self.json[self.at..]);
        let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.');
        let word = &rest[..rest.bytes().take_while(is_part).count()];
        self.at += word.len();
        match word {
            "null" => Ok(Token::Null),
            "true" => Ok(Token::Bool(true)),
            "false" => Ok(Token::Bool(false)),
            _ => word.parse().map(Token::Number).map_err(|_| InvalidJson(start)),
        }
    }
}

#[cold]
fn unescape(quoted: &str) -> Option<String> {
    serde_json::from_str(quoted).ok()
}

/// Returns the offset after the closing quote of the string whose content begins at `at`, and whether it has escapes.
#[inline(always)]
fn end_of_string(json: &[u8], mut at: usize) -> Result<(usize, bool), InvalidJson> {
    let mut has_escapes = false;
    loop {
        while let Some(word) = json.get(at..).and_then(<[u8]>::first_chunk) {
            let plain = plain_bytes(u64::from_le_bytes(*word));
            if plain < word.len() {
                at += plain;
                break;
            }
            at += word.len();
        }
        match json.get(at).ok_or(InvalidJson(json.len()))? {
            b'"' => return Ok((at + 1, has_escapes)),
            b'\\' => (at, has_escapes) = (at + 2, true),
            _ => at += 1,
        }
    }
}

/// Returns how many of eight bytes come before the first quote or backslash.
#[inline(always)]
fn plain_bytes(word: u64) -> usize {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    // The lowest bit that this sets is the top bit of the first byte that equals `byte`.
    let matches = |byte: u8| {
        let difference = word ^ (ONES * u64::from(byte));
        difference.wrapping_sub(ONES) & !difference & (ONES << 7)
    };
    (matches(b'"') | matches(b'\\')).trailing_zeros() as usize / 8
}

#[cfg(test)]
mod tests {
    use serde_json::{Map, Value, json};

    use super::*;

    fn value(reader: &mut JsonReader<'_>) -> Result<Value, InvalidJson> {
        Ok(match reader.token()? {
            Token::Null => Value::Null,
            Token::Bool(flag) => flag.into(),
            Token::Number(number) => number.into(),
            Token::String(text) => text.into(),
            Token::Array => {
                let mut array = Vec::new();
                while reader.has_element()? {
                    array.push(value(reader)?);
                }
                array.into()
            }
            Token::Object => {
                let mut object = Map::new();
                while let Some(key) = reader.key()? {
                    object.insert(key.into_owned(), value(reader)?);
                }
                object.into()
            }
        })
    }

    fn parse(json: &[u8]) -> Result<Value, InvalidJson> {
        let mut reader = JsonReader::new(json)?;
        let parsed = value(&mut reader)?;
        reader.end().map(|()| parsed)
    }

    #[test]
    fn reads_and_skips_strings_with_special_characters_at_every_position() {
        for special in ["\"", "\\", "\\\\", "\\\"", "\n", "\0", "é", "\u{a2}", "😀", "}", "[", "#", "]"] {
            for (before, after) in (0..20).flat_map(|before| (0..10).map(move |after| (before, after))) {
                let text = format!("{}{special}{}", "a".repeat(before), "b".repeat(after));
                for expected in [json!(text), json!({&text: [{}, text], "z": [[]]})] {
                    let json = expected.to_string();
                    assert_eq!(parse(json.as_bytes()).as_ref(), Ok(&expected));
                    let followed = format!("{json},\"]}}");
                    assert_eq!(JsonReader::new(followed.as_bytes()).unwrap().raw(), Ok(json.as_str()));
                }
            }
        }
    }

    #[test]
    fn accepts_and_rejects_the_same_as_serde_json() {
        let whole = r#" { "a" : [ 1 , -2.5e+3, true,false , null, {} ,[ ]] ,"\u00e9\ud83d\ude00é":"x\\"}  "#;
        let others =
            ["[1,]", "[,1]", "[1 2]", "{,}", "{\"a\":1,}", "{\"a\"}", "{1:2}", "[}", "{]", "[] []", "nul"];
        let values = ["01", "-", "1e999", "18446744073709551616", "\"\\x\"", "\"\\é\"", "\"\\ud83d\"", "é"];
        let truncated = (0..=whole.len()).map(|end| &whole.as_bytes()[..end]);
        for json in truncated.chain(others.iter().chain(&values).map(|json| json.as_bytes())) {
            let expected = serde_json::from_slice::<Value>(json).ok();
            assert_eq!(parse(json).ok(), expected, "{}", String::from_utf8_lossy(json));
        }
    }

    #[test]
    fn returns_the_text_of_members_and_elements() {
        let object = r#"{"a": {"b":"}"} ,"\u0062":[1, [2],{} ],"c":null}"#;
        let array = "[1, [2],{} ]";
        assert_eq!(members(object, ["b", "d", "a"]), Ok([Some(array), None, Some(r#"{"b":"}"}"#)]));
        assert_eq!(elements(array), Ok(vec!["1", "[2]", "{}"]));
        assert_eq!((find_member(object, "c"), find_member(object, "d")), (Ok(Some("null")), Ok(None)));
        for end in 0..object.len() {
            assert!(members(&object[..end], ["a"]).is_err(), "{end}");
        }
        assert_eq!(find_member(&object[..object.len() - 1], "b"), Ok(Some(array)));
        assert!(
            members(array, ["a"]).is_err() && members("{}{}", ["a"]).is_err() && elements(object).is_err()
        );
    }

    #[test]
    fn only_skipped_values_may_be_nested_deeply() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert!(parse(nested(MAX_DEPTH).as_bytes()).is_ok());
        let deep = nested(100_000);
        assert_eq!(parse(deep.as_bytes()), Err(InvalidJson(MAX_DEPTH)));
        assert_eq!(JsonReader::new(deep.as_bytes()).unwrap().raw(), Ok(deep.as_str()));
        assert!(JsonReader::new(&deep.as_bytes()[..150_000]).unwrap().raw().is_err());
    }
}
