//! Status and rotation of the keys, for administrators, and the exchange of keys between servers.

use std::collections::{BTreeMap, BTreeSet};

use api::Status;
use api::json::{Value, json};

use super::{KeyManager, key_reports, no_random};
use crate::encryption::envelope::DekId;
use crate::encryption::keyfile::StoredKey;
use crate::encryption::keyring::{CLUSTER, Keyring, WrappedDek, keyring_precondition};
use crate::encryption::{EncryptError, KEYRING};
use crate::storage::{Revision, View};

/// Number of objects checked between yields to other tasks.
const YIELD_EVERY: usize = 512;

/// Number of objects in a view, by their encryption.
#[derive(Default)]
struct KeyUsage {
    by_dek: BTreeMap<DekId, u64>,
    /// Unencrypted objects that a rule requires to be encrypted.
    clear: u64,
    /// Objects that would be encrypted differently if they were written now.
    stale: u64,
}

impl KeyManager {
    /// Returns the keys, the number of objects that each encrypts, and the servers that cannot use them.
    pub async fn status(&self) -> Result<Value, Status> {
        self.report(&self.store.fresh_view().await?).await
    }

    /// Creates a new cluster key. It becomes active when every server has it.
    pub async fn rotate(&self) -> Result<(), Status> {
        let (ring, revision, _) = self.ring().await?;
        let kek = self.store.vault().file.create_key().map_err(|e| Status::internal(e.to_string()))?;
        let dek = WrappedDek::new(&kek, CLUSTER).map_err(no_random)?;
        self.write_ring(&ring.with_pending_key(dek), vec![keyring_precondition(Some(revision))]).await
    }

    /// Drops keys that no object uses.
    pub async fn prune(&self) -> Result<(), Status> {
        self.deactivate_removed_providers().await?;
        let (ring, revision, view) = self.ring().await?;
        let used: BTreeSet<DekId> = self.key_usage(&view).await.by_dek.into_keys().collect();
        match ring.pruned(&used) {
            // A concurrent write uses a key that is kept, or fails because of the same precondition.
            Some(pruned) => self.write_ring(&pruned, vec![keyring_precondition(Some(revision))]).await,
            None => Ok(()),
        }
    }

    /// Deactivates the unused keys of providers that the configuration lacks. This must be a write of its own: until it
    /// is committed, a server with another configuration can encrypt objects with them.
    async fn deactivate_removed_providers(&self) -> Result<(), Status> {
        let (ring, revision, view) = self.ring().await?;
        let used = self.key_usage(&view).await.by_dek;
        let rules = self.store.vault().rules.load_full();
        let mut next = ring.clone();
        for keys in [&mut next.active, &mut next.next] {
            keys.retain(|provider, id| rules.has_provider(provider) || used.contains_key(id));
        }
        if next == ring {
            return Ok(());
        }
        self.write_ring(&next, vec![keyring_precondition(Some(revision))]).await
    }

    /// Returns the key-encryption keys with these IDs, for another server of the cluster.
    pub fn shared_keys(&self, ids: &[String]) -> Vec<StoredKey> {
        let file = &self.store.vault().file;
        ids.iter().filter_map(|id| file.stored_key(id)).collect()
    }

    /// Returns the current keyring, its revision, and the view that it was read from.
    async fn ring(&self) -> Result<(Keyring, Revision, View), Status> {
        let not_yet = || Status::service_unavailable(EncryptError::NoKeyring.to_string()).with_retry_after(1);
        let view = self.store.fresh_view().await?;
        let object = view.get(KEYRING).ok_or_else(not_yet)?;
        let ring =
            Keyring::parse(&object.bytes()?).map_err(|e| Status::internal(format!("the keyring: {e}")))?;
        Ok((ring, object.revision, view))
    }

    async fn key_usage(&self, view: &View) -> KeyUsage {
        let vault = self.store.vault();
        let mut key_usage = KeyUsage::default();
        for (n, object) in view.range("/", None).enumerate() {
            if n % YIELD_EVERY == YIELD_EVERY - 1 {
                tokio::task::yield_now().await;
            }
            let dek = object.dek_id();
            if let Some(dek) = dek {
                *key_usage.by_dek.entry(dek).or_default() += 1;
            }
            if dek.is_none() && vault.rules.load().of(&object.key).is_some() {
                key_usage.clear += 1;
            }
            if object.is_stale(vault) {
                key_usage.stale += 1;
            }
        }
        key_usage
    }

    async fn report(&self, view: &View) -> Result<Value, Status> {
        let vault = self.store.vault();
        let keys = vault.keys();
        let key_usage = self.key_usage(view).await;
        let members = self.store.members().await;
        let members: Vec<u64> =
            members.map_err(|e| Status::service_unavailable(e.to_string()))?.iter().map(|m| m.id).collect();
        let key_reports = key_reports(view);
        let deks = keys.ring.iter().flat_map(|ring| {
        ring.deks.iter().map(|dek| {
            let is = |of: &BTreeMap<String, DekId>| of.get(&dek.provider) == Some(&dek.id);
            let state = match (is(&ring.active), is(&ring.next)) {
                (true, _) => "active",
                (_, true) => "waiting",
                _ => "old",
            };
            json!({
                "id": dek.id, "provider": dek.provider, "kek": dek.kek, "created": dek.created, "state": state,
                "objects": key_usage.by_dek.get(&dek.id).copied().unwrap_or(0),
                "missingOn": ring.members_without_key(dek.id, &members, &key_reports),
                "removed": !vault.rules.load().has_kek_of(dek),
                "problem": keys.dek(dek.id).err(),
            })
        })
    });
        let unknown = key_usage
            .by_dek
            .iter()
            .filter(|(id, _)| keys.ring.as_ref().is_none_or(|r| r.get(**id).is_none()));
        let rules = vault.rules.load_full();
        let plugins = rules.plugins().map(|plugin| match plugin.last_status() {
            None => json!({"name": plugin.name}),
            Some(Ok(key_id)) => json!({"name": plugin.name, "keyId": key_id}),
            Some(Err(why)) => json!({"name": plugin.name, "problem": why.to_string()}),
        });
        Ok(json!({
            "keys": deks.collect::<Vec<_>>(),
            "inTheClear": key_usage.clear,
            "toBeRewritten": key_usage.stale,
            "withoutKey": unknown.map(|(_, count)| count).sum::<u64>(),
            "plugins": plugins.collect::<Vec<_>>(),
            "problem": keys.ring.is_none().then(|| EncryptError::NoKeyring.to_string()),
        }))
    }
}
