//! The history of one volume's data: its last restore, and the backups and directories that continue it.

use std::cmp::Reverse;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, PersistentVolume};
use kube::ResourceExt;
use rules::volume_transfer::{BackupRef, Place, generation, volume_of_directory};

use super::question::{Entry, Facts, NodeReport};
use crate::identity::{Origin, Owner};
use crate::kinds::Record;
use crate::protocol::DirectoryList;
use crate::sabotage::{self, Sabotage};

pub struct Lineage<'f> {
    pub(super) volume: &'f PersistentVolume,
    pub(super) facts: &'f Facts,
    /// All backups of the volume, whatever their claim. Newest first.
    pub(super) all: Vec<Entry>,
    /// The directories of the volume on all nodes that have answered.
    pub(super) directories: Vec<(Place, &'f DirectoryList)>,
    pub(super) origin: Option<Origin>,
    /// The backups of the claim since its last restore, newest first, and then those of the data that it has restored.
    pub line: Vec<Entry>,
    /// The newest backup was made after a move or restore, from the directory that this has replaced.
    pub(super) is_forked: bool,
    /// Directories of a lower generation are outdated.
    pub least_generation: u64,
}

/// Returns the records that count for a volume. Those of attached targets do only while the cluster has no backup of its own.
fn records_of<'f>(name: &str, facts: &'f Facts) -> Vec<&'f Record> {
    let mut records =
        Vec::from_iter(facts.records.iter().map(Arc::as_ref).filter(|record| record.volume_name() == name));
    if records
        .iter()
        .any(|record| record.volume == name && record.backups.iter().any(|backup| backup.is_available()))
    {
        records.retain(|record| record.volume == name);
    }
    records
}

/// Keeps one entry of each backup, if possible an available one. The order stays.
pub(super) fn without_copies(entries: Vec<Entry>) -> Vec<Entry> {
    let mut unique: Vec<Entry> = Vec::new();
    for entry in entries {
        match unique.iter_mut().find(|kept| kept.facts.id == entry.facts.id) {
            Some(kept) if !kept.facts.is_available() => *kept = entry,
            Some(_) => {}
            None => unique.push(entry),
        }
    }
    unique
}

impl<'f> Lineage<'f> {
    pub fn new(volume: &'f PersistentVolume, facts: &'f Facts) -> Lineage<'f> {
        let name = volume.name_any();
        let records = records_of(&name, facts);
        let mut all = without_copies(records.iter().flat_map(|record| Entry::all(record)).collect());
        all.sort_by_key(|entry| Reverse((entry.facts.sequence, entry.facts.at)));
        let mut directories = Vec::new();
        for (node, report) in &facts.nodes {
            let NodeReport::Listed(list) = report else { continue };
            for directory in
                list.directories.iter().filter(|directory| volume_of_directory(directory) == name)
            {
                directories.push((Place { node: node.clone(), directory: directory.clone() }, list));
            }
        }
        let used = directories.iter().filter(|(place, list)| list.used.contains(&place.directory));
        let origins = used
            .map(|(place, list)| list.identities.get(&place.directory)?.origin.clone())
            .chain(records.iter().map(|record| record.origin.clone()))
            .chain(all.iter().map(|entry| entry.facts.origin.clone()))
            .chain([Origin::from_volume(volume)]);
        let origin = if sabotage::is(Sabotage::OriginsIgnored) { None } else { Origin::latest(origins) };
        let (line, is_forked, least_generation) = Default::default();
        let mut lineage =
            Lineage { volume, facts, all, directories, origin, line, is_forked, least_generation };
        lineage.trace();
        lineage
    }

    fn trace(&mut self) {
        let restored = self.origin.as_ref().map_or(0, Origin::generation);
        let newest = self.all.first().map_or(0, |entry| generation(&entry.facts.directory));
        let moved = self.all.iter().map(|entry| generation(&entry.facts.directory)).max();
        self.is_forked = self.has_backup_beside(restored.max(moved.unwrap_or(0)));
        self.least_generation = if self.is_forked { newest } else { newest.max(restored) };
        let returned =
            self.origin.as_ref().map(|origin| &origin.returned_directory).filter(|name| !name.is_empty());
        let continues = |entry: &&Entry| {
            self.is_of_claim(entry)
                && (entry.facts.follows(restored) || Some(&entry.facts.directory) == returned)
        };
        self.line = self.all.iter().filter(continues).cloned().chain(self.restored_backup()).collect();
    }

    /// Returns whether the newest backup was made after a transfer, and from an earlier directory. Only restored
    /// servers do that; otherwise the clocks differ.
    pub(super) fn has_backup_beside(&self, transfer: u64) -> bool {
        let Some(newest) = self.all.first() else { return false };
        self.facts.was_restored && newest.facts.began_after(transfer) && !newest.facts.follows(transfer)
    }

    fn namespace(&self) -> Option<&'f Namespace> {
        self.facts.claims.get(&Owner::from_volume(self.volume).claim_uid)?.1.as_deref()
    }

    pub(super) fn is_of_claim(&self, entry: &Entry) -> bool {
        entry.facts.is_of_claim(self.volume, self.namespace()) || sabotage::is(Sabotage::TenantsIgnored)
    }

    /// Returns the backup from which the volume has, or awaits, its data.
    fn restored_backup(&self) -> Option<Entry> {
        // A volume that release 0.4 has restored and moved has no origin. A tenant can name any backup in a claim.
        let by_claim = || {
            let (claim, _) = self.facts.claims.get(&Owner::from_volume(self.volume).claim_uid)?;
            BackupRef::from_claim(claim).map(|source| source.snapshot)
        };
        let id = self.origin.as_ref().map(|origin| origin.backup.clone()).or_else(by_claim)?;
        let was_given = self.origin.as_ref().is_some_and(|origin| origin.owner.has(self.volume));
        let copies = self.facts.records.iter().filter_map(|record| {
            let facts = record.find(&id)?.clone();
            let is_for = was_given || facts.is_for(self.volume, self.namespace(), record.grant.as_deref());
            is_for.then(|| Entry { volume: record.volume.clone(), facts })
        });
        without_copies(copies.collect()).pop()
    }

    /// Returns the backups that a user may name: those of the claim, and of other claims that have had its name.
    pub(super) fn nameable(&self) -> Vec<Entry> {
        let claim = Owner::from_volume(self.volume);
        let mut entries = named_alike(&claim, self.facts);
        entries.extend(self.all.iter().filter(|entry| self.is_of_claim(entry)).chain(&self.line).cloned());
        entries.sort_by_key(|entry| Reverse(entry.facts.at));
        without_copies(entries)
    }
}

/// Returns the backups of all claims with one namespace and name.
pub(super) fn named_alike(claim: &Owner, facts: &Facts) -> Vec<Entry> {
    let mut entries = Vec::new();
    for record in &facts.records {
        let alike = record.backups.iter().filter(|backup| backup.owner.has_name_of(claim));
        entries.extend(alike.map(|facts| Entry { volume: record.volume.clone(), facts: facts.clone() }));
    }
    without_copies(entries)
}
