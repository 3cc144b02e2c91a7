//! Heartbeats, one every second. They show the cluster that the node is alive, and the node that it has contact with the API
//! servers. Most are one byte on a stream. The others are patches of the node's Lease:
//!
//! | reason | stored |
//! |---|---|
//! | the agent has started, the Lease lacks its owner, or a fenced pod needs a promise | yes |
//! | the servers do not renew the Lease by heartbeats, and the last write is 10 s old | yes |
//! | the server has no stream, refuses the heartbeat, or has another version of the Lease | if the server cannot pass it on |
//!
//! Invariants: only a patch that had to be stored counts as a promise. A heartbeat counts as contact only if the server's
//! version of the Lease is known to name this machine.
//!
//! They depend on nothing but the network: they have their own thread and connection, and touch no file.

use std::sync::Arc;
use std::time::Duration;

use api::meta::{HEARTBEAT_ONLY_HEADER, RENEWED_BY_HEARTBEATS, STORED_LEASES_HEADER};
use client::Servers;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, OwnerReference};
use kube::ResourceExt;
use kube::api::Patch;
use rules::heartbeats::Answer;
use rules::nodes::LEASE_INTERVAL;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::claim::{LEASE_S, NameClaim, NameConflict, patch_params};
use super::heartbeat_limit::TimeLimit;
use super::heartbeat_link::{BeatError, Link};
use crate::contact::ContactRecord;

/// Number of consecutive failures after which the loss of contact is logged.
const LOST_AFTER: u32 = 2;
/// Number of moments in each interval at which agents send heartbeats. A server then wakes up once for many of them.
const SLOTS: u32 = 20;

/// Reason for the end of the heartbeats.
#[derive(Debug, thiserror::Error)]
pub enum HeartbeatError {
    #[error(transparent)]
    Conflict(#[from] NameConflict),
    #[error("the thread for heartbeats failed: {0}")]
    Thread(#[from] std::io::Error),
    #[error("cannot connect for heartbeats: {0}")]
    Connect(#[from] client::ConnectError),
}

/// Renews the node's Lease.
pub struct Heartbeat {
    pub claim: NameClaim,
    /// Servers of the agent's main connection; `None` if heartbeats are patches with the client of `claim`.
    pub servers: Option<Servers>,
    /// The Node object, which owns the Lease.
    pub node: watch::Receiver<Option<Arc<Node>>>,
    /// The Node was deleted: its name is free for another machine.
    pub is_deleted: watch::Receiver<bool>,
    pub interval: Duration,
    pub record: Arc<ContactRecord>,
}

/// State that lasts from one heartbeat to the next.
#[derive(Default)]
struct Session {
    link: Option<Link>,
    schedule: WriteSchedule,
    /// Version of the stored Lease in the response to the last patch, if it named this machine.
    version: Option<u64>,
    owners: Vec<OwnerReference>,
    /// The Lease asks the servers to renew it by heartbeats.
    is_marked: bool,
}

impl Heartbeat {
    /// Renews the Lease until this future is dropped, and records each renewal that an API server has acknowledged.
    pub async fn run(self) -> HeartbeatError {
        match crate::common::blocking::run_on_own_runtime("heartbeat", self.send_forever()).await {
            Ok(Err(error)) => error,
            Err(error) => error.into(),
        }
    }

    /// Like [`Heartbeat::run`], in the current runtime.
    pub async fn send_forever(mut self) -> Result<std::convert::Infallible, HeartbeatError> {
        let mut session = Session { link: self.connect()?, ..Session::default() };
        let mut limit = TimeLimit::new(self.interval);
        let mut due = Instant::now();
        let mut is_lost = false;
        loop {
            sleep_until(due).await;
            let sent = Instant::now();
            due = sent + pause(self.interval, jiff::Timestamp::now());
            if *self.is_deleted.borrow() {
                continue;
            }
            let sent_since_boot = base::clock::raw_time();
            Self::log_contact(session.schedule.failures, &mut is_lost);
            let has_owner = self.owner().is_some_and(|owner| session.owners.contains(&owner));
            let must_write =
                session.schedule.next(sent + self.interval / 2, !has_owner || self.record.needs_promise());
            limit.is_large_cluster = session.link.as_ref().is_some_and(Link::is_in_large_cluster);
            match self.send_within(&mut limit, &mut session, must_write).await {
                Some(Ok(true)) => {
                    session.schedule.acknowledged(sent);
                    if must_write {
                        self.record.stored(sent_since_boot);
                    }
                    self.record.acknowledged(sent);
                    limit.acknowledged(sent.elapsed());
                    session.link.iter_mut().for_each(Link::succeeded);
                }
                Some(Ok(false)) => {
                    session.schedule = WriteSchedule::default();
                    if self.claim.attempt(false).await? {
                        due = Instant::now();
                    }
                }
                Some(Err(error)) => {
                    tracing::debug!(%error, "heartbeat failed");
                    limit.disconnected();
                    if error.is_server_error() {
                        session.link.iter_mut().for_each(Link::failed);
                    }
                }
                None => {
                    tracing::debug!(limit = ?limit.get(), "heartbeat timed out");
                    if limit.exceeded(Instant::now()) {
                        session.link.iter_mut().for_each(Link::failed);
                    }
                }
            }
        }
    }

    fn connect(&mut self) -> Result<Option<Link>, client::ConnectError> {
        let Some(main) = self.servers.take() else { return Ok(None) };
        let path = format!("{}/{}", self.claim.leases().resource_url(), self.claim.node_name);
        let link = Link::new(main, path, self.interval)?;
        self.claim.client = link.client.clone();
        Ok(Some(link))
    }

    fn log_contact(failures: u32, is_lost: &mut bool) {
        let was_lost = std::mem::replace(is_lost, failures >= LOST_AFTER);
        if *is_lost && !was_lost {
            tracing::warn!("no API server acknowledges the heartbeats of this node: pods continue to run");
        } else if was_lost && !*is_lost {
            tracing::info!("contact to the API servers restored");
        }
    }

    /// Returns `None` after a timeout. A heartbeat whose stream has ended is repeated at once, so that the death of a server
    /// leaves no gap.
    async fn send_within(
        &self,
        limit: &mut TimeLimit,
        session: &mut Session,
        must_write: bool,
    ) -> Option<Result<bool, BeatError>> {
        let first = timeout(limit.get(), self.send(session, must_write, limit)).await.ok()?;
        match first {
            Err(BeatError::Ended) => {
                limit.disconnected();
                timeout(limit.get(), self.send(session, must_write, limit)).await.ok()
            }
            other => Some(other),
        }
    }

    /// Sends one heartbeat. Returns whether the Lease exists and names this machine.
    async fn send(
        &self,
        session: &mut Session,
        must_write: bool,
        limit: &TimeLimit,
    ) -> Result<bool, BeatError> {
        if !must_write && let Some(link) = &mut session.link {
            let first_limit = if limit.is_large_cluster { limit.get() / 2 } else { self.interval };
            let mut answer = link.beat(first_limit).await?;
            if let Some(Answer::Lowered(version)) = answer {
                self.record.request_status();
                answer = Some(Answer::Renewed(version));
            }
            if answer != Some(Answer::Refused) {
                session
                    .schedule
                    .set_renewed_by_servers(session.is_marked && matches!(answer, Some(Answer::Renewed(_))));
            }
            if let Some(Answer::Renewed(version)) = answer
                && session.version == Some(version)
            {
                return Ok(true);
            }
        }
        Ok(self.patch(session, must_write).await?)
    }

    /// Sends a heartbeat as a patch. It adds an owner reference as soon as the Node is registered.
    async fn patch(&self, session: &mut Session, must_write: bool) -> kube::Result<bool> {
        let name = &self.claim.node_name;
        let now = MicroTime(jiff::Timestamp::now());
        let mut patch = json!({
            "metadata": {"annotations": {RENEWED_BY_HEARTBEATS: name}},
            "spec": {"renewTime": now, "holderIdentity": name, "leaseDurationSeconds": LEASE_S},
        });
        if let Some(owner) = self.owner().filter(|owner| !session.owners.contains(owner)) {
            patch["metadata"]["ownerReferences"] = json!([owner]);
        }
        let leases = kube::core::Request::new(self.claim.leases().resource_url());
        let request = leases.patch(name, &patch_params(), &Patch::Merge(patch));
        let mut request = request.map_err(kube::Error::BuildRequest)?;
        request.headers_mut().insert(STORED_LEASES_HEADER, http::HeaderValue::from_static("true"));
        if !must_write {
            request.headers_mut().insert(HEARTBEAT_ONLY_HEADER, http::HeaderValue::from_static("true"));
        }
        let lease: Lease = match self.claim.client.request(request).await {
            Err(kube::Error::Api(status)) if status.code == 404 => return Ok(false),
            other => other?,
        };
        let is_held = self.claim.holds(&lease);
        let holder = lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_ref());
        session.is_marked = holder == Some(name) && lease.annotations().get(RENEWED_BY_HEARTBEATS) == holder;
        session.version =
            lease.resource_version().filter(|_| is_held).and_then(|version| version.parse().ok());
        session.owners = lease.metadata.owner_references.unwrap_or_default();
        Ok(is_held)
    }

    /// Owner reference to the Node; `None` until it is registered.
    fn owner(&self) -> Option<OwnerReference> {
        let uid = self.node.borrow().as_ref()?.metadata.uid.clone()?;
        Some(OwnerReference {
            api_version: "v1".to_owned(),
            kind: "Node".to_owned(),
            name: self.claim.node_name.clone(),
            uid,
            ..OwnerReference::default()
        })
    }
}

/// Returns the time until the next heartbeat. Whatever the clock shows, it is less than one slot short of the interval.
fn pause(interval: Duration, now: jiff::Timestamp) -> Duration {
    let into_slot = now.as_nanosecond().unsigned_abs() % (interval / SLOTS).as_nanos().max(1);
    interval - Duration::from_nanos(into_slot as u64)
}

/// Decides which heartbeats the servers must store.
#[derive(Default)]
pub struct WriteSchedule {
    written: Option<Instant>,
    is_renewed_by_servers: bool,
    /// The last heartbeat had to be stored.
    was_write: bool,
    /// Number of heartbeats since the last acknowledged one.
    failures: u32,
}

impl WriteSchedule {
    /// Returns whether the next heartbeat must be stored. The one after a failed write is not: it gets through while the
    /// disks of the servers stall.
    pub fn next(&mut self, now: Instant, is_wanted: bool) -> bool {
        let has_write_failed = self.was_write && self.failures > 0;
        let is_due = self.written.is_none_or(|at| !self.is_renewed_by_servers && now - at >= LEASE_INTERVAL);
        self.was_write = (is_due || is_wanted) && !has_write_failed;
        self.failures = self.failures.saturating_add(1);
        self.was_write
    }

    /// Stops or resumes the regular writes. An outage does not resume them, or all nodes would write at its end.
    pub fn set_renewed_by_servers(&mut self, is_renewed: bool) {
        self.is_renewed_by_servers = is_renewed;
    }

    pub fn acknowledged(&mut self, sent: Instant) {
        self.failures = 0;
        if self.was_write {
            self.written = Some(sent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_the_servers_renew_is_written_only_at_the_start_and_for_promises() {
        let start = Instant::now();
        let mut schedule = WriteSchedule::default();
        // A promise at second 15, an outage from second 20 to 40, and the rollback of a server at second 50.
        let mut send = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let must_write = schedule.next(now, *second == 15);
            if !(20..40).contains(second) {
                schedule.set_renewed_by_servers(*second < 50);
                schedule.acknowledged(now);
            }
            must_write
        };
        assert_eq!((0..65).filter(&mut send).collect::<Vec<_>>(), [0, 15, 51, 61]);
    }

    #[test]
    fn heartbeats_keep_to_their_slot() {
        for (clock_ms, expected) in [(0, 1000), (7_052, 998), (99, 951), (-1, 999)] {
            let now = jiff::Timestamp::from_millisecond(clock_ms).unwrap();
            assert_eq!(pause(Duration::from_secs(1), now).as_millis(), expected);
        }
    }

    #[test]
    fn every_other_heartbeat_gets_through_while_writes_fail() {
        let start = Instant::now();
        let mut schedule = WriteSchedule::default();
        let mut send = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let must_write = schedule.next(now, *second == 30);
            if !must_write || !(5..15).contains(second) {
                schedule.acknowledged(now);
            }
            must_write
        };
        assert_eq!((0..35).filter(&mut send).collect::<Vec<_>>(), [0, 10, 12, 14, 16, 26, 30]);
    }
}
