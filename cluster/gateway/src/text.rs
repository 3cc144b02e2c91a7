//! Values of the routing table that are stored as text and used in parsed form.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use std::ops::Deref;

/// Memory limit of a compiled regular expression.
const REGEX_BYTES: usize = 1 << 20;

pub type Name = Text<http::HeaderName>;
pub type Value = Text<http::HeaderValue>;
pub type Pattern = Text<regex::Regex>;

/// A valid value with its text.
#[derive(Clone, Debug)]
pub struct Text<T> {
    text: String,
    parsed: T,
}

pub trait Parse: Sized {
    fn parse(text: &str) -> Result<Self, String>;
}

impl Parse for http::HeaderName {
    fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| format!("{text:?} is not a valid header name"))
    }
}

impl Parse for http::HeaderValue {
    fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| format!("{text:?} is not a valid header value"))
    }
}

impl Parse for regex::Regex {
    fn parse(text: &str) -> Result<Self, String> {
        regex::RegexBuilder::new(text).size_limit(REGEX_BYTES).build().map_err(|error| {
            let error = error.to_string();
            let reason = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
            format!("{text:?} is not a valid regular expression: {reason}")
        })
    }
}

impl<T: Parse> Text<T> {
    pub fn new(text: &str) -> Result<Self, String> {
        Ok(Self { parsed: T::parse(text)?, text: text.to_owned() })
    }

    pub fn text(&self) -> &str {
        &self.text
    }
}

impl Pattern {
    /// Returns a pattern that must match all of its input.
    pub fn whole(text: &str) -> Result<Self, String> {
        // Alone first: unbalanced parentheses would escape from the group.
        Self::new(text).and_then(|_| Self::new(&format!("^(?:{text})$")))
    }
}

impl<T> Deref for Text<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.parsed
    }
}

impl<T> Serialize for Text<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de, T: Parse> Deserialize<'de> for Text<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(&String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}
