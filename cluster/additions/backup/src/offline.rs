//! Reads a backup in a command, without a server.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use host::private_files;
use registry::encryption::{KEY_FILE, Vault, VaultConfig};
use store::OpenError;

use crate::cluster_key::KEY_FILE_NAME;
use crate::{PrivateKey, Reader, Target};

/// Opens a backup or snapshot: a path, or an S3 URL. Without `key_file`, it uses that of the data directory in which the backup is.
pub async fn open(backup: &str, key_file: Option<&PathBuf>) -> Result<Reader> {
    let keys = key_file.map(|path| read_key_file(path)).transpose()?.unwrap_or_default();
    let (target, name) = Target::of_file(backup)?;
    let content = target.open()?.read(&name).await?;
    let mut reader = Reader::open(content, &keys).await.with_context(|| backup.to_owned())?;
    if let (Some(header), Target::Directory(dir)) = (&mut reader.header, &target) {
        // These files may be of other clusters. If none fits, the keys stay sealed, and a command that needs them fails.
        let dir = dir.canonicalize().with_context(|| backup.to_owned())?;
        let files = dir.ancestors().filter_map(|dir| read_key_file(&dir.join(KEY_FILE_NAME)).ok());
        drop(header.unseal(&Vec::from_iter(files.flatten())).await);
    }
    Ok(reader)
}

/// Returns all private keys in a file.
pub fn read_key_file(path: &Path) -> Result<Vec<PrivateKey>> {
    let text = std::fs::read(path)
        .map(base::config_file::to_text)
        .with_context(|| format!("read {}", path.display()))?;
    PrivateKey::from_file_text(&text).with_context(|| path.display().to_string())
}

/// Returns the encryption keys of a backup. A snapshot or a sealed backup has none, so its encrypted objects cannot be read.
pub fn vault_of(reader: &Reader) -> Result<Arc<Vault>> {
    match &reader.header {
        Some(header) => open_vault(&header.pki, header.encryption_provider_config.as_ref()),
        None => open_vault(&BTreeMap::new(), None),
    }
}

/// Loads encryption keys from the files of a directory `pki`, and the text of `--encryption-provider-config`.
pub fn open_vault(pki: &BTreeMap<String, String>, text: Option<&String>) -> Result<Arc<Vault>> {
    // The vault reads files. They are removed when this function returns.
    let dir = tempfile::tempdir().context("create a temporary directory")?;
    if let Some(keys) = pki.get(KEY_FILE) {
        private_files::write(&dir.path().join(KEY_FILE), keys.as_bytes())?;
    }
    let path = dir.path().join("encryption-provider-config.yaml");
    text.map(|text| private_files::write(&path, text.as_bytes())).transpose()?;
    let configuration = text.map(|_| path.as_path());
    let registry = prometheus::Registry::new();
    let config =
        VaultConfig { key_dir: dir.path(), seed: rand::random(), configuration, registry: &registry };
    Vault::load(&config).context("load the encryption keys of the backup")
}

/// Calls `read` with the path of a pipe from which it reads the snapshot: it needs no space on a disk.
pub async fn read_snapshot<T: Send + 'static>(
    mut reader: Reader,
    backup: &str,
    read: impl FnOnce(&Path) -> Result<T, OpenError> + Send + 'static,
) -> Result<T> {
    let (output, input) = std::io::pipe().context("create a pipe")?;
    let path = PathBuf::from(format!("/proc/self/fd/{}", output.as_raw_fd()));
    let task = tokio::task::spawn_blocking({
        let path = path.clone();
        move || {
            let result = read(&path);
            // Not earlier: the path is valid while it is open. Later, writing to the pipe would not end.
            drop(output);
            result
        }
    });
    let mut input = File::from(std::os::fd::OwnedFd::from(input));
    let mut copied = Ok(());
    while copied.is_ok() {
        match reader.next().await {
            Ok(Some(bytes)) if input.write_all(&bytes).is_ok() => {}
            // The end, or `read` has failed and returns the reason.
            Ok(_) => break,
            Err(error) => copied = Err(error),
        }
    }
    // Without its end the snapshot is incomplete: `read` refuses it.
    drop(input);
    let result = task.await.context("the snapshot reader panicked")?;
    copied.with_context(|| backup.to_owned())?;
    result.map_err(|error| match error {
        OpenError::Unusable { path: failed, problem } if failed == path => {
            anyhow!("cannot use {backup}: {problem}")
        }
        error => error.into(),
    })
}
