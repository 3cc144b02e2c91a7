//! The one parser of switches, for flags, configuration files and annotations.

/// Returns the meaning of a boolean of YAML 1.1 or of Go, in any case. `None` for all other text.
pub fn parse(text: &str) -> Option<bool> {
    let is_one_of = |words: [&str; 6]| words.iter().any(|word| word.eq_ignore_ascii_case(text.trim()));
    if is_one_of(["true", "t", "yes", "y", "on", "1"]) {
        Some(true)
    } else {
        is_one_of(["false", "f", "no", "n", "off", "0"]).then_some(false)
    }
}
