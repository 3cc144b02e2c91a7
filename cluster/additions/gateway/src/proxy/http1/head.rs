//! The heads of messages: start lines and header fields.

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version, header};

/// Most header fields of a message. Header maps panic at 32,768.
pub const HEADERS: usize = 1024;
const TARGET_BYTES: usize = 64 << 10;
/// Room for the headers that the proxy adds.
const ADDED_HEADERS: usize = 12;
/// The spellings of names that the proxy sets, whatever the client has sent.
const OWN_SPELLINGS: [&[u8]; 3] = [b"X-Real-IP", b"X-Request-ID", b"Connection"];

/// The reason why a message is refused.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub enum Malformed {
    #[error("its first line is not valid")]
    StartLine,
    #[error("its HTTP version is not supported")]
    Version,
    #[error("its target is too long")]
    LongTarget,
    #[error("a header has a space or a control character in its name, or a null byte or carriage return")]
    Field,
    #[error("its headers are too many or too long")]
    LargeHead,
    #[error("its Content-Length is invalid, repeated, or contradicts its Transfer-Encoding")]
    Length,
    #[error("its Transfer-Encoding is not chunked")]
    Encoding,
    #[error("a chunk of its body is not valid")]
    Chunk,
}

impl Malformed {
    /// Returns the status for a request with this fault.
    pub fn status(self) -> StatusCode {
        match self {
            Self::Version => StatusCode::HTTP_VERSION_NOT_SUPPORTED,
            Self::LongTarget => StatusCode::URI_TOO_LONG,
            Self::LargeHead => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            Self::Encoding => StatusCode::NOT_IMPLEMENTED,
            _ => StatusCode::BAD_REQUEST,
        }
    }
}

/// The names of headers as their sender has spelled them, except those with a capital at the start of each word.
#[derive(Clone, Default)]
pub struct Spellings(Vec<Bytes>);

impl Spellings {
    pub fn add(&mut self, name: Bytes) {
        if let Err(index) = self.search(&name) {
            self.0.insert(index, name);
        }
    }

    fn find(&self, name: &[u8]) -> Option<&[u8]> {
        let own = OWN_SPELLINGS.into_iter().find(|spelled| spelled.eq_ignore_ascii_case(name));
        own.or_else(|| Some(&self.0[self.search(name).ok()?]))
    }

    /// The names are sorted by their length, and then without their case.
    fn search(&self, name: &[u8]) -> Result<usize, usize> {
        self.0.binary_search_by(|spelled| {
            let lower = || spelled.iter().map(u8::to_ascii_lowercase);
            spelled.len().cmp(&name.len()).then_with(|| lower().cmp(name.iter().map(u8::to_ascii_lowercase)))
        })
    }
}

/// Splits a head into its first line and its fields.
pub fn split(head: Bytes) -> (Bytes, Bytes) {
    let mut fields = head;
    let mut line = fields.split_to(memchr::memchr(b'\n', &fields).map_or(0, |end| end + 1));
    line.truncate(without_line_end(&line).len());
    (line, fields)
}

fn without_line_end(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}

pub fn is_valid_target(target: &[u8]) -> bool {
    target.iter().all(|byte| *byte > b' ' && *byte != 0x7f)
}

/// Returns the method, the target and the version.
pub fn request_line(line: &Bytes) -> Result<(Method, Bytes, Version), Malformed> {
    let mut words = line.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
    let (Some(method), Some(target), Some(version), None) =
        (words.next(), words.next(), words.next(), words.next())
    else {
        return Err(Malformed::StartLine);
    };
    if target.len() > TARGET_BYTES {
        return Err(Malformed::LongTarget);
    }
    if !is_valid_target(target) || line.starts_with(b" ") {
        return Err(Malformed::StartLine);
    }
    let method = Method::from_bytes(method).map_err(|_| Malformed::StartLine)?;
    Ok((method, line.slice_ref(target), self::version(version)?))
}

/// Returns the version, the status and the reason phrase, unless that is the usual one.
pub fn status_line(line: &Bytes) -> Result<(Version, StatusCode, Option<Bytes>), Malformed> {
    let (version, rest) = line.split_at(memchr::memchr(b' ', line).ok_or(Malformed::StartLine)?);
    let (code, rest) = rest.trim_ascii_start().split_at_checked(3).ok_or(Malformed::StartLine)?;
    let status = StatusCode::from_bytes(code).map_err(|_| Malformed::StartLine)?;
    // IIS sends subcodes such as 403.1.
    if !matches!(rest.first(), None | Some(b' ' | b'.')) || rest.iter().any(|byte| matches!(byte, 0 | b'\r'))
    {
        return Err(Malformed::StartLine);
    }
    let reason = rest.strip_prefix(b" ").unwrap_or(rest);
    let is_usual = status.canonical_reason().is_some_and(|usual| usual.as_bytes() == reason);
    Ok((self::version(version)?, status, (!is_usual).then(|| line.slice_ref(reason))))
}

fn version(text: &[u8]) -> Result<Version, Malformed> {
    match text.strip_prefix(b"HTTP/") {
        Some(b"1.0") => Ok(Version::HTTP_10),
        Some([b'1', b'.', b'1'..=b'9']) => Ok(Version::HTTP_11),
        Some([b'2'..=b'9', b'.', b'0'..=b'9']) => Err(Malformed::Version),
        _ => Err(Malformed::StartLine),
    }
}

/// Parses lines of header fields. A field whose name has other visible characters than those of a token is dropped.
pub fn fields(lines: &Bytes) -> Result<(HeaderMap, Spellings), Malformed> {
    let count = memchr::memchr_iter(b'\n', lines).count();
    if count > HEADERS + 1 {
        return Err(Malformed::LargeHead);
    }
    let mut headers = HeaderMap::with_capacity(count + ADDED_HEADERS);
    let mut spellings = Spellings::default();
    let mut start = 0;
    for end in memchr::memchr_iter(b'\n', lines) {
        let line = without_line_end(&lines[start..end]);
        start = end + 1;
        let (name, rest) = line.split_at(line.iter().position(|byte| *byte == b':').unwrap_or(line.len()));
        let value = value(lines, rest.get(1..).unwrap_or_default())?;
        match HeaderName::from_bytes(name) {
            Ok(parsed) => _ = headers.append(parsed, value),
            Err(_) if is_valid_target(name) => continue,
            Err(_) => return Err(Malformed::Field),
        }
        if !is_capitalized(name) {
            spellings.add(lines.slice_ref(name));
        }
    }
    Ok((headers, spellings))
}

/// Control characters other than tabs become spaces.
fn value(lines: &Bytes, mut text: &[u8]) -> Result<HeaderValue, Malformed> {
    while let [b' ' | b'\t', rest @ ..] | [rest @ .., b' ' | b'\t'] = text {
        text = rest;
    }
    HeaderValue::from_maybe_shared(lines.slice_ref(text)).or_else(|_| {
        let is_replaced = |byte: u8| byte.is_ascii_control() && !matches!(byte, 0 | b'\r' | b'\t');
        let cleaned = Vec::from_iter(text.iter().map(|byte| if is_replaced(*byte) { b' ' } else { *byte }));
        HeaderValue::from_bytes(cleaned.trim_ascii()).map_err(|_| Malformed::Field)
    })
}

fn is_capitalized(name: &[u8]) -> bool {
    let mut is_first = true;
    name.iter().all(|byte| {
        let is_wrong = if is_first { byte.is_ascii_lowercase() } else { byte.is_ascii_uppercase() };
        is_first = *byte == b'-';
        !is_wrong
    })
}

pub fn write_field(output: &mut BytesMut, name: &HeaderName, value: &[u8], spellings: &Spellings) {
    let name = name.as_str().as_bytes();
    output.reserve(name.len() + value.len() + 4);
    let start = output.len();
    let spelled = spellings.find(name);
    output.put_slice(spelled.unwrap_or(name));
    if spelled.is_none() {
        let mut is_first = true;
        for byte in &mut output[start..] {
            if is_first {
                byte.make_ascii_uppercase();
            }
            is_first = *byte == b'-';
        }
    }
    output.put_slice(b": ");
    output.put_slice(value);
    output.put_slice(b"\r\n");
}

/// Writes all fields except those that delimit the body.
pub fn write_fields(output: &mut BytesMut, headers: &HeaderMap, spellings: &Spellings) {
    for (name, value) in headers {
        if name != header::CONTENT_LENGTH && name != header::TRANSFER_ENCODING {
            write_field(output, name, value.as_bytes(), spellings);
        }
    }
}

/// Returns the length that all `Content-Length` headers agree on.
pub fn content_length(headers: &HeaderMap) -> Result<Option<u64>, Malformed> {
    let mut length = None;
    for value in headers.get_all(header::CONTENT_LENGTH) {
        let digits = value.to_str().ok().filter(|text| !text.starts_with('+'));
        let parsed = digits.and_then(|digits| digits.parse::<u64>().ok()).ok_or(Malformed::Length)?;
        if length.replace(parsed).is_some_and(|earlier| earlier != parsed) {
            return Err(Malformed::Length);
        }
    }
    Ok(length)
}

/// Returns the items of a header that is a list.
pub fn tokens<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

/// Returns whether the sender of a message leaves its connection open.
pub fn keeps_connection(version: Version, headers: &HeaderMap) -> bool {
    let has = |wanted| tokens(headers, &header::CONNECTION).any(|token| token.eq_ignore_ascii_case(wanted));
    !has("close") && (version == Version::HTTP_11 || has("keep-alive"))
}
