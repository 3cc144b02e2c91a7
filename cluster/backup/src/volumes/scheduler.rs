//! Starts the backups that are due, on the leader of the store. Each volume has its own schedule, retries and result.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::Change;
use client::k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume};
use client::kube::ResourceExt;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use jiff::Timestamp;
use rules::volume_backups::{VolumeRecord, backup_source, record_name, wants_backup};
use rules::volume_transfer::{Transfer, place_of};
use rules::volumes::{claim_ref, class_of_volume};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::error::VolumeError;
use super::metrics::VolumeMetrics;
use super::site::{Caches, Site};
use super::{attempt, retention};
use crate::schedule::{Facts, Schedule, next_backup};

/// Backups at one time. Each node has at most one, so it cannot take the turns of others.
const MAX_RUNS: usize = 4;
/// Longest time until the schedule is compared with the clock again.
const MAX_SLEEP: Duration = Duration::from_secs(600);
/// Shortest pause between two passes over all volumes.
const MIN_PAUSE: Duration = Duration::from_millis(100);
/// Delay after a run that could not record its result.
const RECORD_RETRY: Duration = Duration::from_secs(60);

pub(super) struct Scheduler {
    site: Arc<Site>,
    metrics: VolumeMetrics,
    /// Records with only their newest backup, by the name of their ConfigMap.
    records: HashMap<String, VolumeRecord>,
    /// Volumes with a task, and the node that it occupies.
    busy: HashMap<String, Option<String>>,
    pub tasks: JoinSet<(String, Result<(), VolumeError>)>,
}

pub(super) async fn run(site: &Arc<Site>, mut leads: watch::Receiver<bool>) {
    let Caches { volumes, claims, namespaces, classes } = &site.caches;
    let mut selection = stream::select_all([
        volumes.later_changes().map(drop).boxed(),
        claims.later_changes().map(drop).boxed(),
        namespaces.later_changes().map(drop).boxed(),
        classes.later_changes().map(drop).boxed(),
    ]);
    let mut records = site.records.cache.changes();
    let mut scheduler = Scheduler::new(site);
    let mut leading_since: Option<Timestamp> = None;
    loop {
        while selection.next().now_or_never().flatten().is_some() {}
        while let Some(change) = records.next().now_or_never().flatten() {
            scheduler.observe(change);
        }
        let (now, begun) = (Timestamp::now(), Instant::now());
        leading_since = leads.borrow_and_update().then(|| leading_since.map_or(now, |since| since.min(now)));
        let wait = scheduler.pass(leading_since, now);
        // Passes take at most a twentieth of a core.
        sleep(MIN_PAUSE.max(begun.elapsed() * 20).min(Duration::from_secs(5))).await;
        tokio::select! {
            Ok(()) = leads.changed() => {}
            Some(()) = selection.next() => {}
            Some(change) = records.next() => scheduler.observe(change),
            Some(Ok((volume, result))) = scheduler.tasks.join_next() => scheduler.finish(volume, result),
            () = sleep(wait) => {}
        }
    }
}

/// Returns the namespace and the name of the volume's claim, if that asks for backups.
fn asking_claim(caches: &Caches, volume: &PersistentVolume) -> Option<[String; 2]> {
    let reference = claim_ref(volume)?;
    let (namespace, name) = (reference.namespace.as_ref()?, reference.name.as_ref()?);
    let claim = caches.claims.get(namespace, name).filter(|claim| claim.metadata.uid == reference.uid)?;
    let class = caches.classes.get("", class_of_volume(volume));
    let asks = wants_backup(&claim, caches.namespaces.get("", namespace).as_deref(), class.as_deref());
    (asks && backup_source(volume).is_some()).then(|| [namespace.clone(), name.clone()])
}

/// Returns the time of the volume's next backup. Requests come first, and all backups wait for a transfer.
pub(super) fn due(
    schedule: &Schedule,
    volume: &PersistentVolume,
    record: &VolumeRecord,
    leading_since: Timestamp,
    now: Timestamp,
) -> Option<Timestamp> {
    let created = volume.creation_timestamp().map_or(leading_since, |time| time.0);
    let facts = Facts {
        cluster_created: created,
        leading_since,
        last_success: [Some(record.backups.first().map_or(created, |last| last.at)), None],
        last_failure: [record.failure.as_ref().map(|failure| failure.at), None],
    };
    let due = record
        .open_request(volume)
        .map(|_| Timestamp::UNIX_EPOCH)
        .or_else(|| next_backup(schedule, &facts, now))?;
    Transfer::read(volume).is_none_or(|transfer| transfer.has_ended()).then_some(due)
}

impl Scheduler {
    pub fn new(site: &Arc<Site>) -> Scheduler {
        Scheduler {
            site: site.clone(),
            metrics: VolumeMetrics::new(&site.options.registry),
            records: HashMap::new(),
            busy: HashMap::new(),
            tasks: JoinSet::new(),
        }
    }

    fn observe(&mut self, change: Change<ConfigMap>) {
        let name: &str = &change.key.name;
        self.records.remove(name);
        // The next run reports a damaged record.
        if let Some(mut record) = change.new.and_then(|map| VolumeRecord::from_config_map(&map).ok()) {
            record.backups = Vec::from_iter(record.backups.first().cloned());
            self.records.insert(name.to_owned(), record);
        }
    }

    /// Updates the metrics, starts tasks, and returns the time until the next backup.
    pub fn pass(&mut self, leading_since: Option<Timestamp>, now: Timestamp) -> Duration {
        let empty = VolumeRecord::default();
        let mut asking = HashMap::new();
        let mut queue = Vec::new();
        for volume in self.site.caches.volumes.list() {
            let record = self.records.get(&record_name(&volume.name_any())).unwrap_or(&empty);
            let claim = asking_claim(&self.site.caches, &volume);
            let schedule = if claim.is_some() { &self.site.options.schedule } else { &Schedule::Off };
            let time = leading_since.and_then(|since| due(schedule, &volume, record, since, now));
            asking.extend(claim.map(|claim| (claim, record)));
            queue.extend(time.map(|time| (time, volume)));
        }
        self.metrics.show(asking);
        if leading_since.is_some() {
            self.break_locks();
        } else {
            // The next leader frees the locks of the aborted runs, and repeats them.
            self.tasks = JoinSet::new();
            self.busy.clear();
        }
        queue.sort_by_key(|(time, _)| *time);
        for (time, volume) in queue {
            if time > now {
                return time.duration_since(now).unsigned_abs().min(MAX_SLEEP);
            }
            self.back_up(volume);
        }
        MAX_SLEEP
    }

    fn break_locks(&mut self) {
        let idle = self.records.values().filter(|record| !self.busy.contains_key(&record.volume));
        let locks: Vec<_> =
            idle.filter_map(|record| Some((record.activity.clone()?, record.volume.clone()))).collect();
        for (held, volume) in locks {
            let site = self.site.clone();
            self.start(
                volume.clone(),
                None,
                async move { retention::break_lock(&site, &volume, &held).await }.boxed(),
            );
        }
    }

    fn back_up(&mut self, volume: Arc<PersistentVolume>) {
        let name = volume.name_any();
        let node = place_of(&volume).map(|place| place.node).unwrap_or_default();
        let occupied: Vec<&String> = self.busy.values().flatten().collect();
        if self.busy.contains_key(&name) || occupied.len() >= MAX_RUNS || occupied.contains(&&node) {
            return;
        }
        let seen = self.records.get(&record_name(&name)).cloned().unwrap_or_default();
        let site = self.site.clone();
        self.start(name, Some(node), async move { attempt::run(&site, &volume, &seen).await }.boxed());
    }

    fn start(
        &mut self,
        volume: String,
        node: Option<String>,
        work: BoxFuture<'static, Result<(), VolumeError>>,
    ) {
        self.busy.insert(volume.clone(), node);
        self.tasks.spawn(async move { (volume, work.await) });
    }

    fn finish(&mut self, volume: String, result: Result<(), VolumeError>) {
        self.busy.remove(&volume);
        let delay = match result {
            Ok(()) => return,
            // The cache was behind.
            Err(VolumeError::Locked) => Duration::from_secs(1),
            Err(error) => {
                tracing::warn!(%error, volume, "cannot update the record of a volume's backups");
                RECORD_RETRY
            }
        };
        self.start(volume, None, sleep(delay).map(Ok).boxed());
    }
}
