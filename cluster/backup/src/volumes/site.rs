//! The options of one server, its part of the target, and the state that its runs share with its relay.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use client::k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use client::k8s_openapi::api::storage::v1::StorageClass;
use client::kube;
use client::{Api, Cache, Recorder};
use parking_lot::Mutex;
use rules::volume_backups::VolumeRecord;
use serde::Deserialize;
use tokio::sync::{RwLock, Semaphore, watch};

use super::error::VolumeError;
use super::keys::Keys;
use super::operations::{Operation, Order};
use super::records::{Lock, Records};
use super::repository::CONFIG;
use super::worker;
use crate::name::CLUSTER_LENGTH;
use crate::runner::Options;
use crate::storage::{Storage, StorageError, Target};

/// Time after which the credentials of the target are read again.
const REOPEN: Duration = Duration::from_secs(60);
const MAX_WORKERS: usize = 2;

/// The objects that select volumes for backups.
pub struct Caches {
    pub volumes: Cache<PersistentVolume>,
    pub claims: Cache<PersistentVolumeClaim>,
    pub namespaces: Cache<Namespace>,
    pub classes: Cache<StorageClass>,
}

/// Settings that volumes need in addition to those of the cluster's backups.
pub struct VolumeOptions {
    pub caches: Caches,
    /// A secret that all servers derive from the cluster's keys.
    pub seed: [u8; 32],
    /// Announces changes of these keys after `seed` was taken.
    pub rotations: watch::Receiver<u64>,
    /// Connects to other servers as an administrator.
    pub server_tls: rustls::ClientConfig,
    /// Program and argument that call `run_worker`.
    pub worker: [String; 2],
}

/// Permission of a node to add files during one run.
pub(super) struct Session {
    pub lock: Lock,
    /// An upload holds this for reading while it gives a file its name, so that none appears after the end.
    pub is_open: RwLock<bool>,
    /// Files in the repository, including those that were begun.
    pub files: AtomicUsize,
    /// The node has read or added files.
    pub is_used: AtomicBool,
}

#[derive(Deserialize)]
pub(super) struct RunningServer {
    pub name: String,
    pub address: String,
}

pub(super) struct Site {
    pub client: kube::Client,
    pub options: Options,
    pub caches: Caches,
    pub records: Records,
    pub keys: Keys,
    pub recorder: Recorder,
    /// Client for other servers.
    pub peers: reqwest::Result<reqwest::Client>,
    /// Returns the size of the store.
    pub state_bytes: Box<dyn Fn() -> u64 + Send + Sync>,
    /// By the ID of the run.
    pub sessions: Mutex<HashMap<String, Weak<Session>>>,
    /// Directory of this cluster in the target.
    directory: String,
    opened: Mutex<Option<(Instant, Storage)>>,
    worker: [String; 2],
    workers: Semaphore,
}

impl Site {
    pub fn new(
        client: kube::Client,
        cluster_uid: &str,
        options: Options,
        volume_options: VolumeOptions,
        state_bytes: Box<dyn Fn() -> u64 + Send + Sync>,
    ) -> Site {
        let VolumeOptions { caches, seed, rotations, server_tls, worker } = volume_options;
        let peers = reqwest::Client::builder().no_proxy().connect_timeout(Duration::from_secs(10));
        Site {
            records: Records::new(client.clone()),
            keys: Keys::new(client.clone(), &seed, rotations),
            recorder: Recorder::new(client.clone(), "trireme-backup", &options.server),
            peers: peers.tls_backend_preconfigured(server_tls).build(),
            directory: format!("volumes-{cluster_uid:.CLUSTER_LENGTH$}"),
            sessions: Mutex::default(),
            opened: Mutex::default(),
            workers: Semaphore::new(MAX_WORKERS),
            client,
            options,
            caches,
            state_bytes,
            worker,
        }
    }

    pub async fn synced(&self) {
        let Caches { volumes, claims, namespaces, classes } = &self.caches;
        tokio::join!(volumes.synced(), claims.synced(), namespaces.synced(), classes.synced());
        self.records.cache.synced().await;
    }

    /// Returns whether all servers are certain to have the same target.
    pub fn is_shared(&self) -> bool {
        matches!(self.options.target, Target::S3(_))
    }

    fn open(&self, path: &str) -> Result<Storage, StorageError> {
        let mut opened = self.opened.lock();
        let current = match opened.take().filter(|(at, _)| at.elapsed() < REOPEN) {
            Some(current) => current,
            None => (Instant::now(), self.options.target.open()?),
        };
        Ok(opened.insert(current).1.below(path))
    }

    pub fn catalog(&self) -> Result<Storage, StorageError> {
        self.open(&format!("{}/catalog", self.directory))
    }

    fn repository_path(&self, volume: &str) -> String {
        format!("{}/repositories/{volume}", self.directory)
    }

    pub fn repository(&self, volume: &str) -> Result<Storage, StorageError> {
        self.open(&self.repository_path(volume))
    }

    /// Fails if this server has made backups in a directory that is missing, as on a disk that is not mounted.
    pub async fn check_target(&self) -> Result<(), VolumeError> {
        let Target::Directory(target) = &self.options.target else { return Ok(()) };
        let path = target.join(&self.directory);
        let has_backups = || {
            let maps = self.records.cache.list();
            let records = maps.iter().filter_map(|map| VolumeRecord::from_config_map(map).ok());
            records.flat_map(|record| record.backups).any(|backup| backup.server == self.options.server)
        };
        let exists = tokio::fs::try_exists(&path).await.map_err(StorageError::file("read", &path))?;
        if exists || !has_backups() { Ok(()) } else { Err(VolumeError::TargetMissing(path)) }
    }

    /// Fails unless the target still has the repository with which the run began.
    pub async fn check_repository(&self, lock: &Lock) -> Result<(), VolumeError> {
        let Some(config) = lock.config.get() else { return Ok(()) };
        let storage = self.repository(&lock.volume)?;
        match storage.get(CONFIG, None).await {
            Ok(found) if found == *config => Ok(()),
            Err(error) if storage.size(CONFIG).await?.is_some() => Err(error.into()),
            _ => Err(VolumeError::Replaced),
        }
    }

    /// Permits one change of the target. Fails unless the lock is still valid, for the same repository.
    pub async fn confirm(&self, lock: &Lock) -> Result<(), VolumeError> {
        self.records.update(lock, |_| {}).await?;
        self.check_repository(lock).await
    }

    /// Lets the node of a run add files to a repository that has `files`, until the result is closed or dropped.
    pub fn open_session(&self, lock: &Lock, files: usize) -> Arc<Session> {
        let session = Arc::new(Session {
            lock: lock.clone(),
            is_open: RwLock::new(true),
            files: AtomicUsize::new(files),
            is_used: AtomicBool::new(false),
        });
        let mut sessions = self.sessions.lock();
        sessions.retain(|_, session| session.strong_count() > 0);
        sessions.insert(lock.id.clone(), Arc::downgrade(&session));
        session
    }

    /// Reads a volume from the API instead of the cache.
    pub async fn volume(&self, name: &str) -> Result<Option<PersistentVolume>, VolumeError> {
        Ok(Api::<PersistentVolume>::all(self.client.clone()).get_opt(name).await?)
    }

    pub async fn servers(&self) -> Result<Vec<RunningServer>, VolumeError> {
        let request = http::Request::get("/trireme/v1/servers").body(Vec::new());
        Ok(self.client.request(request.map_err(kube::Error::HttpError)?).await?)
    }

    /// Runs an operation on the locked repository in another process.
    pub async fn work(&self, lock: &Lock, operation: Operation) -> Result<(), VolumeError> {
        let _permit = self.workers.acquire().await;
        let order = Order {
            target: self.options.target.to_string(),
            path: self.repository_path(&lock.volume),
            password: self.keys.password(&lock.volume).await?,
            state_bytes: (self.state_bytes)(),
            operation,
        };
        worker::supervise(&self.worker, &order, &|| Box::pin(self.confirm(lock))).await
    }
}
