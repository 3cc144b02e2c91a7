//! Starts the backups of the cluster and of its volumes.

use anyhow::Result;
use backup::volumes::{Caches, Relay, VolumeOptions, WORKER_COMMAND};
use controllers::SharedCaches;
use futures::future::BoxFuture;
use pki::Pki;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::backup_options::BackupSettings;
use super::settings::Settings;

/// The parts that exist before the API starts: it needs the relay, and it can change the keys.
pub(super) struct Backups {
    pub relay: Relay,
    options: backup::Options,
    rotations: watch::Receiver<u64>,
    seed: [u8; 32],
    server_tls: rustls::ClientConfig,
}

impl Backups {
    pub(super) fn new(settings: &Settings, pki: &Pki, registry: &prometheus::Registry) -> Result<Backups> {
        let BackupSettings { schedule, retention, target, public_key } = settings.backup.clone();
        let options = backup::Options {
            server: settings.name.clone(),
            schedule,
            retention,
            target,
            public_key,
            pki: settings.data_dir.join("pki"),
            encryption_provider_config: settings.encryption_provider_config.clone(),
            registry: registry.clone(),
        };
        Ok(Backups {
            relay: Relay::default(),
            options,
            rotations: pki.changes(),
            seed: pki.encryption_seed(),
            server_tls: pki.server_client_tls()?,
        })
    }

    pub(super) fn tasks(
        &self,
        api: &apiserver::Apiserver,
        store: &store::Store,
        shared: &SharedCaches,
        stop: &CancellationToken,
    ) -> [BoxFuture<'static, ()>; 2] {
        let volumes = VolumeOptions {
            caches: Caches {
                volumes: shared.volumes.clone(),
                claims: shared.claims.clone(),
                namespaces: shared.namespaces.clone(),
                classes: shared.classes.clone(),
            },
            seed: self.seed,
            rotations: self.rotations.clone(),
            server_tls: self.server_tls.clone(),
            worker: ["/proc/self/exe", WORKER_COMMAND].map(str::to_owned),
        };
        // The identity that Kubernetes' API servers have for themselves.
        let client = client::in_process(api.in_process("system:apiserver", &["system:masters"]));
        let Backups { options, relay, .. } = self;
        [
            backup::run(client.clone(), store.clone(), options.clone(), stop.clone()),
            backup::volumes::run(
                client,
                store.clone(),
                options.clone(),
                volumes,
                relay.clone(),
                stop.clone(),
            ),
        ]
    }
}
