//! Forms that the parser of kubectl accepts, and YAML 1.2 does not: a comment directly after a quotation mark or a bracket,
//! any indentation inside of these, and the line endings of YAML 1.1.

use serde_saphyr::granit_parser::{ErrorKind, Parser, ScanError};

/// Each repair parses the text again. This limits the sum of the lengths.
const MAX_PARSED_BYTES: usize = 4 << 20;
/// Spaces that are added to a line at a time.
const INDENT: &str = "                ";

/// Rewrites a text that a parser has refused. Returns none if it has other errors than those forms.
pub fn to_strict_yaml(text: &str) -> Option<String> {
    let mut text = text.replace(['\u{85}', '\u{2028}', '\u{2029}'], "\n");
    let mut parsed_bytes = 0;
    while let Some(error) = first_error(&text) {
        parsed_bytes += text.len();
        let (at, _) = text.char_indices().nth(error.marker().index())?;
        let line = text[..at].rfind('\n').map_or(0, |end| end + 1);
        match error.kind() {
            _ if parsed_bytes > MAX_PARSED_BYTES => return None,
            ErrorKind::CommentNotSeparated if text[at..].starts_with('#') => text.insert(at, ' '),
            // The lines before are incomplete only inside of quotation marks or brackets, where indentation has no meaning.
            ErrorKind::InvalidQuotedScalarIndent
            | ErrorKind::TabInBlockIndentation
            | ErrorKind::TabInIndentation
                if first_error(&text[..line]).is_some() =>
            {
                text.insert_str(line, INDENT)
            }
            _ => return None,
        }
    }
    Some(text)
}

fn first_error(text: &str) -> Option<ScanError> {
    Parser::new_from_str(text).find_map(Result::err)
}
