//! Normalization of request paths: a request must not pass one rule and reach the resource of another.

use std::borrow::Cow;

/// Returns the path that backends receive: unreserved characters decoded and dot segments resolved (RFC 3986,
/// section 6.2.2). `None` if it is malformed, or hides a dot segment that only some servers resolve.
pub fn canonical(path: &str) -> Option<Cow<'_, str>> {
    if !path.starts_with('/') {
        return None;
    }
    if !path.contains(['%', '\\']) && !path.contains("/.") {
        return Some(path.into());
    }
    let decoded = decode_unreserved(path)?;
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

/// Returns the form of a canonical path that rules are compared with: without encoded or repeated slashes.
pub fn comparable(path: &str) -> Cow<'_, str> {
    if !path.contains("//") && !path.contains("%2F") {
        return path.into();
    }
    let mut characters: Vec<char> = path.replace("%2F", "/").chars().collect();
    characters.dedup_by(|a, b| *a == '/' && *b == '/');
    String::from_iter(characters).into()
}

/// Returns the comparable form of the path of a rule.
pub fn of_rule(path: &str) -> Result<String, String> {
    let canonical = canonical(path).ok_or_else(|| format!("{path:?} is not a valid absolute path"))?;
    Ok(comparable(&canonical).into_owned())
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
