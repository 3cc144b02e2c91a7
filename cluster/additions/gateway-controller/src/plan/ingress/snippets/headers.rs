//! The directives and ConfigMaps that set headers.

use super::{syntax::SnippetError, variables::Variables};
use crate::plan::{filters::changeable, ingress::annotations::Values};
use gateway::{config::HeaderTemplates, text::Name, variables::template};

/// Most headers of one annotation.
const HEADERS: usize = 100;
/// The proxy sets these by itself.
const NEEDLESS: [&str; 3] = ["upgrade", "connection", "content-length"];
/// The units of `expires`, in seconds.
const UNITS: [(&str, i64); 8] = [
    ("", 1),
    ("s", 1),
    ("m", 60),
    ("h", 3600),
    ("d", 86_400),
    ("w", 604_800),
    ("M", 2_592_000),
    ("y", 31_536_000),
];

/// The headers that a directive changes.
#[derive(Clone, Copy, PartialEq)]
pub enum Side {
    /// nginx does not pass these on from a server to its locations.
    Proxied,
    Request,
    Response,
}

pub fn side(directive: &str) -> Option<Side> {
    match directive {
        "proxy_set_header" | "grpc_set_header" => Some(Side::Proxied),
        "more_set_input_headers" | "more_clear_input_headers" => Some(Side::Request),
        "more_set_headers" | "more_clear_headers" | "proxy_hide_header" | "grpc_hide_header" => {
            Some(Side::Response)
        }
        "add_header" | "expires" => Some(Side::Response),
        _ => None,
    }
}

/// Reads a directive that has a [`side`].
pub fn add(words: &[&str], variables: &Variables, headers: &mut HeaderTemplates) -> Result<(), SnippetError> {
    let unsupported = || SnippetError::Unsupported(words.join(" "));
    let header = |name: &str, value: &str| -> Result<_, SnippetError> {
        let name = name.trim();
        // A `*` would be a wildcard.
        if name.contains('*') {
            return Err(unsupported());
        }
        let is_needless = NEEDLESS.iter().any(|needless| needless.eq_ignore_ascii_case(name));
        Ok(if is_needless { None } else { Some((changeable(name)?, variables.value(value.trim())?)) })
    };
    let lines = |lines: &[&str]| -> Result<Vec<_>, SnippetError> {
        let pairs = lines.iter().map(|line| line.split_once(':').unwrap_or((line, "")));
        pairs.filter_map(|(name, value)| header(name, value).transpose()).collect()
    };
    match *words {
        ["expires", time] => headers.set_on_success.extend(expires(time).ok_or_else(unsupported)?),
        [_, option, ..] if option.starts_with('-') => return Err(unsupported()),
        ["proxy_set_header" | "grpc_set_header", name, value] => headers.request.extend(header(name, value)?),
        ["more_set_input_headers" | "more_clear_input_headers", ref all @ ..] => {
            headers.request.extend(lines(all)?)
        }
        ["more_set_headers" | "more_clear_headers", ref all @ ..] => headers.response.extend(lines(all)?),
        ["proxy_hide_header" | "grpc_hide_header", name] => {
            _ = headers.response.splice(..0, header(name, "")?)
        }
        // nginx sends both types, and clients use the last.
        ["add_header", name, value] if name.eq_ignore_ascii_case("content-type") => {
            headers.set_on_success.extend(header(name, value)?);
        }
        ["add_header", name, value, "always"] if name.eq_ignore_ascii_case("content-type") => {
            headers.response.extend(header(name, value)?);
        }
        ["add_header", name, value] => headers.added_on_success.extend(header(name, value)?),
        ["add_header", name, value, "always"] => headers.added_to_response.extend(header(name, value)?),
        _ => return Err(unsupported()),
    }
    Ok(())
}

/// `Expires` is removed: `Cache-Control` takes precedence over it.
fn expires(time: &str) -> Option<Vec<(Name, String)>> {
    let digits = time.trim_end_matches(char::is_alphabetic);
    let seconds = match time {
        "off" => return Some(Vec::new()),
        "epoch" => -1,
        "max" => 315_360_000,
        _ => {
            let (_, unit) = UNITS.iter().find(|(unit, _)| *unit == &time[digits.len()..])?;
            digits.parse::<i64>().ok()?.checked_mul(*unit)?
        }
    };
    let control = if seconds < 0 { "no-cache".to_owned() } else { format!("max-age={seconds}") };
    Some(vec![(Name::new("Cache-Control").ok()?, control), (Name::new("Expires").ok()?, String::new())])
}

/// Reads a ConfigMap of headers.
pub fn from_values(values: &Values) -> Result<Vec<(Name, String)>, String> {
    within_limit(values.len())?;
    values.iter().map(|(name, value)| Ok((changeable(name)?, template(value.trim())?))).collect()
}

pub fn within_limit(headers: usize) -> Result<(), String> {
    if headers > HEADERS { Err(format!("it has more headers than the limit of {HEADERS}")) } else { Ok(()) }
}
