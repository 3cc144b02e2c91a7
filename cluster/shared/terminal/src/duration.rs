//! Durations as users write and read them: Go's format, and days.

use std::time::Duration;

use api::formats::settings::InvalidValue;
pub use api::formats::settings::duration as parse;

/// Parses a number of seconds, or a duration, which is rounded up to seconds.
pub fn parse_seconds(text: &str) -> Result<u64, InvalidValue> {
    text.parse().or_else(|_| parse(text).map(|time| time.as_secs() + u64::from(time.subsec_nanos() > 0)))
}

/// Formats a duration with its two largest units.
pub fn format(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let units = [("d", 86_400), ("h", 3600), ("m", 60), ("s", 1)];
    let first = units.iter().position(|(_, length)| seconds >= *length).unwrap_or(3);
    let mut rest = seconds;
    let mut out = String::new();
    for (unit, length) in units.iter().skip(first).take(2) {
        if rest / length > 0 || out.is_empty() {
            out += &format!("{}{unit}", rest / length);
        }
        rest %= length;
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_and_formatted() {
        for (text, seconds, formatted) in
            [("90s", 90, "1m30s"), ("2m0s", 120, "2m"), ("24h", 86_400, "1d"), ("7d", 604_800, "7d")]
        {
            let parsed = parse(text).unwrap();
            assert_eq!((parsed.as_secs(), format(parsed).as_str()), (seconds, formatted));
        }
        assert_eq!(format(Duration::ZERO), "0s");
    }
}
