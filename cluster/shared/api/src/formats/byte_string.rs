//! Values of Go type `[]byte`: base64 or an array of numbers in JSON, decoded as Go does and encoded as canonical base64.

use base::go_json::Assignments;
use base64::Engine;
use base64::alphabet;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};
use serde::de::Error;
use serde::{Deserialize, Deserializer};

use crate::json::Value;

/// Go ignores unused bits of the last character.
const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// Invalid base64, with the message of Go's decoder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("illegal base64 data at input byte {0}")]
pub struct IllegalBase64(pub usize);

/// Decodes padded base64. Line breaks are ignored at any position.
pub fn decode(text: &str) -> Result<Vec<u8>, IllegalBase64> {
    let is_break = |byte: &u8| matches!(byte, b'\n' | b'\r');
    if !text.bytes().any(|byte| is_break(&byte)) {
        return LENIENT.decode(text).map_err(|error| IllegalBase64(offset(&error, text.len())));
    }
    let joined: Vec<u8> = text.bytes().filter(|byte| !is_break(byte)).collect();
    LENIENT.decode(&joined).map_err(|error| {
        let nth = offset(&error, joined.len());
        let mut places = text.bytes().enumerate().filter(|(_, byte)| !is_break(byte));
        IllegalBase64(places.nth(nth).map_or(text.len(), |(place, _)| place))
    })
}

/// Byte offset that Go's decoder reports for the error.
fn offset(error: &base64::DecodeError, length: usize) -> usize {
    match error {
        base64::DecodeError::InvalidByte(at, _) => *at,
        _ => length / 4 * 4,
    }
}

/// Returns the canonical encoding of the same bytes, or `None` if the text is canonical already or invalid.
pub fn rewritten(text: &str) -> Option<String> {
    match STANDARD.decode(text) {
        Ok(_) => None,
        Err(_) => decode(text).ok().map(|bytes| STANDARD.encode(bytes)),
    }
}

/// Decodes an array of numbers, as serde writes bytes. `null` is zero. The error is the first item that is no byte.
pub fn from_array(items: &[Value]) -> Result<Vec<u8>, &Value> {
    let byte = |item: &Value| if item.is_null() { Some(0) } else { u8::try_from(item.as_u64()?).ok() };
    items.iter().map(|item| byte(item).ok_or(item)).collect()
}

/// Returns the canonical encoding of a value in another form, or `None` if it is canonical already or invalid.
pub fn canonical(value: &Value) -> Option<String> {
    match value {
        Value::Array(items) => from_array(items).ok().map(|bytes| STANDARD.encode(bytes)),
        other => rewritten(other.as_str()?),
    }
}

/// A field of bytes, for [`base::go_json`].
#[derive(Debug, Default)]
pub struct ByteString(pub Vec<u8>);

impl<'de> Deserialize<'de> for ByteString {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let no_bytes =
            || D::Error::custom("json: bytes must be base64, or an array of numbers from 0 to 255");
        let assign = |earlier: Self, value| match value {
            Value::Null => Ok(Self::default()),
            Value::String(text) => decode(&text).map(Self).map_err(D::Error::custom),
            Value::Array(mut items) => {
                let kept = items.iter_mut().zip(earlier.0).filter(|(item, _)| item.is_null());
                kept.for_each(|(item, byte)| *item = byte.into());
                from_array(&items).map(Self).map_err(|_| no_bytes())
            }
            _ => Err(no_bytes()),
        };
        Assignments::deserialize(deserializer)?.0.into_iter().try_fold(Self::default(), assign)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_is_decoded_as_in_go() {
        type Decoded = Result<&'static [u8], usize>;
        let table: [(&str, Decoded, Option<&str>); 12] = [
            ("", Ok(b""), None),
            ("YWJj", Ok(b"abc"), None),
            ("YWJj\n", Ok(b"abc"), Some("YWJj")),
            ("\r\nYW\nJjZA=\n=", Ok(b"abcd"), Some("YWJjZA==")),
            ("\n", Ok(b""), Some("")),
            // The unused bits of the last character are not zero.
            ("YR==", Ok(b"a"), Some("YQ==")),
            ("%", Err(0), None),
            ("YW Jj", Err(2), None),
            ("YW\n\n Jj", Err(4), None),
            ("YWJjYQ", Err(4), None),
            ("YWJj\nYQ", Err(5), None),
            ("YWJj-_==", Err(4), None),
        ];
        for (text, bytes, canonical) in table {
            assert_eq!(decode(text).map_err(|IllegalBase64(at)| at), bytes.map(<[u8]>::to_vec), "{text:?}");
            assert_eq!(rewritten(text).as_deref(), canonical, "{text:?}");
        }
    }
}
