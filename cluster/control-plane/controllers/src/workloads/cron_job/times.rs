//! Scheduled times of a CronJob.

use crate::common::objects::creation_time;
use api::annotations::{CRON_TIME_ZONE, LOCAL_TIME_ZONE};
use croner::Cron;
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use k8s_openapi::api::batch::v1::CronJob;
use kinds::{CronSchedule, CronTimes, time_zones};
use std::{str::FromStr, time::Duration};

/// Number of missed times above which a warning is due, and above which they are not examined individually.
pub(super) const MISSED_LIMIT: u64 = 100;

/// Scheduled times around the current time.
#[derive(Debug, Default, PartialEq)]
pub(super) struct ScheduledTimes {
    /// Latest missed time within the starting deadline.
    pub last: Option<Timestamp>,
    pub missed: u64,
    pub next: Option<Timestamp>,
}

/// Reason and message of the event that reports an unusable schedule.
pub(super) type ScheduleError = (&'static str, String);

/// Returns the time zone of `spec.timeZone`, or else the one that `default` names.
pub(super) fn time_zone(cron: &CronJob, default: &str) -> Result<TimeZone, ScheduleError> {
    let (source, name) = match cron.spec.time_zone.as_deref() {
        Some(name) => ("timeZone", name),
        None if default == LOCAL_TIME_ZONE => return Ok(time_zones::of_machine()),
        None => (CRON_TIME_ZONE, default),
    };
    time_zones::find(name)
        .ok_or_else(|| ("UnknownTimeZone", format!("invalid {source}: {name:?}: unknown time zone {name}")))
}

/// Returns the times of `cron` since its last run, or since its creation. A time zone in its schedule overrides `zone`.
pub(super) fn scheduled_times(
    cron: &CronJob,
    zone: &TimeZone,
    now: Timestamp,
) -> Result<ScheduledTimes, ScheduleError> {
    let text = &cron.spec.schedule;
    let unparseable =
        |error: String| ("UnparseableSchedule", format!("unparseable schedule: {text:?} : {error}"));
    let schedule = CronSchedule::parse(text).map_err(unparseable)?;
    let last_run = cron.status.as_ref().and_then(|status| status.last_schedule_time.as_ref()).map(|t| t.0);
    let last_run = last_run.unwrap_or_else(|| creation_time(&cron.metadata)).max(Timestamp::UNIX_EPOCH);
    let deadline = cron.spec.starting_deadline_seconds.map(|s| now - api::formats::duration::seconds(s));
    let times = match schedule.times {
        CronTimes::Every(interval) => times_of_interval(interval, last_run, deadline, now),
        CronTimes::Fields(fields) => {
            let zone = match schedule.time_zone {
                Some(name) => {
                    time_zones::find(&name).ok_or_else(|| unparseable(format!("unknown time zone {name}")))?
                }
                None => zone.clone(),
            };
            let fields = Cron::from_str(&fields).map_err(|error| unparseable(error.to_string()))?;
            times_of_fields(&fields, &zone, deadline.map_or(last_run, |at| at.max(last_run)), now)
        }
    };
    match times.next {
        Some(_) => Ok(times),
        // For example the 31st of February.
        None => Err(("InvalidSchedule", format!("invalid schedule: {text} : it never matches"))),
    }
}

fn times_of_interval(
    interval: Duration,
    last_run: Timestamp,
    deadline: Option<Timestamp>,
    now: Timestamp,
) -> ScheduledTimes {
    let passed = u64::try_from(now.duration_since(last_run).as_secs()).unwrap_or(0);
    let missed = passed / interval.as_secs();
    let after = |intervals: u64| {
        let seconds = i64::try_from(interval.as_secs().saturating_mul(intervals)).unwrap_or(i64::MAX);
        last_run.checked_add(SignedDuration::from_secs(seconds)).ok()
    };
    let last = after(missed).filter(|at| missed > 0 && deadline.is_none_or(|deadline| deadline < *at));
    // An interval beyond the calendar never ends.
    ScheduledTimes { last, missed, next: after(missed + 1).or(Some(Timestamp::MAX)) }
}

fn times_of_fields(fields: &Cron, zone: &TimeZone, from: Timestamp, now: Timestamp) -> ScheduledTimes {
    let after = |moment: Timestamp| {
        let found = fields.find_next_occurrence(&moment.to_zoned(zone.clone()), false);
        found.ok().map(|zoned| zoned.timestamp())
    };
    let mut times = ScheduledTimes { next: after(from), ..ScheduledTimes::default() };
    while let Some(passed) = times.next.filter(|next| *next <= now) {
        times.last = Some(passed);
        times.missed += 1;
        if times.missed > MISSED_LIMIT {
            // Only the latest matters: skip to it.
            let found = fields.find_previous_occurrence(&now.to_zoned(zone.clone()), true);
            times.last = found.ok().map(|zoned| zoned.timestamp());
            times.next = after(now);
            break;
        }
        times.next = after(passed);
    }
    times
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, at, object};
    use serde_json::{Value, json};

    fn cron(spec: Value, last_run: Option<i64>) -> CronJob {
        let last_run = last_run.map(|seconds| at(seconds).to_string());
        object(json!({ "metadata": { "creationTimestamp": START }, "spec": spec,
            "status": { "lastScheduleTime": last_run } }))
    }

    fn scheduled_times(cron: &CronJob, now: Timestamp) -> Result<ScheduledTimes, ScheduleError> {
        super::scheduled_times(cron, &time_zone(cron, "UTC")?, now)
    }

    #[test]
    fn last_and_next_time() {
        const DAY: i64 = 86_400;
        // Schedule, last run, current time; latest missed time, number of them, next time.
        for (schedule, last_run, now, last, missed, next) in [
            ("*/5 * * * *", None, 299, None, 0, 300),
            ("*/5 * * * *", None, 1000, Some(900), 3, 1200),
            ("*/5 * * * *", Some(900), 1000, None, 0, 1200),
            ("0/15 * * * *", None, 900, Some(900), 1, 1800),
            ("@midnight", None, DAY + 1, Some(DAY), 1, 2 * DAY),
            ("* * * * *", None, DAY + 1, Some(DAY), MISSED_LIMIT + 1, DAY + 60),
            ("TZ=Europe/Berlin 0 2 * * *", None, 1, None, 0, 3600),
            // An interval begins at the last run, not at a round time.
            ("@every 1h", None, 3599, None, 0, 3600),
            ("@every 1h", Some(100), 3700, Some(3700), 1, 7300),
            ("@every 7s", None, DAY, Some(86_394), 12_342, 86_401),
        ] {
            let expected = ScheduledTimes { last: last.map(at), missed, next: Some(at(next)) };
            let found = scheduled_times(&cron(json!({ "schedule": schedule }), last_run), at(now));
            assert_eq!(found, Ok(expected), "{schedule} {now}");
        }
    }

    #[test]
    fn times_before_the_starting_deadline_are_skipped() {
        for (schedule, deadline, last) in [
            ("*/5 * * * *", 100, None),
            ("*/5 * * * *", 101, Some(900)),
            ("@every 5m", 100, None),
            ("@every 5m", 101, Some(900)),
            ("@every 5m", i64::MAX, Some(900)),
        ] {
            let spec = json!({ "schedule": schedule, "startingDeadlineSeconds": deadline });
            let found = scheduled_times(&cron(spec, None), at(1000)).unwrap();
            assert_eq!(found.last, last.map(at), "{schedule} {deadline}");
        }
    }

    #[test]
    fn unusable_schedules() {
        for (spec, reason, message) in [
            (
                json!({ "schedule": "every day" }),
                "UnparseableSchedule",
                "unparseable schedule: \"every day\" : expected exactly 5 fields, found 2: [every day]",
            ),
            (
                json!({ "schedule": "0 0 31 2 *" }),
                "InvalidSchedule",
                "invalid schedule: 0 0 31 2 * : it never matches",
            ),
            (
                json!({ "schedule": "@daily", "timeZone": "Mars" }),
                "UnknownTimeZone",
                "invalid timeZone: \"Mars\": unknown time zone Mars",
            ),
        ] {
            assert_eq!(scheduled_times(&cron(spec, None), at(0)), Err((reason, message.to_owned())));
        }
    }
}
