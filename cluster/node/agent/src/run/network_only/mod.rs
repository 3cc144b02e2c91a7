//! The agent beside a kubelet. The kubelet owns the Node and runs the pods; the agent connects them to the pod network as their CNI
//! plugin, and lets the API servers reach them.
//!
//! - `plugin`: the calls of the container runtime; `files`: the plugin and its configuration on the machine

mod files;
mod plugin;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::NETWORK_AGENT_PORT;
use client::{Api, Cache};
use futures::StreamExt;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use network::{CniConfig, PodNetwork};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::AgentError;
use crate::contact::caches::follow_pods;
use crate::contact::credentials::ServingIdentity;
use crate::server::{Auth, NetworkServer};
use crate::volumes::{KeptVolumes, Layout};
pub use files::{CNI_PLUGIN, remove_cni_files};
pub use plugin::CniRequest;
use plugin::Plugin;

/// Socket of the plugin, in the data directory.
const SOCKET: &str = "network/cni.sock";
const RETRY: Duration = Duration::from_secs(1);
/// Interval at which the files of the plugin are checked: `kubeadm reset` and other plugins remove them.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// An agent that provides only the network of its node.
pub struct NetworkOnly {
    pub node_name: String,
    pub data_dir: PathBuf,
    /// Time for which the data of deleted local volumes is kept.
    pub volume_retention: Duration,
    pub listen: SocketAddr,
    pub tunnels: crate::contact::tunnels::Tunnels,
    pub tls: watch::Receiver<Option<ServingIdentity>>,
    pub registry: prometheus::Registry,
    pub client: kube::Client,
    pub nodes: Cache<Node>,
    pub network: Arc<dyn PodNetwork>,
    /// Directories in which the container runtime looks for plugins; none if another plugin connects the pods.
    pub cni: Option<CniConfig>,
}

impl NetworkOnly {
    /// Runs until `shutdown` is cancelled. Pods stay connected.
    pub fn run(mut self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), AgentError>> {
        Box::pin(async move {
            let failed = |path: PathBuf| move |source| AgentError::File { path, source };
            self.data_dir = std::path::absolute(&self.data_dir).map_err(failed(self.data_dir.clone()))?;
            let layout = Layout::new(&self.data_dir);
            let pods = follow_pods(&self.client, &self.node_name, &self.data_dir);
            layout.prepare_local_volumes().map_err(failed(self.data_dir.clone()))?;
            let socket = self.data_dir.join(SOCKET);
            let listener = grpc::listen(&socket).map_err(failed(socket.clone()))?;
            let plugin =
                Plugin::new(self.network.clone(), pods.clone(), self.data_dir.join("network/sandboxes"));
            let auth = Auth::new(self.client.clone(), &self.node_name, &[]);
            let kept = KeptVolumes::new(&layout, self.volume_retention, &self.registry)?;
            let server = NetworkServer {
                node_ip: self.listen.ip(),
                auth,
                pods,
                kept_volumes: kept.clone(),
                registry: self.registry.clone(),
            };
            let space = kept.node_annotations().map_err(failed(layout.local_volumes()))?;
            let serving =
                server.start((self.listen, self.tunnels.clone()), self.tls.clone(), shutdown.clone()).await?;
            tokio::select! {
                () = serving => Ok(()),
                () = kept.run() => Err(AgentError::PartEnded("kept volumes")),
                () = plugin.serve(listener) => Err(AgentError::PartEnded("CNI plugin")),
                () = self.annotate_node(space) => Err(AgentError::PartEnded("node annotation")),
                error = self.keep_files(socket) => Err(error),
            }
        })
    }

    /// Keeps `annotations` and the port of this agent on the Node, as soon as the kubelet has registered it.
    async fn annotate_node(&self, mut annotations: BTreeMap<String, String>) {
        let name = &self.node_name;
        annotations.insert(NETWORK_AGENT_PORT.to_owned(), self.listen.port().to_string());
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let api = Api::<Node>::all(self.client.clone());
        let mut changes =
            self.nodes.changes().filter(|change| std::future::ready(*change.key.name == **name));
        self.nodes.synced().await;
        if self.nodes.get("", name).is_none() {
            tracing::info!(
                node = name,
                "waiting for the kubelet to register the node: --name must be the kubelet's"
            );
        }
        while changes.next().await.is_some() {
            while self.nodes.get("", name).is_some_and(|node| {
                annotations.iter().any(|(key, value)| node.annotations().get(key) != Some(value))
            }) {
                if self
                    .nodes
                    .get("", name)
                    .is_some_and(|node| !node.annotations().contains_key(NETWORK_AGENT_PORT))
                {
                    self.tunnels.is_new.store(true, Ordering::Relaxed);
                }
                let Err(error) = api.patch(name, &PatchParams::default(), &patch).await else { break };
                tracing::warn!(%error, "cannot annotate the Node, retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    /// Installs the plugin when the network is ready, which makes the node Ready.
    async fn keep_files(&self, socket: PathBuf) -> AgentError {
        let Some(cni) = &self.cni else { return std::future::pending().await };
        while let problem @ Err(_) = self.network.ready() {
            self.network.ready_changed(&problem).await;
        }
        loop {
            if let Err(error) = files::install(cni, &self.data_dir, &socket) {
                return error;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Returns an error unless the agent with this data directory responds to its CNI plugin.
pub async fn answers_cni(data_dir: &Path) -> io::Result<()> {
    let mut stream = UnixStream::connect(data_dir.join(SOCKET)).await?;
    // It refuses a call without a pod.
    stream.write_all(&serde_json::to_vec(&CniRequest::default())?).await?;
    stream.shutdown().await?;
    stream.read_u8().await.map(drop)
}
