//! Access to a server on this machine with the keys in its data directory.

use std::path::Path;

use anyhow::{Context, Result};
use pki::Pki;

use crate::data_dir::KUBECONFIG_FILE;
use crate::process::record::ProcessRecord;

/// Returns the URLs of the server with this data directory, and administrator credentials issued with its keys.
pub fn admin_endpoints(data_dir: &Path) -> Result<client::Endpoints> {
    let pki = load_pki(data_dir)?;
    let admin = pki.issue_client("kubernetes-admin", &["system:masters"])?;
    // The kubeconfig adds the certificate of `--tls-cert-file`.
    let written = pki::Access::read(&data_dir.join(KUBECONFIG_FILE)).ok().and_then(|access| access.ca_pem);
    Ok(client::Endpoints {
        urls: recorded_urls(data_dir),
        ca_pem: written.filter(|pem| pem.starts_with(&pki.ca_pem())).unwrap_or_else(|| pki.ca_pem()),
        identity: Some((admin.cert_pem, admin.key_pem)),
        token: None,
        ..Default::default()
    })
}

/// Returns the URLs that the server has recorded, or the default one.
pub fn recorded_urls(data_dir: &Path) -> Vec<String> {
    ProcessRecord::read(data_dir)
        .map_or_else(|| vec!["https://127.0.0.1:6443".to_owned()], |server| server.urls)
}

/// Loads the cluster's keys from the data directory of a server.
pub fn load_pki(data_dir: &Path) -> Result<Pki> {
    Pki::load(&data_dir.join("pki")).with_context(|| {
        format!("{} is not the data directory of a server, or its keys cannot be read", data_dir.display())
    })
}
