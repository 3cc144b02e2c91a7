//! Pairs of `!` or `-` before a value cancel out. They are removed, because the parser treats a pair as one sign and
//! parses the operand twice: exponential time when nested.

use super::nesting::after_string;

/// Replaces such pairs with spaces, so that columns in error messages remain correct.
pub(super) fn without_pairs(source: &str) -> String {
    let mut out = Vec::with_capacity(source.len());
    // A `-` after a value is a binary operator.
    let mut follows_value = false;
    // A sign without a partner so far, and its position.
    let mut single: Option<(char, usize)> = None;
    let mut rest = source;
    while let Some(letter) = rest.chars().next() {
        let mut after = &rest[letter.len_utf8()..];
        let is_sign = letter == '!' && !after.starts_with('=') || letter == '-' && !follows_value;
        match letter {
            '\'' | '"' => {
                let raw = source[..source.len() - rest.len()].ends_with(['r', 'R']);
                after = after_string(rest, raw).unwrap_or_default();
                (single, follows_value) = (None, true);
            }
            '/' if after.starts_with('/') => after = after.find('\n').map_or("", |end| &after[end..]),
            _ if letter.is_whitespace() => {}
            _ if is_sign => {
                follows_value = false;
                single = match single {
                    Some((sign, at)) if sign == letter => {
                        out[at] = b' ';
                        out.push(b' ');
                        rest = after;
                        single = None;
                        continue;
                    }
                    _ => Some((letter, out.len())),
                };
            }
            _ => {
                single = None;
                follows_value = letter.is_alphanumeric() || matches!(letter, '_' | ')' | ']' | '}');
            }
        }
        out.extend_from_slice(&rest.as_bytes()[..rest.len() - after.len()]);
        rest = after;
    }
    String::from_utf8(out).unwrap_or_else(|_| source.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_of_signs_are_removed() {
        let table = [
            ("!!a", "  a"),
            ("!a", "!a"),
            ("!!!a", "  !a"),
            ("! !(!!b)", "   (  b)"),
            ("a != !!b", "a !=   b"),
            ("--1 - --2", "  1 -   2"),
            ("a--b", "a--b"),
            ("a - -b", "a - -b"),
            ("'!!' + r\"--\\\" // !!\n", "'!!' + r\"--\\\" // !!\n"),
            ("size('é')--1", "size('é')--1"),
        ];
        for (source, expected) in table {
            assert_eq!(without_pairs(source), expected, "{source}");
        }
    }
}
