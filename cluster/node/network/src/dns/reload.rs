//! Follows the Corefile in the ConfigMaps `coredns` and `coredns-custom`. The last valid one is kept on disk, and stays in force
//! while they are invalid or no server answers.

use std::io;
use std::path::{Path, PathBuf};

use api::well_known::SYSTEM_NAMESPACE;
use base::atomic_file::{self, Durability, FileMode};
use client::{Api, Cache};
use corefile::{CONFIG_MAPS, Corefile};
use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use prometheus::IntCounter;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::protocol::CorefileData as Data;

/// File in the state directory with the data of the ConfigMap.
pub const COREFILE_COPY: &str = "corefile.json";

/// Returns the current valid data, beginning with that of the copy in `state_dir`.
pub fn follow_corefile(
    client: &kube::Client,
    state_dir: &Path,
    failures: IntCounter,
    shutdown: &CancellationToken,
) -> watch::Receiver<Data> {
    let path = state_dir.join(COREFILE_COPY);
    let seen = read(&path).unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(path = %path.display(), %error, "cluster DNS: cannot read the copy of the Corefile");
        }
        Default::default()
    });
    let (valid, receiver) = watch::channel(seen.clone());
    let caches = CONFIG_MAPS.map(|(name, _)| {
        let builder = Cache::builder(Api::namespaced(client.clone(), SYSTEM_NAMESPACE));
        builder.named(name).consistent().start()
    });
    let reloader = Reloader { caches, path, failures, seen, valid };
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(reloader.run()));
    receiver
}

struct Reloader {
    caches: [Cache<ConfigMap>; 2],
    path: PathBuf,
    failures: IntCounter,
    /// Data that was last applied or rejected.
    seen: Data,
    valid: watch::Sender<Data>,
}

impl Reloader {
    async fn run(mut self) {
        let mut changes = futures::stream::select_all(self.caches.iter().map(Cache::changes));
        for cache in &self.caches {
            cache.current().await;
        }
        loop {
            let maps = self.caches.iter().zip(CONFIG_MAPS);
            let data: Data = maps
                .filter_map(|(cache, (name, dir))| Some(files(dir, &*cache.get(SYSTEM_NAMESPACE, name)?)))
                .flatten()
                .collect();
            if data != self.seen {
                self.seen = data;
                self.apply().await;
            }
            if changes.next().await.is_none() {
                return;
            }
        }
    }

    async fn apply(&self) {
        let corefile = match Corefile::parse(&self.seen) {
            Ok(corefile) => corefile,
            Err(problem) => {
                self.failures.inc();
                return tracing::error!("cluster DNS: keeping the last valid configuration. {problem}");
            }
        };
        corefile.warnings.iter().for_each(|warning| tracing::warn!("cluster DNS: {warning}"));
        let path = self.path.clone();
        let data = self.seen.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || write(&path, &data)).await {
            tracing::warn!(path = %self.path.display(), %error, "cluster DNS: cannot write the copy of the Corefile");
        }
        tracing::info!(server_blocks = corefile.servers.len(), "cluster DNS: configuration applied");
        self.valid.send_replace(self.seen.clone());
    }
}

fn files(directory: &str, map: &ConfigMap) -> Data {
    let texts = map.data.iter().flatten().map(|(key, text)| (key, text.clone().into_bytes()));
    corefile::files_of(
        directory,
        texts.chain(map.binary_data.iter().flatten().map(|(key, bytes)| (key, bytes.0.clone()))),
    )
}

fn read(path: &Path) -> io::Result<Data> {
    let data = serde_json::from_slice(&std::fs::read(path)?)?;
    Corefile::parse(&data).map_err(io::Error::other)?;
    Ok(data)
}

fn write(path: &Path, data: &Data) -> io::Result<()> {
    atomic_file::write(path, serde_json::to_vec(data)?, FileMode::Ordinary, Durability::Durable)
}
