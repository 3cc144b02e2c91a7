//! The files of one repository in the target, in the layout of restic.

use rules::volume_backups::RelayFile;

use super::error::VolumeError;
use crate::encryption::{Encryptor, PublicKey};
use crate::storage::{Storage, StorageError};

pub(super) const CONFIG: &str = "config";
/// Kinds of files. Each refers only to later ones, so they can be deleted in this order.
pub(super) const KINDS: [&str; 5] = ["snapshots", "index", "data", CONFIG, "keys"];
const ID_LENGTH: usize = 64;
const PLAIN_PASSWORD: &str = "password";

pub(super) fn is_id(text: &str) -> bool {
    text.len() == ID_LENGTH && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Returns the path of a file in its repository.
pub(super) fn file_path(kind: &str, id: &str) -> String {
    match (kind, id.get(..2)) {
        (CONFIG, _) => CONFIG.to_owned(),
        ("data", Some(start)) => format!("data/{start}/{id}"),
        _ => format!("{kind}/{id}"),
    }
}

pub(super) async fn list(repository: &Storage, kind: &str) -> Result<Vec<RelayFile>, StorageError> {
    if kind == CONFIG {
        let bytes = repository.size(CONFIG).await?;
        return Ok(Vec::from_iter(bytes.map(|bytes| RelayFile { id: "0".repeat(ID_LENGTH), bytes })));
    }
    let files = repository.below(kind).walk().await?.into_iter().filter_map(|file| {
        let id = file.name.rsplit('/').next().filter(|id| is_id(id))?;
        Some(RelayFile { id: id.to_owned(), bytes: file.bytes })
    });
    Ok(files.collect())
}

/// Stores the password for other tools. Each backup repeats that, because the public key can change.
pub(super) async fn write_password(
    repository: &Storage,
    password: &str,
    key: Option<&PublicKey>,
    state_bytes: u64,
) -> Result<(), VolumeError> {
    let Some(key) = key else {
        return Ok(repository.put(PLAIN_PASSWORD, password.as_bytes(), state_bytes).await?);
    };
    let mut encryptor = Encryptor::new(key)?;
    let encrypted = [encryptor.push(password.as_bytes()), encryptor.finish()].concat();
    repository.put("password.age", &encrypted, state_bytes).await?;
    if repository.size(PLAIN_PASSWORD).await?.is_some() {
        repository.delete(PLAIN_PASSWORD).await?;
    }
    Ok(())
}
