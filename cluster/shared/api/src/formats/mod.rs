//! Formats of single values: names, durations, quantities, base64, PEM and regular expressions. `settings` parses
//! the values of Trireme's own options.

pub mod amounts;
pub mod byte_string;
pub mod duration;
pub mod go_regex;
pub mod names;
pub mod pattern;
pub mod pem;
pub mod quantity;
pub mod settings;
