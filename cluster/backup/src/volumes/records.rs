//! The records of volumes in the API, and the locks in them. Reads are linearizable, and writes are conditional.

use std::sync::OnceLock;

use client::k8s_openapi::api::core::v1::ConfigMap;
use client::kube::api::{DeleteParams, PostParams, Preconditions};
use client::kube::{self, ResourceExt};
use client::{Api, Cache};
use rules::volume_backups::{Activity, NAMESPACE, RECORD_KEY, RECORD_LABEL, VolumeRecord, record_name};

use super::error::VolumeError;

/// Attempts to update a record while others update it.
const MAX_UPDATES: usize = 10;

pub(super) struct Records {
    api: Api<ConfigMap>,
    pub cache: Cache<ConfigMap>,
}

/// A run's claim to a repository. It is valid while the record has an activity with its ID.
#[derive(Clone)]
pub(super) struct Lock {
    pub volume: String,
    pub id: String,
    /// Content of the repository's file `config`, once the run has read it. It differs in every other repository.
    pub config: OnceLock<Vec<u8>>,
}

impl Lock {
    pub fn new(volume: &str) -> Lock {
        Lock {
            volume: volume.to_owned(),
            id: format!("{:016x}", rand::random::<u64>()),
            config: OnceLock::new(),
        }
    }

    /// Returns the activity of a backup by `node`, or without one that of a deletion.
    pub fn activity(&self, server: &str, node: Option<&str>) -> Activity {
        let step = if node.is_some() { "starting" } else { "deleting expired backups" }.to_owned();
        Activity {
            id: self.id.clone(),
            server: server.to_owned(),
            node: node.map(str::to_owned),
            step,
            bytes: 0,
        }
    }
}

impl Records {
    pub fn new(client: kube::Client) -> Records {
        let api = Api::<ConfigMap>::namespaced(client, NAMESPACE);
        Records { cache: Cache::builder(api.clone()).labels(RECORD_LABEL).start(), api }
    }

    async fn load(&self, volume: &str) -> Result<(ConfigMap, VolumeRecord), VolumeError> {
        let name = record_name(volume);
        let Some(map) = self.api.get_opt(&name).await? else {
            let mut map = ConfigMap::default();
            map.metadata.name = Some(name);
            map.labels_mut().insert(RECORD_LABEL.to_owned(), "true".to_owned());
            return Ok((map, VolumeRecord { volume: volume.to_owned(), ..VolumeRecord::default() }));
        };
        let record =
            VolumeRecord::from_config_map(&map).map_err(|source| VolumeError::Record { name, source })?;
        Ok((map, record))
    }

    /// Returns the record, or an empty one.
    pub async fn read(&self, volume: &str) -> Result<VolumeRecord, VolumeError> {
        Ok(self.load(volume).await?.1)
    }

    /// Changes the record if it meets a condition, and returns it. An unchanged record is not written.
    pub async fn update_if(
        &self,
        volume: &str,
        condition: impl Fn(&VolumeRecord) -> bool,
        change: impl Fn(&mut VolumeRecord),
    ) -> Result<VolumeRecord, VolumeError> {
        let params = PostParams::default();
        for _ in 0..MAX_UPDATES {
            let (mut map, old) = self.load(volume).await?;
            if !condition(&old) {
                break;
            }
            let mut record = old.clone();
            change(&mut record);
            if record == old {
                return Ok(record);
            }
            map.data = Some([(RECORD_KEY.to_owned(), serde_json::to_string(&record)?)].into());
            let written = match map.metadata.resource_version {
                Some(_) => self.api.replace(&map.name_any(), &params, &map).await,
                None => self.api.create(&params, &map).await,
            };
            if !matches!(&written, Err(kube::Error::Api(status)) if status.code == 409) {
                self.cache.record_write(written?);
                return Ok(record);
            }
        }
        Err(VolumeError::Locked)
    }

    /// Changes the record if the lock is still valid.
    pub async fn update(
        &self,
        lock: &Lock,
        change: impl Fn(&mut VolumeRecord),
    ) -> Result<VolumeRecord, VolumeError> {
        let is_held = |record: &VolumeRecord| record.activity.as_ref().is_some_and(|held| held.id == lock.id);
        self.update_if(&lock.volume, is_held, change).await
    }

    /// Deletes the record unless it is locked.
    pub async fn delete(&self, volume: &str) -> Result<(), VolumeError> {
        let (map, record) = self.load(volume).await?;
        let resource_version = map.resource_version();
        if record.activity.is_none() && resource_version.is_some() {
            let params = DeleteParams::default().preconditions(Preconditions { resource_version, uid: None });
            self.api.delete(&map.name_any(), &params).await?;
        }
        Ok(())
    }
}
