//! Stored objects, which can only be read through methods that decrypt them.

use std::num::NonZeroU32;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use base::CompactBytes;
use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use store::{Head, Pairs, Precondition, Put, Revision, SpliceRange};

use crate::encryption::history_key::HistoryKey;
use crate::encryption::{DecryptError, DekId, SealedPairs, Vault, dek_of, is_sealed};

/// An object of the store. It derefs to [`Head`], which is never encrypted.
#[derive(Clone)]
pub struct Object {
    stored: Arc<store::Object>,
    /// Decrypts the object; `None` if it is not encrypted.
    vault: Option<Arc<Vault>>,
    /// Set for a marked Lease in a view with renewals.
    origin: Option<Arc<Origin>>,
}

/// The stored state from which a Lease is served.
pub(super) struct Origin {
    /// Revision of the stored Lease.
    pub revision: Revision,
    /// Holds while the renewal record is the same.
    pub record: Precondition,
}

impl Deref for Object {
    type Target = Head;

    fn deref(&self) -> &Head {
        &self.stored.head
    }
}

impl std::fmt::Debug for Object {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Object")
            .field("key", &self.key)
            .field("revision", &self.revision)
            .finish_non_exhaustive()
    }
}

impl Object {
    pub(super) fn new(stored: Arc<store::Object>, vault: &Arc<Vault>) -> Self {
        let vault = is_sealed(&stored).then(|| vault.clone());
        Self { stored, vault, origin: None }
    }

    /// Returns the object of a put that is not committed. Its revision is 0.
    pub(super) fn unstored(put: &Put) -> Self {
        let pack = |pairs: &[(String, String)]| {
            Pairs::new(pairs.iter().map(|(name, value)| (name.as_str(), value.as_str())))
        };
        let stored = store::Object {
            head: Head { key: put.key.as_str().into(), revision: 0, create_revision: 0, expires_ms: None },
            value: store::Value::from(&put.value[..]),
            labels: pack(&put.labels),
            fields: pack(&put.fields),
            splice: None,
        };
        Self { stored: Arc::new(stored), vault: None, origin: None }
    }

    /// Returns this object as it would be after a put at a revision.
    pub(super) fn replaced(&self, put: &Put, revision: Revision) -> Self {
        let mut object = Self::unstored(put);
        let stored = Arc::make_mut(&mut object.stored);
        stored.head = Head { revision, ..self.stored.head.clone() };
        if let Some(at) = put.splice_at {
            let digits = revision.to_string();
            let (before, after) = put.value.split_at(at as usize);
            stored.value = store::Value::from([before, digits.as_bytes(), after].concat().as_slice());
            stored.splice = NonZeroU32::new(digits.len() as u32).map(|len| SpliceRange { at, len });
        }
        object
    }

    pub(super) fn with_origin(self, origin: Origin) -> Self {
        Self { origin: Some(Arc::new(origin)), ..self }
    }

    /// Returns the precondition that the stored object has not changed.
    pub(crate) fn precondition(&self) -> Precondition {
        let revision = self.origin.as_ref().map_or(self.revision, |origin| origin.revision);
        Precondition::AtRevision { key: self.key.to_string(), revision }
    }

    /// Returns the precondition that a marked Lease was not renewed. Without it, a candidate could replace a live holder.
    pub(crate) fn renewal_precondition(&self) -> Option<Precondition> {
        self.origin.as_ref().map(|origin| origin.record.clone())
    }

    /// Returns the object's JSON, including its revision.
    pub fn bytes(&self) -> Result<Bytes, DecryptError> {
        match &self.vault {
            None => Ok(self.stored.value.bytes()),
            Some(vault) => vault.open(&self.stored),
        }
    }

    /// See [`store::Value::with_bytes`].
    pub fn with_bytes(&self, f: impl FnOnce(&[u8])) -> Result<(), DecryptError> {
        match &self.vault {
            None => self.stored.value.with_bytes(f),
            Some(vault) => f(&vault.open(&self.stored)?),
        }
        Ok(())
    }

    /// See [`store::Value::compact_bytes`].
    pub fn compact_bytes(&self) -> Result<CompactBytes, DecryptError> {
        match &self.vault {
            None => Ok(self.stored.value.compact_bytes()),
            Some(vault) => Ok(CompactBytes::new(&vault.open(&self.stored)?)),
        }
    }

    /// See [`store::Value::prefetch`].
    pub fn prefetch(&self) {
        self.stored.value.prefetch();
    }

    /// Checks that the object can be decrypted, before a response with many objects starts.
    pub fn check_key(&self) -> Result<(), DecryptError> {
        self.vault.as_ref().map_or(Ok(()), |vault| vault.check_key(&self.stored))
    }

    /// Parses the object's JSON.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, DecryptError> {
        serde_json::from_slice(&self.bytes()?).map_err(|error| self.not_json(&error))
    }

    /// Returns the object as a value whose parts are parsed when they are read.
    pub fn parse_value(&self) -> Result<api::json::Value, DecryptError> {
        api::json::parse_lazily(&self.bytes()?).map_or_else(|| self.parse(), Ok)
    }

    fn not_json(&self, error: &serde_json::Error) -> DecryptError {
        DecryptError::NotJson { key: self.key.to_string(), reason: error.to_string() }
    }

    /// Returns whether the object's JSON contains a text. Avoids parsing objects that do not.
    pub fn contains_text(&self, text: &str) -> Result<bool, DecryptError> {
        Ok(std::str::from_utf8(&self.bytes()?).is_ok_and(|json| json.contains(text)))
    }

    /// Returns the object's JSON with another revision.
    pub fn bytes_at(&self, revision: Revision) -> Result<Bytes, DecryptError> {
        if let Some(vault) = &self.vault {
            return vault.open_at(&self.stored, revision);
        }
        let Some(range) = self.stored.splice else { return Ok(self.stored.value.bytes()) };
        let start = range.at as usize;
        let end = (range.at + range.len.get()) as usize;
        let value = self.stored.value.bytes();
        let mut bytes = BytesMut::with_capacity(value.len() + 4);
        bytes.extend_from_slice(&value[..start]);
        bytes.extend_from_slice(revision.to_string().as_bytes());
        bytes.extend_from_slice(&value[end..]);
        Ok(bytes.freeze())
    }

    pub fn is_encrypted(&self) -> bool {
        self.vault.is_some()
    }

    /// Returns the ID of the data key, or `None` if the object is not encrypted.
    pub fn dek_id(&self) -> Option<DekId> {
        self.vault.as_ref().and_then(|_| dek_of(&self.stored.value.bytes()))
    }

    /// Returns whether the object would be encrypted differently if it was written now.
    pub fn is_stale(&self, vault: &Vault) -> bool {
        vault.is_stale(&self.stored.head, self.dek_id())
    }

    /// Returns the rest of the object's TTL at the time of a view, at least a second.
    pub fn remaining_ttl(&self, clock_ms: u64) -> Duration {
        Duration::from_millis(self.expires_ms.map_or(0, u64::from).saturating_sub(clock_ms).max(1000))
    }

    /// Returns an unencrypted put that writes the same object. `clock_ms` is the time of its view.
    pub fn to_put(&self, clock_ms: u64) -> Result<Put, DecryptError> {
        let (value, splice_at) = match (&self.vault, self.stored.splice) {
            (Some(vault), _) => {
                let opened = vault.opened(&self.stored)?;
                (opened.json, opened.splice_at)
            }
            (None, None) => (self.stored.value.bytes(), None),
            (None, Some(range)) => {
                let start = range.at as usize;
                let end = (range.at + range.len.get()) as usize;
                let value = self.stored.value.bytes();
                let parts = [&value[..start], &value[end..]];
                (Bytes::from(parts.concat()), Some(range.at))
            }
        };
        let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let ttl = HistoryKey::parse(&self.key).map(|_| self.remaining_ttl(clock_ms));
        let mut put = Put { key: self.key.to_string(), value, splice_at, ttl, ..Put::default() };
        put.labels.extend(self.stored.labels.iter().map(owned));
        put.fields.extend(self.stored.fields.iter().map(owned));
        if let Some(vault) = &self.vault {
            let sealed = vault.open_pairs(&self.stored)?;
            put.labels.extend(sealed.labels.iter().map(owned));
            put.fields.extend(sealed.fields.iter().map(owned));
        }
        Ok(put)
    }

    /// Approximate size of the JSON in bytes.
    pub fn size(&self) -> usize {
        self.stored.value.len()
    }

    /// Returns the labels and fields for selectors.
    pub fn selectable(&self) -> Result<Selectable<'_>, DecryptError> {
        Ok(match &self.vault {
            None => Selectable { open: &self.stored, sealed: None },
            Some(vault) => Selectable { open: &self.stored, sealed: Some(vault.open_pairs(&self.stored)?) },
        })
    }

    /// Returns a field that is never encrypted, because the store's watch index uses it.
    pub fn index(&self, name: &str) -> Option<&str> {
        self.stored.field(name)
    }
}

/// Labels and fields of an object.
pub struct Selectable<'o> {
    open: &'o store::Object,
    sealed: Option<SealedPairs>,
}

impl Selectable<'_> {
    pub fn label(&self, name: &str) -> Option<&str> {
        match &self.sealed {
            None => self.open.label(name),
            Some(sealed) => sealed.labels.get(name),
        }
    }

    pub fn field(&self, name: &str) -> Option<&str> {
        let sealed = self.sealed.as_ref().and_then(|sealed| sealed.fields.get(name));
        sealed.or_else(|| self.open.field(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_entry_keeps_its_ttl_whatever_date_its_key_has() {
        for date in [jiff::Timestamp::UNIX_EPOCH, jiff::Timestamp::MAX] {
            let key = crate::encryption::history_key::new_key("/core/configmaps/a/b", "delete", date);
            let mut entry = Object::unstored(&Put { key, ..Put::default() });
            Arc::make_mut(&mut entry.stored).head.expires_ms = std::num::NonZeroU64::new(100_000);
            assert_eq!(entry.to_put(40_000).unwrap().ttl, Some(Duration::from_secs(60)));
        }
    }
}
