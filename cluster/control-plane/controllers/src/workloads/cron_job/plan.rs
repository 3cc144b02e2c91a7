//! Actions for a CronJob: Jobs to create and to delete, its status and events.

use super::times::{MISSED_LIMIT, scheduled_times, time_zone};
use crate::common::objects::{creation_time, name, owner_reference, time};
use api::accessors::Annotated;
use client::EventType;
use jiff::{SignedDuration, Timestamp, Zoned, tz::TimeZone};
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job};
use kube::{Resource, api::ObjectMeta};
use std::{sync::Arc, time::Duration};

/// Annotation of a Job with the time for which it was scheduled.
const SCHEDULED_TIMESTAMP: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// The start of 2026, in seconds since the Unix epoch. A clock that shows an earlier time is wrong.
const EARLIEST_TIME_S: i64 = 1_767_225_600;
/// A schedule waits for a time that is at most this far ahead, so that no run is repeated.
const MAX_AHEAD: SignedDuration = SignedDuration::from_hours(24);

#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub create: Option<Job>,
    pub delete: Vec<Arc<Job>>,
    /// Status to write, without the created Job.
    pub status: Option<CronJobStatus>,
    pub events: Vec<(EventType, &'static str, String)>,
    /// Time until the next scheduled run.
    pub again_after: Option<Duration>,
}

/// Plans the actions for `cron`, given its Jobs. `default_zone` applies unless it names a time zone.
pub(crate) fn plan(cron: &CronJob, jobs: &[Arc<Job>], default_zone: &str, now: Timestamp) -> Plan {
    let mut plan = Plan { delete: jobs_beyond_history_limits(&cron.spec, jobs, now), ..Plan::default() };
    let mut status = cron.status.clone().unwrap_or_default();
    let successes = jobs.iter().filter(|job| succeeded(job) == Some(true));
    let last_success = successes
        .filter_map(|job| job.status.as_ref()?.completion_time.clone())
        .filter(|end| !is_from_future(end.0, now))
        .max();
    status.last_successful_time = last_success.max(status.last_successful_time.take());
    update_active_jobs(&mut status, jobs, &mut plan);
    if cron.metadata.deletion_timestamp.is_none() {
        start_next_job(cron, jobs, default_zone, now, &mut status, &mut plan);
    }
    status.active = status.active.filter(|active| !active.is_empty());
    plan.status = (cron.status.as_ref() != Some(&status)).then_some(status);
    plan
}

/// Plans to continue a schedule at `now`, if a clock that was ahead has dated its last run. That starts no Job.
pub(super) fn restart_schedule(cron: &CronJob, now: Timestamp) -> Option<Plan> {
    let last = cron.status.as_ref().and_then(|status| status.last_schedule_time.as_ref());
    let last = last.map_or_else(|| creation_time(&cron.metadata), |last| last.0);
    if !is_from_future(last, now) {
        return None;
    }
    let mut status = cron.status.clone().unwrap_or_default();
    status.last_schedule_time = time(now);
    status.last_successful_time.take_if(|end| is_from_future(end.0, now));
    let message =
        format!("The schedule had reached {last}, which is in the future: continuing at the current time");
    let events = vec![(EventType::Warning, "ClockSetBack", message)];
    Some(Plan { status: Some(status), events, ..Plan::default() })
}

fn is_from_future(stored: Timestamp, now: Timestamp) -> bool {
    now.as_second() >= EARLIEST_TIME_S && stored.duration_since(now) > MAX_AHEAD
}

/// Removes Jobs that have finished or are missing from `status.active`, adds the last one if it was created and the status
/// not written, and reports Jobs that were created by a user, for example with `kubectl create job --from`. Those do not
/// count for the concurrency policy.
fn update_active_jobs(status: &mut CronJobStatus, jobs: &[Arc<Job>], plan: &mut Plan) {
    let active = status.active.get_or_insert_default();
    active.retain(|reference| !plan.delete.iter().any(|job| job.metadata.uid == reference.uid));
    for job in jobs {
        let name = name(&job.metadata);
        let position = active.iter().position(|reference| reference.uid == job.metadata.uid);
        match (succeeded(job), position) {
            (None, None) => match scheduled_at(job) {
                None => {
                    let message = format!("Saw a job that the controller did not create or forgot: {name}");
                    plan.events.push((EventType::Warning, "UnexpectedJob", message));
                }
                // Until the watch shows its deletion, a replaced Job still exists: it is older.
                Some(at) if status.last_schedule_time.as_ref().is_none_or(|last| at >= last.0) => {
                    active.push(job.object_ref(&()));
                    status.last_schedule_time = time(at);
                }
                Some(_) => {}
            },
            (Some(succeeded), Some(position)) => {
                active.remove(position);
                let condition = if succeeded { "Complete" } else { "Failed" };
                let message = format!("Saw completed job: {name}, condition: {condition}");
                plan.events.push((EventType::Normal, "SawCompletedJob", message));
            }
            _ => {}
        }
    }
    active.retain(|reference| {
        let exists = jobs.iter().any(|job| job.metadata.uid == reference.uid);
        if !exists {
            let message = format!("Active job went missing: {}", reference.name.as_deref().unwrap_or(""));
            plan.events.push((EventType::Normal, "MissingJob", message));
        }
        exists
    });
}

/// Returns the scheduled time of a Job; `None` if the controller did not create it.
fn scheduled_at(job: &Job) -> Option<Timestamp> {
    job.metadata.annotation(SCHEDULED_TIMESTAMP)?.parse().ok()
}

/// Plans the Job of the latest scheduled time, if it has not been started.
fn start_next_job(
    cron: &CronJob,
    jobs: &[Arc<Job>],
    default_zone: &str,
    now: Timestamp,
    status: &mut CronJobStatus,
    plan: &mut Plan,
) {
    let zone = match time_zone(cron, default_zone) {
        Ok(zone) => zone,
        Err((reason, message)) => return plan.events.push((EventType::Warning, reason, message)),
    };
    if cron.spec.suspend.unwrap_or(false) {
        return;
    }
    if cron.spec.schedule.contains("TZ") {
        let message = format!(
            "CRON_TZ or TZ used in schedule {:?} is not officially supported, \
             see https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details",
            cron.spec.schedule
        );
        plan.events.push((EventType::Warning, "UnsupportedSchedule", message));
    }
    let times = match scheduled_times(cron, &zone, now) {
        Ok(times) => times,
        Err((reason, message)) => return plan.events.push((EventType::Warning, reason, message)),
    };
    plan.again_after = times.next.and_then(|next| Duration::try_from(next.duration_since(now)).ok());
    // The last Job may have been found although the status does not have it yet.
    let is_new = |at: &Timestamp| status.last_schedule_time.as_ref().is_none_or(|last| *at > last.0);
    let Some(moment) = times.last.filter(is_new) else { return };
    if times.missed > MISSED_LIMIT {
        let message =
            "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        plan.events.push((EventType::Warning, "TooManyMissedTimes", message.into()));
    }
    let active = status.active.get_or_insert_default();
    match cron.spec.concurrency_policy.as_deref() {
        Some("Forbid") if !active.is_empty() => {
            let message =
                "Not starting job because prior execution is running and concurrency policy is Forbid";
            return plan.events.push((EventType::Normal, "JobAlreadyActive", message.into()));
        }
        Some("Replace") => {
            let replaced = jobs.iter().filter(|job| active.iter().any(|r| r.uid == job.metadata.uid));
            plan.delete.extend(replaced.cloned());
            active.clear();
        }
        _ => {}
    }
    // Kubernetes notes the time in UTC unless the CronJob names a time zone.
    let zone = if cron.spec.time_zone.is_some() { zone } else { TimeZone::UTC };
    plan.create = Some(new_job(cron, moment.to_zoned(zone)));
    status.last_schedule_time = time(moment);
}

/// Returns whether a finished Job was successful; `None` if it has not finished.
pub(super) fn succeeded(job: &Job) -> Option<bool> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    let ending = conditions
        .iter()
        .find(|c| matches!(c.type_.as_str(), "Complete" | "Failed") && c.status == "True")?;
    Some(ending.type_ == "Complete")
}

fn new_job(cron: &CronJob, moment: Zoned) -> Job {
    let template = cron.spec.job_template.clone();
    let meta = template.metadata.unwrap_or_default();
    let mut annotations = meta.annotations.unwrap_or_default();
    let format = if moment.offset().is_zero() { "%FT%TZ" } else { "%FT%T%:z" };
    annotations.insert(SCHEDULED_TIMESTAMP.into(), moment.strftime(format).to_string());
    Job {
        metadata: ObjectMeta {
            name: Some(format!("{}-{}", name(&cron.metadata), moment.timestamp().as_second() / 60)),
            namespace: cron.metadata.namespace.clone(),
            labels: meta.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![owner_reference(cron)]),
            ..ObjectMeta::default()
        },
        spec: template.spec,
        status: None,
    }
}

/// Returns finished Jobs beyond the history limits.
fn jobs_beyond_history_limits(spec: &CronJobSpec, jobs: &[Arc<Job>], now: Timestamp) -> Vec<Arc<Job>> {
    let mut surplus = Vec::new();
    for (successful, limit) in [
        (true, spec.successful_jobs_history_limit.unwrap_or(3)),
        (false, spec.failed_jobs_history_limit.unwrap_or(1)),
    ] {
        let mut finished: Vec<_> =
            jobs.iter().filter(|job| succeeded(job) == Some(successful)).cloned().collect();
        finished.retain(|job| job.metadata.deletion_timestamp.is_none());
        finished.sort_by_cached_key(|job| {
            let start = job.status.as_ref().and_then(|s| s.start_time.clone());
            // Jobs from the future go first, or they would displace all later ones.
            let is_plausible = start.as_ref().is_none_or(|start| !is_from_future(start.0, now));
            (is_plausible, start.is_none(), start, job.metadata.name.clone())
        });
        let number = finished.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
        surplus.extend(finished.into_iter().take(number));
    }
    surplus
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, at, object};
    use serde_json::{Value, json};

    fn cron(spec: Value, last: Option<i64>) -> CronJob {
        let mut value = json!({
            "metadata": { "name": "tick", "namespace": "ns", "uid": "u", "creationTimestamp": START },
            "spec": { "schedule": "*/5 * * * *", "jobTemplate": { "metadata": { "labels": { "a": "b" } }, "spec": { "template": {} } } },
            "status": { "lastScheduleTime": last.map(|s| at(s).to_string()) },
        });
        for (key, part) in spec.as_object().unwrap() {
            value["spec"][key] = part.clone();
        }
        object(value)
    }

    fn job(name: &str, ending: Option<&str>) -> Arc<Job> {
        let conditions: Vec<_> =
            ending.iter().map(|kind| json!({ "type": kind, "status": "True" })).collect();
        Arc::new(object(
            json!({ "metadata": { "name": name, "uid": name }, "status": { "conditions": conditions } }),
        ))
    }

    fn plan(cron: &CronJob, jobs: &[Arc<Job>], now: Timestamp) -> Plan {
        super::plan(cron, jobs, "UTC", now)
    }

    #[test]
    fn the_time_zone_of_the_cluster_applies_unless_the_cron_job_names_one() {
        for (own, default, hours) in [
            (None, "UTC", Some(12)),
            (None, "Asia/Tokyo", Some(3)),
            (Some("UTC"), "Mars", Some(12)),
            (None, "Mars", None),
        ] {
            let cron = cron(json!({ "schedule": "0 12 * * *", "timeZone": own }), None);
            let plan = super::plan(&cron, &[], default, at(0));
            assert_eq!(plan.again_after, hours.map(Duration::from_hours), "{own:?} {default}");
            assert_eq!(
                plan.events.first().map(|event| event.1),
                hours.is_none().then_some("UnknownTimeZone")
            );
        }
    }

    #[test]
    fn one_job_for_each_scheduled_time() {
        let early = plan(&cron(json!({}), None), &[], at(299));
        assert!(early.create.is_none());
        assert_eq!(early.again_after, Some(Duration::from_secs(1)));
        let due = plan(&cron(json!({}), None), &[], at(300));
        let created = due.create.unwrap();
        assert_eq!(created.metadata.name, Some(format!("tick-{}", at(300).as_second() / 60)));
        assert_eq!(created.metadata.annotations.unwrap()[SCHEDULED_TIMESTAMP], "2026-01-01T00:05:00Z");
        assert_eq!(due.status.unwrap().last_schedule_time, time(at(300)));
        assert!(plan(&cron(json!({}), Some(300)), &[], at(301)).create.is_none(), "once");
        // Of several missed times, only the last one starts a Job.
        let late = plan(&cron(json!({}), None), &[], at(1000));
        assert_eq!(late.status.unwrap().last_schedule_time, time(at(900)));
        assert!(
            plan(&cron(json!({ "startingDeadlineSeconds": 50 }), None), &[], at(1000)).create.is_none(),
            "too late"
        );
        assert!(plan(&cron(json!({ "suspend": true }), None), &[], at(300)).create.is_none());
    }

    #[test]
    fn too_many_missed_times_are_reported() {
        let plan = plan(&cron(json!({}), None), &[], at(86_400 * 3 + 7));
        assert_eq!(plan.events[0].1, "TooManyMissedTimes");
        assert_eq!(plan.status.unwrap().last_schedule_time, time(at(86_400 * 3)));
    }

    /// Status with these Jobs in `active`.
    fn with_active(mut cron: CronJob, names: &[&str]) -> CronJob {
        let active = names.iter().map(|name| object(json!({ "name": name, "uid": name }))).collect();
        cron.status.get_or_insert_default().active = Some(active);
        cron
    }

    fn names(jobs: &[Arc<Job>]) -> Vec<&str> {
        jobs.iter().map(|job| name(&job.metadata)).collect()
    }

    #[test]
    fn concurrency() {
        // The Job `manual` was created by a user.
        let running = [job("a", None), job("manual", None)];
        for (policy, active, created, deleted, reason) in [
            ("Allow", &["a"][..], true, &[][..], None),
            ("Forbid", &["a"], false, &[], Some("JobAlreadyActive")),
            ("Forbid", &[], true, &[], None),
            ("Replace", &["a"], true, &["a"], None),
        ] {
            let cron = with_active(cron(json!({ "concurrencyPolicy": policy }), None), active);
            let plan = plan(&cron, &running, at(300));
            let last = plan.events.last().map(|event| event.1).filter(|reason| *reason != "UnexpectedJob");
            assert_eq!((plan.create.is_some(), last), (created, reason), "{policy} {active:?}");
            assert_eq!(names(&plan.delete), deleted, "{policy} {active:?}");
        }
    }

    #[test]
    fn a_job_whose_creation_is_not_in_the_status_is_recorded_and_not_repeated() {
        for policy in ["Allow", "Forbid", "Replace"] {
            let cron = cron(json!({ "concurrencyPolicy": policy }), None);
            let created = Arc::new(plan(&cron, &[], at(300)).create.expect("it is due"));
            let plan = plan(&cron, std::slice::from_ref(&created), at(300));
            assert!(plan.create.is_none() && plan.delete.is_empty(), "{policy}");
            let status = plan.status.expect("the creation is recorded");
            assert_eq!(status.active.map(|active| active.len()), Some(1), "{policy}");
            assert_eq!(status.last_schedule_time.map(|at| at.0), scheduled_at(&created), "{policy}");
        }
    }

    #[test]
    fn finished_jobs_beyond_the_history_limits_are_deleted() {
        let jobs = [
            job("a", Some("Complete")),
            job("b", Some("Complete")),
            job("c", Some("Failed")),
            job("d", Some("Failed")),
            job("e", None),
        ];
        let plan = plan(&cron(json!({ "successfulJobsHistoryLimit": 1 }), None), &jobs, at(10));
        assert_eq!(names(&plan.delete), ["a", "c"]);
    }

    #[test]
    fn finished_and_missing_jobs_are_no_longer_active() {
        let jobs =
            [job("good", Some("Complete")), job("bad", Some("Failed")), job("runs", None), job("new", None)];
        let cron = with_active(cron(json!({}), None), &["good", "bad", "runs", "gone"]);
        let plan = plan(&cron, &jobs, at(10));
        let active = plan.status.unwrap().active.unwrap();
        assert_eq!(active.iter().filter_map(|job| job.name.as_deref()).collect::<Vec<_>>(), ["runs"]);
        let events: Vec<_> = plan.events.iter().map(|(_, reason, text)| (*reason, text.as_str())).collect();
        let expected = [
            ("SawCompletedJob", "Saw completed job: good, condition: Complete"),
            ("SawCompletedJob", "Saw completed job: bad, condition: Failed"),
            ("UnexpectedJob", "Saw a job that the controller did not create or forgot: new"),
            ("MissingJob", "Active job went missing: gone"),
        ];
        assert_eq!(events, expected);
    }

    #[test]
    fn a_clock_change_since_the_last_run_does_not_shift_the_schedule() {
        const DAY: i64 = 86_400;
        let winter = 0;
        let summer = 200 * DAY - 3600;
        let next_winter = 400 * DAY;
        for (last_run, due, expected) in [
            (winter, summer, "2026-07-20T01:00:00+02:00"),
            (summer, next_winter, "2027-02-05T01:00:00+01:00"),
        ] {
            let cron = cron(json!({ "schedule": "0 1 * * *", "timeZone": "Europe/Berlin" }), Some(last_run));
            let plan = plan(&cron, &[], at(due + DAY / 2));
            let created = plan.create.unwrap().metadata;
            assert_eq!(created.name, Some(format!("tick-{}", at(due).as_second() / 60)));
            assert_eq!(created.annotations.unwrap()[SCHEDULED_TIMESTAMP], expected);
            assert_eq!(plan.again_after, Some(Duration::from_secs(12 * 3600)));
        }
    }

    #[test]
    fn a_job_has_its_scheduled_time_in_the_time_zone_of_the_cron_job() {
        for (zone, expected) in [
            (json!(null), "2026-01-02T01:00:00Z"),
            (json!("Europe/London"), "2026-01-02T01:00:00Z"),
            (json!("Europe/Berlin"), "2026-01-02T01:00:00+01:00"),
        ] {
            let cron = cron(json!({ "schedule": "0 1 * * *", "timeZone": zone }), Some(7200));
            let annotations = plan(&cron, &[], at(90_000)).create.unwrap().metadata.annotations.unwrap();
            assert_eq!(annotations[SCHEDULED_TIMESTAMP], expected);
        }
    }

    #[test]
    fn a_time_zone_in_the_schedule_works_with_a_warning() {
        let plan = plan(&cron(json!({ "schedule": "TZ=UTC */5 * * * *" }), None), &[], at(300));
        assert_eq!((plan.events[0].1, plan.create.is_some()), ("UnsupportedSchedule", true));
    }

    #[test]
    fn a_schedule_continues_after_a_run_in_the_future() {
        let mut ahead = cron(json!({}), Some(90_000_000));
        assert!(restart_schedule(&ahead, at(89_990_000)).is_none(), "a small step repeats no run");
        assert!(restart_schedule(&ahead, Timestamp::UNIX_EPOCH).is_none(), "this clock is the wrong one");
        ahead.status = restart_schedule(&ahead, at(400)).unwrap().status;
        assert!(plan(&ahead, &[], at(599)).create.is_none());
        assert!(plan(&ahead, &[], at(600)).create.is_some());
    }
}
