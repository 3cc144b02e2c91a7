//! The parsers of Trireme's own settings, one for each type. Flags, configuration files and annotations use them.
//!
//! Invariant: a value is understood or refused. None stands in for another.

use std::time::Duration;

use super::quantity::Quantity;

/// Text that is no value of its type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {kind} {text:.64?}: {reason}")]
pub struct InvalidValue {
    kind: &'static str,
    text: String,
    /// Begins with "must", and does not repeat the text.
    pub reason: String,
}

fn invalid(kind: &'static str, text: &str, reason: impl Into<String>) -> InvalidValue {
    InvalidValue { kind, text: text.to_owned(), reason: reason.into() }
}

/// Parses `true` or `false`, in the spellings of [`base::switch`].
pub fn switch(text: &str) -> Result<bool, InvalidValue> {
    base::switch::parse(text).ok_or_else(|| invalid("switch", text, "must be true or false"))
}

/// Parses a duration in Go's format, with the further unit `d`. The result is at most [`super::duration::LONGEST`].
pub fn duration(text: &str) -> Result<Duration, InvalidValue> {
    let unit = |name: &str| if name == "d" { Some(86_400_000_000_000) } else { super::duration::unit(name) };
    let nanoseconds = super::duration::nanoseconds(text.trim(), unit).and_then(|sum| sum.try_into().ok());
    let parsed = nanoseconds.map(|sum| Duration::from_nanos(sum).min(super::duration::LONGEST));
    parsed.ok_or_else(|| {
        invalid("duration", text, "must be like 90s, 15m, 1h30m, 24h or 7d, and below 292 years")
    })
}

/// Parses a number of bytes in the format of Kubernetes' quantities.
pub fn size(text: &str) -> Result<u64, InvalidValue> {
    let amount = Quantity::parse(text.trim()).ok().filter(|amount| !amount.is_negative());
    let amount =
        amount.ok_or_else(|| invalid("size", text, "must be like 512Mi, 2Gi or a number of bytes"))?;
    let has_multiple = text.trim().ends_with(['i', 'k', 'M', 'G', 'T', 'P', 'E']);
    // To Docker, `m` means MiB. In a quantity it means a thousandth.
    if text.trim().ends_with(['m', 'u', 'n']) || !(amount.is_whole() || has_multiple) {
        return Err(invalid("size", text, "must be whole bytes: write 512Mi, not 512m"));
    }
    Ok(amount.value().unsigned_abs())
}

/// Refuses a size from 1 to `least_kib` KiB, whose unit was probably forgotten.
pub fn plausible_size(bytes: u64, least_kib: u64) -> Result<u64, InvalidValue> {
    if (1..least_kib << 10).contains(&bytes) {
        let reason =
            format!("must be at least {least_kib}Ki: a number without a unit such as Mi means bytes");
        return Err(invalid("size", &bytes.to_string(), reason));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switches_ignore_case_and_have_no_default() {
        for (texts, expected) in [
            ("true|True|TRUE|yes|Y|on|1| true\n", Some(true)),
            ("false|False|fAlSe|no|N|OFF|0", Some(false)),
            ("|ture|flase|enabled|2|\"true\"|true false", None),
        ] {
            for text in texts.split('|') {
                assert_eq!(switch(text).ok(), expected, "{text:?}");
            }
        }
    }

    #[test]
    fn durations_have_a_unit() {
        let century = 100 * 365 * 86_400;
        for (text, seconds) in [
            ("0", 0),
            ("90s", 90),
            ("7d", 604_800),
            ("1d12h", 129_600),
            ("1.5d", 129_600),
            ("99999d", century),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "5", "h", "5w", "1M", "1y", "7 days", "-1h", "P7D", "99999999999999999999d"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_are_whole_bytes() {
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4096),
            ("512Mi", 512 << 20),
            ("1.5Gi", 3 << 29),
            ("0.1Ki", 103),
            ("2M", 2_000_000),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in
            ["", "512m", "512000m", "10u", "0.5", "1.5", "1g", "512MB", "512MiB", "1 Gi", "-1Mi", "10%"]
        {
            assert!(size(text).is_err(), "{text}");
        }
        assert_eq!(
            [0, 1, 4095, 4096].map(|bytes| plausible_size(bytes, 4).is_ok()),
            [true, false, false, true]
        );
    }
}
