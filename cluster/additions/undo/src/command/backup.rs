//! Reads the objects of one namespace from a backup.

use std::path::PathBuf;

use crate::{Deleted, ObjectName};
use anyhow::{Context, Result};
use api::json::text;
use registry::storage::View;

/// Returns the namespace with its objects.
pub(super) async fn read_namespace(
    path: &str,
    key_file: Option<&PathBuf>,
    namespace: &str,
) -> Result<Deleted> {
    let reader = backup::offline::open(path, key_file).await?;
    reader.require_unsealed().with_context(|| path.to_owned())?;
    let vault = backup::offline::vault_of(&reader)?;
    let saved_at = reader.header.as_ref().map(|header| header.created_at);
    let view = View::from_snapshot(
        backup::offline::read_snapshot(reader, path, store::files::offline::read).await?,
        vault,
    )
    .await;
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
            Ok(value) if crate::history::has_history(&name.group, &name.resource, &value) => {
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
