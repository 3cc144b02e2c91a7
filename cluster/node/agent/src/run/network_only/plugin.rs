//! Answers the calls of the CNI plugin, which passes them on from the container runtime over a Unix socket.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::Cache;
use futures::StreamExt;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Pod;
use network::{PodNetwork, PodRef};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

use crate::common::keyed_lock::KeyedLock;
use crate::pod::spec;
use crate::pod_worker::{host_ports, pod_ref};
use crate::static_pods::mirrored_hash;

const INTERFACE: &str = "eth0";
/// Time for the cache to receive a pod that the kubelet has already.
const POD_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// One call, with the variables of the CNI specification.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct CniRequest {
    pub command: String,
    pub container_id: String,
    pub netns: PathBuf,
    pub interface: String,
    /// `KEY=VALUE;...`, with the pod's namespace, name and uid.
    pub arguments: String,
}

impl CniRequest {
    /// Sends the call to the agent. Returns the plugin's result, or null if the command has none. Blocking.
    pub fn send(&self, socket: &Path) -> Result<Value, String> {
        let exchange = || -> io::Result<Result<Value, String>> {
            let mut stream = std::os::unix::net::UnixStream::connect(socket)?;
            stream.set_read_timeout(Some(2 * CALL_TIMEOUT))?;
            stream.write_all(&serde_json::to_vec(self)?)?;
            stream.shutdown(std::net::Shutdown::Write)?;
            Ok(serde_json::from_reader(stream)?)
        };
        exchange().map_err(|error| {
            format!("`trireme agent --network-only` does not answer at {}: {error}", socket.display())
        })?
    }

    fn argument(&self, name: &str) -> Result<&str, String> {
        let mut pairs = self.arguments.split(';').filter_map(|pair| pair.split_once('='));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| value).ok_or(format!("CNI_ARGS has no {name}"))
    }
}

pub struct Plugin {
    network: Arc<dyn PodNetwork>,
    pods: Cache<Pod>,
    /// Has a file for each pod uid, with the ID of its sandbox. Runtimes repeat the DEL of an old sandbox when its pod has a new one.
    records: PathBuf,
    locks: KeyedLock,
}

impl Plugin {
    pub fn new(network: Arc<dyn PodNetwork>, pods: Cache<Pod>, records: PathBuf) -> Arc<Plugin> {
        Arc::new(Plugin { network, pods, records, locks: KeyedLock::default() })
    }

    /// Never returns.
    pub async fn serve(self: Arc<Self>, listener: UnixListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(self.clone().answer(stream))),
                Err(_) => tokio::time::sleep(ACCEPT_RETRY).await,
            }
        }
    }

    async fn answer(self: Arc<Self>, mut stream: UnixStream) {
        let exchange = async {
            let mut request = Vec::new();
            stream.read_to_end(&mut request).await?;
            let result =
                tokio::time::timeout(CALL_TIMEOUT, self.execute(&serde_json::from_slice(&request)?)).await;
            let result =
                result.unwrap_or_else(|_| Err(self.network.ready().err().unwrap_or("timed out".to_owned())));
            stream.write_all(&serde_json::to_vec(&result)?).await
        };
        if let Err(error) = exchange.await {
            tracing::warn!(%error, "call of the CNI plugin not answered");
        }
    }

    async fn execute(&self, request: &CniRequest) -> Result<Value, String> {
        let uid = request.argument("K8S_POD_UID")?;
        if uid.is_empty() || !uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return Err(format!("invalid pod uid {uid:?}"));
        }
        let record = self.records.join(uid);
        let _guard = self.locks.lock(uid.to_owned()).await;
        let failed = |error: io::Error| format!("{}: {error}", record.display());
        let recorded = match tokio::fs::read_to_string(&record).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            other => other.map_err(failed)?,
        };
        let is_current = recorded == request.container_id;
        match request.command.as_str() {
            "ADD" => {
                tokio::fs::create_dir_all(&self.records).await.map_err(failed)?;
                tokio::fs::write(&record, &request.container_id).await.map_err(failed)?;
                return self.add(request, uid).await;
            }
            // A power cut may have emptied the record.
            "DEL" if is_current || recorded.is_empty() => {
                self.network.detach(uid).await.map_err(|error| error.to_string())?;
                if let Err(error) = tokio::fs::remove_file(&record).await
                    && error.kind() != io::ErrorKind::NotFound
                {
                    return Err(failed(error));
                }
            }
            "DEL" => {}
            "CHECK" if is_current => {}
            other => {
                return Err(format!("{other}: unknown command, or unknown sandbox {}", request.container_id));
            }
        }
        Ok(Value::Null)
    }

    async fn add(&self, request: &CniRequest, uid: &str) -> Result<Value, String> {
        if request.interface != INTERFACE {
            return Err(format!(
                "the interface of the pod network is {INTERFACE}, not {}",
                request.interface
            ));
        }
        let namespace = request.argument("K8S_POD_NAMESPACE")?;
        let name = request.argument("K8S_POD_NAME")?;
        let pod = tokio::time::timeout(POD_TIMEOUT, self.find_pod(namespace, name, uid)).await.ok().flatten();
        let pod =
            pod.ok_or_else(|| format!("no API server has sent the pod {namespace}/{name} for this node"))?;
        let own = PodRef { uid: uid.to_owned(), ..pod_ref(&pod) };
        let address = self
            .network
            .attach(&own, &request.netns, &host_ports(&pod))
            .await
            .map_err(|error| error.to_string())?;
        let ips: Vec<Value> =
            address.ips.iter().map(|ip| json!({"address": IpNet::from(*ip), "interface": 0})).collect();
        Ok(
            json!({"cniVersion": "1.0.0", "interfaces": [{"name": INTERFACE, "sandbox": request.netns}], "ips": ips}),
        )
    }

    /// Waits for a pod, whose labels decide about its NetworkPolicies. A static pod has another uid than its mirror.
    async fn find_pod(&self, namespace: &str, name: &str, uid: &str) -> Option<Arc<Pod>> {
        let is_same = |pod: &Arc<Pod>| spec::uid(pod) == uid || mirrored_hash(pod) == Some(uid);
        let mut changes = self.pods.changes();
        loop {
            if let Some(pod) = self.pods.get(namespace, name).filter(is_same) {
                return Some(pod);
            }
            changes.next().await?;
        }
    }
}
