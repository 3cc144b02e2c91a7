//! Values of the routing table that are stored as text and used in parsed form.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use std::{ops::Deref, sync::Arc};

/// Messages show this many bytes of a value.
const QUOTED_BYTES: usize = 100;

pub type Name = Text<http::HeaderName>;
pub type Value = Text<http::HeaderValue>;

/// A valid value with its text.
#[derive(Clone)]
pub struct Text<T> {
    text: Arc<str>,
    parsed: T,
}

pub trait Parse: Sized {
    fn parse(text: &str) -> Result<Self, String>;
}

impl Parse for http::HeaderName {
    fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| format!("{} is not a valid header name", quoted(text)))
    }
}

impl Parse for http::HeaderValue {
    fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| format!("{} is not a valid header value", quoted(text)))
    }
}

/// Returns a user's value for a message: in quotes, escaped and shortened.
pub fn quoted(text: &str) -> String {
    let start = &text[..text.floor_char_boundary(QUOTED_BYTES)];
    format!("{start:?}{}", if start.len() < text.len() { "..." } else { "" })
}

impl<T: Parse> Text<T> {
    pub fn new(text: &str) -> Result<Self, String> {
        Ok(Self { parsed: T::parse(text)?, text: text.into() })
    }

    pub fn text(&self) -> &str {
        &self.text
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
