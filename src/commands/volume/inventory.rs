//! The local volumes of a cluster, joined with their claims and backups.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use client::Api;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use kube::api::ListParams;
use rules::volume_backups::{GRANT, NAMESPACE, RECORD_LABEL, VolumeBackup, VolumeRecord, wants_backup};
use rules::volume_transfer::{BackupRef, Phase, Source, Transfer, is_local, place_of};
use rules::volumes::{claim_ref, class_of_volume};

use crate::support::duration;
use crate::support::requests::api_error;

/// Length of a backup's ID in messages, as in restic.
const SHORT_ID: usize = 8;

#[derive(Default)]
pub struct Inventory {
    /// Ordered by their labels.
    pub volumes: Vec<Volume>,
    /// Includes those of deleted volumes. The backups of one volume are ordered newest first.
    pub backups: Vec<Backup>,
    /// A sentence for each record that cannot be read.
    pub damaged: Vec<String>,
    /// The claim to which the inventory was narrowed, for messages.
    pub subject: String,
}

/// A volume of the built-in provisioner.
#[derive(Default)]
pub struct Volume {
    pub object: PersistentVolume,
    pub claim: Option<PersistentVolumeClaim>,
    pub wants_backup: bool,
    pub record: VolumeRecord,
    /// Its newest backup, else the one from which it was restored. Those of an earlier tenant do not count.
    pub last_backup: Option<Backup>,
}

#[derive(Clone, serde::Serialize)]
pub struct Backup {
    /// The volume that was backed up.
    pub volume: String,
    #[serde(flatten)]
    pub facts: VolumeBackup,
}

impl Inventory {
    pub async fn read(client: &kube::Client) -> Result<Self> {
        let records = Api::<ConfigMap>::namespaced(client.clone(), NAMESPACE);
        let labelled = ListParams::default().labels(RECORD_LABEL);
        let (volumes, claims, namespaces, classes, maps) = futures::try_join!(
            list::<PersistentVolume>(client),
            list::<PersistentVolumeClaim>(client),
            list::<Namespace>(client),
            list::<StorageClass>(client),
            records.list(&labelled),
        )
        .map_err(api_error)?;
        let mut inventory = Self::join(volumes, claims, &namespaces, &maps.items);
        for Volume { object, claim, wants_backup: wants, .. } in &mut inventory.volumes {
            let Some(claim) = claim else { continue };
            let namespace = namespaces.iter().find(|own| own.metadata.name == claim.metadata.namespace);
            let class = classes.iter().find(|class| class.name_any() == class_of_volume(object));
            *wants = wants_backup(claim, namespace, class);
        }
        Ok(inventory)
    }

    pub(super) fn join(
        volumes: Vec<PersistentVolume>,
        claims: Vec<PersistentVolumeClaim>,
        namespaces: &[Namespace],
        maps: &[ConfigMap],
    ) -> Self {
        let mut inventory = Self::default();
        let mut records = BTreeMap::new();
        let mut grants = BTreeMap::new();
        for map in maps {
            match VolumeRecord::from_config_map(map) {
                Ok(record) => {
                    let backups = record.backups.iter().cloned();
                    inventory
                        .backups
                        .extend(backups.map(|facts| Backup { volume: record.volume.clone(), facts }));
                    grants.extend(
                        map.annotations().get(GRANT).map(|grant| (record.volume.clone(), grant.as_str())),
                    );
                    records.insert(record.volume.clone(), record);
                }
                Err(error) => inventory.damaged.push(format!(
                    "The backups in the ConfigMap {NAMESPACE}/{} cannot be listed: {error}.",
                    map.name_any()
                )),
            }
        }
        let mut claims: BTreeMap<_, _> = claims.into_iter().map(|claim| (claim.uid(), claim)).collect();
        for object in volumes.into_iter().filter(is_local) {
            let name = object.name_any();
            let claim = claim_ref(&object).and_then(|reference| claims.remove(&reference.uid));
            let tenant = claim_ref(&object).and_then(|reference| reference.namespace.as_ref());
            let namespace = namespaces.iter().find(|own| own.metadata.name.as_ref() == tenant);
            let last_backup = inventory
                .backups
                .iter()
                .filter(|backup| backup.volume == name)
                .chain(claim.as_ref().and_then(|claim| inventory.origin(&object, claim)))
                .find(|backup| backup.facts.is_for(&object, namespace, grants.get(&backup.volume).copied()))
                .cloned();
            let record = records.remove(&name).unwrap_or_default();
            inventory.volumes.push(Volume { object, claim, wants_backup: false, record, last_backup });
        }
        inventory.volumes.sort_by_cached_key(Volume::label);
        inventory
    }

    /// Returns the backup from which a volume has, or awaits, its data. A tenant can name any backup in a claim.
    fn origin(&self, volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<&Backup> {
        let find = |source: BackupRef| {
            self.backups.iter().find(|own| own.facts.id == source.snapshot && own.volume == source.repository)
        };
        let last = Transfer::read(volume).filter(|own| own.phase == Phase::Done || own.from.is_none());
        match last.map(|transfer| transfer.source) {
            Some(Source::Backup(source)) => find(source),
            _ => find(BackupRef::from_claim(claim)?),
        }
    }

    /// Keeps the volumes and backups of one namespace, or of the claims that have had one name in it.
    pub(super) fn narrow(mut self, namespace: Option<&str>, claim: Option<&str>) -> Self {
        let Some(namespace) = namespace else { return self };
        let claim = claim.map(|name| name.strip_prefix("pvc/").unwrap_or(name));
        let matches = |own: &str, name: &str| own == namespace && claim.is_none_or(|claim| claim == name);
        self.volumes.retain(|volume| {
            volume
                .claim
                .as_ref()
                .is_some_and(|own| matches(&own.namespace().unwrap_or_default(), &own.name_any()))
        });
        self.backups.retain(|backup| matches(&backup.facts.namespace, &backup.facts.claim));
        self.subject = format!("{namespace}/{}", claim.unwrap_or_default());
        self
    }

    /// Returns the volume of the claim to which the inventory was narrowed.
    pub(super) fn named_volume(&self) -> Result<&Volume> {
        self.volumes.first().with_context(|| {
            format!("no claim {} with a local volume: `trireme volume list -A` shows them", self.subject)
        })
    }

    /// Returns the backup of that claim with this ID, or the newest one. Among several claims of one name, it does not guess.
    pub(super) fn named_backup(&self, id: Option<&str>) -> Result<&Backup> {
        let subject = &self.subject;
        if let Some(id) = id {
            let mut found =
                self.backups.iter().filter(|backup| !id.is_empty() && backup.facts.id.starts_with(id));
            let first = found.next().with_context(|| {
                format!("{subject} has no backup {id:?}: `trireme volume backups` lists them")
            })?;
            ensure!(found.next().is_none(), "several backups begin with {id}: give more digits");
            return Ok(first);
        }
        if let Some(last) = self.volumes.first().and_then(|volume| volume.last_backup.as_ref()) {
            return Ok(last);
        }
        let Some(first) = self.backups.first() else { bail!("{subject} has no backup") };
        ensure!(
            self.volumes.is_empty() && self.backups.iter().all(|backup| backup.volume == first.volume),
            "the backups of {subject} are of earlier claims with that name: select one of `trireme volume backups` with --backup"
        );
        Ok(first)
    }
}

impl Volume {
    /// Returns `NAMESPACE/CLAIM`, or `pv/NAME` without a claim.
    pub fn label(&self) -> String {
        match &self.claim {
            Some(claim) => format!("{}/{}", claim.namespace().unwrap_or_default(), claim.name_any()),
            None => format!("pv/{}", self.object.name_any()),
        }
    }

    /// Returns its node, or an empty name before its first data has arrived.
    pub fn node(&self) -> String {
        place_of(&self.object).map(|place| place.node).unwrap_or_default()
    }

    pub fn running_transfer(&self) -> Option<Transfer> {
        Transfer::read(&self.object).filter(|transfer| !transfer.has_ended())
    }
}

impl Backup {
    pub(super) fn reference(&self) -> BackupRef {
        BackupRef {
            server: self.facts.server.clone(),
            repository: self.volume.clone(),
            snapshot: self.facts.id.clone(),
        }
    }

    /// Returns its age. A backup from the future, by this machine's clock, has the age zero.
    pub fn age(&self, now: Timestamp) -> String {
        duration::format(now.duration_since(self.facts.at).try_into().unwrap_or_default())
    }

    pub(super) fn describe(&self) -> String {
        let time = self.facts.at.strftime("%F %T UTC");
        format!("backup {} of {time}, {} old", short_id(&self.facts), self.age(Timestamp::now()))
    }
}

pub(super) fn short_id(backup: &VolumeBackup) -> &str {
    backup.id.get(..SHORT_ID).unwrap_or(&backup.id)
}

/// Lists a kind in all namespaces.
pub(super) async fn list<K>(client: &kube::Client) -> kube::Result<Vec<K>>
where
    K: kube::Resource<DynamicType = ()> + Clone + std::fmt::Debug + serde::de::DeserializeOwned,
{
    Ok(Api::<K>::all(client.clone()).list(&ListParams::default()).await?.items)
}
