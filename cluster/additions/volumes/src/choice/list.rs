//! The list of a claim's data: its present directory, the other directories that nodes have or keep, and its backups.
//!
//! The order needs no clock: each transfer creates a directory of a higher generation, and a directory is newer than its backups.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, ObjectReference, PersistentVolume};
use kube::ResourceExt;
use rules::volume_transfer::{
    BackupRef, Cleanup, Phase, Place, Transfer, generation, place_of, volume_of_directory,
};

use super::directory::{self, Directory, Relation};
use super::question::{Candidate, Entry, Facts, NodeReport};
use crate::identity::{Identity, Origin, Owner};
use crate::kinds::{Record, split_attached};
use crate::sabotage::{self, Sabotage};

pub struct DataList<'f> {
    pub(super) volume: &'f PersistentVolume,
    pub(super) facts: &'f Facts,
    /// The volume's last transfer, or an empty one.
    pub(super) last: Transfer,
    /// The volume's own directory.
    pub(super) current: Option<Place>,
    /// Its node has listed it.
    pub(super) is_in_place: bool,
    /// The other directories of the claim, and of claims with its name. Highest generation first.
    pub(super) directories: Vec<Directory<'f>>,
    /// All backups of the volume, whatever their claim. Newest first.
    pub(super) all: Vec<Entry>,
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
fn without_copies(entries: Vec<Entry>) -> Vec<Entry> {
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

fn has_name(identity: Option<&Identity>, claim: &Owner) -> bool {
    identity.is_some_and(|identity| !claim.claim.is_empty() && identity.owner.has_name_of(claim))
}

impl<'f> DataList<'f> {
    pub fn new(volume: &'f PersistentVolume, facts: &'f Facts) -> DataList<'f> {
        let (name, claim, current) = (volume.name_any(), Owner::from_volume(volume), place_of(volume));
        let records = records_of(&name, facts);
        let mut all = without_copies(records.iter().flat_map(|record| Entry::all(record)).collect());
        all.sort_by_key(|entry| Reverse((entry.facts.sequence, entry.facts.at)));
        let mut directories = directory::find(facts, |directory, identity| {
            volume_of_directory(directory) == name || has_name(identity, &claim)
        });
        let committed = directories
            .iter()
            .filter(|one| one.is_committed && volume_of_directory(&one.place.directory) == name);
        let origins = committed
            .map(|one| one.identity?.origin.clone())
            .chain(records.iter().map(|record| record.origin.clone()))
            .chain(all.iter().map(|entry| entry.facts.origin.clone()))
            .chain([Origin::from_volume(volume)]);
        let origin = if sabotage::is(Sabotage::OriginsIgnored) { None } else { Origin::latest(origins) };
        let is_present = |one: &mut Directory<'_>| one.kept.is_none() && Some(&one.place) == current.as_ref();
        let is_in_place = directories.extract_if(.., is_present).count() > 0;
        let mut list = DataList {
            volume,
            facts,
            last: Transfer::read(volume).unwrap_or_default(),
            current,
            is_in_place,
            directories: Vec::new(),
            all,
            origin,
            line: Vec::new(),
            is_forked: false,
            least_generation: 0,
        };
        list.trace();
        let related = |one: Directory<'f>| Some(Directory { relation: list.relation(&one)?, ..one });
        list.directories = directories.into_iter().filter_map(related).collect();
        list
    }

    /// Returns all entries that a user may name: the directories, and then the backups.
    pub(super) fn candidates(&self) -> impl Iterator<Item = Candidate> {
        let backups = self.nameable().into_iter().map(|entry| entry.candidate());
        self.directories.iter().map(Directory::candidate).chain(backups)
    }

    /// Returns the generation of the directory that the last restore has created.
    pub(super) fn restored(&self) -> u64 {
        self.origin.as_ref().map_or(0, Origin::generation)
    }

    /// Returns the directory that the last transfer has left.
    pub(super) fn former_directory(&self) -> Option<&Place> {
        if matches!(self.last.phase, Phase::Committed | Phase::Done) { self.last.from.as_ref() } else { None }
    }

    /// Returns `None` for a directory that the claim must not get.
    fn relation(&self, directory: &Directory<'_>) -> Option<Relation> {
        let (place, number) = (&directory.place, directory.generation());
        let (name, claim) = (self.volume.name_any(), Owner::from_volume(self.volume));
        let is_being_filled = !self.last.has_ended() && self.last.target().as_ref() == Some(place);
        let is_elsewhere = self.current.as_ref().is_none_or(|current| current.node != place.node);
        if is_being_filled || (is_elsewhere && sabotage::is(Sabotage::OtherNodesIgnored)) {
            return None;
        } else if volume_of_directory(&place.directory) != name {
            return Some(Relation::OtherClaim);
        }
        let is_past = self.current.as_ref().is_none_or(|current| number < generation(&current.directory));
        let replaced = self.origin.as_ref().filter(|origin| origin.replaced().as_ref() == Some(place));
        let is_own = match directory.owner() {
            Some(owner) if owner.has(self.volume) || sabotage::is(Sabotage::TenantsIgnored) => true,
            Some(owner) if !owner.has_name_of(&claim) => return None,
            Some(_) if is_past => return Some(Relation::OtherClaim),
            // Restored servers do not know that undo has replaced the claim.
            Some(_) => false,
            // An agent of release 0.5 forgets the identities of kept directories.
            None => {
                !is_past
                    || replaced.is_some_and(|origin| origin.owner.has(self.volume))
                    || (self.current.is_some() && name == format!("pvc-{}", claim.claim_uid))
            }
        };
        let is_committed = directory.is_committed
            || replaced.is_some()
            || [0, self.restored()].contains(&number)
            || [self.current.as_ref(), self.last.from.as_ref()].contains(&Some(place))
            || self.all.iter().any(|entry| entry.facts.directory == place.directory);
        let is_retired =
            directory.kept.is_some() || self.last.cleanups.contains(&Cleanup::Retire(place.clone()));
        Some(match (is_own, is_committed) {
            (true, false) if is_retired && directory.restored_backup().is_some() => Relation::Abandoned,
            (true, _) if number < self.restored() => Relation::Replaced,
            (true, true) => Relation::Continues,
            _ => Relation::Unproven,
        })
    }

    /// Returns the generation of the directory that a backup of the line was made from, or else of the one that it has filled.
    pub(super) fn generation_of(&self, entry: &Entry) -> u64 {
        let is_restored = self.origin.as_ref().is_some_and(|origin| origin.backup == entry.facts.id);
        let is_of_volume = volume_of_directory(&entry.facts.directory) == self.volume.name_any();
        self.restored().max(if is_of_volume && !is_restored { generation(&entry.facts.directory) } else { 0 })
    }

    /// Returns the newest directory since the last restore, unless a backup of the line is newer.
    pub(super) fn newer_directory(&self, backup: Option<&Entry>) -> Option<&Directory<'f>> {
        let precedes = |directory: &Directory<'_>, backup: &Entry| {
            // Generations do not order a backup of release 0.4, or the copy that a failed move has left.
            let needs_clock = backup.facts.directory.is_empty() || directory.relation == Relation::Unproven;
            directory.generation() < self.generation_of(backup)
                || (needs_clock && directory.kept_since().is_some_and(|since| since < backup.facts.at))
        };
        self.directories.iter().find(|directory| {
            matches!(directory.relation, Relation::Continues | Relation::Unproven)
                && directory.generation() >= self.restored()
                && !backup.is_some_and(|backup| precedes(directory, backup))
        })
    }

    /// Returns the directories of later transfers than the volume knows, as after a restore of the servers. Newest first.
    pub(super) fn later(&self) -> impl Iterator<Item = &Directory<'f>> {
        let next = self.current.as_ref().map_or(u64::MAX, |current| generation(&current.directory) + 1);
        self.directories.iter().filter(move |one| {
            let is_abandoned =
                one.kept.is_some() || self.last.cleanups.contains(&Cleanup::Retire(one.place.clone()));
            one.generation() >= next.max(self.least_generation)
                && (one.relation == Relation::Continues
                    || (one.relation == Relation::Unproven && !is_abandoned))
        })
    }

    /// Returns whether the volume can switch to a directory as it is.
    pub(super) fn can_adopt(&self, directory: &Directory<'_>) -> bool {
        directory.kept.is_none() && self.later().any(|later| later.place == directory.place)
    }

    /// Returns whether the present directory has a seal that nothing will lift.
    pub(super) fn is_sealed(&self) -> bool {
        self.current.as_ref().is_some_and(|current| {
            matches!(self.facts.nodes.get(&current.node), Some(NodeReport::Listed(list)) if list.is_given_up(self.volume, current))
        })
    }

    /// Returns whether a transfer that the volume does not know has replaced its present directory.
    pub(super) fn is_outdated(&self) -> bool {
        self.is_sealed()
            || self
                .current
                .as_ref()
                .is_some_and(|current| generation(&current.directory) < self.least_generation)
            || self.later().any(|later| later.relation == Relation::Continues)
    }

    fn trace(&mut self) {
        let restored = self.restored();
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

    /// Returns whether restored servers may not know of a backup that is newer than a directory: the volume has left that
    /// directory, and has backups in a target that this server has not read.
    pub(super) fn may_miss_backup_after(&self, directory: &Directory<'_>) -> bool {
        let is_unread = |entry: &Entry| !["", &self.facts.target_id].contains(&entry.facts.target.as_str());
        self.facts.was_restored
            && self
                .current
                .as_ref()
                .is_some_and(|current| directory.generation() < generation(&current.directory))
            && self.all.iter().any(is_unread)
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
fn named_alike(claim: &Owner, facts: &Facts) -> Vec<Entry> {
    let mut entries = Vec::new();
    for record in &facts.records {
        let alike = record.backups.iter().filter(|backup| backup.owner.has_name_of(claim));
        entries.extend(alike.map(|facts| Entry { volume: record.volume.clone(), facts: facts.clone() }));
    }
    without_copies(entries)
}

/// Returns a stand-in for the volume of a deleted claim. If several volumes have had a claim with the name, it is none of them.
pub(super) fn last_volume(namespace: &str, name: &str, facts: &Facts) -> PersistentVolume {
    let claim = Owner { namespace: namespace.to_owned(), claim: name.to_owned(), claim_uid: String::new() };
    let (backups, directories) =
        (named_alike(&claim, facts), directory::find(facts, |_, identity| has_name(identity, &claim)));
    let of_backups = backups.iter().rev().map(|Entry { volume, facts }| {
        let volume = split_attached(volume).map_or(volume.as_str(), |(_, volume)| volume);
        (generation(&facts.directory), volume, &facts.owner)
    });
    let of_directories = directories.iter().filter_map(|one| {
        Some((one.generation(), volume_of_directory(&one.place.directory), &one.identity?.owner))
    });
    let entries = Vec::from_iter(of_backups.chain(of_directories));
    let is_one_volume = BTreeSet::from_iter(entries.iter().map(|(_, volume, _)| volume)).len() == 1;
    let newest = if is_one_volume { entries.iter().max_by_key(|(generation, ..)| generation) } else { None };
    let mut volume = PersistentVolume::default();
    volume.metadata.name = newest.map(|(_, volume, _)| (*volume).to_owned());
    volume.spec.get_or_insert_default().claim_ref = Some(ObjectReference {
        namespace: Some(claim.namespace.clone()),
        name: Some(claim.claim.clone()),
        uid: newest.map(|(.., owner)| owner.claim_uid.clone()),
        ..ObjectReference::default()
    });
    volume
}
