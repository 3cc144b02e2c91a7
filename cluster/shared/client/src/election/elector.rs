//! Leader election over a `coordination.k8s.io` Lease.
//!
//! Safety does not depend on clocks: a leader's writes carry its epoch, and the store refuses writes of an earlier
//! epoch. Time only determines how soon an unresponsive holder is replaced. So a holder whose renewal is late continues until
//! it sees another holder, and then writes longer durations, so that the others wait for it (`lease_duration.rs`).
//!
//! While the store is quiescent, all servers are healthy. The holder then writes a longer lease duration and renews less often.
//! When quiescence ends, it renews at once, and the others wait only for the usual duration from then on.
//!
//! While its heartbeats reach all servers, the holder stores the longer duration once, with a marker, and then writes nothing.
//! The others count each heartbeat as a renewal. A heartbeat that fails is followed at once by a write without the marker.

use crate::Cache;
use crate::election::lease_duration::LeaseDuration;
use crate::election::lease_rules::{
    QUIESCENT_LEASE, Step, epoch, is_held_by, marked_holder, renewal_delay, set_marker, step,
};
use crate::resource_api::Api;
use base::lease_heartbeats::LeaseHeartbeats;
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::{
    api::coordination::v1::{Lease, LeaseSpec},
    apimachinery::pkg::apis::meta::v1::MicroTime,
};
use kube::api::{ObjectMeta, PostParams};
use prometheus::{IntGaugeVec, Opts, Registry};
use std::{future::Future, sync::Arc, time::Duration};
use tokio::{sync::watch, task::JoinHandle, time::Instant};
use tokio_util::sync::CancellationToken;

/// Delay before a failed request for the lease is retried.
const RETRY: Duration = Duration::from_millis(100);
/// Timeout of a request for the lease.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a holder that can neither renew nor read the lease stops working.
const RENEW_DEADLINE: Duration = Duration::from_secs(30);
/// Interval of writes while the store is quiescent.
const QUIESCENT_RENEW: Duration = Duration::from_secs(10);
/// Interval of heartbeats while the store is quiescent.
const QUIESCENT_HEARTBEAT: Duration = Duration::from_secs(5);

/// The lease held and its epoch, which guard every write of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// Namespace of the Lease.
    pub lease_namespace: String,
    /// Name of the Lease.
    pub lease_name: String,
    /// `HOLDER/TRANSITIONS` of the Lease.
    pub epoch: String,
    /// Revision at which the lease was acquired: all writes of earlier leaders are older.
    pub since_revision: u64,
}

/// Lease to acquire, identity, and timing.
#[derive(Clone)]
pub struct ElectorConfig {
    /// Namespace of the Lease, usually `kube-system`.
    pub namespace: String,
    /// Name of the Lease, for example `kube-scheduler`.
    pub name: String,
    /// Our `holderIdentity`; unique for each process start.
    pub identity: String,
    /// Duration of the lease without renewal, while renewals are fast.
    pub lease: Duration,
    /// Interval at which the holder renews it.
    pub renew: Duration,
    /// Registry for `leader_election_master_status`.
    pub registry: Option<Registry>,
    /// Reports a holder as soon as its failure is detected, so that its lease is acquired before it expires.
    pub failed_holder: Option<FailedHolder>,
    /// Quiescence state of this server's store. If set, identities must end with `_` and the server's member ID.
    pub quiescent: Option<watch::Receiver<bool>>,
    /// Renews the lease without writes. Needs `quiescent`, and a client that sees stored Leases, as one in the server does.
    pub heartbeats: Option<Arc<dyn LeaseHeartbeats>>,
}

/// Last process that was detected as failed: the part of its identity after the last `_`. A false report only
/// causes a change of leader, as a deposed leader cannot write.
pub type FailedHolder = watch::Receiver<String>;

impl ElectorConfig {
    /// Returns the settings of a lease of 2 s, renewed every 500 ms, in `kube-system`.
    pub fn new(name: &str, identity: &str) -> Self {
        Self {
            namespace: "kube-system".into(),
            name: name.into(),
            identity: identity.into(),
            lease: Duration::from_secs(2),
            renew: Duration::from_millis(500),
            registry: None,
            failed_holder: None,
            quiescent: None,
            heartbeats: None,
        }
    }
}

/// Leader election in the background.
pub struct Elector {
    leadership: watch::Receiver<Option<Leadership>>,
    confirmed: watch::Receiver<Option<Leadership>>,
    task: JoinHandle<()>,
}

impl Elector {
    /// Starts the election; on `shutdown` a held lease is released.
    pub fn start(client: kube::Client, cfg: ElectorConfig, shutdown: CancellationToken) -> Elector {
        let candidate = Candidate::new(client, cfg);
        let leadership = candidate.sender.subscribe();
        let confirmed = candidate.confirmed.subscribe();
        Elector { leadership, confirmed, task: tokio::spawn(candidate.run(shutdown)) }
    }

    /// Returns the current leadership, as it changes.
    pub fn leadership(&self) -> watch::Receiver<Option<Leadership>> {
        self.leadership.clone()
    }

    /// Like [`Elector::leadership`], but `None` while a renewal is late, and afterwards with the revision of that renewal. For work
    /// that draws conclusions from the absence of writes: the store may have been unavailable for everybody.
    pub fn confirmed(&self) -> watch::Receiver<Option<Leadership>> {
        self.confirmed.clone()
    }

    /// Waits until a held lease has been released after `shutdown`.
    pub async fn stopped(self) {
        if let Err(error) = self.task.await {
            tracing::error!(%error, "leader election ended abnormally");
        }
    }
}

/// Runs `work` while this process is the leader, with a token that is cancelled when leadership is lost. Waits for
/// `work` to end before it is started again. Returns after `shutdown`, when `work` has ended.
pub async fn run_while_leading<F, Fut>(
    mut leadership: watch::Receiver<Option<Leadership>>,
    shutdown: CancellationToken,
    mut work: F,
) where
    F: FnMut(Leadership, CancellationToken) -> Fut,
    Fut: Future<Output = ()>,
{
    loop {
        let held = tokio::select! {
            () = shutdown.cancelled() => return,
            held = leadership.wait_for(Option::is_some) => match held {
                Ok(held) => held.clone().expect("waited for Some"),
                // The elector has ended.
                Err(_) => return,
            },
        };
        let stop = shutdown.child_token();
        let mut running = std::pin::pin!(work(held.clone(), stop.clone()));
        let ended = tokio::select! {
            () = &mut running => true,
            _ = leadership.wait_for(|now| now.as_ref() != Some(&held)) => false,
        };
        if !ended {
            stop.cancel();
            running.await;
            continue;
        }
        // Work that returns on its own is not restarted in the same epoch.
        tokio::select! {
            () = shutdown.cancelled() => {}
            _ = leadership.wait_for(|now| now.as_ref() != Some(&held)) => {}
        }
    }
}

/// Acquires and renews the lease.
struct Candidate {
    cfg: ElectorConfig,
    api: Api<Lease>,
    cache: Cache<Lease>,
    sender: watch::Sender<Option<Leadership>>,
    confirmed: watch::Sender<Option<Leadership>>,
    duration: LeaseDuration,
    status: Option<IntGaugeVec>,
}

impl Candidate {
    fn new(client: kube::Client, cfg: ElectorConfig) -> Self {
        let api: Api<Lease> = Api::namespaced(client, &cfg.namespace);
        let cache = Cache::builder(api.clone()).named(&cfg.name).start();
        let opts = Opts::new("leader_election_master_status", "1 for the leader, 0 for a standby.");
        let status = cfg.registry.as_ref().map(|registry| {
            let gauge =
                IntGaugeVec::new(opts.const_label("lease", &cfg.name), &["name"]).expect("valid metric");
            if let Err(error) = registry.register(Box::new(gauge.clone())) {
                tracing::debug!(%error, "leader election metric is registered already");
            }
            gauge.with_label_values(&[&cfg.name]).set(0);
            gauge
        });
        let (sender, confirmed) = Default::default();
        Self { duration: LeaseDuration::new(cfg.lease), cfg, api, cache, sender, confirmed, status }
    }

    async fn run(mut self, shutdown: CancellationToken) {
        while let Some(Some(lease)) = shutdown.run_until_cancelled(self.acquire()).await {
            let held = leadership(&lease);
            tracing::info!(lease = %self.cfg.name, epoch = %held.epoch, "leadership acquired");
            self.publish(Some(held));
            let last = self.renew(lease, &shutdown).await;
            self.publish(None);
            match last {
                Some(lease) => self.release(lease).await,
                None => tracing::warn!(lease = %self.cfg.name, "leadership lost"),
            }
        }
    }

    fn publish(&self, held: Option<Leadership>) {
        if let Some(status) = &self.status {
            status.with_label_values(&[&self.cfg.name]).set(i64::from(held.is_some()));
        }
        self.confirmed.send_replace(held.clone());
        self.sender.send_replace(held);
    }

    /// Waits until the lease is free and acquires it. Returns `None` only if the cache has ended.
    async fn acquire(&self) -> Option<Lease> {
        let mut changes = self.cache.changes();
        self.cache.synced().await;
        let mut seen: Option<(Lease, Instant)> = None;
        let mut failures = self.cfg.failed_holder.clone();
        let mut failed: Option<String> = None;
        let mut awake_since: Option<Instant> = None;
        loop {
            let is_quiescent = self.is_quiescent();
            awake_since = (!is_quiescent).then(|| awake_since.unwrap_or_else(Instant::now));
            let now = self.cache.get(&self.cfg.namespace, &self.cfg.name);
            if seen.as_ref().map(|(lease, _)| &lease.spec) != now.as_ref().map(|lease| &lease.spec) {
                seen = now.map(|lease| ((*lease).clone(), Instant::now()));
            }
            let silence = seen.as_ref().and_then(|(lease, _)| self.silence(lease));
            let heard = silence.and_then(|silence| Instant::now().checked_sub(silence));
            let held = seen.as_ref().map(|(lease, at)| (lease, heard.map_or(*at, |heard| heard.max(*at))));
            let awake =
                awake_since.filter(|_| self.cfg.quiescent.is_some()).map(|since| (since, self.cfg.lease));
            let mut step = step(&self.cfg.identity, held, awake, Instant::now(), Timestamp::now());
            let has_failed =
                held.zip(failed.take()).is_some_and(|((lease, _), failed)| is_held_by(lease, &failed));
            if (has_failed || silence == Some(Duration::MAX)) && matches!(step, Step::WaitUntil(_)) {
                step = Step::Acquire;
            }
            let attempt = match (step, &seen) {
                (Step::WaitUntil(at), _) => {
                    tokio::select! {
                        change = changes.next() => { change?; }
                        holder = next_failure(&mut failures) => failed = Some(holder),
                        () = self.until_quiescent(!is_quiescent) => {}
                        () = tokio::time::sleep_until(at) => {}
                    }
                    continue;
                }
                (Step::Acquire, Some((lease, _))) => self.write(self.acquired(lease)).await,
                _ => self.create().await,
            };
            match attempt {
                Ok(lease) => return Some(lease),
                Err(error) => {
                    tracing::debug!(lease = %self.cfg.name, %error, "cannot acquire the lease");
                    // Another process acquired it first, and the cache will show it; or no server answers.
                    tokio::select! {
                        change = changes.next() => { change?; }
                        () = tokio::time::sleep(RETRY) => {}
                    }
                }
            }
        }
    }

    /// Returns the time since the last heartbeat for a marked lease, or [`Duration::MAX`] if its holder has left the cluster.
    fn silence(&self, lease: &Lease) -> Option<Duration> {
        self.cfg.heartbeats.as_ref()?.silence(&self.cfg.name, marked_holder(lease)?)
    }

    fn is_quiescent(&self) -> bool {
        self.cfg.quiescent.as_ref().is_some_and(|quiescent| *quiescent.borrow())
    }

    /// Waits until the store is quiescent, or until it is not.
    async fn until_quiescent(&self, wanted: bool) {
        if let Some(mut quiescent) = self.cfg.quiescent.clone()
            && quiescent.wait_for(|now| *now == wanted).await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }

    /// Renews the lease until `shutdown` (returns the lease to release) or until it is lost (`None`).
    async fn renew(&mut self, mut lease: Lease, shutdown: &CancellationToken) -> Option<Lease> {
        let mut is_extended = false;
        loop {
            let interval = match (is_extended, marked_holder(&lease)) {
                (false, _) => self.cfg.renew,
                (true, Some(_)) => QUIESCENT_HEARTBEAT,
                (true, None) => QUIESCENT_RENEW,
            };
            let due = Instant::now() + renewal_delay(interval, Timestamp::now());
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return Some(lease),
                () = tokio::time::sleep_until(due) => {}
                () = self.until_quiescent(false), if is_extended => {}
            }
            let due = due.min(Instant::now());
            let late_at = due + self.cfg.lease.saturating_sub(self.cfg.renew);
            is_extended = self.is_quiescent() && self.duration.get() == self.cfg.lease;
            let duration = if is_extended { QUIESCENT_LEASE } else { self.duration.get() };
            let late = async {
                tokio::time::sleep_until(late_at).await;
                self.confirmed.send_replace(None);
                shutdown.cancelled().await;
            };
            let renewed = tokio::select! {
                biased;
                () = late => return Some(lease),
                renewed = tokio::time::timeout(RENEW_DEADLINE, self.renew_once(lease.clone(), duration)) => renewed,
            };
            self.duration.record_renewal(due, Instant::now());
            lease = renewed.ok()??;
            if self.confirmed.borrow().is_none() {
                self.confirmed.send_replace(Some(leadership(&lease)));
            }
        }
    }

    /// Renews the lease by a heartbeat, or else by a write with `duration`. Returns `None` if it has another epoch.
    async fn renew_once(&self, mut lease: Lease, duration: Duration) -> Option<Lease> {
        // A slow holder writes, because the others learn from the stored duration how long to wait for it.
        let is_heard = match self.cfg.heartbeats.as_ref().filter(|_| self.duration.get() == self.cfg.lease) {
            Some(heartbeats) => heartbeats.send(&self.cfg.name, &self.cfg.identity).await,
            None => false,
        };
        if is_heard && self.needs_no_write(&lease) {
            return Some(lease);
        }
        let duration = if is_heard { QUIESCENT_LEASE } else { duration };
        loop {
            set_marker(&mut lease, is_heard.then_some(self.cfg.identity.as_str()));
            let spec = lease.spec.get_or_insert_default();
            spec.renew_time = Some(MicroTime(Timestamp::now()));
            spec.lease_duration_seconds = Some(duration.as_secs().max(1) as i32);
            match self.write(lease.clone()).await {
                Ok(renewed) => return Some(renewed),
                Err(error) => tracing::debug!(lease = %self.cfg.name, %error, "cannot renew the lease"),
            }
            // The renewal may have succeeded with only the response lost, or another client changed the labels.
            match tokio::time::timeout(REQUEST_TIMEOUT, self.api.get_opt(&self.cfg.name)).await {
                Ok(Ok(Some(now))) if epoch(&now) == epoch(&lease) => lease = now,
                Ok(Ok(_)) => return None,
                Ok(Err(_)) | Err(_) => {}
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Returns true if the lease is marked, nobody else has changed it, and no late renewal calls for a new revision.
    fn needs_no_write(&self, lease: &Lease) -> bool {
        let cached = self.cache.get(&self.cfg.namespace, &self.cfg.name);
        cached.is_some_and(|cached| cached.metadata.resource_version == lease.metadata.resource_version)
            && marked_holder(lease).is_some()
            && self.confirmed.borrow().is_some()
    }

    async fn release(&self, mut lease: Lease) {
        set_marker(&mut lease, None);
        let spec = lease.spec.get_or_insert_default();
        spec.holder_identity = None;
        spec.lease_duration_seconds = Some(1);
        spec.renew_time = Some(MicroTime(Timestamp::now()));
        let released = tokio::time::timeout(self.cfg.lease / 2, self.write(lease)).await;
        match released.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(_) => tracing::info!(lease = %self.cfg.name, "lease released"),
            Err(error) => tracing::warn!(lease = %self.cfg.name, %error, "cannot release the lease"),
        }
    }

    fn acquired(&self, lease: &Lease) -> Lease {
        let mut lease = lease.clone();
        set_marker(&mut lease, None);
        let spec = lease.spec.get_or_insert_default();
        spec.lease_transitions = Some(spec.lease_transitions.unwrap_or(0) + 1);
        self.set_holder(spec);
        lease
    }

    fn set_holder(&self, spec: &mut LeaseSpec) {
        let now = MicroTime(Timestamp::now());
        spec.holder_identity = Some(self.cfg.identity.clone());
        spec.lease_duration_seconds = Some(self.duration.get().as_secs().max(1) as i32);
        spec.acquire_time = Some(now.clone());
        spec.renew_time = Some(now);
    }

    async fn write(&self, lease: Lease) -> Result<Lease, AttemptError> {
        let params = PostParams::default();
        let write = self.api.replace(&self.cfg.name, &params, &lease);
        Ok(tokio::time::timeout(REQUEST_TIMEOUT, write).await??)
    }

    async fn create(&self) -> Result<Lease, AttemptError> {
        let mut spec = LeaseSpec { lease_transitions: Some(0), ..LeaseSpec::default() };
        self.set_holder(&mut spec);
        let metadata = ObjectMeta {
            name: Some(self.cfg.name.clone()),
            namespace: Some(self.cfg.namespace.clone()),
            ..ObjectMeta::default()
        };
        let lease = Lease { metadata, spec: Some(spec) };
        let params = PostParams::default();
        let create = self.api.create(&params, &lease);
        Ok(tokio::time::timeout(REQUEST_TIMEOUT, create).await??)
    }
}

#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error(transparent)]
    Api(#[from] kube::Error),
    #[error("request timed out")]
    Timeout(#[from] tokio::time::error::Elapsed),
}

/// Waits for the next failure of a process.
async fn next_failure(failures: &mut Option<FailedHolder>) -> String {
    if let Some(receiver) = failures
        && receiver.changed().await.is_ok()
    {
        return receiver.borrow_and_update().clone();
    }
    std::future::pending().await
}

fn leadership(lease: &Lease) -> Leadership {
    Leadership {
        lease_namespace: lease.metadata.namespace.clone().unwrap_or_default(),
        lease_name: lease.metadata.name.clone().unwrap_or_default(),
        epoch: epoch(lease),
        since_revision: lease.metadata.resource_version.as_deref().and_then(|r| r.parse().ok()).unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_runs_only_while_leading() {
        let (sender, receiver) = watch::channel(None);
        let shutdown = CancellationToken::new();
        let (log, mut entries) = tokio::sync::mpsc::unbounded_channel();
        let running = tokio::spawn(run_while_leading(receiver, shutdown.clone(), move |held, stop| {
            let log = log.clone();
            async move {
                log.send(format!("begin {}", held.epoch)).unwrap();
                stop.cancelled().await;
                log.send(format!("end {}", held.epoch)).unwrap();
            }
        }));
        for n in 0..2 {
            let held = Leadership { epoch: format!("me/{n}"), ..leadership(&Lease::default()) };
            sender.send_replace(Some(held));
            assert_eq!(entries.recv().await.unwrap(), format!("begin me/{n}"));
            if n == 0 {
                sender.send_replace(None);
            } else {
                shutdown.cancel();
            }
            assert_eq!(entries.recv().await.unwrap(), format!("end me/{n}"));
        }
        running.await.unwrap();
    }
}
