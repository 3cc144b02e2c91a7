//! Compiles the regular expressions of users. The `regex` crate limits only its result: before that, a short pattern can
//! take minutes, so the work is estimated from the syntax tree first.
//!
//! `cost` makes the estimate.

mod cost;

use std::borrow::Cow;

use regex_syntax::ast::parse::Parser;

use crate::formats::go_regex;
use cost::{CODE_POINTS, Cost};

/// Maximum length of a pattern in bytes.
const MAX_BYTES: usize = 8 << 10;
/// Maximum number of classes with large Unicode tables.
const MAX_UNICODE_CLASSES: usize = 100;
/// Maximum work of case folding, in classes of all characters. Each takes about 8 ms.
const MAX_FOLDED_CLASSES: u64 = 8;

/// Start of the message of [`PatternError::Limit`].
pub(crate) const EXCEEDS: &str = "regular expression exceeds the limit of";

/// Origin of a pattern, which determines its syntax and its maximum size after compilation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Schemas and CEL.
    Go,
    /// The syntax of the `regex` crate.
    Corefile,
    /// Likewise, with `^` and `$` for each line.
    LogSearch,
}

/// Reason why a pattern is not compiled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// With the message of the parser.
    #[error("{0}")]
    Syntax(String),
    /// With the limit and its unit.
    #[error("{EXCEEDS} {0}")]
    Limit(String),
}

/// A compiled pattern for text or for bytes.
pub trait Compiled: Sized {
    #[doc(hidden)]
    fn build(text: &str, is_multi_line: bool, max_bytes: usize) -> Result<Self, regex::Error>;
}

impl Compiled for regex::Regex {
    fn build(text: &str, is_multi_line: bool, max_bytes: usize) -> Result<Self, regex::Error> {
        regex::RegexBuilder::new(text).multi_line(is_multi_line).size_limit(max_bytes).build()
    }
}

impl Compiled for regex::bytes::Regex {
    fn build(text: &str, is_multi_line: bool, max_bytes: usize) -> Result<Self, regex::Error> {
        regex::bytes::RegexBuilder::new(text).multi_line(is_multi_line).size_limit(max_bytes).build()
    }
}

/// Compiles a user's pattern. Within the limits, that can still take about 0.1 s.
///
/// # Errors
/// The pattern is invalid, or exceeds a limit.
pub fn compile<R: Compiled>(source: &str, dialect: Dialect) -> Result<R, PatternError> {
    let (text, _) = check(source, dialect)?;
    let max_mib = if dialect == Dialect::Go { 10 } else { 1 };
    R::build(&text, dialect == Dialect::LogSearch, max_mib << 20).map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => PatternError::Limit(format!("{max_mib} MiB after compilation")),
        error => PatternError::Syntax(error.to_string()),
    })
}

/// Estimates the work of compiling a Go pattern, in the unit of CEL's costs: about 0.1 us.
///
/// # Errors
/// The pattern is invalid, or exceeds a limit.
pub fn estimate(source: &str) -> Result<u64, PatternError> {
    Ok(check(source, Dialect::Go)?.1)
}

/// Returns the pattern in the syntax of `regex`, and the estimated work.
fn check(source: &str, dialect: Dialect) -> Result<(Cow<'_, str>, u64), PatternError> {
    if source.len() > MAX_BYTES {
        return Err(PatternError::Limit(format!("{MAX_BYTES} bytes")));
    }
    let text =
        if dialect == Dialect::Go { go_regex::translate(source).into() } else { Cow::Borrowed(source) };
    let tree = Parser::new().parse(&text).map_err(|error| PatternError::Syntax(error.to_string()))?;
    let cost = Cost::estimate(&text, &tree, MAX_UNICODE_CLASSES);
    if cost.unicode_classes > MAX_UNICODE_CLASSES {
        return Err(PatternError::Limit(format!(r"{MAX_UNICODE_CLASSES} Unicode classes such as \pL")));
    }
    if cost.folded / CODE_POINTS > MAX_FOLDED_CLASSES {
        let limit =
            format!(r"{MAX_FOLDED_CLASSES} classes of nearly all characters, such as [\S], after (?i)");
        return Err(PatternError::Limit(limit));
    }
    Ok((text, cost.work()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use regex::Regex;
    use test_support::cpu_time;

    use super::*;

    fn folded(class: &str, count: usize) -> String {
        format!("(?i){}", class.repeat(count))
    }

    #[test]
    fn costly_patterns_are_refused_before_they_are_compiled() {
        let nested = format!("(?i){}[^a]{}", "[b".repeat(50), "]".repeat(50));
        for (source, limit) in [
            (folded(r"[\S]", 300), "8 classes"),
            (folded(r"[\S]", 5000), "8192 bytes"),
            (folded(r"[\x00-\x{10FFFF}]", 300), "8 classes"),
            (folded("[[:^alpha:]x]", 300), "8 classes"),
            (folded(r"\p{Any}", 99), "8 classes"),
            (folded(r"[\P{Greek}x]", 99), "8 classes"),
            (format!("a(?i:{})", r"[\Dx]".repeat(300)), "8 classes"),
            (format!("[{}]", r"\pL\pN".repeat(1000)), "100 Unicode classes"),
        ] {
            for dialect in [Dialect::Go, Dialect::LogSearch] {
                let start = cpu_time();
                let error = compile::<Regex>(&source, dialect).unwrap_err().to_string();
                assert!(error.starts_with(&format!("{EXCEEDS} {limit}")), "{source:.30}: {error:.200}");
                assert!(cpu_time() - start < Duration::from_millis(100), "{source:.30}");
            }
        }
        for source in [nested, format!(r"(?i)[\S{}]", "--a".repeat(50)), "(a{1000}){1000}".to_owned()] {
            let error = compile::<Regex>(&source, Dialect::LogSearch).unwrap_err();
            assert!(matches!(error, PatternError::Limit(_)), "{source}: {error}");
        }
    }

    #[test]
    fn patterns_of_ten_times_the_usual_size_are_compiled() {
        let ids: Vec<String> = (0..200).map(|n| format!("{n:036}")).collect();
        for source in [
            folded(r"[\s\S]", 8),
            folded(r"[^a]\S[a-z0-9]", 100),
            r"[\S]".repeat(300),
            folded(r"[\p{L}\p{N}]", 5),
            format!("(?i){}", ids.join("|")),
        ] {
            let start = cpu_time();
            compile::<Regex>(&source, Dialect::Go).unwrap();
            assert!(cpu_time() - start < Duration::from_secs(2), "{source:.30}");
        }
    }
}
