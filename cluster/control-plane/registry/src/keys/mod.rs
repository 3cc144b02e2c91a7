//! Keys of the cluster for encryption at rest: who has which, when they are used, and the reencryption of objects.
//!
//! Each server creates the keyring if there is none, fetches missing cluster keys from servers that have them, and
//! reports the data keys that it can use (`follow`). It also creates the first data key of each of its providers. A key
//! becomes active when every member of the store can use it (`providers`). The storage migration controller asks one
//! server to do the rest (`migrate`): it replaces data keys whose key-encryption key has changed, and rewrites all
//! objects that are not stored as they should be. `report` answers administrators.

mod follow;
mod migrate;
mod providers;
mod report;

use std::sync::Arc;

use api::Status;
use bytes::Bytes;
use parking_lot::Mutex;
use pki::Pki;
use ring::error::Unspecified;
use store::{Op, Precondition, Put, Txn};

use crate::encryption::KEYRING;
use crate::encryption::keyring::{KEY_REPORTS, KeyReport, Keyring};
use crate::failure::write_error_status;
use crate::served::ServedCell;
use crate::storage::{Store, View};
use migrate::Migrated;

/// Key prefix of the keyring and of the servers' reports.
const ENCRYPTION_PREFIX: &str = "/trireme/encryption/";
/// Path under which servers request keys from each other.
const KEYS_PATH: &str = "/trireme/v1/encryption/keys";

/// Manages the keys on this server.
pub struct KeyManager {
    store: Arc<Store>,
    served: Arc<ServedCell>,
    pki: Pki,
    /// Name of this server.
    name: String,
    /// `HOST:PORT` of this server.
    address: String,
    /// State for which all objects were found to be stored as they should be.
    migrated: Mutex<Option<Migrated>>,
}

impl KeyManager {
    pub fn new(store: Arc<Store>, served: Arc<ServedCell>, pki: Pki, name: &str, address: &str) -> Self {
        let name = name.to_owned();
        let address = address.to_owned();
        Self { store, served, pki, name, address, migrated: Mutex::default() }
    }

    /// Writes the keyring, conditional on the revision that it is based on.
    async fn write_ring(&self, ring: &Keyring, preconditions: Vec<Precondition>) -> Result<(), Status> {
        self.put(KEYRING, ring, preconditions).await
    }

    async fn put(
        &self,
        key: &str,
        value: &impl serde::Serialize,
        preconditions: Vec<Precondition>,
    ) -> Result<(), Status> {
        let value = serde_json::to_vec(value).map_err(|e| Status::internal(e.to_string()))?;
        let put = Put { key: key.to_owned(), value: Bytes::from(value), ..Put::default() };
        self.store
            .propose(Txn { preconditions, ops: vec![Op::Put(put)] })
            .await
            .map(|_| ())
            .map_err(write_error_status)
    }
}

fn no_random(_: Unspecified) -> Status {
    Status::internal("cannot create a key: the operating system returns no random bytes")
}

/// Returns the servers' reports of usable data keys.
fn key_reports(view: &View) -> Vec<KeyReport> {
    view.range(KEY_REPORTS, None).filter_map(|object| object.parse().ok()).collect()
}
