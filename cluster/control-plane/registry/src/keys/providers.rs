//! Data keys of the encryption providers: their creation and activation.
//!
//! Invariant: the first key of a provider needs no write of an API object. Such writes may themselves wait for that key,
//! like those of the bootstrap objects and of the controllers' Lease. So each server sees to the first keys that it needs.

use api::Status;
use store::Precondition;

use super::{KeyManager, key_reports, no_random};
use crate::encryption::KEYRING;
use crate::encryption::envelope::DekId;
use crate::encryption::keyring::{Keyring, WrappedDek, keyring_precondition};
use crate::encryption::kms::KmsError;
use crate::encryption::rules::Provider;
use crate::encryption::wrap::{Secret, random};
use crate::storage::View;

/// Result of an update of the keyring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Update {
    Written,
    Unchanged,
    /// The keyring is unchanged, and a provider has failed to create a key.
    ProviderFailed,
}

impl KeyManager {
    /// Creates or activates the keys of this server's providers that have no active one.
    pub(super) async fn start_providers(&self, view: &View, ring: &Keyring) -> Result<Update, Status> {
        let mut providers = self.store.vault().providers_without_key(ring);
        if providers.is_empty() {
            return Ok(Update::Unchanged);
        }
        // Only the leader replaces a pending key. Servers with different keys of one name would take turns forever.
        let status = self.store.status();
        if status.leader != Some(status.id) {
            providers.retain(|provider| provider.name().is_some_and(|name| !ring.next.contains_key(&name)));
        }
        self.update_keyring(view, ring, &providers, None).await
    }

    /// Adds the keys that `providers` need, and activates those that all members can use. `ring` must not be older than `view`.
    pub(super) async fn update_keyring(
        &self,
        view: &View,
        ring: &Keyring,
        providers: &[Provider],
        epoch: Option<&Precondition>,
    ) -> Result<Update, Status> {
        let members = self.store.members().await.map_err(|e| Status::service_unavailable(e.to_string()))?;
        let members: Vec<u64> = members.iter().map(|member| member.id).collect();
        let mut next = ring.clone();
        let mut result = Update::Unchanged;
        for provider in providers {
            match new_key(&next, provider).await {
                Ok(None) => {}
                Ok(Some(dek)) => next = next.with_pending_key(dek),
                Err(status) => {
                    tracing::warn!("encryption provider created no key: {status}");
                    result = Update::ProviderFailed;
                }
            }
        }
        next = next.promoted(&members, &key_reports(view)).unwrap_or(next);
        if next == *ring {
            return Ok(result);
        }
        let unchanged = keyring_precondition(view.get(KEYRING).map(|object| object.revision));
        self.write_ring(&next, [unchanged].into_iter().chain(epoch.cloned()).collect()).await?;
        Ok(Update::Written)
    }

    /// Logs the servers for which a first key waits.
    pub(super) async fn warn_of_waiting_keys(&self) {
        let vault = self.store.vault();
        let Ok(view) = self.store.local_view().await else { return };
        let keys = vault.keys();
        let Some(ring) = &keys.ring else { return };
        let members: Vec<u64> = self.store.status().members.iter().map(|member| member.id).collect();
        for provider in vault.providers_without_key(ring).iter().filter_map(Provider::name) {
            let Some(pending) = ring.next.get(&provider) else { continue };
            tracing::warn!(
                provider,
                servers = ring.members_without_key(*pending, &members, &key_reports(&view)).join(", "),
                "writes are refused until all servers can use the encryption provider: \
                 start these servers with its key, or put the previous provider first again"
            );
        }
    }
}

/// Returns a new data key for a provider that has none under its current key-encryption key.
async fn new_key(ring: &Keyring, provider: &Provider) -> Result<Option<WrappedDek>, Status> {
    let Some(name) = provider.name() else { return Ok(None) };
    let newest = ring.next.get(&name).or_else(|| ring.active.get(&name)).and_then(|id| ring.get(*id));
    match provider {
        // Only a rotation creates data keys for the cluster's own keys.
        Provider::Identity | Provider::Cluster => Ok(None),
        Provider::Key { kek, .. } if newest.is_some_and(|dek| dek.kek == kek.id) => Ok(None),
        Provider::Key { kek, .. } => WrappedDek::new(kek, &name).map(Some).map_err(no_random),
        Provider::Kms(plugin) => {
            let failed = |e: KmsError| Status::service_unavailable(e.to_string());
            let Some(status) = plugin.last_status() else { return Ok(None) };
            let key_id = status.map_err(failed)?;
            if newest.is_some_and(|dek| dek.kek == key_id) {
                return Ok(None);
            }
            let id = DekId(random().map_err(no_random)?);
            let secret: Secret = random().map_err(no_random)?;
            let made = plugin.encrypt(id, &secret).await.map_err(failed)?;
            if made.key_id != key_id {
                // The plugin has just changed its key; the next status will show it.
                return Err(Status::service_unavailable(format!(
                    "the KMS plugin {} encrypts with the key {:?}, its status names {key_id:?}",
                    plugin.name, made.key_id
                )));
            }
            Ok(Some(WrappedDek::of_kms(id, &plugin.name, &made)))
        }
    }
}
