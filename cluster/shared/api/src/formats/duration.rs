//! Durations: Go's text format (`1h30m`), and seconds in API objects.

use std::time::Duration;

use jiff::SignedDuration;

/// Upper limit, 100 years: practically infinite for a wait, and adding it to the current time does not overflow.
pub const LONGEST: Duration = Duration::from_secs(100 * 365 * 86_400);

/// Converts seconds from an API object: negative values become 0, values over [`LONGEST`] become that. Clients may
/// write any number; adding it to a timestamp must not panic.
#[must_use]
pub fn seconds(number: i64) -> Duration {
    Duration::from_secs(u64::try_from(number).unwrap_or(0)).min(LONGEST)
}

/// Parses `90s`, `1m30s`, `1.5h` or `0`: the format of Go's `ParseDuration` without negative values.
#[must_use]
pub fn parse(text: &str) -> Option<Duration> {
    parse_signed(text).and_then(|duration| duration.try_into().ok())
}

/// Like [`parse`], with negative values. The maximum is 292 years.
#[must_use]
pub fn parse_signed(text: &str) -> Option<SignedDuration> {
    nanoseconds(text, unit).map(SignedDuration::from_nanos)
}

pub(super) fn unit(name: &str) -> Option<i64> {
    Some(match name {
        "ns" => 1,
        // Both Unicode characters for micro.
        "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => return None,
    })
}

/// Parses an optional sign and a sequence of numbers with units, and returns the sum. `unit` returns the nanoseconds
/// of a unit.
pub(crate) fn nanoseconds(text: &str, unit: fn(&str) -> Option<i64>) -> Option<i64> {
    let (negative, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Some(0);
    }
    if rest.is_empty() {
        return None;
    }
    let mut total = 0_i128;
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|c: char| !is_of_number(c))?);
        let (name, next) = after.split_at(after.find(is_of_number).unwrap_or(after.len()));
        total += amount(number, unit(name)?)?;
        if total > i128::from(i64::MAX) {
            return None;
        }
        rest = next;
    }
    i64::try_from(if negative { -total } else { total }).ok()
}

fn is_of_number(c: char) -> bool {
    c.is_ascii_digit() || c == '.'
}

/// Returns `number` units in nanoseconds; fractions of a nanosecond are truncated.
fn amount(number: &str, unit: i64) -> Option<i128> {
    /// Maximum digits of a fraction: more would overflow, and are below a nanosecond in any case.
    const DIGITS: usize = 18;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() || fraction.contains('.') {
        return None;
    }
    let read = |digits: &str| if digits.is_empty() { Some(0) } else { digits.parse::<i64>().ok() };
    let fraction = &fraction[..fraction.len().min(DIGITS)];
    let below = i128::from(read(fraction)?) * i128::from(unit) / 10_i128.pow(fraction.len() as u32);
    Some(i128::from(read(whole)?) * i128::from(unit) + below)
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    #[test]
    fn durations_are_parsed_as_in_go() {
        let table = [
            ("0", 0),
            ("+5s", 5_000_000_000),
            ("1h30m", 5_400_000_000_000),
            ("1m0.5s", 60_500_000_000),
            ("1.5h", 5_400_000_000_000),
            (".5s", 500_000_000),
            ("1.s", 1_000_000_000),
            ("3ms2us1ns", 3_002_001),
            ("7\u{b5}s", 7_000),
            ("7\u{3bc}s", 7_000),
            ("0.3333333333333333333h", 1_199_999_999_999),
            ("9223372036854775807ns", i64::MAX),
        ];
        for (text, nanoseconds) in table {
            assert_eq!(parse(text).map(|d| d.as_nanos()), Some(nanoseconds as u128), "{text}");
            let negative = format!("-{}", text.trim_start_matches('+'));
            assert_eq!(
                parse_signed(&negative).map(|d| d.as_nanos()),
                Some(-i128::from(nanoseconds)),
                "{text}"
            );
            assert_eq!(parse(&negative).is_some(), nanoseconds == 0, "{negative}");
        }
        let long = "9223372036854775807h".repeat(50_000);
        for wrong in [
            "",
            "-",
            "5",
            "s",
            ".s",
            "1.2.3s",
            "1d",
            "1h 30m",
            " 1s",
            "1s ",
            "--1s",
            "2562048h",
            "9223372036854775808ns",
            &long,
        ] {
            assert_eq!(parse_signed(wrong), None, "{}", &wrong[..wrong.len().min(40)]);
        }
    }

    #[test]
    fn seconds_can_be_added_to_a_timestamp() {
        let table = [
            (i64::MIN, Duration::ZERO),
            (-1, Duration::ZERO),
            (0, Duration::ZERO),
            (90, Duration::from_secs(90)),
            (i64::from(i32::MAX), Duration::from_secs(2_147_483_647)),
            (i64::MAX, LONGEST),
        ];
        for (number, expected) in table {
            assert_eq!(seconds(number), expected, "{number}");
        }
        let signed = SignedDuration::try_from(LONGEST).unwrap();
        assert!(std::time::Instant::now().checked_add(LONGEST).is_some());
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        assert!(now.checked_add(signed).is_ok() && now.checked_sub(signed).is_ok());
    }
}
