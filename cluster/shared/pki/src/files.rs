//! Files with the cluster's keys.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::authority::Authority;
use super::error::PkiError;
use super::private_file::write_private;

/// Keys that all servers of a cluster share, as sent to a joining server. All PEM.
#[derive(Clone, Serialize, Deserialize)]
pub struct KeyFiles {
    pub ca_cert: String,
    pub ca_key: String,
    pub peer_ca_cert: String,
    pub peer_ca_key: String,
    pub service_account_key: String,
    /// Empty if the sender's release has no front-proxy CA.
    #[serde(default)]
    pub front_proxy_ca_cert: String,
    #[serde(default)]
    pub front_proxy_ca_key: String,
}

/// File names, in the order of [`KeyFiles`]. Those of the front-proxy CA are below.
pub(super) const FILES: [&str; 5] = ["ca.crt", "ca.key", "peer-ca.crt", "peer-ca.key", "sa.key"];

pub(super) const FRONT_PROXY_CERTIFICATE: &str = "front-proxy-ca.crt";
pub(super) const FRONT_PROXY_KEY: &str = "front-proxy-ca.key";

/// Adds the CA to the keys of a cluster that does not have one yet.
pub(super) fn add_front_proxy_ca(files: &mut KeyFiles) -> Result<(), PkiError> {
    if files.front_proxy_ca_cert.is_empty() || files.front_proxy_ca_key.is_empty() {
        let made = Authority::create("front-proxy-ca")?;
        files.front_proxy_ca_cert = made.pem().to_owned();
        files.front_proxy_ca_key = made.key_pem().to_owned();
    }
    Ok(())
}

/// Reads the CA from `dir`, or creates it if the cluster is older than this feature.
pub(super) fn load_front_proxy_ca(files: &mut KeyFiles, dir: &Path) -> Result<(), PkiError> {
    if dir.join(FRONT_PROXY_CERTIFICATE).exists() && dir.join(FRONT_PROXY_KEY).exists() {
        let read = |name: &str| {
            let path = dir.join(name);
            std::fs::read_to_string(&path).map_err(|source| PkiError::File { path, source })
        };
        (files.front_proxy_ca_cert, files.front_proxy_ca_key) =
            (read(FRONT_PROXY_CERTIFICATE)?, read(FRONT_PROXY_KEY)?);
        return Ok(());
    }
    add_front_proxy_ca(files)?;
    write_front_proxy_ca(files, dir)
}

/// Writes the key first: if the certificate exists, so does the key.
pub(super) fn write_front_proxy_ca(files: &KeyFiles, dir: &Path) -> Result<(), PkiError> {
    write_private(&dir.join(FRONT_PROXY_KEY), &files.front_proxy_ca_key)?;
    write_private(&dir.join(FRONT_PROXY_CERTIFICATE), &files.front_proxy_ca_cert)
}

/// Writes keys before certificates, so that no certificate exists without its key.
pub(super) fn write_files(files: &KeyFiles, dir: &Path) -> Result<(), PkiError> {
    write_front_proxy_ca(files, dir)?;
    let [ca_cert, ca_key, peer_cert, peer_key, sa_key] = FILES;
    for (name, text) in [
        (ca_key, &files.ca_key),
        (peer_key, &files.peer_ca_key),
        (sa_key, &files.service_account_key),
        (ca_cert, &files.ca_cert),
        (peer_cert, &files.peer_ca_cert),
    ] {
        write_private(&dir.join(name), text)?;
    }
    Ok(())
}
