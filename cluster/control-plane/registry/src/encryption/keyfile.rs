//! File of this server with the cluster's own key-encryption keys.
//!
//! The first key is derived from the keys that all servers share since the cluster was created. So replicas have the
//! same key without communication, also in clusters that are older than encryption. It is written to the file at its
//! first use and therefore survives a rotation of those keys. Keys created by a rotation are random; servers fetch
//! them from each other.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::wrap::{Kek, random};
use pki::{PkiError, write_private};

/// File name, in the directory of the cluster's other keys.
pub const KEY_FILE: &str = "encryption-keys.json";

/// Reason why the cluster's own keys cannot be used or stored.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Cause.
        source: std::io::Error,
    },
    /// The file is damaged.
    #[error("{path} is damaged ({reason}): restore it from the backup of the keys, or from another server")]
    Damaged {
        /// Path of the file.
        path: PathBuf,
        /// Description of the damage.
        reason: String,
    },
    /// The file cannot be written.
    #[error(transparent)]
    Write(#[from] PkiError),
    /// The operating system does not provide random bytes.
    #[error("cannot create a key: the operating system returned no random bytes")]
    NoRandomness,
}

/// A key as stored in the file and sent to other servers.
#[derive(Clone, Serialize, Deserialize)]
pub struct StoredKey {
    pub id: String,
    /// Base64.
    pub key: String,
}

#[derive(Default, Serialize, Deserialize)]
struct Document {
    keys: Vec<StoredKey>,
}

/// Key-encryption keys in memory and in their file.
pub(crate) struct KeyFile {
    path: PathBuf,
    contents: Mutex<Contents>,
}

#[derive(Default)]
struct Contents {
    document: Document,
    keks: Vec<Arc<Kek>>,
}

impl KeyFile {
    /// Reads the file. If there is none, starts with the key derived from `seed`.
    pub(crate) fn open(folder: &Path, seed: &[u8; 32]) -> Result<Self, KeyFileError> {
        let path = folder.join(KEY_FILE);
        let damaged = |reason: String| KeyFileError::Damaged { path: path.clone(), reason };
        let document = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| damaged(e.to_string()))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Document::default(),
            Err(source) => return Err(KeyFileError::Read { path, source }),
        };
        let mut contents = Contents::default();
        for stored_key in document.keys {
            let kek = kek_of(&stored_key).map_err(&damaged)?;
            contents.keks.push(Arc::new(kek));
            contents.document.keys.push(stored_key);
        }
        let file = Self { path, contents: Mutex::new(contents) };
        if file.contents.lock().keks.is_empty() {
            file.add(&stored_key(seed))?;
        }
        Ok(file)
    }

    pub(crate) fn get(&self, id: &str) -> Option<Arc<Kek>> {
        self.contents.lock().keks.iter().find(|k| k.id == id).cloned()
    }

    /// Returns the first key, with which a new keyring starts.
    pub(crate) fn first(&self) -> Option<Arc<Kek>> {
        self.contents.lock().keks.first().cloned()
    }

    /// Returns the key with this ID, for another server.
    pub(crate) fn stored_key(&self, id: &str) -> Option<StoredKey> {
        self.contents.lock().document.keys.iter().find(|k| k.id == id).cloned()
    }

    /// Creates and stores a key.
    pub(crate) fn create_key(&self) -> Result<Arc<Kek>, KeyFileError> {
        let secret: [u8; 32] = random().map_err(|_| KeyFileError::NoRandomness)?;
        self.add(&stored_key(&secret))
    }

    /// Adds a key. It is in the file when this returns.
    pub(crate) fn add(&self, stored_key: &StoredKey) -> Result<Arc<Kek>, KeyFileError> {
        let kek =
            kek_of(stored_key).map_err(|reason| KeyFileError::Damaged { path: self.path.clone(), reason })?;
        let mut contents = self.contents.lock();
        if let Some(known) = contents.keks.iter().find(|k| k.id == kek.id) {
            return Ok(known.clone());
        }
        contents.document.keys.push(stored_key.clone());
        let written = self.write(&contents.document);
        if let Err(error) = written {
            contents.document.keys.pop();
            return Err(error);
        }
        let kek = Arc::new(kek);
        contents.keks.push(kek.clone());
        Ok(kek)
    }

    /// Deletes the keys for which `keep` returns false.
    pub(crate) fn retain(&self, keep: impl Fn(&str) -> bool) -> Result<(), KeyFileError> {
        let mut contents = self.contents.lock();
        if contents.keks.iter().all(|k| keep(&k.id)) {
            return Ok(());
        }
        let stored_key = contents.document.keys.iter().filter(|k| keep(&k.id)).cloned().collect();
        let document = Document { keys: stored_key };
        self.write(&document)?;
        contents.document = document;
        contents.keks.retain(|k| keep(&k.id));
        Ok(())
    }

    fn write(&self, document: &Document) -> Result<(), KeyFileError> {
        let damaged =
            |e: serde_json::Error| KeyFileError::Damaged { path: self.path.clone(), reason: e.to_string() };
        let text = serde_json::to_string_pretty(document).map_err(damaged)?;
        Ok(write_private(&self.path, &text)?)
    }
}

fn stored_key(secret: &[u8; 32]) -> StoredKey {
    StoredKey { id: super::wrap::id_of(secret), key: STANDARD.encode(secret) }
}

/// Decodes a key and verifies that it matches its ID.
fn kek_of(stored_key: &StoredKey) -> Result<Kek, String> {
    let secret = STANDARD.decode(&stored_key.key).map_err(|e| format!("the key {}: {e}", stored_key.id))?;
    let kek = Kek::new(&secret).map_err(|_| format!("the key {} cannot be used", stored_key.id))?;
    if kek.id != stored_key.id || secret.len() != 32 {
        return Err(format!("the key {} is another one than its name says", stored_key.id));
    }
    Ok(kek)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_key_is_derived_from_the_seed_and_persisted() {
        use std::os::unix::fs::PermissionsExt;
        let one = tempfile::tempdir().unwrap();
        let two = tempfile::tempdir().unwrap();
        let first = KeyFile::open(one.path(), &[1; 32]).unwrap().first().unwrap();
        assert_eq!(KeyFile::open(two.path(), &[1; 32]).unwrap().first().unwrap().id, first.id);
        let mode = std::fs::metadata(one.path().join(KEY_FILE)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let again = KeyFile::open(one.path(), &[2; 32]).unwrap();
        assert_eq!(again.first().unwrap().id, first.id, "kept when the seed is another one");
        let made = again.create_key().unwrap();
        let again = KeyFile::open(one.path(), &[2; 32]).unwrap();
        assert!(again.get(&made.id).is_some());
        again.retain(|id| id == made.id).unwrap();
        let again = KeyFile::open(one.path(), &[2; 32]).unwrap();
        assert!(again.get(&first.id).is_none());
        assert_eq!(again.first().unwrap().id, made.id);
    }

    #[test]
    fn damaged_key_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let file = KeyFile::open(dir.path(), &[1; 32]).unwrap();
        let mut stored_key = file.stored_key(&file.first().unwrap().id).unwrap();
        stored_key.key = STANDARD.encode([9; 32]);
        assert!(matches!(file.add(&stored_key), Err(KeyFileError::Damaged { .. })));
        let path = dir.path().join(KEY_FILE);
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, &text[..text.len() / 2]).unwrap();
        assert!(matches!(KeyFile::open(dir.path(), &[1; 32]), Err(KeyFileError::Damaged { .. })));
    }
}
