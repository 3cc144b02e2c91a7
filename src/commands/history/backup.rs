//! Reads the objects of one namespace from a backup.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use api::value::text;
use registry::encryption::{KEY_FILE, Vault, VaultConfig};
use registry::storage::View;
use undo::{Deleted, ObjectName};

use crate::commands::admin::backup;
use crate::support::private_files;

/// Returns the namespace with its objects.
pub(super) async fn read_namespace(
    path: &str,
    key_file: Option<&PathBuf>,
    namespace: &str,
) -> Result<Deleted> {
    let reader = backup::open(path, key_file).await?;
    let vault = open_vault(reader.header.as_ref())?;
    let saved_at = reader.header.as_ref().map(|header| header.created_at);
    let view =
        View::from_snapshot(backup::read_snapshot(reader, path, store::offline::read).await?, vault).await;
    let root = view.get(&format!("/core/namespaces/{namespace}"));
    let root = root.with_context(|| format!("{path} has no namespace {namespace}"))?;
    let mut deleted = Deleted::from_namespace(root.parse_value().context("read the namespace")?);
    deleted.saved_at = saved_at;
    for object in view.range("/", None) {
        let Some(name) = name_in(&object.key, namespace) else { continue };
        match object.parse_value() {
            Ok(volume) if name.is_volume() => {
                deleted
                    .volumes
                    .extend(Some(volume).filter(|v| text(v, "spec.claimRef.namespace") == namespace));
            }
            Ok(value) if registry::history::has_history(&name.group, &name.resource, &value) => {
                if !api::meta::is_deleting(&value) {
                    deleted.add(name, value);
                }
            }
            Ok(_) => {}
            Err(error) => deleted.add_unreadable(&name, &error.to_string()),
        }
    }
    Ok(deleted)
}

/// Returns the name of the object at a key, if it is in the namespace or is a volume.
fn name_in(key: &str, wanted: &str) -> Option<ObjectName> {
    let (group, resource, namespace, name) = match *key.split('/').collect::<Vec<_>>() {
        ["", "trireme", ..] => return None,
        ["", "core", "persistentvolumes", name] => ("", "persistentvolumes", "", name),
        ["", group, resource, namespace, name] if namespace == wanted => {
            (if group == "core" { "" } else { group }, resource, namespace, name)
        }
        _ => return None,
    };
    let [group, resource, namespace, name] = [group, resource, namespace, name].map(str::to_owned);
    Some(ObjectName { group, resource, namespace, name })
}

/// Returns the encryption keys of a backup. A snapshot has none: its encrypted objects cannot be read.
fn open_vault(header: Option<&::backup::Header>) -> Result<Arc<Vault>> {
    // The vault reads files. They are removed when this function returns.
    let dir = tempfile::tempdir().context("create a temporary directory")?;
    if let Some(keys) = header.and_then(|header| header.pki.get(KEY_FILE)) {
        private_files::write(&dir.path().join(KEY_FILE), keys.as_bytes())?;
    }
    let text = header.and_then(|header| header.encryption_provider_config.as_ref());
    let path = dir.path().join("encryption-provider-config.yaml");
    text.map(|text| private_files::write(&path, text.as_bytes())).transpose()?;
    let configuration = text.map(|_| path.as_path());
    let registry = prometheus::Registry::new();
    let config =
        VaultConfig { key_dir: dir.path(), seed: rand::random(), configuration, registry: &registry };
    Vault::load(&config).context("load the encryption keys of the backup")
}
