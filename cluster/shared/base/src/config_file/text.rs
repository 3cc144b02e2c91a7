//! Encodings, line endings and documents.

use super::Unusable;

/// Returns the text of a file, with the line endings of [`normalize`]. It is UTF-8, unless a byte order mark says UTF-16.
/// As in kubectl, U+FFFD replaces invalid bytes.
pub fn to_text(bytes: impl AsRef<[u8]>) -> String {
    let (text, ..) = encoding_rs::UTF_8.decode(bytes.as_ref());
    normalize(&text)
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
