//! Patterns of strings in schemas.

use regex::Regex;

use crate::formats::pattern::{self, Dialect, PatternError};

/// A `pattern` of a schema.
#[derive(Debug)]
pub struct Pattern {
    source: String,
    /// A stored definition may have a pattern above the limits. No text matches it.
    regex: Result<Regex, PatternError>,
}

impl Pattern {
    /// Returns `None` if the syntax is invalid.
    pub(super) fn new(source: &str) -> Option<Self> {
        match pattern::compile(source, Dialect::Go) {
            Err(PatternError::Syntax(_)) => None,
            regex => Some(Self { source: source.to_owned(), regex }),
        }
    }

    /// Returns the reason why a text is not valid.
    pub(super) fn mismatch(&self, text: &str) -> Option<String> {
        match &self.regex {
            Ok(regex) => (!regex.is_match(text)).then(|| format!("should match '{}'", self.source)),
            Err(error) => Some(format!("cannot be checked with the pattern of its definition: {error}")),
        }
    }
}
