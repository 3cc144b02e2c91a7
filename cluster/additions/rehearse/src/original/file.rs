//! Reads the original from a backup of Trireme, a snapshot of etcd, or the database of k3s.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use api::json::json;
use backup::offline;
use import::OldKeys;
use registry::storage::View;

use super::{Original, secrets};
use crate::objects::Name;

const ENCRYPTED_SECRETS: &str = "These Secrets cannot be decrypted, so the copy has only their names. Helm cannot upgrade a release without its records";
const UNREADABLE: &str = "These objects cannot be decrypted or decoded, and the copy lacks them";

/// Files with the keys of the original.
pub struct Keys<'a> {
    pub backup: Option<&'a PathBuf>,
    pub database: Option<&'a Path>,
}

/// `path` may also be the S3 URL of a backup.
pub async fn read(path: &str, keys: &Keys<'_>, wants_secret_values: bool) -> Result<Original> {
    let mut original = Original::default();
    let unreadable = match import::is_database(Path::new(path)) {
        true => read_database(Path::new(path), keys.database, &mut original)
            .with_context(|| format!("read {path}"))?,
        false => read_backup(path, keys.backup, &mut original).await?,
    };
    for secret in original.objects.iter_mut().filter(|object| object["kind"] == "Secret") {
        if !wants_secret_values {
            secrets::remove_values(secret, &mut original.unread);
        }
    }
    for key in unreadable {
        let ["", _, "secrets", namespace, name] = *key.split('/').collect::<Vec<_>>() else {
            original.unread.notes.add(UNREADABLE, key);
            continue;
        };
        // Pods that use it can start.
        let metadata = json!({"namespace": namespace, "name": name, "uid": key});
        original.objects.push(json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata}));
        let name = Name::new("Secret", namespace, name);
        original.unread.notes.add(ENCRYPTED_SECRETS, &name);
        original.unread.keys.insert(name);
    }
    Ok(original)
}

/// Returns the keys of the objects that cannot be read.
fn read_database(path: &Path, keys: Option<&Path>, original: &mut Original) -> Result<Vec<String>> {
    let keys = keys.map(OldKeys::read).transpose()?.unwrap_or_default();
    let (objects, unreadable) = import::decode_readable(import::read(path)?, &keys);
    original.objects = objects;
    Ok(unreadable)
}

async fn read_backup(path: &str, key_file: Option<&PathBuf>, original: &mut Original) -> Result<Vec<String>> {
    let reader = offline::open(path, key_file).await?;
    let vault = offline::vault_of(&reader)?;
    let view =
        View::from_snapshot(offline::read_snapshot(reader, path, store::files::offline::read).await?, vault)
            .await;
    original.is_trireme = true;
    let mut unreadable = Vec::new();
    for object in view.range("/", None).filter(|object| import::is_object_key(&object.key)) {
        match object.parse_value() {
            Ok(value) => original.objects.push(value),
            Err(_) => unreadable.push(object.key.to_string()),
        }
    }
    Ok(unreadable)
}
