//! Fields of a tar header, read as Go reads them. The crate `tar` accepts fewer forms.

use tar::Header;

/// Parses a number: octal digits between spaces or NULs, nothing at all, or GNU's signed base 256.
pub fn number(field: &[u8]) -> Option<i64> {
    let (&first, rest) = field.split_first()?;
    if first & 0x80 != 0 {
        let high = i64::from((first << 1) as i8 >> 1);
        return rest.iter().try_fold(high, |value, byte| Some(value.checked_mul(256)? + i64::from(*byte)));
    }
    let text = std::str::from_utf8(field).ok()?.trim_matches([' ', '\0']);
    let digits = text.split('\0').next().unwrap_or_default();
    if digits.is_empty() { Some(0) } else { i64::from_str_radix(digits, 8).ok() }
}

/// Returns whether the checksum is the sum of the bytes. Old writers add them as signed numbers.
pub fn has_valid_checksum(header: &Header) -> bool {
    let block = header.as_bytes();
    // The bytes of the field itself count as spaces.
    let bytes = || block[..148].iter().chain(b"        ").chain(&block[156..]);
    let sums = [bytes().map(|byte| i64::from(*byte)).sum(), bytes().map(|byte| i64::from(*byte as i8)).sum()];
    number(&block[148..156]).is_some_and(|stored| sums.contains(&stored))
}

/// Returns the name with its prefix.
pub fn path(header: &Header) -> Vec<u8> {
    let block = header.as_bytes();
    let text = |field: &[u8]| field.split(|byte| *byte == 0).next().unwrap_or_default().to_vec();
    let has_times = || number(&block[345..357]).is_some() && number(&block[357..369]).is_some();
    let prefix = match &block[257..263] {
        b"ustar\0" if block.ends_with(b"tar\0") => text(&block[345..476]),
        b"ustar\0" => text(&block[345..500]),
        // Go before 1.8 wrote a prefix where GNU's format has times.
        b"ustar " if !has_times() => text(&block[345..500]),
        _ => Vec::new(),
    };
    if prefix.is_empty() { text(&block[..100]) } else { [prefix, text(&block[..100])].join(&b'/') }
}

/// Returns the major and minor number of a device.
pub fn device(header: &Header) -> (u32, u32) {
    let field = |at: usize| number(&header.as_bytes()[at..at + 8]).unwrap_or(0) as u32;
    (field(329), field(337))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_many_forms() {
        for (field, expected) in [
            (&b"0000644\0"[..], Some(0o644)),
            (b"\0  644 \0", Some(0o644)),
            (b"\0\0\0\0\0\0\0\0", Some(0)),
            (b"\x80\0\0\0\0\0\x01\x02", Some(258)),
            (b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xfe", Some(-2)),
            (b"\x81\0\0\0\0\0\0\0\0\0\0\0", None),
            (b"0000009\0", None),
        ] {
            assert_eq!(number(field), expected, "{field:?}");
        }
    }
}
