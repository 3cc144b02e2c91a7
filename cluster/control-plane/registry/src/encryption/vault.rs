//! Encryption and decryption of objects, with the keys of the current keyring.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use ring::error::Unspecified;
use store::{Head, Object, Op, Put, Revision, Txn, View};
use tokio::sync::{Semaphore, watch};

use super::cache::Cache;
use super::config::{self, ConfigError};
use super::envelope::{Clear, Dek, DekId, Opened, SealedPairs, dek_of};
use super::keyfile::{KeyFile, KeyFileError};
use super::keyring::{CLUSTER, KEYRING, Keyring, WrappedDek, keyring_precondition};
use super::metrics::Metrics;
use super::rules::{Provider, Rules, is_secret_field, resource_name};
use super::{DecryptError, EncryptError};
use crate::encryption::history_key::HistoryKey;

/// Keys and rules of this server. Encrypting and decrypting never wait: the keys are unwrapped before a view is
/// returned.
pub struct Vault {
    pub(crate) file: KeyFile,
    pub(crate) rules: ArcSwap<Rules>,
    keys: ArcSwap<Keys>,
    cache: Cache,
    configuration: Mutex<Configuration>,
    metrics: Metrics,
    /// Serializes updates of the keyring.
    following: Semaphore,
    /// Incremented when `keys` or `rules` change.
    changes: watch::Sender<u64>,
    /// Notified when objects that could not be decrypted may have become readable.
    recoveries: watch::Sender<()>,
}

/// Configuration of encryption at rest.
pub struct VaultConfig<'c> {
    /// Directory of the file with the cluster's key-encryption keys.
    pub key_dir: &'c Path,
    /// Seed of the first key-encryption key.
    pub seed: [u8; 32],
    /// Kubernetes' `--encryption-provider-config`; `None`: Secrets are encrypted with a key of the cluster.
    pub configuration: Option<&'c Path>,
    /// Registry of the metrics.
    pub registry: &'c prometheus::Registry,
}

/// Reason why the keys of this server cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum VaultError {
    /// The key file is damaged or cannot be stored.
    #[error("encryption at rest: {0}")]
    KeyFile(#[from] KeyFileError),
    /// The configuration is invalid.
    #[error("encryption configuration: {0}")]
    Configuration(#[from] ConfigError),
    /// A metric of the same name is already registered.
    #[error("metrics: {0}")]
    Metrics(#[from] prometheus::Error),
}

/// The configuration file, with its content when it was last read.
struct Configuration {
    path: Option<PathBuf>,
    read: Vec<u8>,
}

/// This server's state of the keyring.
#[derive(Default)]
pub(crate) struct Keys {
    loaded: bool,
    /// Revision of the keyring; `None` if there is none.
    revision: Option<Revision>,
    pub ring: Option<Keyring>,
    /// Includes keys that were removed from the keyring: the store's history may still need them.
    deks: HashMap<DekId, Result<Arc<Dek>, String>>,
}

impl Keys {
    /// Returns whether the state is at least as new as a keyring of this revision.
    fn is_newer(&self, revision: Option<Revision>) -> bool {
        self.loaded && self.revision >= revision
    }

    pub(crate) fn dek(&self, id: DekId) -> Result<&Arc<Dek>, String> {
        match self.deks.get(&id) {
            Some(found) => found.as_ref().map_err(Clone::clone),
            None => Err("it is not in the cluster's keyring".to_owned()),
        }
    }

    /// Returns the keyring's data keys that this server can use.
    pub(crate) fn usable_deks(&self) -> impl Iterator<Item = DekId> {
        let ring = self.ring.iter().flat_map(|ring| &ring.deks);
        ring.map(|d| d.id).filter(|id| self.dek(*id).is_ok())
    }

    /// Returns the keyring's data keys that this server cannot use, with the reason.
    pub(crate) fn unusable_deks(&self) -> impl Iterator<Item = (&WrappedDek, String)> {
        let ring = self.ring.iter().flat_map(|ring| &ring.deks);
        ring.filter_map(|dek| Some((dek, self.dek(dek.id).err()?)))
    }

    /// Returns the data key that encrypts writes for a provider. `Ok(None)`: they are written in plain text.
    fn active_dek(&self, provider: &Provider) -> Result<Option<&Arc<Dek>>, EncryptError> {
        let Some(name) = provider.name() else { return Ok(None) };
        let ring = self.ring.as_ref().filter(|_| self.loaded).ok_or(EncryptError::NoKeyring)?;
        if let Some(id) = ring.active.get(&name) {
            let unopened = |reason| EncryptError::KeyUnavailable { dek: id.to_string(), reason };
            return self.dek(*id).map(Some).map_err(unopened);
        }
        match ring.next.contains_key(&name) {
            // In a cluster that is older than encryption, servers that were not upgraded yet could not read encrypted
            // objects. They stay in plain text until all servers have the key.
            true if name == CLUSTER => Ok(None),
            true => Err(EncryptError::NoActiveKey {
                provider: name,
                reason: "not every server can use its key; see `trireme admin encryption status`".into(),
            }),
            false => Err(EncryptError::NoActiveKey { provider: name, reason: "it has made no key".into() }),
        }
    }
}

impl Vault {
    /// Reads the keys of this server.
    pub fn load(config: &VaultConfig<'_>) -> Result<Arc<Self>, VaultError> {
        let metrics = Metrics::new(config.registry)?;
        let path = config.configuration.map(Path::to_owned);
        let configuration = Mutex::new(Configuration { path, read: Vec::new() });
        let file = KeyFile::open(config.key_dir, &config.seed)?;
        let vault = Self {
            file,
            metrics,
            configuration,
            rules: ArcSwap::default(),
            keys: ArcSwap::default(),
            cache: Cache::default(),
            following: Semaphore::new(1),
            changes: watch::Sender::new(0),
            recoveries: watch::Sender::new(()),
        };
        vault.reload()?;
        Ok(Arc::new(vault))
    }

    /// Validates a configuration file.
    ///
    /// # Errors
    /// It cannot be read, or is invalid.
    pub fn check_configuration(path: &Path, registry: &prometheus::Registry) -> Result<(), VaultError> {
        config::parse(path, &config::read(path)?, &Rules::new(Vec::new()), &Metrics::new(registry)?)?;
        Ok(())
    }

    /// Reads the configuration file. Returns true if it has changed.
    fn reload(&self) -> Result<bool, ConfigError> {
        let mut configuration = self.configuration.lock();
        let Some(path) = &configuration.path else { return Ok(false) };
        let read = config::read(path)?;
        if configuration.read == read {
            return Ok(false);
        }
        let rules = config::parse(path, &read, &self.rules.load(), &self.metrics);
        configuration.read = read;
        self.rules.store(Arc::new(rules?));
        Ok(true)
    }

    /// Returns the error of a KMS plugin whose last status call failed.
    pub fn kms_health(&self) -> Result<(), String> {
        let rules = self.rules.load_full();
        let failed = rules.plugins().find_map(|plugin| plugin.last_status()?.err());
        failed.map_or(Ok(()), |why| Err(why.to_string()))
    }

    /// Returns whether there is a configuration file.
    pub(crate) fn is_configured(&self) -> bool {
        self.configuration.lock().path.is_some()
    }

    /// Applies changes of the configuration file. An invalid file changes nothing.
    pub(crate) fn reload_configuration(&self) {
        match self.reload() {
            Ok(false) => {}
            Ok(true) => {
                self.metrics.reloaded(true);
                tracing::info!("reloaded the encryption configuration");
            }
            Err(why) => {
                self.metrics.reloaded(false);
                tracing::error!("the new encryption configuration is not used: {why}");
            }
        }
    }

    pub(crate) fn keys(&self) -> Arc<Keys> {
        self.keys.load_full()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Completes when a data key becomes usable that was not at the time of this call. Caches must then read their objects again.
    pub(crate) fn key_recovered(&self) -> BoxFuture<'static, ()> {
        let mut recoveries = self.recoveries.subscribe();
        Box::pin(async move { recoveries.changed().await.unwrap_or_default() })
    }

    /// Returns whether the keyring was read at least once.
    pub fn is_loaded(&self) -> bool {
        self.keys.load().loaded
    }

    /// Returns whether this server can use the active data keys of its providers, and none that encrypts lacks one.
    pub fn is_ready(&self) -> bool {
        let keys = self.keys.load();
        keys.ring.as_ref().is_some_and(|ring| {
            let rules = self.rules.load();
            let mut needed = ring.active.iter().filter(|(provider, _)| rules.has_provider(provider));
            needed.all(|(_, id)| keys.dek(*id).is_ok()) && self.providers_without_key(ring).is_empty()
        })
    }

    /// Returns the configured providers whose writes are refused because they have no active data key.
    pub(crate) fn providers_without_key(&self, ring: &Keyring) -> Vec<Provider> {
        let mut writers = self.rules.load().writers();
        let lacks_key = |name: String| name != CLUSTER && !ring.active.contains_key(&name);
        writers.retain(|provider| provider.name().is_some_and(lacks_key));
        writers
    }

    /// Applies the keyring of a view if it is newer than the current one.
    pub async fn follow(&self, view: &View) {
        let found = view.get(KEYRING);
        let revision = found.as_ref().map(|o| o.revision);
        if self.keys.load().is_newer(revision) {
            return;
        }
        // Boxed: it is rarely needed, and would enlarge the futures of all requests.
        Box::pin(self.load_keyring(found, revision)).await;
    }

    async fn load_keyring(&self, found: Option<Arc<Object>>, revision: Option<Revision>) {
        // The semaphore is never closed.
        let Ok(_turn) = self.following.acquire().await else { return };
        if self.keys.load().is_newer(revision) {
            return;
        }
        let ring = found.map(|object| Keyring::parse(&object.value.bytes())).transpose();
        let ring = ring.unwrap_or_else(|reason| {
            tracing::error!(reason, "cannot read the cluster's keyring: encrypted objects are unavailable");
            None
        });
        self.set_keyring(revision, ring).await;
    }

    /// Retries the data keys that could not be unwrapped.
    pub(crate) async fn retry_unusable_keys(&self) {
        // The semaphore is never closed.
        let Ok(_turn) = self.following.acquire().await else { return };
        let keys = self.keys();
        if keys.unusable_deks().next().is_some() {
            self.set_keyring(keys.revision, keys.ring.clone()).await;
        }
    }

    pub(super) async fn set_keyring(&self, revision: Option<Revision>, ring: Option<Keyring>) {
        let before = self.keys();
        let rules = self.rules.load_full();
        let mut deks: HashMap<_, _> =
            before.deks.iter().filter(|(_, dek)| dek.is_ok()).map(|(id, dek)| (*id, dek.clone())).collect();
        for wrapped in ring.iter().flat_map(|ring| &ring.deks) {
            let Entry::Vacant(place) = deks.entry(wrapped.id) else { continue };
            let opened = self.unwrap(&rules, wrapped).await;
            if let Err(reason) = &opened
                && before.deks.get(&wrapped.id).is_none_or(Result::is_ok)
            {
                tracing::error!(dek = %wrapped.id, reason, "cannot use a data key");
            }
            place.insert(opened);
        }
        let keys = Keys { loaded: true, revision, ring, deks };
        let ring = keys.ring.iter().flat_map(|ring| &ring.deks);
        self.metrics.open_deks(ring.filter(|d| keys.dek(d.id).is_ok()).map(|d| d.provider.as_str()));
        // Unusable keys are retried after a pause. A notification without a change would cause an immediate retry, in
        // an endless loop.
        let same =
            before.loaded && before.revision == revision && before.usable_deks().eq(keys.usable_deks());
        // A pending key has no objects.
        let is_pending = |id: DekId| keys.ring.iter().any(|ring| ring.next.values().any(|next| *next == id));
        let has_recovered =
            before.unusable_deks().any(|(dek, _)| keys.dek(dek.id).is_ok() && !is_pending(dek.id));
        self.keys.store(Arc::new(keys));
        if has_recovered {
            self.recoveries.send_replace(());
        }
        if !same {
            self.changes.send_modify(|count| *count += 1);
        }
    }

    async fn unwrap(&self, rules: &Rules, wrapped: &WrappedDek) -> Result<Arc<Dek>, String> {
        if let Some(name) = wrapped.provider.strip_prefix("kms:") {
            let plugin = rules.plugins().find(|p| p.name == name);
            let plugin = plugin.ok_or_else(|| {
                format!("the KMS plugin {name} is not in this server's encryption configuration")
            })?;
            let encrypted = wrapped.encrypted().ok_or("it is not base64 in the keyring")?;
            let secret = plugin.decrypt(wrapped.id, &encrypted).await.map_err(|e| e.to_string())?;
            return Ok(Arc::new(Dek::new(wrapped.id, &secret)));
        }
        let kek = match wrapped.provider.as_str() {
            CLUSTER => self.file.get(&wrapped.kek).ok_or_else(|| {
                format!("the cluster's key-encryption key {} is not on this server", wrapped.kek)
            }),
            other => rules.kek(&wrapped.kek).ok_or_else(|| {
                format!("the key {} of {other} is not in this server's encryption configuration", wrapped.kek)
            }),
        }?;
        let bytes = wrapped.bytes().ok_or("it is not base64 in the keyring")?;
        let secret = kek.unwrap(wrapped.id, &bytes);
        let secret = secret.map_err(|_| format!("the key {} does not open it", wrapped.kek))?;
        Ok(Arc::new(Dek::new(wrapped.id, &secret)))
    }

    /// Encrypts the objects of a transaction, and makes it conditional on the keyring's revision. Returns `None` if no rule
    /// matches any of them.
    pub fn seal(&self, txn: &Txn) -> Result<Option<Txn>, EncryptError> {
        let rules = self.rules.load();
        if !txn.ops.iter().any(|op| matches!(op, Op::Put(put) if rules.of(&put.key).is_some())) {
            return Ok(None);
        }
        let keys = self.keys.load();
        let mut sealed = txn.clone();
        for op in &mut sealed.ops {
            if let Op::Put(put) = op
                && let Some(provider) = rules.of(&put.key)
                && let Some(dek) = keys.active_dek(provider)?
            {
                let outcome = seal_put(dek, put);
                self.metrics.transformed(resource_name(&put.key), "to_storage", outcome.is_ok());
                outcome.map_err(|_| EncryptError::KeyUnavailable {
                    dek: dek.id.to_string(),
                    reason: "sealing failed: the operating system gives no random bytes".into(),
                })?;
            }
        }
        sealed.preconditions.push(keyring_precondition(keys.revision));
        Ok(Some(sealed))
    }

    /// Returns whether an object that is encrypted with `dek` would be encrypted differently if it was written now.
    /// Events, which expire soon, and objects that cannot be encrypted now, are left unchanged.
    pub(crate) fn is_stale(&self, object: &Head, dek: Option<DekId>) -> bool {
        let rules = self.rules.load();
        let wanted = match rules.of(&object.key) {
            None => None,
            Some(provider) => match self.keys.load().active_dek(provider) {
                Ok(dek) => dek.map(|dek| dek.id),
                Err(_) => return false,
            },
        };
        dek != wanted && (object.expires_ms.is_none() || HistoryKey::parse(&object.key).is_some())
    }

    /// Returns an encrypted object's JSON at its own revision.
    pub fn open(&self, object: &Object) -> Result<Bytes, DecryptError> {
        if let Some(known) = self.cache.get(&object.key, object.revision) {
            return Ok(known);
        }
        let bytes = self.open_at(object, object.revision)?;
        self.cache.put(&object.key, object.revision, bytes.clone());
        Ok(bytes)
    }

    /// Returns an encrypted object's JSON at any revision.
    pub fn open_at(&self, object: &Object, revision: Revision) -> Result<Bytes, DecryptError> {
        Ok(self.opened(object)?.at(revision))
    }

    /// Returns the JSON without a revision, which can be encrypted again.
    pub fn opened(&self, object: &Object) -> Result<Opened, DecryptError> {
        self.with(object, |dek, value| dek.open(&object.key, value))
    }

    /// Checks that the data key of an encrypted object can be used.
    pub fn check_key(&self, object: &Object) -> Result<(), DecryptError> {
        self.dek_for(object, &object.value.bytes(), &self.keys.load()).map(|_| ())
    }

    pub fn open_pairs(&self, object: &Object) -> Result<SealedPairs, DecryptError> {
        self.with(object, |dek, value| dek.open_pairs(&object.key, value))
    }

    fn with<T>(
        &self,
        object: &Object,
        open: impl Fn(&Dek, &[u8]) -> Result<T, Unspecified>,
    ) -> Result<T, DecryptError> {
        let value = object.value.bytes();
        let keys = self.keys.load();
        let dek = self.dek_for(object, &value, &keys)?;
        let opened = open(dek, &value);
        self.metrics.transformed(resource_name(&object.key), "from_storage", opened.is_ok());
        opened.map_err(|_| DecryptError::Damaged { key: object.key.to_string(), dek: dek.id.to_string() })
    }

    fn dek_for<'k>(&self, object: &Head, value: &[u8], keys: &'k Keys) -> Result<&'k Arc<Dek>, DecryptError> {
        let key = || object.key.to_string();
        let id = dek_of(value).ok_or_else(|| DecryptError::UnknownFormat { key: key() })?;
        keys.dek(id).map_err(|reason| DecryptError::KeyUnavailable {
            key: key(),
            dek: id.to_string(),
            reason,
        })
    }
}

fn seal_put(dek: &Dek, put: &mut Put) -> Result<(), Unspecified> {
    let labels = std::mem::take(&mut put.labels);
    let (secret, open) =
        std::mem::take(&mut put.fields).into_iter().partition(|(name, _)| is_secret_field(&put.key, name));
    put.fields = open;
    let clear = Clear { json: &put.value, splice_at: put.splice_at, labels: &labels, fields: &secret };
    put.value = dek.seal(&put.key, &clear)?;
    put.splice_at = None;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pki::Pki;

    fn vault(dir: &Path) -> Arc<Vault> {
        let seed = Pki::create(dir).unwrap().encryption_seed();
        let registry = prometheus::Registry::new();
        Vault::load(&VaultConfig { key_dir: dir, seed, configuration: None, registry: &registry }).unwrap()
    }

    #[tokio::test]
    async fn retrying_an_unusable_key_sends_no_notification() {
        let a = tempfile::tempdir().unwrap();
        let b = tempfile::tempdir().unwrap();
        let ours = vault(a.path());
        let theirs = vault(b.path());
        let kek = theirs.file.first().unwrap();
        let ring = Keyring::new(WrappedDek::new(&kek, CLUSTER).unwrap(), true);
        ours.set_keyring(Some(1), Some(ring)).await;
        let changes = ours.changes();
        ours.retry_unusable_keys().await;
        assert_eq!(ours.keys().unusable_deks().count(), 1);
        assert!(!changes.has_changed().unwrap(), "who waits for a change would try again without pause");
        ours.file.add(&theirs.file.stored_key(&kek.id).unwrap()).unwrap();
        ours.retry_unusable_keys().await;
        assert!(changes.has_changed().unwrap() && ours.is_ready());
    }
}
