//! Normalization of request paths: a request must not pass one rule and reach the resource of another.

use crate::text::quoted;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use std::{borrow::Cow, ops::Range};

pub const ACME_CHALLENGES: &str = "/.well-known/acme-challenge/";

/// Bytes that a path cannot contain as they are (RFC 3986, section 3.3).
pub const ENCODED: &AsciiSet = &{
    let mut set = NON_ALPHANUMERIC.union(AsciiSet::EMPTY);
    let plain = b"/-._~!$&'()*+,;=:@";
    let mut index = 0;
    while index < plain.len() {
        set = set.remove(plain[index]);
        index += 1;
    }
    set
};

/// Returns a path with unreserved characters decoded and dot segments resolved (RFC 3986, section 6.2.2). `None` if it is
/// malformed, has a null byte, or hides a dot segment that only some servers resolve.
pub fn canonical(path: &str) -> Option<Cow<'_, str>> {
    if !path.starts_with('/') {
        return None;
    }
    if !path.contains(['%', '\\']) && !path.contains("/.") {
        return Some(path.into());
    }
    let decoded = decode_unreserved(path).filter(|decoded| !decoded.contains("%00"))?;
    let mut segments = Vec::new();
    for segment in decoded[1..].split('/') {
        match segment {
            "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    if decoded.ends_with("/.") || decoded.ends_with("/..") {
        segments.push("");
    }
    let resolved = format!("/{}", segments.join("/"));
    let separated = resolved.replace("%2F", "/").replace("%5C", "/").replace('\\', "/");
    let is_dots = |segment: &str| matches!(segment.split(';').next(), Some("." | ".."));
    (!separated.split('/').any(is_dots)).then(|| resolved.into())
}

/// Returns whether a path has the segment `.` or `..`, in any encoding of the dots.
pub fn has_dot_segment(path: &str) -> bool {
    let is_dots = |segment: &str| matches!(&*Cow::from(percent_decode_str(segment)), b"." | b"..");
    path.split('/').any(is_dots)
}

fn decode_unreserved(path: &str) -> Option<String> {
    let mut parts = path.split('%');
    let mut decoded = parts.next()?.to_owned();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        let mut byte = [0];
        hex::decode_to_slice(digits, &mut byte).ok()?;
        if byte[0].is_ascii_alphanumeric() || b"-._~".contains(&byte[0]) {
            decoded.push(byte[0].into());
        } else {
            decoded.push('%');
            decoded.push_str(&digits.to_ascii_uppercase());
        }
        decoded.push_str(rest);
    }
    Some(decoded)
}

/// Returns the bytes of a path, without repeated slashes. Regular expressions of Ingresses match these.
pub fn decoded(path: &str) -> Cow<'_, [u8]> {
    let mut bytes = Cow::from(percent_decode_str(path));
    if bytes.windows(2).any(|two| two == b"//") {
        bytes.to_mut().dedup_by(|a, b| *a == b'/' && *b == b'/');
    }
    bytes
}

/// Returns a range of the [`decoded`] form of a canonical path, in the client's encoding. Plain slashes are not repeated.
/// `None` if an encoded slash is outside of the range or begins it: it then counts as a separator, and so must all others.
pub fn as_sent(path: &str, range: &Range<usize>) -> Option<String> {
    let mut text = String::new();
    let mut rest = path.as_bytes();
    let mut count = 0;
    let mut follows_slash = false;
    while let Some(&first) = rest.first() {
        let (unit, after) = rest.split_at_checked(if first == b'%' { 3 } else { 1 })?;
        rest = after;
        let is_slash = first == b'/' || unit == b"%2F";
        count += usize::from(!(is_slash && follows_slash));
        follows_slash = is_slash;
        match (first, range.contains(&(count - 1))) {
            (b'%', is_inside) if is_slash && (!is_inside || text.is_empty()) => return None,
            (_, false) => {}
            (b'/', true) if text.ends_with('/') => {}
            (b'%', true) => text.extend(unit.iter().copied().map(char::from)),
            (_, true) => text.extend(percent_encode(unit, ENCODED)),
        }
    }
    Some(text)
}

/// Returns the form of a path that rules are compared with. All encodings of the same bytes have the same form.
pub fn comparable(path: &str) -> Cow<'_, str> {
    let is_usual = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'/' | b'-' | b'.' | b'_');
    if path.bytes().all(is_usual) && !path.contains("//") {
        return path.into();
    }
    percent_encode(&decoded(path), ENCODED).to_string().into()
}

/// Returns the comparable form of the path of a rule.
pub fn of_rule(path: &str) -> Result<String, String> {
    let comparable = comparable(path);
    let canonical = canonical(&comparable).map(Cow::into_owned);
    canonical.ok_or_else(|| format!("{} is not a valid absolute path", quoted(path)))
}

/// Returns the rest of a path that begins with these whole segments. `prefix` has no trailing slash.
pub fn strip_segments<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_normalized() {
        for (path, expected) in [
            ("/a/b", Some(("/a/b", "/a/b"))),
            ("/.well-known/a%20b", Some(("/.well-known/a%20b", "/.well-known/a%20b"))),
            ("/open/../%61dmin/.", Some(("/admin/", "/admin/"))),
            ("/open/%2e%2E/../admin", Some(("/admin", "/admin"))),
            ("//admin%2fx", Some(("//admin%2Fx", "/admin/x"))),
            ("/b%c3%bcro/a%3Ab", Some(("/b%C3%BCro/a%3Ab", "/b%C3%BCro/a:b"))),
            ("/büro/[%25]", Some(("/büro/[%25]", "/b%C3%BCro/%5B%25%5D"))),
            ("/open/..%2fadmin", None),
            ("/open/..;/admin", None),
            ("/open\\..\\admin", None),
            ("/a%+1", None),
            ("/a%", None),
            ("*", None),
        ] {
            let found = canonical(path).map(|path| (path.to_string(), comparable(&path).into_owned()));
            assert_eq!(found.as_ref().map(|(a, b)| (a.as_str(), b.as_str())), expected, "{path}");
        }
    }
}
