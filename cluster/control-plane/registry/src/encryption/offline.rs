//! Encryption of the objects of a cluster that is created from files, before its first server starts.

use std::path::Path;

use bytes::Bytes;
use pki::Pki;
use store::{Op, Put, Txn};

use super::keyring::{CLUSTER, KEYRING, Keyring, WrappedDek};
use super::vault::{Vault, VaultConfig, VaultError};
use super::{EncryptError, KeyFileError};

/// Reason why the objects of a new cluster cannot be encrypted.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The cluster's encryption key cannot be created.
    #[error(transparent)]
    Vault(#[from] VaultError),
    /// An object cannot be encrypted.
    #[error(transparent)]
    Encrypt(#[from] EncryptError),
}

/// Encrypts Secrets with a new key of the cluster, as its servers do without `--encryption-provider-config`, and adds the
/// keyring. `key_dir` is the directory with the keys of `pki`.
///
/// # Errors
/// The key cannot be created or stored.
pub async fn encrypt_new_cluster(
    pki: &Pki,
    key_dir: &Path,
    puts: Vec<Put>,
) -> Result<Vec<Put>, OfflineError> {
    let registry = prometheus::Registry::new();
    let seed = pki.encryption_seed();
    let vault = Vault::load(&VaultConfig { key_dir, seed, configuration: None, registry: &registry })?;
    let no_key = || OfflineError::Vault(VaultError::KeyFile(KeyFileError::NoRandomness));
    let first = vault.file.first().and_then(|kek| WrappedDek::new(&kek, CLUSTER).ok()).ok_or_else(no_key)?;
    let ring = Keyring::new(first, true);
    let value = Bytes::from(serde_json::to_vec(&ring).unwrap_or_default());
    vault.set_keyring(Some(1), Some(ring)).await;
    let txn = Txn { preconditions: Vec::new(), ops: puts.into_iter().map(Op::Put).collect() };
    let sealed = vault.seal(&txn)?.unwrap_or(txn);
    let puts = sealed.ops.into_iter().filter_map(|op| match op {
        Op::Put(put) => Some(put),
        Op::Delete { .. } => None,
    });
    Ok(puts.chain([Put { key: KEYRING.to_owned(), value, ..Put::default() }]).collect())
}
