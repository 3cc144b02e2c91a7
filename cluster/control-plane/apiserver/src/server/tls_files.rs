//! `--tls-cert-file` and `--client-ca-file`: loaded at start, and again when they change.

use std::sync::Arc;

use futures::future::select_all;
use registry::reload::FileWatcher;

use super::start_error::StartError;
use crate::bootstrap::host_of;
use crate::config::Config;

/// Reads the files. An invalid one does not affect the other.
pub(super) fn load(cfg: &Config) -> Result<(), StartError> {
    let serving = cfg
        .serving_certificate
        .iter()
        .try_for_each(|(chain, key)| cfg.pki.use_serving_certificate(chain, key));
    let clients = cfg.client_ca_file.iter().try_for_each(|file| cfg.pki.use_client_authorities(file));
    serving.map_err(|error| StartError::TlsFile("--tls-cert-file", error))?;
    clients.map_err(|error| StartError::TlsFile("--client-ca-file", error))
}

/// Reloads the files when they change.
pub(super) async fn reload(cfg: &Config) {
    let serving = cfg.serving_certificate.iter().flat_map(|(chain, key)| [chain, key]);
    let mut files: Vec<_> = serving.chain(&cfg.client_ca_file).collect();
    // A watcher covers a directory, and each user has few of them.
    files.dedup_by_key(|file| file.parent());
    let mut watchers: Vec<_> = files.into_iter().map(|file| FileWatcher::new(file)).collect();
    while !watchers.is_empty() {
        // Also before the first event: a file may have changed since the start.
        if let Err(error) = load(cfg) {
            tracing::error!(%error, "cannot reload certificates; the previous ones stay in use");
        }
        select_all(watchers.iter_mut().map(|watcher| Box::pin(watcher.next()))).await;
    }
}

/// Returns the names and addresses that keep the cluster's certificate, because pods and nodes use them and trust only the
/// cluster's CA. A standalone server has no such clients.
pub(super) fn reserved_names(cfg: &Config) -> Option<Arc<[String]>> {
    if cfg.is_standalone {
        return None;
    }
    let in_domain = format!("kubernetes.default.svc.{}", cfg.cluster_domain);
    let names = ["kubernetes", "kubernetes.default", "kubernetes.default.svc", &in_domain].map(str::to_owned);
    let addresses =
        host_of(&cfg.advertise).parse().into_iter().chain(cfg.virtual_address.map(|address| address.ip()));
    let addresses = addresses.filter(|address| !address.is_loopback()).map(|address| address.to_string());
    let reserved: Arc<[String]> = names.into_iter().chain(addresses).collect();
    for name in reserved.iter().filter(|name| cfg.pki.external_certificate_covers(name)) {
        tracing::warn!(
            name,
            "--tls-cert-file is not used for this name, at which pods and nodes expect the cluster's CA: connect by another name"
        );
    }
    Some(reserved)
}
