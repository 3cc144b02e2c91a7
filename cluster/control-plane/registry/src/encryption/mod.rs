//! Encryption at rest: encrypts objects before they enter the Raft log.
//!
//! There are three layers of keys:
//! - a **key-encryption key** (KEK): in a file of each server (`keyfile`), in the file of
//!   `--encryption-provider-config`, or inside a KMS plugin;
//! - **data-encryption keys** (DEKs), wrapped by a KEK, in the keyring (`keyring`). It is one object of the store and
//!   therefore the same on all replicas;
//! - a key per **write**, derived from the DEK and a random salt (`envelope`).
//!
//! Invariants:
//! - An encrypted write is conditional on the revision of the keyring: a dropped DEK encrypts nothing, and a write that
//!   was prepared in plain text is not committed once the cluster encrypts.
//! - A DEK becomes active only when every server can use it ([`crate::keys`]). The exception is the first DEK of a new
//!   cluster, which has no objects to read yet.
//! - An object that cannot be decrypted is an error for its readers: never another value, and never "not found".
//!
//! Map: `rules`: encrypted resources; `config`: Kubernetes' configuration file; `envelope`: encrypted form;
//! `keyring`, `keyfile`, `wrap`: keys; `vault`: encryption and decryption; `cache`: decrypted objects; `kms`:
//! plugins; `metrics`; `offline`: clusters that are created from files.

mod cache;
mod config;
pub(crate) mod envelope;
pub mod history_key;
pub(crate) mod keyfile;
pub(crate) mod keyring;
pub(crate) mod kms;
mod metrics;
mod offline;
pub(crate) mod rules;
pub(crate) mod vault;
pub(crate) mod wrap;

pub use config::ConfigError;
pub use envelope::{DekId, SealedPairs, dek_of, is_sealed};
pub use keyfile::{KEY_FILE, KeyFileError, StoredKey};
pub use keyring::KEYRING;
pub use offline::{OfflineError, encrypt_new_cluster};
pub use rules::is_secret_field;
pub use vault::{Vault, VaultConfig, VaultError};

/// Reason why a stored object cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    /// Its data key is not available.
    #[error("the stored object {key} is encrypted with the data key {dek}, which cannot be used: {reason}")]
    KeyUnavailable { key: String, dek: String, reason: String },
    /// It was modified, or moved from another key.
    #[error(
        "the stored object {key} cannot be decrypted with the data key {dek} it names: its bytes were changed, or were written for another name"
    )]
    Damaged { key: String, dek: String },
    /// Its format is unknown.
    #[error("the stored object {key} has an unknown encryption format")]
    UnknownFormat { key: String },
    /// Its content is not the expected JSON.
    #[error("the stored object {key} does not parse: {reason}")]
    NotJson { key: String, reason: String },
}

impl From<DecryptError> for api::Status {
    fn from(why: DecryptError) -> Self {
        api::Status::internal(why.to_string())
    }
}

/// Reason why a write cannot be encrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncryptError {
    /// The keyring was not created yet, or has not been replicated to this server.
    #[error("the cluster's encryption keys do not exist yet")]
    NoKeyring,
    /// The keyring changed during every attempt.
    #[error("the cluster's encryption keys are changing")]
    KeyringChanging,
    /// The provider has no active DEK yet.
    #[error("the encryption provider {provider} cannot be used yet: {reason}")]
    NoActiveKey { provider: String, reason: String },
    /// This server cannot use the DEK.
    #[error("the data key {dek} cannot be used on this server: {reason}")]
    KeyUnavailable { dek: String, reason: String },
}
