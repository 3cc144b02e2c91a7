//! Makes the scheduled and the requested backups, on the server that leads the store.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use client::k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use client::kube::{self, ResourceExt};
use client::{Api, Cache, EventType, Recorder};
use futures::StreamExt;
use futures::future::BoxFuture;
use jiff::Timestamp;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster_key;
use crate::contents::{Header, read_keys};
use crate::encryption::PublicKey;
use crate::metrics::Metrics;
use crate::name::{BackupName, expired};
use crate::options::Options;
use crate::record::{self, Backup, Failure, Record, Success};
use crate::report::Reporter;
use crate::schedule::{Facts, next_backup};
use crate::storage::{Storage, StorageError, StoredFile};
use crate::writer::{WriteError, write};

/// Longest time until the schedule is compared with the clock again, which can be changed meanwhile.
const MAX_SLEEP: Duration = Duration::from_secs(600);
/// Delay before a failed request to the API is repeated.
const API_RETRY: Duration = Duration::from_secs(5);
/// Delay of a backup whose name is taken.
const NAME_RETRY: Duration = Duration::from_millis(100);

/// Reason why there is no new backup.
#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error("cannot read the store: {0}")]
    Store(#[from] store::ReadError),
    #[error("cannot read the keys: {0}")]
    Keys(std::io::Error),
    #[error("cannot encrypt the keys: {0}")]
    Seal(std::io::Error),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("{0}")]
    Refused(String),
    #[error("another server became the leader")]
    LostLeadership,
}

/// Runs on every server; only the leader of the store makes backups. `client` needs the permissions of an
/// administrator. Once `refusal` is set, each backup fails for that reason.
///
/// Boxed, so that its code is generated in this crate and not in each caller's.
pub fn run(
    client: kube::Client,
    store: store::Store,
    options: Options,
    reporter: Reporter,
    refusal: Arc<OnceLock<String>>,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if let Err(error) = options.target.open() {
            // Reported now, and not only with the first backup.
            tracing::warn!("backups to {} will fail: {error}", options.target);
        }
        let runner = Runner {
            recorder: Recorder::new(client.clone(), "trireme-backup", &options.server),
            metrics: Metrics::new(&options.registry),
            client,
            store,
            options,
            refusal,
            own: Results::default(),
        };
        // A backup in progress ends, too: its unfinished file is deleted.
        stop.run_until_cancelled_owned(runner.run(reporter)).await;
    })
}

/// Returns the namespace `kube-system`, whose UID identifies the cluster.
pub async fn cluster_namespace(client: &kube::Client) -> Namespace {
    loop {
        match Api::<Namespace>::all(client.clone()).get(api::well_known::SYSTEM_NAMESPACE).await {
            Ok(namespace) => return namespace,
            Err(error) => tracing::debug!(%error, "cannot read the namespace kube-system"),
        }
        tokio::time::sleep(API_RETRY).await;
    }
}

/// Results of this server. They count even if the record cannot be updated, for example because the store is full.
#[derive(Default)]
struct Results {
    success: Option<Timestamp>,
    failure: Option<Timestamp>,
    request: Option<String>,
}

struct Runner {
    client: kube::Client,
    store: store::Store,
    options: Options,
    refusal: Arc<OnceLock<String>>,
    recorder: Recorder,
    metrics: Metrics,
    own: Results,
}

impl Runner {
    async fn run(mut self, reporter: Reporter) {
        let maps = Api::<ConfigMap>::namespaced(self.client.clone(), api::well_known::SYSTEM_NAMESPACE);
        let cache = Cache::builder(maps).named(record::CONFIG_MAP).start();
        cache.synced().await;
        let cluster = cluster_namespace(&self.client).await;
        // Each server has the file from its start, so that it can be copied before the first backup.
        if let Err(error) = self.sealing_key().await {
            tracing::warn!(%error, "cannot store the key of backups");
        }
        let inspector =
            reporter.open(self.client.clone(), self.store.clone(), self.options.clone(), cluster.clone());
        let mut changes = cache.changes();
        let mut leadership = self.store.leadership();
        let mut leading_since: Option<Timestamp> = None;
        loop {
            let map = cache.get(api::well_known::SYSTEM_NAMESPACE, record::CONFIG_MAP);
            self.metrics.show(&Record::of(map.as_deref()));
            let leads = leadership.borrow_and_update().is_self;
            let now = Timestamp::now();
            // The clock can be set back: a time in the future would delay backups until then.
            leading_since = leads.then(|| leading_since.map_or(now, |since| since.min(now)));
            let due = leading_since.and_then(|since| self.due(map.as_deref(), &cluster, since));
            let wait = due.map_or(MAX_SLEEP, |due| {
                Duration::try_from(due.duration_since(Timestamp::now())).unwrap_or_default().min(MAX_SLEEP)
            });
            if let (Some(since), true) = (leading_since, wait.is_zero()) {
                inspector.is_running.store(true, Ordering::Relaxed);
                self.run_if_still_due(&cluster, since).await;
                inspector.is_running.store(false, Ordering::Relaxed);
                continue;
            }
            tokio::select! {
                changed = leadership.changed() => {
                    if changed.is_err() {
                        // The store has stopped.
                        return;
                    }
                }
                _ = changes.next() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Returns when the next backup is due, from the record and this server's own results.
    fn due(
        &self,
        map: Option<&ConfigMap>,
        cluster: &Namespace,
        leading_since: Timestamp,
    ) -> Option<Timestamp> {
        let record = Record::of(map);
        if self.pending_request(map).is_some() {
            return Some(Timestamp::now());
        }
        let created = cluster.creation_timestamp().map_or(leading_since, |time| time.0);
        let facts = Facts {
            cluster_created: created,
            leading_since,
            last_success: [record.last_success.map(|success| success.at), self.own.success],
            last_failure: [record.last_failure.map(|failure| failure.at), self.own.failure],
        };
        next_backup(&self.options.schedule, &facts, Timestamp::now())
    }

    fn pending_request(&self, map: Option<&ConfigMap>) -> Option<String> {
        let request = map.and_then(record::request_of)?;
        let completed = Record::of(map).completed_request;
        let is_new = completed.as_deref() != Some(request) && self.own.request.as_deref() != Some(request);
        is_new.then(|| request.to_owned())
    }

    /// Reads the record again before a backup: the previous leader may have made it just before.
    async fn run_if_still_due(&mut self, cluster: &Namespace, leading_since: Timestamp) {
        let map = match record::read(&self.client).await {
            Ok(map) => map,
            Err(error) => {
                tracing::warn!(%error, "cannot read the record of backups");
                tokio::time::sleep(API_RETRY).await;
                return;
            }
        };
        let record = Record::of(map.as_ref());
        if self.due(map.as_ref(), cluster, leading_since).is_none_or(|due| due > Timestamp::now()) {
            // The cache does not have this record yet.
            self.own.success = record.last_success.map(|success| success.at).max(self.own.success);
            self.own.failure = record.last_failure.map(|failure| failure.at).max(self.own.failure);
            self.own.request = record.completed_request.or(self.own.request.take());
            return;
        }
        let request = self.pending_request(map.as_ref());
        let mut leadership = self.store.leadership();
        let cluster_uid = cluster.uid().unwrap_or_default();
        let result = tokio::select! {
            result = self.back_up_with_room(&cluster_uid, &record) => result,
            _ = leadership.wait_for(|leadership| !leadership.is_self) => Err(BackupError::LostLeadership),
        };
        if matches!(result, Err(BackupError::LostLeadership)) {
            // The new leader makes this backup.
            tracing::info!("backup ended: another server became the leader");
            return;
        }
        self.own.request = request.clone().or(self.own.request.take());
        self.finish(result, request).await;
    }

    /// Like [`Self::back_up`]. After a failure, deletes the backups beyond the retention, which may fill the target, and
    /// tries again.
    async fn back_up_with_room(&self, cluster_uid: &str, record: &Record) -> Result<Finished, BackupError> {
        if let Some(reason) = self.refusal.get() {
            return Err(BackupError::Refused(reason.clone()));
        }
        let failure = match self.back_up(cluster_uid, record).await {
            Err(failure) => failure,
            finished => return finished,
        };
        let Ok(storage) = self.options.target.open() else { return Err(failure) };
        let Ok(files) = storage.list().await else { return Err(failure) };
        // Without a new backup, the clock has no say in which ones are the newest.
        let deleted = self.delete_beyond_retention(&storage, &files, cluster_uid, Timestamp::MAX).await;
        if deleted.is_empty() {
            return Err(failure);
        }
        let forget = |record: &mut Record| record.backups.retain(|old| !deleted.contains(&old.name));
        if let Err(error) = record::update(&self.client, forget).await {
            tracing::warn!(%error, "cannot update the record of backups");
        }
        self.back_up(cluster_uid, record).await
    }

    /// Makes a backup and deletes expired ones.
    async fn back_up(&self, cluster_uid: &str, record: &Record) -> Result<Finished, BackupError> {
        let Options { server, target, public_key, .. } = &self.options;
        let name_at = |time| BackupName::new(cluster_uid, time, server, public_key.is_some()).to_string();
        let mut at = Timestamp::now();
        // Names have whole seconds, and a file would replace an earlier one of its name.
        while record.backups.iter().any(|earlier| earlier.name == name_at(at)) {
            tokio::time::sleep(NAME_RETRY).await;
            at = Timestamp::now();
        }
        let name = name_at(at);
        let begun = Instant::now();
        let storage = target.open()?;
        let snapshot = self.store.snapshot().await?;
        // After the snapshot was taken: servers store a new key before objects are encrypted with it.
        let mut header = self.header(at)?;
        if let Some(key) = self.sealing_key().await.map_err(BackupError::Seal)? {
            header.seal(&key).map_err(BackupError::Seal)?;
        }
        let expected_bytes = record.last_success.as_ref().map_or(0, |success| success.bytes);
        let state_bytes = self.store.status().bytes;
        let upload = storage.create(&name, expected_bytes, state_bytes).await?;
        let (bytes, sha256) = write(upload, &name, &header, snapshot, public_key.as_ref()).await?;
        // The backup was read as its restore reads it: in one piece. So it stays, although those of volumes fail.
        if let Err(error) = storage.check_ranges(&name).await {
            self.warn("RangesNotServed", error.to_string());
        }
        let duration_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        let location = self.options.location();
        let key_file = header.sealed_keys.map(|_| self.options.key_file.display().to_string());
        let success = Success { at, name, location, bytes, duration_ms, sha256: Some(sha256), key_file };
        let (stored, deleted) = self.delete_expired(&storage, cluster_uid, &success).await;
        Ok(Finished { success, stored, deleted })
    }

    /// Returns the key for the cluster's keys; `None` if the whole backup is encrypted.
    async fn sealing_key(&self) -> std::io::Result<Option<PublicKey>> {
        match &self.options {
            Options { public_key: Some(_), .. } => Ok(None),
            Options { seed, key_file, .. } => {
                cluster_key::ensure(&self.client, seed, key_file).await.map(Some)
            }
        }
    }

    fn header(&self, created_at: Timestamp) -> Result<Header, BackupError> {
        let Options { server, pki, encryption_provider_config, key_file, .. } = &self.options;
        let config = encryption_provider_config.as_ref().map(std::fs::read_to_string).transpose();
        let machines_key =
            match std::fs::read_to_string(key_file.with_file_name(cluster_key::MACHINES_KEY_FILE_NAME)) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
                text => Some(text.map_err(BackupError::Keys)?),
            };
        Ok(Header {
            created_at,
            server: server.clone(),
            pki: read_keys(pki).map_err(BackupError::Keys)?,
            encryption_provider_config: config.map_err(BackupError::Keys)?,
            machines_key,
            sealed_keys: None,
        })
    }

    /// Deletes expired backups. Returns the remaining ones, and the names of the deleted ones. Errors do not change
    /// the result of the new backup.
    async fn delete_expired(
        &self,
        storage: &Storage,
        cluster_uid: &str,
        new: &Success,
    ) -> (Vec<Backup>, Vec<String>) {
        let backup = |name: String, bytes| Backup { name, location: new.location.clone(), bytes };
        let files = match storage.list().await {
            Ok(files) => files,
            Err(error) => {
                self.warn("BackupsNotDeleted", format!("cannot list expired backups: {error}"));
                return (vec![backup(new.name.clone(), new.bytes)], Vec::new());
            }
        };
        let deleted = self.delete_beyond_retention(storage, &files, cluster_uid, new.at).await;
        let is_listed = |file: &StoredFile| {
            BackupName::in_cluster(cluster_uid, &file.name).is_some() && !deleted.contains(&file.name)
        };
        let remaining = files.into_iter().filter(is_listed);
        (remaining.map(|file| backup(file.name, file.bytes)).collect(), deleted)
    }

    /// Deletes the [`expired`] ones among `files`, and returns their names.
    async fn delete_beyond_retention(
        &self,
        storage: &Storage,
        files: &[StoredFile],
        cluster_uid: &str,
        now: Timestamp,
    ) -> Vec<String> {
        let names = files.iter().filter_map(|file| BackupName::in_cluster(cluster_uid, &file.name)).collect();
        let mut deleted = Vec::new();
        for name in expired(names, self.options.retention, now) {
            let name = name.to_string();
            match storage.delete(&name).await {
                Ok(()) => deleted.push(name),
                Err(error) => {
                    self.warn("BackupsNotDeleted", format!("cannot delete an expired backup: {error}"))
                }
            }
        }
        deleted
    }

    fn warn(&self, reason: &str, message: String) {
        tracing::warn!("{message}");
        self.recorder.event(&record::reference(), EventType::Warning, reason, message);
    }

    /// Reports the result: log, Event, metrics and record.
    async fn finish(&mut self, result: Result<Finished, BackupError>, request: Option<String>) {
        let failure = result.as_ref().err().map(|error| Failure {
            at: Timestamp::now(),
            server: self.options.server.clone(),
            reason: error.to_string(),
        });
        if let Some(failure) = &failure {
            self.metrics.failures.inc();
            self.own.failure = Some(failure.at);
            self.warn(
                "BackupFailed",
                format!("backup to {} failed: {}", self.options.target, failure.reason),
            );
        }
        if let Ok(Finished { success, .. }) = &result {
            self.own.success = Some(success.at);
            let Success { name, location, bytes, duration_ms, .. } = success;
            tracing::info!(name, location, bytes, duration_ms, "backup completed");
        }
        let updated = record::update(&self.client, |record| {
            if let Ok(Finished { success, stored, deleted }) = &result {
                record.set_success(success.clone());
                record.update_backups(&success.location, stored.clone(), deleted);
            }
            if let Some(failure) = &failure {
                record.set_failure(failure.clone());
            }
            record.completed_request = request.clone().or(record.completed_request.take());
        });
        match updated.await {
            Ok(record) => self.metrics.show(&record),
            Err(error) => tracing::warn!(%error, "cannot update the record of backups"),
        }
    }
}

/// A new backup, and those that the target has now.
struct Finished {
    success: Success,
    stored: Vec<Backup>,
    deleted: Vec<String>,
}
