//! Types that are a message in protobuf and a string or number in JSON.

use jiff::Timestamp;
use serde::Serialize;
use serde::de::IgnoredAny;

use super::wire::{Fields, Malformed, Wire, put_bytes, put_tag, put_varint};
use super::wire::{LENGTH, VARINT};
use crate::json::Value;

/// Go's zero time (0001-01-01T00:00:00Z) in seconds since 1970. It is encoded as an empty message.
const ZERO_TIME: i64 = -62_135_596_800;

pub(super) fn text_of(bytes: &[u8]) -> Result<&str, Malformed> {
    std::str::from_utf8(bytes).map_err(|_| Malformed("string is not UTF-8"))
}

/// Appends the JSON of a string, number or boolean.
pub(super) fn put_json(out: &mut Vec<u8>, scalar: impl Serialize) {
    serde_json::to_writer(out, &scalar).expect("serializing a scalar to a Vec cannot fail");
}

/// Decodes seconds and nanoseconds. An empty message is the zero time, which is null in JSON.
pub(super) fn read_time(bytes: &[u8], micro: bool) -> Result<Value, Malformed> {
    let mut seconds = 0;
    let mut nanos = 0;
    for field in Fields(bytes) {
        match field? {
            (1, wire) => seconds = wire.varint()? as i64,
            (2, wire) => nanos = wire.varint()? as i32,
            _ => {}
        }
    }
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    let nanos = if micro { nanos } else { 0 };
    let at = Timestamp::new(seconds, nanos).map_err(|_| Malformed("time out of range"))?;
    let format = if micro { "%Y-%m-%dT%H:%M:%S.%6fZ" } else { "%Y-%m-%dT%H:%M:%SZ" };
    Ok(at.strftime(format).to_string().into())
}

/// Encodes a time. Kubernetes keeps whole seconds (Time) or microseconds (MicroTime).
pub(super) fn write_time(out: &mut Vec<u8>, text: &str, micro: bool) -> Result<(), jiff::Error> {
    let at: Timestamp = text.parse()?;
    let mut seconds = at.as_second();
    let mut nanos = at.subsec_nanosecond();
    if nanos < 0 {
        (seconds, nanos) = (seconds - 1, nanos + 1_000_000_000);
    }
    nanos = if micro { nanos / 1000 * 1000 } else { 0 };
    if (seconds, nanos) != (ZERO_TIME, 0) {
        put_tag(out, 1, VARINT);
        put_varint(out, seconds as u64);
        put_tag(out, 2, VARINT);
        put_varint(out, nanos as u64);
    }
    Ok(())
}

/// Decodes a quantity: its text is field 1.
pub(super) fn read_quantity(bytes: &[u8]) -> Result<&str, Malformed> {
    for field in Fields(bytes) {
        if let (1, Wire::Bytes(text)) = field? {
            return text_of(text);
        }
    }
    Ok("0")
}

pub(super) fn write_quantity(out: &mut Vec<u8>, text: &str) {
    put_bytes(out, 1, text.as_bytes());
}

/// Decodes an IntOrString. Field 1: type (0 number, 1 string), 2: number, 3: string.
pub(super) fn read_int_or_string(bytes: &[u8]) -> Result<Value, Malformed> {
    let mut is_text = false;
    let mut number = 0;
    let mut text = "";
    for field in Fields(bytes) {
        match field? {
            (1, wire) => is_text = wire.varint()? == 1,
            (2, wire) => number = wire.varint()? as i64,
            (3, wire) => text = text_of(wire.bytes()?)?,
            _ => {}
        }
    }
    Ok(if is_text { text.into() } else { number.into() })
}

/// Encodes an IntOrString. All three fields are always written.
pub(super) fn write_int_or_string(out: &mut Vec<u8>, number: i64, text: Option<&str>) {
    put_tag(out, 1, VARINT);
    put_varint(out, u64::from(text.is_some()));
    put_tag(out, 2, VARINT);
    put_varint(out, number as u64);
    put_tag(out, 3, LENGTH);
    put_varint(out, text.map_or(0, str::len) as u64);
    out.extend_from_slice(text.unwrap_or_default().as_bytes());
}

/// Decodes raw JSON: it is field 1. Checks that it is exactly one value, as it becomes part of other JSON.
pub(super) fn read_raw(bytes: &[u8]) -> Result<&str, Malformed> {
    for field in Fields(bytes) {
        if let (1, Wire::Bytes(json)) = field? {
            let json = text_of(json)?;
            serde_json::from_str::<IgnoredAny>(json).map_err(|_| Malformed("raw content is not JSON"))?;
            return Ok(json.trim_ascii());
        }
    }
    Ok("null")
}
