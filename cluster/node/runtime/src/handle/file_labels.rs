//! Gives the layers and volumes of a new container their SELinux labels.

use std::io;
use std::path::{Path, PathBuf};

use crate::container::Launch;
use crate::error::RuntimeError;
use crate::selinux::{ContainerLabels, label_layer, label_volume};
use crate::spec::Relabel;

/// Labels the files that a confined container uses. Unconfined ones take no volume away from another pod.
pub async fn apply(root: &Path, launch: &Launch) -> Result<(), RuntimeError> {
    let Some(labels) = launch.selinux.clone().filter(|labels| labels.is_confined) else { return Ok(()) };
    let (dir, launch) = (root.to_owned(), launch.clone());
    let labelled = tokio::task::spawn_blocking(move || label_all(&dir, &launch, &labels)).await;
    labelled.map_err(io::Error::other).map_err(RuntimeError::io(root))?
}

fn label_all(root: &Path, launch: &Launch, labels: &ContainerLabels) -> Result<(), RuntimeError> {
    for layer in launch.layers.iter().chain(launch.image_mounts.iter().flat_map(|mount| &mount.layers)) {
        let path = root.join("images/layers").join(layer);
        // Empty layers are created later.
        if path.exists() {
            label_layer(&path, &labels.layer).map_err(|error| failed(path, &error))?;
        }
    }
    let volumes = launch.mounts.iter().filter_map(|mount| {
        let label = if mount.relabel? == Relabel::Shared { &labels.shared_file } else { &labels.file };
        Some((mount.host_path.clone(), label))
    });
    let volumes: std::collections::BTreeMap<_, _> = volumes.collect();
    volumes
        .into_iter()
        .try_for_each(|(path, label)| label_volume(&path, label, root).map_err(|error| failed(path, &error)))
}

fn failed(path: PathBuf, error: &io::Error) -> RuntimeError {
    RuntimeError::Io {
        path,
        source: io::Error::new(error.kind(), format!("cannot set the SELinux label: {error}")),
    }
}
