//! Numbers with their nouns.

use std::fmt::Display;

/// Returns a number and the words that agree with it, such as `1 pod is` or `2 pods are`.
pub fn counted(count: impl Display, singular: &str, plural: &str) -> String {
    let count = count.to_string();
    format!("{count} {}", if count == "1" { singular } else { plural })
}
