//! Nesting of an expression's text, which limits the recursion of parser and interpreter.

/// Maximum [`nesting`] of an expression: more could overflow a thread's stack.
pub(super) const MAX_NESTING: usize = 1000;
/// Nesting levels that a bracket counts for.
const BRACKET: usize = 30;

/// Estimates the recursion depth of an expression's compiler and evaluation, up to [`MAX_NESTING`]. Both recurse into
/// brackets, through several functions each, and into chains of operators. For a malformed expression the result is
/// never lower than the depth that a parser reaches which continues after errors.
pub(super) fn nesting(source: &str) -> usize {
    let mut open = vec![(' ', 0)];
    let mut deepest = 0;
    let mut rest = source;
    while let Some(letter) = rest.chars().next() {
        let after = &rest[letter.len_utf8()..];
        let raw = source[..source.len() - rest.len()].ends_with(['r', 'R']);
        rest = match letter {
            '\'' | '"' => after_string(rest, raw).unwrap_or(after),
            '/' if after.starts_with('/') => after.find('\n').map_or("", |end| &after[end..]),
            _ => after,
        };
        let closes = open.last().is_some_and(|(closing, _)| *closing == letter);
        match letter {
            ')' | ']' | '}' if closes => drop(open.pop()),
            letter if letter.is_alphanumeric() || letter.is_whitespace() || letter == '_' => continue,
            _ => {
                if let Some((_, depth)) = open.last_mut() {
                    *depth = if letter == ',' { BRACKET } else { *depth + 1 };
                }
            }
        }
        match letter {
            '(' => open.push((')', BRACKET)),
            '[' => open.push((']', BRACKET)),
            '{' => open.push(('}', BRACKET)),
            _ => {}
        }
        deepest = deepest.max(open.iter().map(|(_, depth)| depth).sum());
        if deepest > MAX_NESTING {
            break;
        }
    }
    deepest
}

/// Returns the text after the string literal at its start, or `None` if the literal is unterminated.
pub(super) fn after_string(text: &str, raw: bool) -> Option<&str> {
    let quote = &text[..1];
    let triple = quote.repeat(3);
    let (end, lines) = if text.starts_with(&triple) { (triple.as_str(), true) } else { (quote, false) };
    let mut rest = &text[end.len()..];
    loop {
        if let Some(after) = rest.strip_prefix(end) {
            return Some(after);
        }
        let mut letters = rest.chars();
        match letters.next()? {
            '\\' if !raw => drop(letters.next()),
            '\n' | '\r' if !lines => return None,
            _ => {}
        }
        rest = letters.as_str();
    }
}
