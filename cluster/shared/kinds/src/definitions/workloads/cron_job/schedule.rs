//! Schedules of CronJobs, in the format that Kubernetes accepts.

use api::formats::duration;
use std::time::Duration;

/// Parsed `spec.schedule` of a CronJob.
#[derive(Debug, PartialEq)]
pub struct CronSchedule {
    /// Time zone of a `TZ=` or `CRON_TZ=` prefix.
    pub time_zone: Option<String>,
    pub times: CronTimes,
}

/// Times at which a CronJob runs.
#[derive(Debug, PartialEq)]
pub enum CronTimes {
    /// Five cron fields, each `*` or a list of numbers: the common subset of all cron parsers.
    Fields(String),
    /// Interval since the last run.
    Every(Duration),
}

/// Macros and the fields that they stand for.
const MACROS: [(&str, &str); 7] = [
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
    ("@monthly", "0 0 1 * *"),
    ("@weekly", "0 0 * * 0"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@hourly", "0 * * * *"),
];

/// Limits and names of the five fields: minute, hour, day of month, month, day of week.
const FIELDS: [(u32, u32, &[&str]); 5] = [
    (0, 59, &[]),
    (0, 23, &[]),
    (1, 31, &[]),
    (1, 12, &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]),
    (0, 7, &["sun", "mon", "tue", "wed", "thu", "fri", "sat"]),
];

impl CronSchedule {
    /// Parses five fields, a macro such as `@daily`, or `@every DURATION`. Errors have Kubernetes' wording.
    pub fn parse(text: &str) -> Result<Self, String> {
        let prefixed = text.strip_prefix("TZ=").or_else(|| text.strip_prefix("CRON_TZ="));
        let (time_zone, text) = match prefixed {
            Some(rest) => rest.split_once(' ').map_or((Some(rest), ""), |(zone, text)| (Some(zone), text)),
            None => (None, text),
        };
        Ok(Self { time_zone: time_zone.map(str::to_owned), times: parse_times(text.trim())? })
    }
}

fn parse_times(text: &str) -> Result<CronTimes, String> {
    if let Some((_, fields)) = MACROS.iter().find(|(name, _)| *name == text) {
        return Ok(CronTimes::Fields((*fields).to_owned()));
    }
    if let Some(interval) = text.strip_prefix("@every ") {
        let interval = duration::parse_signed(interval)
            .ok_or_else(|| format!("failed to parse duration {text}: time: invalid duration {interval:?}"))?;
        // Whole seconds, at least one.
        let seconds = u64::try_from(interval.as_secs()).unwrap_or(0).max(1);
        return Ok(CronTimes::Every(Duration::from_secs(seconds)));
    }
    if text.starts_with('@') {
        return Err(format!("unrecognized descriptor: {text}"));
    }
    let parts: Vec<&str> = text.split_whitespace().collect();
    if parts.len() != FIELDS.len() {
        let found = format!("{}: [{}]", parts.len(), parts.join(" "));
        return Err(format!("expected exactly {} fields, found {found}", FIELDS.len()));
    }
    let fields = parts.iter().zip(FIELDS).map(|(part, (low, high, names))| field(part, low, high, names));
    Ok(CronTimes::Fields(fields.collect::<Result<Vec<String>, String>>()?.join(" ")))
}

/// Parses a field, a list of ranges, into `*` or a list of numbers.
fn field(text: &str, low: u32, high: u32, names: &[&str]) -> Result<String, String> {
    let ranges = text.split(',').map(|item| range(item, low, high, names));
    let ranges: Vec<Option<Vec<u32>>> = ranges.collect::<Result<_, String>>()?;
    if ranges.iter().any(Option::is_none) {
        return Ok("*".to_owned());
    }
    let numbers: Vec<String> = ranges.iter().flatten().flatten().map(u32::to_string).collect();
    Ok(numbers.join(","))
}

/// Parses an item of a field, such as `5`, `mon`, `1-5`, `*/2`, `5/10` or `1-30/5`; `None` stands for all numbers.
fn range(item: &str, low: u32, high: u32, names: &[&str]) -> Result<Option<Vec<u32>>, String> {
    let mut parts = item.split('/');
    let range = parts.next().unwrap_or("");
    let step = parts.next();
    if parts.next().is_some() {
        return Err(format!("too many slashes: {item}"));
    }
    let step = step.map(number).transpose()?;
    let ends: Vec<&str> = range.split('-').collect();
    let (start, end) = match ends[..] {
        ["*" | "?", ..] if step.is_none_or(|step| step == 1) => return Ok(None),
        ["*" | "?", ..] => (low, high),
        // A step without an end goes on to the highest number; 7 is a second number of Sunday.
        [start] if step.is_some() => (number_or_name(start, low, names)?, if high == 7 { 6 } else { high }),
        [start] => (number_or_name(start, low, names)?, number_or_name(start, low, names)?),
        [start, end] => (number_or_name(start, low, names)?, number_or_name(end, low, names)?),
        _ => return Err(format!("too many hyphens: {item}")),
    };
    match step.unwrap_or(1) {
        _ if start < low => Err(format!("beginning of range ({start}) below minimum ({low}): {item}")),
        _ if end > high => Err(format!("end of range ({end}) above maximum ({high}): {item}")),
        _ if start > end => Err(format!("beginning of range ({start}) beyond end of range ({end}): {item}")),
        0 => Err(format!("step of range should be a positive number: {item}")),
        step => Ok(Some((start..=end).step_by(step as usize).collect())),
    }
}

fn number_or_name(text: &str, low: u32, names: &[&str]) -> Result<u32, String> {
    let named = (low..).zip(names).find(|(_, name)| text.eq_ignore_ascii_case(name));
    named.map_or_else(|| number(text), |(number, _)| Ok(number))
}

fn number(text: &str) -> Result<u32, String> {
    match text.parse::<i64>() {
        Ok(number) if number < 0 => Err(format!("negative number ({number}) not allowed: {text}")),
        Ok(number) => Ok(u32::try_from(number).unwrap_or(u32::MAX)),
        Err(_) => {
            Err(format!("failed to parse int from {text}: strconv.Atoi: parsing {text:?}: invalid syntax"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_schedules() {
        for (text, fields) in [
            ("* * * * *", "* * * * *"),
            ("*/20 0-6/3,12 1 jan-mar MON", "0,20,40 0,3,6,12 1 1,2,3 1"),
            ("0/15 20/2 ? */1 ?", "0,15,30,45 20,22 * * *"),
            ("5/40,7 * * * 7", "5,45,7 * * * 7"),
            ("0 2 * * 1/2", "0 2 * * 1,3,5"),
            ("@hourly", "0 * * * *"),
            ("@midnight", "0 0 * * *"),
        ] {
            let times = CronTimes::Fields(fields.to_owned());
            assert_eq!(CronSchedule::parse(text), Ok(CronSchedule { time_zone: None, times }), "{text}");
        }
        for (text, seconds) in [("@every 1h30m", 5400), ("@every 90.9s", 90), ("@every 10ms", 1)] {
            let times = CronTimes::Every(Duration::from_secs(seconds));
            assert_eq!(CronSchedule::parse(text).unwrap().times, times, "{text}");
        }
        let zoned = CronSchedule::parse("CRON_TZ=Europe/Berlin 0 2 * * *").unwrap();
        let times = CronTimes::Fields("0 2 * * *".to_owned());
        assert_eq!(zoned, CronSchedule { time_zone: Some("Europe/Berlin".to_owned()), times });
    }

    #[test]
    fn errors() {
        for (text, error) in [
            ("", "expected exactly 5 fields, found 0: []"),
            ("* * * *", "expected exactly 5 fields, found 4: [* * * *]"),
            ("60 * * * *", "end of range (60) above maximum (59): 60"),
            ("* * 0 * *", "beginning of range (0) below minimum (1): 0"),
            ("9-5 * * * *", "beginning of range (9) beyond end of range (5): 9-5"),
            ("*/0 * * * *", "step of range should be a positive number: */0"),
            ("1/2/3 * * * *", "too many slashes: 1/2/3"),
            ("1-2-3 * * * *", "too many hyphens: 1-2-3"),
            ("a * * * *", "failed to parse int from a: strconv.Atoi: parsing \"a\": invalid syntax"),
            ("@never", "unrecognized descriptor: @never"),
            ("@every day", "failed to parse duration @every day: time: invalid duration \"day\""),
        ] {
            assert_eq!(CronSchedule::parse(text), Err(error.to_owned()), "{text}");
        }
    }
}
