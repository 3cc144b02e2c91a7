//! Decides when the Lease of an election is acquired and renewed, and reads its holder. Pure.

use std::time::Duration;

use api::meta::RENEWED_BY_HEARTBEATS;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use kube::ResourceExt;
use tokio::time::Instant;

/// A server's lease that was last renewed this many lease durations ago, by our clock, is acquired at once when it is first
/// seen. Its epoch stops a holder whose clock is merely behind. Other holders have none, so their clocks do not count.
const STALE_DURATIONS: i32 = 5;
/// Duration of a lease while the store is quiescent or heartbeats renew it.
pub(crate) const QUIESCENT_LEASE: Duration = Duration::from_secs(15);

/// Next action, given the current lease.
#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    /// No lease exists: create one.
    Create,
    /// The lease is free, or has our identity from an unanswered attempt or an earlier start of this server, which
    /// may still have writes in flight: acquire it, in a new epoch. The write succeeds only if our view was not stale.
    Acquire,
    /// Another process holds it until this moment at least.
    WaitUntil(Instant),
}

/// Decides the next action for a lease that was first seen in this state at `seen`. `awake` is the time since which the
/// store is not quiescent, with the usual duration of a lease.
pub(crate) fn step(
    identity: &str,
    lease: Option<(&Lease, Instant)>,
    awake: Option<(Instant, Duration)>,
    now: Instant,
    clock: Timestamp,
) -> Step {
    let Some((lease, seen)) = lease else { return Step::Create };
    let spec = lease.spec.clone().unwrap_or_default();
    let holder = spec.holder_identity.as_deref().unwrap_or("");
    let seconds = spec.lease_duration_seconds.unwrap_or(1).max(1);
    let mut free_at = seen + api::formats::duration::seconds(seconds.into());
    // Slow servers, and other holders such as a kube-scheduler, keep the duration that they wrote.
    let is_server = holder.rsplit_once('_').is_some_and(|(_, member)| member.parse::<u64>().is_ok());
    let is_extended = Duration::from_secs(seconds as u64) == QUIESCENT_LEASE;
    if let Some((since, usual)) = awake.filter(|_| is_server && is_extended) {
        free_at = free_at.min(seen.max(since) + usual);
    }
    // The stored time of a marked lease stands still.
    let stale = is_server
        && marked_holder(lease).is_none()
        && spec.renew_time.is_none_or(|renewed| {
            clock.duration_since(renewed.0).as_secs() > i64::from(seconds.saturating_mul(STALE_DURATIONS))
        });
    if holder.is_empty() || holder == identity || stale || now >= free_at {
        Step::Acquire
    } else {
        Step::WaitUntil(free_at)
    }
}

/// Returns the time until the next multiple of `interval` on the clock. Leases that are renewed at the same moment share a
/// log entry and its fsync, and a wake-up with the heartbeats of the store.
pub(crate) fn renewal_delay(interval: Duration, clock: Timestamp) -> Duration {
    let elapsed = clock.as_nanosecond().unsigned_abs() % interval.as_nanos().max(1);
    interval - Duration::from_nanos(elapsed as u64)
}

/// Returns whether the process with this unique part in its identity holds the lease.
pub(crate) fn is_held_by(lease: &Lease, unique: &str) -> bool {
    let holder = lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_deref()).unwrap_or("");
    holder.rsplit_once('_').is_some_and(|(_, part)| part == unique)
}

/// Returns the holder, if it renews the lease by heartbeats.
pub(crate) fn marked_holder(lease: &Lease) -> Option<&str> {
    let marker = lease.annotations().get(RENEWED_BY_HEARTBEATS)?;
    lease.spec.as_ref()?.holder_identity.as_deref().filter(|holder| *holder == marker.as_str())
}

pub(crate) fn set_marker(lease: &mut Lease, holder: Option<&str>) {
    if let Some(holder) = holder {
        lease.annotations_mut().insert(RENEWED_BY_HEARTBEATS.to_owned(), holder.to_owned());
    } else if let Some(annotations) = &mut lease.metadata.annotations {
        annotations.remove(RENEWED_BY_HEARTBEATS);
    }
}

pub(crate) fn epoch(lease: &Lease) -> String {
    let spec = lease.spec.clone().unwrap_or_default();
    format!("{}/{}", spec.holder_identity.unwrap_or_default(), spec.lease_transitions.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::coordination::v1::LeaseSpec;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

    use super::*;

    fn lease(holder: &str, renewed: &str) -> Lease {
        let spec = LeaseSpec {
            holder_identity: Some(holder.into()),
            lease_duration_seconds: Some(2),
            lease_transitions: Some(4),
            renew_time: Some(MicroTime(renewed.parse().unwrap())),
            ..LeaseSpec::default()
        };
        Lease { spec: Some(spec), ..Lease::default() }
    }

    #[test]
    fn when_a_lease_is_acquired() {
        let start = Instant::now();
        let clock: Timestamp = "2026-01-01T00:00:05Z".parse().unwrap();
        let after = |seconds| start + Duration::from_secs(seconds);
        let fresh = "2026-01-01T00:00:04Z";
        for (holder, renewed, now, expected) in [
            ("other", fresh, after(1), Step::WaitUntil(after(2))),
            ("other", fresh, after(2), Step::Acquire),
            ("", fresh, after(0), Step::Acquire),
            ("me", fresh, after(0), Step::Acquire),
            ("server-1_77", "2025-12-31T23:59:00Z", after(0), Step::Acquire),
            // The clock of a kube-scheduler may be behind.
            ("host_0b6f1c52-7e0e", "2025-12-31T23:59:00Z", after(0), Step::WaitUntil(after(2))),
            // A holder whose clock runs ahead of ours is waited for nevertheless.
            ("other", "2026-01-01T01:00:00Z", after(0), Step::WaitUntil(after(2))),
        ] {
            let lease = lease(holder, renewed);
            assert_eq!(step("me", Some((&lease, start)), None, now, clock), expected, "{holder} {renewed}");
        }
        let mut marked = lease("server-1_77", "2025-12-31T23:59:00Z");
        set_marker(&mut marked, Some("server-1_77"));
        assert_eq!(step("me", Some((&marked, start)), None, start, clock), Step::WaitUntil(after(2)));
        assert_eq!(step("me", None, None, start, clock), Step::Create);
        assert_eq!(epoch(&lease("a", fresh)), "a/4");
    }

    #[test]
    fn the_long_lease_of_a_server_is_short_after_quiescence() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        // Holder, duration, when its lease was seen, when quiescence ended, and when the lease is free.
        for (holder, seconds, seen, awake, free) in [
            ("server-1_77", 15, 0, None, 15),
            ("server-1_77", 15, 0, Some(3), 5),
            ("server-1_77", 15, 4, Some(3), 6),
            ("server-1_77", 15, 0, Some(14), 15),
            ("server-1_77", 8, 0, Some(3), 8),
            ("host_0b6f1c52-7e0e-4a51-9c1e-3f0d2a6b8c11", 15, 0, Some(3), 15),
        ] {
            let mut lease = lease(holder, "2026-01-01T00:00:04Z");
            lease.spec.get_or_insert_default().lease_duration_seconds = Some(seconds);
            let awake = awake.map(|since| (after(since), Duration::from_secs(2)));
            let found = step(
                "me",
                Some((&lease, after(seen))),
                awake,
                start,
                "2026-01-01T00:00:05Z".parse().unwrap(),
            );
            assert_eq!(found, Step::WaitUntil(after(free)), "{holder} {seen} {awake:?}");
        }
    }

    #[test]
    fn renewals_are_aligned_and_at_most_one_interval_away() {
        for (seconds, expected_ms) in [("05", 500), ("05.003", 497), ("05.499", 1), ("05.7", 300)] {
            let clock = format!("2026-01-01T00:00:{seconds}Z").parse().unwrap();
            assert_eq!(
                renewal_delay(Duration::from_millis(500), clock).as_millis(),
                expected_ms,
                "{seconds}"
            );
        }
    }
}
