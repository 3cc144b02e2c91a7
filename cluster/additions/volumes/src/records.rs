//! Reads and writes the records of volumes. Reads are linearizable, and writes are conditional.

use std::sync::Arc;

use client::{Api, Cache};
use controllers::common::api_errors::{has_status_code, ignore_not_found};
use futures::StreamExt;
use futures::stream::BoxStream;
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, ObjectMeta, PostParams, Preconditions};

use crate::error::VolumeError;
use crate::kinds::{Record, VolumeRepository};

/// Attempts to update a record while others update it.
const MAX_UPDATES: usize = 10;

pub struct Records {
    objects: Api<VolumeRepository>,
    cache: Option<Cache<VolumeRepository>>,
}

/// Returns the options of a deletion that fails if the object has changed.
pub fn if_unchanged(metadata: &ObjectMeta) -> DeleteParams {
    let resource_version = metadata.resource_version.clone();
    DeleteParams::default().preconditions(Preconditions { resource_version, uid: None })
}

impl Records {
    /// Returns the records without a cache.
    pub fn new(client: &kube::Client) -> Records {
        Records { objects: Api::all(client.clone()), cache: None }
    }

    /// Returns the records of a server, and starts their cache.
    pub fn with_cache(client: &kube::Client) -> Records {
        Records { cache: Some(Cache::start(Api::all(client.clone()))), ..Records::new(client) }
    }

    fn cache(&self) -> &Cache<VolumeRepository> {
        self.cache.as_ref().expect("only servers read the cache")
    }

    pub async fn synced(&self) {
        self.cache().synced().await;
    }

    /// Returns the records in the cache, ordered by name.
    pub fn cached(&self) -> Vec<Arc<Record>> {
        self.cache().list().iter().map(|object| object.status.clone()).collect()
    }

    /// Returns one record of the cache, or an empty one.
    pub fn cached_one(&self, name: &str) -> Arc<Record> {
        self.cache().get("", name).map(|object| object.status.clone()).unwrap_or_default()
    }

    /// Returns the old and the new state of each record that changes in the cache.
    pub fn changes(&self) -> BoxStream<'static, Vec<Arc<Record>>> {
        let changes = self.cache().changes();
        changes
            .map(|change| change.old.iter().chain(&change.new).map(|object| object.status.clone()).collect())
            .boxed()
    }

    /// Returns an item for each later deletion of a record that has backups.
    pub fn losses(&self) -> BoxStream<'static, ()> {
        let changes = self.cache().later_changes().filter(|change| {
            let old = change.old.as_deref().filter(|old| !old.status.backups.is_empty());
            let is_lost =
                old.is_some_and(|old| change.new.as_deref().is_none_or(|new| new.uid() != old.uid()));
            std::future::ready(is_lost)
        });
        changes.map(drop).boxed()
    }

    /// Returns all records. A new cluster may not have their definition yet.
    pub async fn list(&self) -> kube::Result<Vec<Arc<Record>>> {
        let objects = ignore_not_found(self.objects.list(&ListParams::default()).await)?;
        Ok(objects.into_iter().flatten().map(|object| object.status).collect())
    }

    /// Returns the object of a record, or an empty one without a resource version.
    pub async fn load(&self, name: &str) -> kube::Result<VolumeRepository> {
        let mut object = self.objects.get_opt(name).await?.unwrap_or_default();
        object.metadata.name = Some(name.to_owned());
        Arc::make_mut(&mut object.status).volume = name.to_owned();
        Ok(object)
    }

    /// Returns the record, or an empty one.
    pub async fn read(&self, name: &str) -> Result<Record, VolumeError> {
        Ok(Arc::unwrap_or_clone(self.load(name).await?.status))
    }

    /// Stores an object from [`Records::load`]. Fails if another client has written it since.
    pub async fn write(&self, object: VolumeRepository) -> kube::Result<()> {
        let params = PostParams::default();
        let written = match object.metadata.resource_version {
            Some(_) => self.objects.replace(&object.name_any(), &params, &object).await?,
            None => self.objects.create(&params, &object).await?,
        };
        if let Some(cache) = &self.cache {
            cache.record_write(written);
        }
        Ok(())
    }

    /// Changes the record if it meets a condition, and returns it. An unchanged record is not written.
    pub async fn update_if(
        &self,
        name: &str,
        condition: impl Fn(&Record) -> bool,
        change: impl Fn(&mut Record),
    ) -> Result<Record, VolumeError> {
        for _ in 0..MAX_UPDATES {
            let VolumeRepository { metadata, status: old } = self.load(name).await?;
            if !condition(&old) {
                break;
            }
            let mut record = Record::clone(&old);
            change(&mut record);
            if record == *old {
                return Ok(record);
            }
            match self.write(VolumeRepository { metadata, status: Arc::new(record.clone()) }).await {
                Ok(()) => return Ok(record),
                // Another client has changed or deleted it.
                Err(error) if has_status_code(&error, 409) || has_status_code(&error, 404) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(VolumeError::Locked)
    }

    pub async fn update(&self, name: &str, change: impl Fn(&mut Record)) -> Result<Record, VolumeError> {
        self.update_if(name, |_| true, change).await
    }

    /// Pins a backup, or ends that. Fails while a server deletes backups, because it may have chosen this one.
    pub async fn pin(&self, name: &str, id: &str, is_pinned: bool) -> Result<(), VolumeError> {
        /// Pins that a volume may have, so that its record stays small.
        const MAX_PINS: usize = 20;
        let record = self.read(name).await?;
        let other_pins = record.backups.iter().filter(|backup| backup.is_pinned && backup.id != id).count();
        if record.find(id).is_none() || (is_pinned && other_pins >= MAX_PINS) {
            return Err(VolumeError::Pin(MAX_PINS));
        }
        let is_safe = |record: &Record| record.find(id).is_some() && !record.is_being_pruned();
        let change = |record: &mut Record| {
            for backup in
                record.backups.iter_mut().filter(|backup| backup.id == id && backup.is_pinned != is_pinned)
            {
                backup.is_pinned = is_pinned;
                backup.revision += 1;
            }
        };
        self.update_if(name, is_safe, change).await.map(drop)
    }

    /// Deletes the record unless it is locked.
    pub async fn delete(&self, name: &str) -> Result<(), VolumeError> {
        let VolumeRepository { metadata, status } = self.load(name).await?;
        if metadata.resource_version.is_some() && status.activity.is_none() {
            self.objects.delete(name, &if_unchanged(&metadata)).await?;
        }
        Ok(())
    }

    /// Returns whether the cache has no record.
    pub fn is_empty(&self) -> bool {
        self.cache().is_empty()
    }
}
