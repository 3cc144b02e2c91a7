//! Encryption keys of one server: creates the first keyring, fetches missing cluster keys, and reports the usable data
//! keys.

use std::time::Duration;

use api::Status;
use base::Backoff;
use pki::post_to_servers;
use store::Precondition;
use tokio::time::Instant;

use super::providers::Update;
use super::{ENCRYPTION_PREFIX, KEYS_PATH, KeyManager, key_reports, no_random};
use crate::encryption::KEYRING;
use crate::encryption::keyfile::StoredKey;
use crate::encryption::keyring::{CLUSTER, KEY_REPORTS, KeyReport, Keyring, WrappedDek};
use crate::encryption::vault::Vault;
use crate::storage::wait_for_change;
use crate::storage::{View, WatchRequest};

/// Key prefix of the Secrets. In a cluster that is older than encryption, some exist before the keyring.
const SECRETS: &str = "/core/secrets/";
/// Maximum time that the start of a server waits for the keys.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval of checks of the configuration file and of the KMS plugins, whose status has to be polled.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(100), Duration::from_secs(10));

/// Remaining work of a step, which is retried later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StepResult {
    Done,
    Retry,
}

impl KeyManager {
    /// Runs a step whenever the state changes, and again with a backoff while work is left.
    pub async fn follow(&self) {
        let vault = self.store.vault();
        let mut changes = vault.changes();
        let mut backoff = BACKOFF;
        let mut next_poll = Instant::now() + POLL_INTERVAL;
        let mut delay = backoff.next_delay();
        loop {
            let from = match self.store.local_view().await {
                Ok(view) => view.revision(),
                Err(_) => {
                    tokio::time::sleep(delay).await;
                    continue;
                }
            };
            let request = WatchRequest { prefix: ENCRYPTION_PREFIX.to_owned(), from, field: None };
            let Ok(mut events) = self.store.follow(request) else { continue };
            loop {
                changes.mark_unchanged();
                let result = self.step().await.unwrap_or_else(|status| {
                    tracing::debug!("waiting for the encryption keys: {status}");
                    StepResult::Retry
                });
                if result == StepResult::Done {
                    backoff.reset();
                }
                delay = backoff.next_delay();
                tokio::select! {
                    item = wait_for_change(&mut events) => if !item { break },
                    changed = changes.changed() => if changed.is_err() { return },
                    () = tokio::time::sleep(delay), if result == StepResult::Retry => {}
                    () = tokio::time::sleep_until(next_poll), if vault.is_configured() => {
                        next_poll = Instant::now() + POLL_INTERVAL;
                        self.warn_of_waiting_keys().await;
                    }
                }
            }
        }
    }

    /// Waits until this server can use the cluster's keys, up to a limit: unencrypted objects are usable without them.
    pub async fn wait_until_ready(&self) {
        let vault = self.store.vault();
        let mut changes = vault.changes();
        let ready = changes.wait_for(|_| vault.is_ready());
        if tokio::time::timeout(READY_TIMEOUT, ready).await.is_err() {
            tracing::error!(
                "encryption keys are missing: this server cannot read or write encrypted objects"
            );
        }
    }

    async fn step(&self) -> Result<StepResult, Status> {
        let vault = self.store.vault();
        vault.reload_configuration();
        for plugin in vault.rules.load_full().plugins() {
            if let Err(why) = plugin.status().await {
                tracing::warn!("{why}");
            }
        }
        let view = self.store.local_view().await?;
        let Some(ring) = vault.keys().ring.clone() else {
            if view.get(KEYRING).is_none() {
                self.create_keyring().await?;
            }
            return Ok(StepResult::Retry);
        };
        self.fetch_missing(&view, &ring).await;
        vault.retry_unusable_keys().await;
        delete_dropped_keys(vault, &ring);
        self.report_usable_keys(&view).await?;
        let update = self.start_providers(&view, &ring).await?;
        let is_done = update != Update::ProviderFailed && vault.keys().unusable_deks().next().is_none();
        Ok(if is_done { StepResult::Done } else { StepResult::Retry })
    }

    /// Creates the keyring of a cluster that has none.
    async fn create_keyring(&self) -> Result<(), Status> {
        let vault = self.store.vault();
        let view = self.store.fresh_view().await?;
        if view.get(KEYRING).is_some() {
            return Ok(());
        }
        let Some(kek) = vault.file.first() else {
            return Err(Status::internal("the file of the encryption keys is empty"));
        };
        let first = WrappedDek::new(&kek, CLUSTER).map_err(no_random)?;
        let ring = Keyring::new(first, view.count(SECRETS) == 0);
        self.write_ring(&ring, vec![Precondition::Absent { key: KEYRING.to_owned() }]).await?;
        tracing::info!(kek = kek.id, "created the cluster's encryption keys");
        Ok(())
    }

    /// Fetches cluster keys that were created by a rotation on another server.
    async fn fetch_missing(&self, view: &View, ring: &Keyring) {
        let vault = self.store.vault();
        let me = self.store.status().id;
        let missing: Vec<&str> =
            ring.cluster_keks().into_iter().filter(|id| vault.file.get(id).is_none()).collect();
        if missing.is_empty() {
            return;
        }
        for report in key_reports(view) {
            if report.member == me {
                continue;
            }
            let url = format!("https://{}", report.address);
            let request = serde_json::json!({"ids": missing});
            let response = post_to_servers(&[url], &self.pki, KEYS_PATH, &request).await;
            let kept = response
                .map_err(|e| e.to_string())
                .and_then(|body| serde_json::from_slice::<Vec<StoredKey>>(&body).map_err(|e| e.to_string()));
            match kept.map(|keys| keys.iter().map(|key| vault.file.add(key)).collect::<Result<Vec<_>, _>>()) {
                Ok(Ok(keys)) if keys.len() == missing.len() => {
                    tracing::info!(keys = missing.len(), from = report.name, "fetched encryption keys");
                    return;
                }
                Ok(Ok(_)) => {}
                Ok(Err(why)) => tracing::error!("cannot store an encryption key: {why}"),
                Err(why) => tracing::info!(from = report.name, why, "cannot fetch encryption keys"),
            }
        }
    }

    /// Reports which data keys this server can use.
    async fn report_usable_keys(&self, view: &View) -> Result<(), Status> {
        let status = self.store.status();
        let now = KeyReport {
            name: self.name.clone(),
            member: status.id,
            address: self.address.clone(),
            deks: self.store.vault().keys().usable_deks().collect(),
        };
        if key_reports(view).contains(&now) {
            return Ok(());
        }
        let there = view.get(&format!("{KEY_REPORTS}{}", now.name));
        let there: Option<KeyReport> = there.and_then(|object| object.parse().ok());
        let members: Vec<u64> = status.members.iter().map(|member| member.id).collect();
        self.put(&report_key(&now, there.as_ref(), &members), &now, Vec::new()).await
    }
}

/// Deletes keys from the file that the cluster has dropped.
fn delete_dropped_keys(vault: &Vault, ring: &Keyring) {
    if let Err(why) = vault.file.retain(|id| !ring.dropped.contains(id)) {
        tracing::error!("cannot remove a dropped encryption key from the key file: {why}");
    }
}

/// Returns the key of a server's report: its name, unless another member has a report (`there`) with the same name.
/// Two servers that wrote to one key would overwrite each other forever.
fn report_key(own: &KeyReport, there: Option<&KeyReport>, members: &[u64]) -> String {
    let is_taken = there.is_some_and(|other| other.member != own.member && members.contains(&other.member));
    match is_taken {
        true => format!("{KEY_REPORTS}{}/{}", own.name, own.member),
        false => format!("{KEY_REPORTS}{}", own.name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_with_the_same_name_use_separate_report_keys() {
        let report = |member: u64| KeyReport { name: "s1".to_owned(), member, ..KeyReport::default() };
        let own = report(1);
        let table: [(Option<u64>, &[u64], &str); 4] = [
            (None, &[1, 2], "s1"),
            (Some(1), &[1, 2], "s1"),
            (Some(2), &[1, 2], "s1/1"),
            // This server's own report, from before it lost its store.
            (Some(2), &[1, 3], "s1"),
        ];
        for (there, members, expected) in table {
            let report_key = report_key(&own, there.map(report).as_ref(), members);
            assert_eq!(report_key, format!("{KEY_REPORTS}{expected}"), "{there:?} {members:?}");
        }
    }
}
