//! The one reader of files that people write: configuration in YAML (and so in JSON), manifests, tokens, certificates.
//!
//! It accepts what editors and other programs make of such files, if that has only one meaning:
//! - `text`: UTF-8, and UTF-16 with a byte order mark; lines that end with LF, CRLF or CR; several documents
//! - `lenient`: YAML that only the parser of kubectl accepts
//! - `tree`: the YAML of a configuration file, with the line of each part; empty documents around it
//! - `typed`: keys in camelCase, kebab-case or snake_case; one value or values with commas for a list; `off` and `012` as text
//!   where text is expected; quoted numbers and booleans; a key without a value as a missing one

mod lenient;
#[cfg(test)]
mod tests;
mod text;
mod tree;
mod typed;

pub use lenient::to_strict_yaml;
pub use text::{documents, has_manifest_ending, no_break_space, normalize, to_text};
pub use tree::{Content, Entry, Node, parse};
pub use typed::{closest, is_same_key};

use serde::de::DeserializeOwned;

/// Error in a configuration file: the line, the key and the reason. Values are not quoted, because files contain passwords
/// and keys, and errors are logged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unusable {
    pub line: Option<usize>,
    /// Such as `machine.systemReserved[0]`; empty at the top level.
    pub path: String,
    pub reason: String,
}

impl Unusable {
    pub fn at(line: usize, reason: impl Into<String>) -> Unusable {
        Unusable { line: Some(line), path: String::new(), reason: reason.into() }
    }
}

impl std::fmt::Display for Unusable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.line.iter().try_for_each(|line| write!(f, "line {line}: "))?;
        let separator = if self.path.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.path, self.reason)
    }
}

impl std::error::Error for Unusable {}

/// Parses the text of a configuration file.
///
/// # Errors
/// The text is invalid YAML or does not match `T`.
pub fn read<T: DeserializeOwned>(text: &str) -> Result<T, Unusable> {
    parse(text)?.read()
}
