//! Storage migration: new data keys for encryption providers, and rewriting of all objects that are not stored as they
//! should be.

use std::sync::Arc;
use std::time::Duration;

use api::json::Value;
use api::{Resource, Status, schema};
use store::{Op, Precondition, Put, Rejection, Txn};

use super::providers::Update;
use super::{ENCRYPTION_PREFIX, KeyManager};
use crate::encryption::KEYRING;
use crate::failure::write_error_status;
use crate::request::offload;
use crate::storage::{Object, Revision, View, WatchItem, WatchRequest, WriteError};
use crate::write::encoded;

/// Stored resources with byte values: (group, plural). Earlier releases store base64 as clients wrote it, with line
/// breaks that strict decoders reject.
const BYTE_VALUES: [(&str, &str); 8] = [
    ("", "configmaps"),
    ("", "secrets"),
    ("admissionregistration.k8s.io", "mutatingwebhookconfigurations"),
    ("admissionregistration.k8s.io", "validatingwebhookconfigurations"),
    ("apiextensions.k8s.io", "customresourcedefinitions"),
    ("apiregistration.k8s.io", "apiservices"),
    ("certificates.k8s.io", "certificatesigningrequests"),
    ("certificates.k8s.io", "podcertificaterequests"),
];
/// Pause between two rewritten objects, which leaves capacity for other requests.
const REWRITE_INTERVAL: Duration = Duration::from_millis(4);
/// Number of objects checked between yields to other tasks.
const YIELD_EVERY: usize = 64;
/// Maximum time without a change after which the state is checked again: the status of KMS plugins is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// State for which all objects were found to be stored as they should be. They are checked again when it changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Migrated {
    term: u64,
    keyring: Revision,
    /// Address of the rules.
    rules: usize,
}

impl KeyManager {
    /// Runs one pass. Returns whether work is left. If none is and `waits` is set, returns only after a change or
    /// [`POLL_INTERVAL`], so that the caller can start the next pass at once.
    ///
    /// # Errors
    /// The store cannot be read, refuses writes, or `epoch` does not hold any more.
    pub async fn migrate(&self, epoch: Option<&Precondition>, waits: bool) -> Result<bool, Status> {
        let view = self.store.fresh_view().await?;
        let mut changes = self.store.vault().changes();
        changes.mark_unchanged();
        let is_left = self.migrate_once(&view, epoch).await?;
        if is_left || !waits {
            return Ok(is_left);
        }
        let request =
            WatchRequest { prefix: ENCRYPTION_PREFIX.to_owned(), from: view.revision(), field: None };
        let Ok(mut events) = self.store.follow(request) else { return Ok(true) };
        let changed = async {
            while !matches!(
                futures::StreamExt::next(&mut events).await,
                None | Some(Err(_) | Ok(WatchItem::Event(_)))
            ) {}
        };
        tokio::select! {
            () = changed => {}
            _ = changes.changed() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        Ok(false)
    }

    /// Returns whether work is left.
    async fn migrate_once(&self, view: &View, epoch: Option<&Precondition>) -> Result<bool, Status> {
        let vault = self.store.vault();
        let Some(object) = view.get(KEYRING) else { return Ok(true) };
        let Some(ring) = vault.keys().ring.clone() else { return Ok(true) };
        let writers = vault.rules.load().writers();
        let update = self.update_keyring(view, &ring, &writers, epoch).await?;
        if update == Update::Written {
            return Ok(true);
        }
        // A pending key waits until unavailable servers are back or removed from the members.
        let mut is_left = update == Update::ProviderFailed || !ring.next.is_empty();
        let now = Migrated {
            term: self.store.status().term,
            keyring: object.revision,
            rules: Arc::as_ptr(&vault.rules.load_full()) as usize,
        };
        if *self.migrated.lock() != Some(now) {
            match self.rewrite_all(epoch).await? {
                true => *self.migrated.lock() = Some(now),
                false => is_left = true,
            }
        }
        Ok(is_left)
    }

    /// Rewrites every object that is not stored as it should be. Returns false if some could not be written.
    async fn rewrite_all(&self, epoch: Option<&Precondition>) -> Result<bool, Status> {
        let vault = self.store.vault();
        let view = self.store.fresh_view().await?;
        let served = self.served.get();
        let kinds =
            BYTE_VALUES.iter().filter_map(|(group, plural)| served.resource_set.preferred(group, plural));
        let kinds: Vec<(String, &Arc<Resource>)> = kinds.map(|kind| (kind.key_prefix(), kind)).collect();
        let mut written = 0_u64;
        let mut failed = 0_u64;
        for (n, object) in view.range("/", None).enumerate() {
            if n % YIELD_EVERY == YIELD_EVERY - 1 {
                tokio::task::yield_now().await;
            }
            let kind = kinds.iter().find(|(prefix, _)| object.key.starts_with(prefix)).map(|(_, kind)| *kind);
            let wanted = match kind
                .map(|kind| offload::run(object.size(), || normalized(kind, &object)))
                .transpose()
            {
                Ok(Some(Some(put))) => Ok(put),
                _ if object.is_stale(vault) => object.to_put(view.clock_ms()).map_err(Status::from),
                Err(status) => Err(status),
                Ok(_) => continue,
            };
            let outcome = match wanted {
                Ok(put) => self.rewrite(&object, put, epoch).await,
                Err(status) => Err(status),
            };
            match outcome {
                Ok(()) => written += 1,
                // Retried by the caller, perhaps on another server.
                Err(status) if matches!(status.code, 409 | 429 | 503 | 504) => return Err(status),
                Err(status) => {
                    tracing::warn!(key = %object.key, "cannot rewrite a stored object: {status}");
                    failed += 1;
                }
            }
            tokio::time::sleep(REWRITE_INTERVAL).await;
        }
        if written > 0 {
            tracing::info!(written, "rewrote stored objects");
        }
        Ok(failed == 0)
    }

    /// Replaces an object. If it was changed concurrently, that write has stored it as it should be.
    async fn rewrite(&self, object: &Object, put: Put, epoch: Option<&Precondition>) -> Result<(), Status> {
        let own = Precondition::AtRevision { key: object.key.to_string(), revision: object.revision };
        let preconditions = [own].into_iter().chain(epoch.cloned()).collect();
        match self.store.propose(Txn { preconditions, ops: vec![Op::Put(put)] }).await {
            Err(WriteError::Rejected(Rejection::Conflict { precondition: Some(0), .. })) => Ok(()),
            outcome => outcome.map(|_| ()).map_err(write_error_status),
        }
    }
}

/// Returns the object with normalized byte values; `None` if they are normal.
fn normalized(kind: &Arc<Resource>, object: &Object) -> Result<Option<Put>, Status> {
    // Line breaks are the only deviation that was ever stored, and JSON escapes them like this.
    if !object.contains_text("\\n")? && !object.contains_text("\\r")? {
        return Ok(None);
    }
    let mut next: Value = object.parse_value()?;
    match schema::rewrite_bytes(&kind.schema(), &mut next) {
        true => encoded(kind, object.key.to_string(), &next).map(Some),
        false => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use api::schema::{Schema, Type};

    use super::*;

    fn has_bytes(schema: &Schema, seen: &mut HashSet<*const Schema>) -> bool {
        if schema.kind == Type::Bytes {
            return true;
        }
        if !seen.insert(schema) {
            return false;
        }
        let fields = schema.properties.iter().map(|field| &field.link);
        let mut links = fields.chain(&schema.additional).chain(&schema.items);
        links.any(|link| has_bytes(link.get(), seen))
    }

    #[test]
    fn all_resources_with_byte_values_are_known() {
        let resource_set = kinds::ResourceSet::builtin();
        let with_bytes =
            resource_set.iter().filter(|r| r.is_stored() && has_bytes(&r.schema(), &mut HashSet::new()));
        let mut found: Vec<(&str, &str)> =
            with_bytes.map(|r| (r.group.as_str(), r.plural.as_str())).collect();
        found.sort_unstable();
        found.dedup();
        assert_eq!(found, BYTE_VALUES);
    }
}
