//! Encodings, line endings and documents.

use std::io;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

use super::Unusable;

/// Returns the text of a file, as [`normalize`] does. Use it as `fs::read(path).and_then(decode)`.
///
/// # Errors
/// The file is neither UTF-16 nor, apart from its comments, UTF-8. The message has the line.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let invalid_at = |line: usize, encoding: &str| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("line {line}: invalid {encoding}: save the file as UTF-8"),
        )
    };
    let invalid =
        |valid: &str, encoding: &str| invalid_at(normalize(valid).matches('\n').count() + 1, encoding);
    // Without a byte order mark, the first character shows the order: it is ASCII in all our formats.
    let unit: fn([u8; 2]) -> u16 = match bytes[..] {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, ..] => return Err(invalid("", "UTF-16")),
        [0xff, 0xfe, ..] | [1..0x80, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..0x80, ..] => u16::from_be_bytes,
        _ => {
            let mut text = String::new();
            for line in bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
                let line = decode_line(line).ok_or_else(|| invalid(&text, "UTF-8"))?;
                text.push_str(&line);
            }
            let has_replacements = text.as_bytes() != bytes;
            let text = normalize(&text);
            return match has_replacements.then(|| line_of_damaged_value(&text)).flatten() {
                Some(line) => Err(invalid_at(line, "UTF-8")),
                None => Ok(text),
            };
        }
    };
    let (units, rest) = bytes.as_chunks();
    let mut text = String::new();
    for character in char::decode_utf16(units.iter().copied().map(unit)) {
        text.push(character.map_err(|_| invalid(&text, "UTF-16"))?);
    }
    if rest.is_empty() { Ok(normalize(&text)) } else { Err(invalid(&text, "UTF-16")) }
}

/// Decodes a line of UTF-8. In a comment in another encoding, U+FFFD replaces all bytes that are not ASCII.
fn decode_line(line: &[u8]) -> Option<String> {
    let valid = line.utf8_chunks().next()?.valid();
    if valid.len() == line.len() {
        return Some(valid.to_owned());
    }
    let mut before_signs = valid.match_indices('#').map(|(at, _)| &valid[..at]);
    let code = before_signs.find(|code| code.is_empty() || code.ends_with([' ', '\t', '\u{feff}']))?;
    let letter = |byte: &u8| if byte.is_ascii() { char::from(*byte) } else { char::REPLACEMENT_CHARACTER };
    Some(code.chars().chain(line[code.len()..].iter().map(letter)).collect())
}

/// Finds a quoted or block value of YAML or JSON in which [`decode_line`] has taken a `#` for the start of a comment.
fn line_of_damaged_value(text: &str) -> Option<usize> {
    documents(text).into_iter().find_map(|(first_line, document)| {
        let strict = super::to_strict_yaml(document);
        let mut events = Parser::new_from_str(strict.as_deref().unwrap_or(document)).map_while(Result::ok);
        let (_, span) = events.find(|(event, _)| {
            matches!(event, Event::Scalar(value, style, ..) if *style != ScalarStyle::Plain && value.contains(char::REPLACEMENT_CHARACTER))
        })?;
        Some(first_line + span.start.line() - 1)
    })
}

/// Returns the error for the first no-break space outside of a comment. Text from web pages has such spaces, and parsers
/// fail at a later line. `first_line`: the number of the text's first line.
pub fn no_break_space(text: &str, first_line: usize) -> Option<Unusable> {
    let index =
        text.lines().position(|line| line.split('#').next().is_some_and(|code| code.contains('\u{a0}')))?;
    Some(Unusable::at(
        first_line + index,
        "it has a no-break space (U+00A0): replace that with a plain space",
    ))
}

/// Ends all lines with LF, and removes byte order marks at their beginnings: joined files have several.
pub fn normalize(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n");
    text.trim_start_matches('\u{feff}').to_owned()
}

/// Returns whether a file name ends with `.yaml`, `.yml` or `.json`, in upper or lower case.
pub fn has_manifest_ending(name: &str) -> bool {
    let is_known =
        |ending: &str| ["yaml", "yml", "json"].iter().any(|known| ending.eq_ignore_ascii_case(known));
    name.rsplit_once('.').is_some_and(|(_, ending)| is_known(ending))
}

/// Splits manifests as kubectl does: between JSON objects, or at lines that begin with `---`. Returns the documents that have
/// more than comments, with the numbers of their first lines.
pub fn documents(text: &str) -> Vec<(usize, &str)> {
    let starts = json_starts(text).unwrap_or_else(|| yaml_starts(text));
    let ends = starts.iter().skip(1).copied().chain([text.len()]);
    let is_blank = |line: &str| {
        matches!(line.trim_start_matches("---").trim_start().chars().next(), None | Some('#'))
            || line.trim_end() == "..."
    };
    let mut line = 1;
    let all = starts.iter().zip(ends).map(|(start, end)| {
        let document = &text[*start..end];
        let next = line + document.matches('\n').count();
        (std::mem::replace(&mut line, next), document)
    });
    all.filter(|(_, document)| !document.lines().all(is_blank)).collect()
}

/// Returns the offsets of the objects, if the text is a sequence of them.
fn json_starts(text: &str) -> Option<Vec<usize>> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<serde::de::IgnoredAny>();
    let mut starts = vec![0];
    loop {
        let rest = text[values.byte_offset()..].trim_start();
        if rest.is_empty() {
            return Some(starts);
        }
        starts.push(text.len() - rest.len());
        values.next()?.ok().filter(|_| rest.starts_with('{'))?;
    }
}

fn yaml_starts(text: &str) -> Vec<usize> {
    let mut starts = vec![0];
    let mut offset = 0;
    for line in text.split_inclusive('\n') {
        if line
            .strip_prefix("---")
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(char::is_whitespace))
        {
            starts.push(offset);
        }
        offset += line.len();
    }
    starts
}
