//! DER encoding (X.690) of the values in keys and certificate requests. Pure.

const BIT_STRING: u8 = 0x03;
pub const OCTET_STRING: u8 = 0x04;

/// Encodes tag, length and content.
pub fn value(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    match without_leading_zeros(&length) {
        [short] if *short < 0x80 => [&[tag, *short], content].concat(),
        long => [&[tag, 0x80 | long.len() as u8], long, content].concat(),
    }
}

pub fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    value(0x30, &parts.concat())
}

/// Encodes an unsigned big-endian number.
pub fn integer(number: &[u8]) -> Vec<u8> {
    let digits = without_leading_zeros(number);
    let sign: &[u8] = if digits[0] < 0x80 { &[] } else { &[0] };
    value(0x02, &[sign, digits].concat())
}

pub fn bit_string(bytes: &[u8]) -> Vec<u8> {
    value(BIT_STRING, &[&[0], bytes].concat())
}

/// Keeps the last byte of zero.
fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().position(|byte| *byte != 0).unwrap_or(number.len() - 1)..]
}
