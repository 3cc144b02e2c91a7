//! The connection of a node to its cluster: its client, which follows the servers and the node's certificates.

use std::path::PathBuf;
use std::sync::Arc;

use agent::contact::credentials::{self, CertificateManager};
use anyhow::Result;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::join;
use super::options::Settings;
use super::request_metrics::measured;
use host::process::record::ProcessRecord;

/// A node that has joined.
pub struct Member {
    pub client: kube::Client,
    pub servers: client::Servers,
    pub neighbours: Arc<agent::Neighbours>,
    /// Not running yet.
    pub tunnels: agent::Tunnels,
    pub caches: network::Caches,
    pub tls: watch::Receiver<Option<agent::ServingIdentity>>,
    pub registry: prometheus::Registry,
    /// Not running yet.
    pub renewer: CertificateManager,
}

impl Member {
    /// Joins the cluster if the node has no credentials. Otherwise it waits for no server, except briefly after an upgrade.
    pub async fn connect(
        settings: &Settings,
        has_running_pods: bool,
        stop: &CancellationToken,
    ) -> Result<Member> {
        let credentials = join::load_or_join(settings, has_running_pods).await?;
        join::check_release_of_servers(settings).await?;
        let (endpoints, follow) = watch::channel(client::Endpoints {
            urls: settings.join.clone(),
            ca_pem: credentials.ca_pem.clone(),
            trust: client::Trust::CaAtAnyTime,
            identity: Some((credentials.client.cert_pem.clone(), credentials.client.key_pem.clone())),
            ..Default::default()
        });
        tokio::spawn(keep_record(settings.data_dir.clone(), settings.name.clone(), endpoints.subscribe()));
        let neighbours = Arc::new(agent::Neighbours::new(endpoints.subscribe()));
        let route = client::Route { server_name: Some(agent::SERVER_NAME), detour: Some(neighbours.clone()) };
        let (client, servers) = client::connect_live(follow, route)?;
        let registry = prometheus::Registry::new();
        let requests = apiserver::ClientMetrics::new(&registry)?;
        let [client, of_proxy] =
            ["kubelet", "kube-proxy"].map(|name| measured(&client, &servers, &requests, name));
        let caches = network::Caches::start(&of_proxy, &settings.data_dir.join("cluster"));
        let others = neighbours.clone().follow(settings.name.clone(), caches.nodes.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(others));
        let slices = caches.slices.clone();
        let join = settings.join.clone();
        let published = agent::follow_servers(settings.name.clone(), slices, join, endpoints.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(published));
        let size = agent::follow_cluster_size(settings.name.clone(), caches.nodes.clone(), endpoints.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(size));
        let tunnels = agent::Tunnels {
            node_name: settings.name.clone(),
            client: client.clone(),
            endpoints: endpoints.subscribe(),
            nodes: caches.nodes.clone(),
            is_new: Default::default(),
        };
        let (serving, tls) = watch::channel(credentials::serving_identity(&credentials));
        let renewer = CertificateManager {
            node_name: settings.name.clone(),
            addresses: vec![settings.stacks[0].node_ip],
            dir: agent::contact::credentials::credentials_dir(&settings.data_dir),
            client: client.clone(),
            endpoints,
            serving,
            credentials,
            metrics: credentials::CertificateMetrics::register(&registry)?,
        };
        Ok(Member { client, servers, neighbours, tunnels, caches, tls, registry, renewer })
    }
}

/// Keeps the current servers in the process record, for commands on this machine.
async fn keep_record(data_dir: PathBuf, name: String, mut endpoints: watch::Receiver<client::Endpoints>) {
    loop {
        let urls = endpoints.borrow_and_update().urls.clone();
        tokio::task::block_in_place(|| {
            ProcessRecord::write(&data_dir, &name, urls, crate::support::release::RELEASE)
        });
        if endpoints.changed().await.is_err() {
            return;
        }
    }
}
