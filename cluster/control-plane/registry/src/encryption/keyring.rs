//! Keyring: the wrapped data-encryption keys of the cluster, in one object of the store.
//!
//! The decisions in this module are pure. Every change is written with a precondition on the revision that it is based on.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::error::Unspecified;
use serde::{Deserialize, Serialize};
use store::{Precondition, Revision};

use super::envelope::DekId;
use super::kms::Encrypted;
use super::wrap::{Kek, Secret, random};

/// Storage key of the keyring.
pub const KEYRING: &str = "/trireme/encryption/keyring";
/// Key prefix of the servers' reports of usable data keys.
pub(crate) const KEY_REPORTS: &str = "/trireme/encryption/holders/";

/// Provider name of the cluster's own keys.
pub(crate) const CLUSTER: &str = "cluster";

const FORMAT: u32 = 1;

#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub(crate) struct Keyring {
    format: u32,
    pub deks: Vec<WrappedDek>,
    /// DEK that encrypts new writes, by provider.
    pub active: BTreeMap<String, DekId>,
    /// DEK that becomes active when every server can use it, by provider.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub next: BTreeMap<String, DekId>,
    /// IDs of the cluster's own key-encryption keys that were dropped.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub dropped: BTreeSet<String>,
}

/// A wrapped data-encryption key.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub(crate) struct WrappedDek {
    pub id: DekId,
    pub provider: String,
    /// ID of the key-encryption key within its provider.
    pub kek: String,
    /// Base64.
    pub wrapped: String,
    /// Annotations that the KMS plugin needs for decryption.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    pub created: jiff::Timestamp,
}

/// A server's report of usable data keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
pub(crate) struct KeyReport {
    pub name: String,
    /// Member ID in the store.
    pub member: u64,
    /// `host:port` of its API.
    pub address: String,
    pub deks: BTreeSet<DekId>,
}

impl WrappedDek {
    /// Creates a data key and wraps it with a key-encryption key of this server.
    ///
    /// # Errors
    /// The operating system returns no random bytes.
    pub(crate) fn new(kek: &Kek, provider: &str) -> Result<Self, Unspecified> {
        let (id, secret): (_, Secret) = (DekId(random()?), random()?);
        Ok(Self {
            id,
            provider: provider.to_owned(),
            kek: kek.id.clone(),
            wrapped: STANDARD.encode(kek.wrap(id, &secret)?),
            annotations: BTreeMap::new(),
            created: jiff::Timestamp::now(),
        })
    }

    /// From the response of a KMS plugin.
    pub(crate) fn of_kms(id: DekId, plugin: &str, made: &Encrypted) -> Self {
        let annotations = made.annotations.iter().map(|(name, value)| (name.clone(), STANDARD.encode(value)));
        Self {
            id,
            provider: format!("kms:{plugin}"),
            kek: made.key_id.clone(),
            wrapped: STANDARD.encode(&made.ciphertext),
            annotations: annotations.collect(),
            created: jiff::Timestamp::now(),
        }
    }

    /// Returns the request data for decryption by the KMS plugin.
    pub(crate) fn encrypted(&self) -> Option<Encrypted> {
        let decoded = |(name, value): (&String, &String)| Some((name.clone(), STANDARD.decode(value).ok()?));
        Some(Encrypted {
            ciphertext: self.bytes()?,
            key_id: self.kek.clone(),
            annotations: self.annotations.iter().map(decoded).collect::<Option<_>>()?,
        })
    }

    pub(crate) fn bytes(&self) -> Option<Vec<u8>> {
        STANDARD.decode(&self.wrapped).ok()
    }
}

impl Keyring {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let ring: Keyring = serde_json::from_slice(bytes).map_err(|e| e.to_string())?;
        match ring.format {
            FORMAT => Ok(ring),
            other => {
                Err(format!("it has format {other}, this version reads {FORMAT}: start a newer version"))
            }
        }
    }

    /// Creates a keyring with one key. In a new cluster the key is active at once; if there are objects already, only
    /// when every server can use it.
    pub(crate) fn new(first: WrappedDek, at_once: bool) -> Self {
        let place = BTreeMap::from([(first.provider.clone(), first.id)]);
        let (active, next) = if at_once { (place, BTreeMap::new()) } else { (BTreeMap::new(), place) };
        Self { format: FORMAT, deks: vec![first], active, next, dropped: BTreeSet::new() }
    }

    pub(crate) fn get(&self, id: DekId) -> Option<&WrappedDek> {
        self.deks.iter().find(|d| d.id == id)
    }

    /// Adds a key that becomes active for its provider later. Replaces a pending one that was never used.
    #[must_use]
    pub(crate) fn with_pending_key(mut self, dek: WrappedDek) -> Self {
        if let Some(unused) = self.next.insert(dek.provider.clone(), dek.id) {
            self.deks.retain(|d| d.id != unused);
        }
        self.deks.push(dek);
        self
    }

    /// Activates the pending keys that all `members` can use. Returns `None` if nothing changes.
    pub(crate) fn promoted(&self, members: &[u64], key_reports: &[KeyReport]) -> Option<Self> {
        let ready = |id: &DekId| self.members_without_key(*id, members, key_reports).is_empty();
        let mut ring = self.clone();
        for (provider, id) in self.next.iter().filter(|(_, id)| ready(id)) {
            ring.active.insert(provider.clone(), *id);
            ring.next.remove(provider);
        }
        (ring != *self && !members.is_empty()).then_some(ring)
    }

    /// Returns the members that cannot use a key, by name if it is known.
    pub(crate) fn members_without_key(
        &self,
        dek: DekId,
        members: &[u64],
        key_reports: &[KeyReport],
    ) -> Vec<String> {
        let of = |id: &u64| key_reports.iter().filter(|h| h.member == *id).collect::<Vec<_>>();
        let lacks = |id: &&u64| !of(id).iter().any(|h| h.deks.contains(&dek));
        let name = |id: &u64| of(id).first().map_or_else(|| format!("member {id}"), |h| h.name.clone());
        members.iter().filter(lacks).map(name).collect()
    }

    /// Removes unused keys: those that are neither active nor pending nor in `used`.
    pub(crate) fn pruned(&self, used: &BTreeSet<DekId>) -> Option<Self> {
        let mut ring = self.clone();
        ring.deks.retain(|d| {
            used.contains(&d.id)
                || self.active.values().any(|id| *id == d.id)
                || self.next.values().any(|id| *id == d.id)
        });
        let kept: BTreeSet<String> = ring.cluster_keks().into_iter().map(str::to_owned).collect();
        let gone = self.cluster_keks().into_iter().filter(|kek| !kept.contains(*kek));
        ring.dropped.extend(gone.map(str::to_owned));
        (ring != *self).then_some(ring)
    }

    /// Returns the IDs of the cluster's own key-encryption keys that wrap a data key.
    pub(crate) fn cluster_keks(&self) -> BTreeSet<&str> {
        self.deks.iter().filter(|d| d.provider == CLUSTER).map(|d| d.kek.as_str()).collect()
    }
}

/// Returns the precondition that the keyring has not changed since a transaction was encrypted.
pub fn keyring_precondition(revision: Option<Revision>) -> Precondition {
    let key = KEYRING.to_owned();
    match revision {
        Some(revision) => Precondition::AtRevision { key, revision },
        None => Precondition::Absent { key },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dek(n: u8, provider: &str) -> WrappedDek {
        WrappedDek {
            id: DekId([n; 8]),
            provider: provider.into(),
            kek: format!("k{n}"),
            wrapped: String::new(),
            annotations: BTreeMap::new(),
            created: jiff::Timestamp::UNIX_EPOCH,
        }
    }

    fn key_reports(list: &[(u64, &[u8])]) -> Vec<KeyReport> {
        let report = |(member, deks): &(u64, &[u8])| {
            let deks = deks.iter().map(|n| DekId([*n; 8])).collect();
            KeyReport { member: *member, deks, ..KeyReport::default() }
        };
        list.iter().map(report).collect()
    }

    #[test]
    fn key_becomes_active_when_all_members_can_use_it() {
        let ring = Keyring::new(dek(1, CLUSTER), true).with_pending_key(dek(2, CLUSTER));
        type Held<'h> = &'h [(u64, &'h [u8])];
        let table: [(&[u64], Held<'_>, bool); 6] = [
            (&[1, 2], &[(1, &[1, 2]), (2, &[1, 2])], true),
            (&[1, 2], &[(1, &[1, 2]), (2, &[1])], false),
            (&[1, 2], &[(1, &[1, 2])], false),
            (&[1], &[(1, &[2]), (2, &[])], true),
            (&[], &[], false),
            (&[1], &[(1, &[1])], false),
        ];
        for (members, held, expected) in table {
            let promoted = ring.promoted(members, &key_reports(held));
            let active = promoted.as_ref().map(|r| r.active[CLUSTER]);
            assert_eq!(active, expected.then_some(DekId([2; 8])), "{members:?} {held:?}");
        }
    }

    #[test]
    fn keys_in_use_are_never_pruned() {
        let ring = Keyring::new(dek(1, CLUSTER), true).with_pending_key(dek(2, "kms:a"));
        assert_eq!(ring.pruned(&BTreeSet::new()), None, "one is active, one comes next");
        let ring = ring.promoted(&[1], &key_reports(&[(1, &[2])])).unwrap().with_pending_key(dek(3, CLUSTER));
        let ring = ring.promoted(&[1], &key_reports(&[(1, &[3])])).unwrap();
        assert_eq!(ring.pruned(&BTreeSet::from([DekId([1; 8])])), None);
        let pruned = ring.pruned(&BTreeSet::new()).unwrap();
        assert!(pruned.get(DekId([1; 8])).is_none() && pruned.get(DekId([2; 8])).is_some());
        assert_eq!(pruned.cluster_keks(), BTreeSet::from(["k3"]));
        assert_eq!(pruned.dropped, BTreeSet::from(["k1".to_owned()]));
    }

    #[test]
    fn unused_pending_key_is_replaced() {
        let ring = Keyring::new(dek(1, CLUSTER), false).with_pending_key(dek(2, CLUSTER));
        assert!(ring.get(DekId([1; 8])).is_none());
        assert_eq!(ring.next[CLUSTER], DekId([2; 8]));
    }

    #[test]
    fn unknown_keyring_format_is_rejected() {
        let mut ring = Keyring::new(dek(1, CLUSTER), true);
        ring.format = 2;
        assert!(Keyring::parse(&serde_json::to_vec(&ring).unwrap()).unwrap_err().contains("format 2"));
        ring.format = 1;
        assert_eq!(Keyring::parse(&serde_json::to_vec(&ring).unwrap()).unwrap(), ring);
    }
}
