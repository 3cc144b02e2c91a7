//! Reads and writes the records of volumes. Reads are linearizable, and writes are conditional.
//!
//! A record is a [`VolumeRepository`]. Release 0.4 has it in a ConfigMap, and must find it there while one of its servers is a
//! member. So a ConfigMap counts if it exists, until [`Records::migrate`] deletes it.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::well_known::SYSTEM_NAMESPACE;
use client::{Api, Cache};
use futures::StreamExt;
use futures::stream::BoxStream;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, ObjectMeta, PostParams, Preconditions};

use crate::error::VolumeError;
use crate::kinds::{Record, VolumeRepository};

const MAP_PREFIX: &str = "trireme-backups-";
const MAP_LABEL: &str = "trireme.io/volume-backups";
const MAP_KEY: &str = "status.json";
/// Annotation of a ConfigMap with [`Record::grant`].
const MAP_GRANT: &str = "trireme.io/restore-grant";
/// Attempts to update a record while others update it.
const MAX_UPDATES: usize = 10;

pub struct Records {
    maps: Api<ConfigMap>,
    objects: Api<VolumeRepository>,
    /// Returns whether a server of release 0.4 is a member.
    needs_maps: Box<dyn Fn() -> bool + Send + Sync>,
    cache: Option<(Cache<ConfigMap>, Cache<VolumeRepository>)>,
}

/// The object that has a record.
enum Holder {
    Map(ObjectMeta),
    Object(ObjectMeta),
}

fn from_map(map: &ConfigMap) -> Result<Record, VolumeError> {
    let text = map.data.as_ref().and_then(|data| data.get(MAP_KEY)).map_or("", String::as_str);
    let record =
        serde_json::from_str(text).map_err(|source| VolumeError::Record { name: map.name_any(), source })?;
    Ok(Record { grant: map.annotations().get(MAP_GRANT).cloned(), ..record })
}

fn to_map(metadata: ObjectMeta, record: &Record) -> Result<ConfigMap, VolumeError> {
    let data = Some([(MAP_KEY.to_owned(), serde_json::to_string(record)?)].into());
    let mut map = ConfigMap { metadata, data, ..ConfigMap::default() };
    map.labels_mut().insert(MAP_LABEL.to_owned(), "true".to_owned());
    map.annotations_mut().extend(record.grant.clone().map(|grant| (MAP_GRANT.to_owned(), grant)));
    Ok(map)
}

/// Returns the records by name, and the errors of those that cannot be read.
fn combine<'r>(
    maps: impl Iterator<Item = &'r ConfigMap>,
    objects: impl Iterator<Item = &'r VolumeRepository>,
) -> (Vec<Arc<Record>>, Vec<VolumeError>) {
    let mut all = BTreeMap::from_iter(objects.map(|object| (object.name_any(), object.status.clone())));
    let mut errors = Vec::new();
    for map in maps {
        match from_map(map) {
            Ok(record) => all.extend([(record.volume.clone(), Arc::new(record))]),
            Err(error) => errors.push(error),
        }
    }
    (all.into_values().collect(), errors)
}

fn unchanged(metadata: &ObjectMeta) -> DeleteParams {
    let resource_version = metadata.resource_version.clone();
    DeleteParams::default().preconditions(Preconditions { resource_version, uid: None })
}

impl Records {
    /// Returns the records for a client that changes only existing ones. They have no cache.
    pub fn new(client: &kube::Client) -> Records {
        Records {
            maps: Api::namespaced(client.clone(), SYSTEM_NAMESPACE),
            objects: Api::all(client.clone()),
            needs_maps: Box::new(|| false),
            cache: None,
        }
    }

    /// Returns the records of a server, and starts their cache.
    pub fn with_cache(client: &kube::Client, needs_maps: Box<dyn Fn() -> bool + Send + Sync>) -> Records {
        let records = Records::new(client);
        let maps = Cache::builder(records.maps.clone()).labels(MAP_LABEL).start();
        Records { cache: Some((maps, Cache::start(records.objects.clone()))), needs_maps, ..records }
    }

    fn caches(&self) -> &(Cache<ConfigMap>, Cache<VolumeRepository>) {
        self.cache.as_ref().expect("only servers read the cache")
    }

    pub async fn synced(&self) {
        let (maps, objects) = self.caches();
        tokio::join!(maps.synced(), objects.synced());
    }

    /// Returns the readable records in the cache. The next run reports a damaged one.
    pub fn cached(&self) -> Vec<Arc<Record>> {
        let (maps, objects) = self.caches();
        combine(maps.list().iter().map(Arc::as_ref), objects.list().iter().map(Arc::as_ref)).0
    }

    /// Returns one record of the cache, or an empty one.
    pub fn cached_one(&self, name: &str) -> Arc<Record> {
        let (maps, objects) = self.caches();
        let in_map =
            maps.get(SYSTEM_NAMESPACE, &format!("{MAP_PREFIX}{name}")).and_then(|map| from_map(&map).ok());
        in_map.map(Arc::new).or_else(|| Some(objects.get("", name)?.status.clone())).unwrap_or_default()
    }

    /// Returns the old and the new state of each record that changes in the cache.
    pub fn changes(&self) -> BoxStream<'static, Vec<Arc<Record>>> {
        let (maps, objects) = self.caches();
        let of_maps = maps.changes().map(|change| {
            let states = change.old.iter().chain(&change.new);
            states.filter_map(|map| from_map(map).ok()).map(Arc::new).collect()
        });
        let of_objects = objects
            .changes()
            .map(|change| change.old.iter().chain(&change.new).map(|own| own.status.clone()).collect());
        futures::stream::select(of_maps, of_objects).boxed()
    }

    /// Returns an item for each later deletion of a record that has backups.
    pub fn losses(&self) -> BoxStream<'static, ()> {
        let changes = self.caches().1.later_changes().filter(|change| {
            let uid = |object: &VolumeRepository| object.metadata.uid.clone();
            let old = change.old.as_deref().filter(|old| !old.status.backups.is_empty());
            std::future::ready(
                old.is_some_and(|old| change.new.as_deref().is_none_or(|new| uid(new) != uid(old))),
            )
        });
        changes.map(drop).boxed()
    }

    /// Returns all records, and the errors of those that cannot be read.
    pub async fn list(&self) -> kube::Result<(Vec<Arc<Record>>, Vec<VolumeError>)> {
        // A migration creates the object before it deletes the ConfigMap.
        let maps = self.maps.list(&ListParams::default().labels(MAP_LABEL)).await?;
        let objects = controllers::common::api_errors::ignore_not_found(
            self.objects.list(&ListParams::default()).await,
        )?;
        Ok(combine(maps.iter(), objects.iter().flatten()))
    }

    async fn load(&self, name: &str) -> Result<(Holder, Record), VolumeError> {
        let map_name = format!("{MAP_PREFIX}{name}");
        if let Some(map) = self.maps.get_opt(&map_name).await? {
            let record = from_map(&map)?;
            return Ok((Holder::Map(map.metadata), record));
        }
        let VolumeRepository { mut metadata, status } = self.objects.get_opt(name).await?.unwrap_or_default();
        metadata.name = Some(name.to_owned());
        let holder = match (self.needs_maps)() {
            true => Holder::Map(ObjectMeta { name: Some(map_name), ..ObjectMeta::default() }),
            false => Holder::Object(metadata),
        };
        Ok((holder, Record { volume: name.to_owned(), ..Arc::unwrap_or_clone(status) }))
    }

    /// Returns the record, or an empty one.
    pub async fn read(&self, name: &str) -> Result<Record, VolumeError> {
        Ok(self.load(name).await?.1)
    }

    async fn write(&self, holder: Holder, record: &Record) -> Result<(), VolumeError> {
        let params = PostParams::default();
        match holder {
            Holder::Map(metadata) => {
                let map = to_map(metadata, record)?;
                let written = match map.metadata.resource_version {
                    Some(_) => self.maps.replace(&map.name_any(), &params, &map).await?,
                    None => self.maps.create(&params, &map).await?,
                };
                self.cache.iter().for_each(|(maps, _)| maps.record_write(written.clone()));
            }
            Holder::Object(metadata) => {
                let object = VolumeRepository { metadata, status: Arc::new(record.clone()) };
                let written = match object.metadata.resource_version {
                    Some(_) => self.objects.replace(&record.volume, &params, &object).await?,
                    None => self.objects.create(&params, &object).await?,
                };
                self.cache.iter().for_each(|(_, objects)| objects.record_write(written.clone()));
            }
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
            let (holder, old) = self.load(name).await?;
            if !condition(&old) {
                break;
            }
            let mut record = old.clone();
            change(&mut record);
            if record == old {
                return Ok(record);
            }
            match self.write(holder, &record).await {
                // Another client has changed or migrated it.
                Err(error) if error.has_code(409) || error.has_code(404) => {}
                written => return written.map(|()| record),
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
        let pins =
            |record: &Record| record.backups.iter().filter(|own| own.is_pinned && own.id != id).count();
        let record = self.read(name).await?;
        if record.find(id).is_none() || (is_pinned && pins(&record) >= MAX_PINS) {
            return Err(VolumeError::Pin(MAX_PINS));
        }
        let is_safe = |record: &Record| record.find(id).is_some() && !record.is_being_pruned();
        let change = |record: &mut Record| {
            for backup in record.backups.iter_mut().filter(|own| own.id == id && own.is_pinned != is_pinned) {
                backup.is_pinned = is_pinned;
                backup.revision += 1;
            }
        };
        self.update_if(name, is_safe, change).await.map(drop)
    }

    /// Deletes the record unless it is locked.
    pub async fn delete(&self, name: &str) -> Result<(), VolumeError> {
        match self.load(name).await? {
            (_, Record { activity: Some(_), .. }) => {}
            (Holder::Map(own), _) if own.resource_version.is_some() => {
                self.maps.delete(&format!("{MAP_PREFIX}{name}"), &unchanged(&own)).await?;
            }
            (Holder::Object(own), _) if own.resource_version.is_some() => {
                self.objects.delete(name, &unchanged(&own)).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Turns the ConfigMaps into objects. No server of release 0.4 may be a member.
    pub async fn migrate(&self) -> Result<(), VolumeError> {
        for map in self.caches().0.list() {
            // The next run reports a damaged record.
            let Ok(record) = from_map(&map) else { continue };
            let mut metadata = self.objects.get_opt(&record.volume).await?.unwrap_or_default().metadata;
            metadata.name = Some(record.volume.clone());
            // The object counts once the ConfigMap is gone, so a stale cache must not overwrite it.
            if self
                .maps
                .get_opt(&map.name_any())
                .await?
                .is_some_and(|now| now.resource_version() == map.resource_version())
            {
                self.write(Holder::Object(metadata), &record).await?;
                self.maps.delete(&map.name_any(), &unchanged(&map.metadata)).await?;
            }
        }
        Ok(())
    }

    /// Returns whether the cache has no record.
    pub fn is_empty(&self) -> bool {
        self.caches().0.is_empty() && self.caches().1.is_empty()
    }

    /// Returns whether the cache has ConfigMaps to migrate.
    pub fn has_maps(&self) -> bool {
        self.caches().0.list().iter().any(|map| from_map(map).is_ok())
    }
}
