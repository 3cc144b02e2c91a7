//! Heartbeats: renews the node's Lease every second. The renewals show the cluster that the node is alive, and the node
//! that it has contact with the API servers. These have to store only one in ten, unless a fenced pod needs their promise.
//!
//! They depend on nothing but the network: they have their own thread and connection, and touch no file.

use std::sync::Arc;
use std::time::Duration;

use api::meta::HEARTBEAT_ONLY_HEADER;
use client::Servers;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, OwnerReference};
use kube::api::{Patch, PatchParams};
use rules::nodes::LEASE_INTERVAL;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::claim::{LEASE_S, NameClaim, NameConflict};
use crate::contact::ContactRecord;

/// The time limit of a heartbeat is this multiple of the time that the last one took, and at least two intervals. It
/// doubles with each timeout.
const TIMEOUT_FACTOR: u32 = 4;
const LONGEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of consecutive failures after which the loss of contact is logged.
const LOST_AFTER: u32 = 2;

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
    /// Servers of the agent's main connection; `None` if heartbeats use the client of `claim`.
    pub servers: Option<Servers>,
    /// The Node object, which owns the Lease.
    pub node: watch::Receiver<Option<Arc<Node>>>,
    /// The Node was deleted: its name is free for another machine.
    pub is_deleted: watch::Receiver<bool>,
    pub interval: Duration,
    pub record: Arc<ContactRecord>,
}

impl Heartbeat {
    /// Renews the Lease until this future is dropped, and records each renewal that an API server has acknowledged.
    pub async fn run(self) -> HeartbeatError {
        match crate::blocking::run_on_own_runtime("heartbeat", self.send_forever()).await {
            Ok(Err(error)) => error,
            Err(error) => error.into(),
        }
    }

    /// Like [`Heartbeat::run`], in the current runtime.
    pub async fn send_forever(mut self) -> Result<std::convert::Infallible, HeartbeatError> {
        let mut failover = None;
        if let Some(main) = self.servers.take() {
            let (client, own) = main.connect_separately()?;
            self.claim.client = client;
            failover = Some(Failover { own, main, failed: None });
        }
        let mut ticks = tokio::time::interval(self.interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let shortest = self.interval * 2;
        let mut limit = shortest;
        let mut has_owner = false;
        let mut schedule = WriteSchedule::default();
        let mut is_lost = false;
        loop {
            ticks.tick().await;
            if *self.is_deleted.borrow() {
                continue;
            }
            let sent = Instant::now();
            let sent_since_boot = runtime::boot_time();
            Self::log_contact(schedule.failures, &mut is_lost);
            let must_write =
                schedule.next(sent + self.interval / 2, !has_owner || self.record.needs_promise());
            match timeout(limit, self.renew(&mut has_owner, must_write)).await {
                Ok(Ok(true)) => {
                    schedule.acknowledged(sent);
                    if must_write {
                        self.record.stored(sent_since_boot);
                    }
                    self.record.acknowledged(sent);
                    limit = (sent.elapsed() * TIMEOUT_FACTOR).min(LONGEST_TIMEOUT).max(shortest);
                    failover.iter_mut().for_each(Failover::succeeded);
                }
                Ok(Ok(false)) => {
                    schedule = WriteSchedule::default();
                    if self.claim.attempt(false).await? {
                        ticks.reset_immediately();
                    }
                }
                Ok(Err(error)) => {
                    tracing::debug!(%error, "heartbeat failed");
                    if matches!(error, kube::Error::Api(status) if status.code >= 500) {
                        failover.iter_mut().for_each(Failover::failed);
                    }
                }
                Err(_) => {
                    tracing::debug!(?limit, "heartbeat timed out");
                    limit = (limit * 2).min(LONGEST_TIMEOUT).max(shortest);
                    failover.iter_mut().for_each(Failover::failed);
                }
            }
        }
    }

    fn log_contact(failures: u32, is_lost: &mut bool) {
        let was_lost = std::mem::replace(is_lost, failures >= LOST_AFTER);
        if *is_lost && !was_lost {
            tracing::warn!("no API server acknowledges the heartbeats of this node: pods continue to run");
        } else if was_lost && !*is_lost {
            tracing::info!("contact to the API servers restored");
        }
    }

    /// Renews the Lease. Returns whether it exists and names this machine. `has_owner`: it has an owner reference to
    /// the Node, which is added as soon as the Node is registered.
    async fn renew(&self, has_owner: &mut bool, must_write: bool) -> kube::Result<bool> {
        let name = &self.claim.node_name;
        let now = MicroTime(jiff::Timestamp::now());
        let owner = self.owner();
        let mut patch =
            json!({"spec": {"renewTime": now, "holderIdentity": name, "leaseDurationSeconds": LEASE_S}});
        if let Some(owner) = owner.as_ref().filter(|_| !*has_owner) {
            patch["metadata"] = json!({"ownerReferences": [owner]});
        }
        let leases = kube::core::Request::new(self.claim.leases().resource_url());
        let request = leases.patch(name, &PatchParams::default(), &Patch::Merge(patch));
        let mut request = request.map_err(kube::Error::BuildRequest)?;
        if !must_write {
            request.headers_mut().insert(HEARTBEAT_ONLY_HEADER, http::HeaderValue::from_static("true"));
        }
        let lease: Lease = match self.claim.client.request(request).await {
            Err(kube::Error::Api(status)) if status.code == 404 => return Ok(false),
            other => other?,
        };
        *has_owner =
            lease.metadata.owner_references.iter().flatten().any(|found| Some(found) == owner.as_ref());
        Ok(self.claim.holds(&lease))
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

/// Decides which heartbeats the servers must store.
#[derive(Default)]
pub struct WriteSchedule {
    written: Option<Instant>,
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
        let is_due = self.written.is_none_or(|at| now - at >= LEASE_INTERVAL);
        self.was_write = (is_due || is_wanted) && !has_write_failed;
        self.failures = self.failures.saturating_add(1);
        self.was_write
    }

    pub fn acknowledged(&mut self, sent: Instant) {
        self.failures = 0;
        if self.was_write {
            self.written = Some(sent);
        }
    }
}

/// Moves the agent's connections away from a server that does not acknowledge heartbeats.
struct Failover {
    own: Servers,
    main: Servers,
    /// Server on which a heartbeat has failed since the last success.
    failed: Option<String>,
}

impl Failover {
    fn failed(&mut self) {
        self.failed = self.failed.take().or_else(|| self.own.current());
        self.own.switch();
    }

    /// The main connection has all the watches: it moves only when another server has proved to be better.
    fn succeeded(&mut self) {
        let failed = self.failed.take();
        if failed.is_some() && failed == self.main.current() && failed != self.own.current() {
            self.main.switch();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
