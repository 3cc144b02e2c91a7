//! Translation of Go's regular expressions to the syntax of the `regex` crate.
//!
//! Both follow RE2, but `regex` has nested classes, set operations and word boundaries where Go has plain characters,
//! and its `\d`, `\s` and `\w` are not limited to ASCII.

/// Translates a Go pattern to the syntax of `regex`. Invalid patterns remain invalid.
pub fn translate(source: &str) -> String {
    let mut out = String::with_capacity(source.len());
    let mut rest = source;
    while let Some(letter) = rest.chars().next() {
        rest = match letter {
            '\\' => escape(rest, &mut out),
            '[' => class(rest, &mut out),
            '{' if !is_count(rest) => {
                out.push_str("\\{");
                &rest[1..]
            }
            _ => {
                out.push(letter);
                &rest[letter.len_utf8()..]
            }
        };
    }
    out
}

/// Returns whether a brace starts a repetition such as `{2}`, `{2,}` or `{2,3}`; any other brace is a literal.
fn is_count(text: &str) -> bool {
    let Some((inside, _)) = text[1..].split_once('}') else { return false };
    let (least, most) = inside.split_once(',').unwrap_or((inside, ""));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    !least.is_empty() && digits(least) && digits(most)
}

/// Translates an escape: `\d`, `\.`, `\x41`, `\p{Greek}`. Returns the remaining text.
fn escape<'a>(text: &'a str, out: &mut String) -> &'a str {
    let after = &text[1..];
    let Some(letter) = after.chars().next() else {
        out.push('\\');
        return after;
    };
    let rest = &after[letter.len_utf8()..];
    let ascii = match letter {
        'd' => "[0-9]",
        'D' => "[^0-9]",
        's' => r"[\t\n\f\r ]",
        'S' => r"[^\t\n\f\r ]",
        'w' => "[0-9A-Za-z_]",
        'W' => "[^0-9A-Za-z_]",
        '<' => "<",
        '>' => ">",
        _ => "",
    };
    if !ascii.is_empty() {
        out.push_str(ascii);
        return rest;
    }
    let letters = |count: usize| rest.char_indices().nth(count).map_or(rest.len(), |(at, _)| at);
    let argument = match letter {
        'x' | 'p' | 'P' if rest.starts_with('{') => rest.find('}').map_or(0, |end| end + 1),
        'x' => letters(2),
        'p' | 'P' => letters(1),
        _ => 0,
    };
    out.push('\\');
    out.push(letter);
    out.push_str(&rest[..argument]);
    &rest[argument..]
}

/// Translates a class `[...]`, in which only escapes, ranges and `[:name:]` are special. Returns the remaining text.
fn class<'a>(text: &'a str, out: &mut String) -> &'a str {
    let mut rest = &text[1..];
    out.push('[');
    if let Some(after) = rest.strip_prefix('^') {
        out.push('^');
        rest = after;
    }
    let mut first = true;
    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix(']').filter(|_| !first) {
            out.push(']');
            return after;
        }
        first = false;
        if let Some(end) = named_class(rest) {
            out.push_str(&rest[..end]);
            rest = &rest[end..];
            continue;
        }
        let is_set =
            rest.starts_with('\\') && rest[1..].starts_with(['d', 'D', 's', 'S', 'w', 'W', 'p', 'P']);
        rest = member(rest, out);
        // After a set, and at the end, a hyphen is a literal.
        let range = rest.strip_prefix('-').filter(|end| !is_set && !end.is_empty() && !end.starts_with(']'));
        if let Some(end) = range {
            out.push('-');
            rest = member(end, out);
        }
    }
    rest
}

/// Returns the length of the `[:alpha:]` at the start of the text.
fn named_class(text: &str) -> Option<usize> {
    let (name, _) = text.strip_prefix("[:")?.split_once(":]")?;
    let letters = name.strip_prefix('^').unwrap_or(name);
    letters.bytes().all(|byte| byte.is_ascii_alphabetic()).then_some(name.len() + 4)
}

/// Translates a character or escape in a class. Returns the remaining text.
fn member<'a>(text: &'a str, out: &mut String) -> &'a str {
    let Some(letter) = text.chars().next() else { return text };
    if letter == '\\' {
        return escape(text, out);
    }
    if matches!(letter, '[' | ']' | '^' | '&' | '-' | '~') {
        out.push('\\');
    }
    out.push(letter);
    &text[letter.len_utf8()..]
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;
    use crate::formats::pattern::{Dialect, compile};

    /// Pattern, matching texts, other texts.
    const PATTERNS: &[(&str, &[&str], &[&str])] = &[
        (r"^[^()[\]]+$", &["a b", "a{"], &["a[", "a]", "(", ""]),
        (r"^[\w-.]+$", &["a-b.c_1"], &["a b", "é"]),
        (r"^[\w.-]+$", &["a-b.c"], &["a/b"]),
        ("^[a&&b]+$", &["a&b"], &["c"]),
        ("^[a~~b]+$", &["a~b"], &["c"]),
        ("^[+--]+$", &["+,-"], &["."]),
        ("^[a--]+$", &[], &["b"]),
        ("^[]a]+$", &["]a"], &["b"]),
        ("^[^]a]+$", &["b"], &["]"]),
        ("^[[:alpha:][]+$", &["a["], &["1", ":"]),
        ("^[a-c-]+$", &["b-"], &["d"]),
        (r"^[\x41-\x{43}\]]+$", &["ABC]"], &["D", "x"]),
        (r"^[\p{Greek}-]+$", &["α-"], &["a"]),
        (r"^[\pL-]+$", &["aα-"], &["1"]),
        (r"^\d+\s\D$", &["12 a"], &["12 3", "١ a"]),
        (r"^\<a\>$", &["<a>"], &["a"]),
        (r"^{{.+}}$", &["{{x}}"], &["x"]),
        ("^a{2}b{1,}c{0,1}$", &["aab"], &["ab"]),
        (r"^é[é-ü]\.\/$", &["éö./"], &["éa./"]),
    ];

    #[test]
    fn patterns_match_as_in_go() {
        for (source, matching, others) in PATTERNS {
            // `[a--]` is a range whose end is before its start.
            let Ok(pattern) = compile::<Regex>(source, Dialect::Go) else {
                assert!(matching.is_empty(), "{source}: {}", translate(source));
                continue;
            };
            for text in *matching {
                assert!(pattern.is_match(text), "{source}: {text}");
            }
            for text in *others {
                assert!(!pattern.is_match(text), "{source}: {text}");
            }
        }
    }

    #[test]
    fn invalid_patterns_remain_invalid() {
        for source in ["(", "[a", "[", "[]", "a\\", "[a-\\", "[z-a]", "*", r"\x{", r"\pé\", r"[\"] {
            assert!(compile::<Regex>(source, Dialect::Go).is_err(), "{source}: {}", translate(source));
        }
    }
}
