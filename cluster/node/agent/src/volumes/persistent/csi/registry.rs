//! Registration of CSI drivers, which appear and disappear with their sockets in `plugins_registry`. Each driver is
//! queried for its identity and published in the CSINode object and the Node's annotation.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::accessors::Annotated;
use async_trait::async_trait;
use client::{Api, Cache};
use futures::StreamExt;
use grpc::RpcError;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSINodeDriver, CSINodeSpec, VolumeNodeResources};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{ObjectMeta, Patch, PatchParams, PostParams};
use parking_lot::{Mutex, RwLock};
use serde_json::{Value, json};

use super::node_service::{Driver, NodeInfo, capabilities, info};
use crate::common::plugin_registry::RegistrationError::{self, Refused, Temporary};
use crate::common::plugin_registry::{PluginHandler, PluginInfo};

const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";

/// Drivers registered on this node, by name.
#[derive(Clone, Debug, Default)]
pub struct Drivers(Arc<RwLock<HashMap<String, Driver>>>);

impl Drivers {
    pub fn get(&self, name: &str) -> Option<Driver> {
        self.0.read().get(name).cloned()
    }

    pub fn put(&self, name: &str, driver: Driver) {
        self.0.write().insert(name.to_owned(), driver);
    }
}

/// Registers CSI drivers.
pub struct Registration {
    publisher: Publisher,
    drivers: Drivers,
}

impl Registration {
    pub fn new(client: kube::Client, node: String, drivers: Drivers) -> Registration {
        Registration {
            publisher: Publisher { client, node, published: Arc::default(), writing: Arc::default() },
            drivers,
        }
    }
}

#[async_trait]
impl PluginHandler for Registration {
    fn plugin_type(&self) -> &'static str {
        "CSIPlugin"
    }

    async fn register(&self, socket: &Path, plugin: &PluginInfo) -> Result<(), RegistrationError> {
        let versions = &plugin.supported_versions;
        if !versions.iter().any(|version| version.trim_start_matches('v').starts_with("1.")) {
            return Err(Refused(format!(
                "plugin versions {versions:?} are not supported: version 1 is required"
            )));
        }
        let endpoint = PathBuf::from(&plugin.endpoint);
        let refused = |error: RpcError| Refused(error.to_string());
        let node = info(&endpoint).await.map_err(refused)?;
        if node.node_id.is_empty() {
            return Err(Refused("the driver returned no node id".to_owned()));
        }
        let can = capabilities(&endpoint).await.map_err(refused)?;
        self.publisher.published.lock().insert(socket.to_owned(), plugin.name.clone());
        self.publisher.publish(&plugin.name, &node).await.map_err(|error| Temporary(error.to_string()))?;
        self.drivers.put(&plugin.name, Driver { socket: endpoint, can });
        Ok(())
    }

    async fn follow(&self, plugin: &PluginInfo) {
        follow_volume_limit(&plugin.name, Path::new(&plugin.endpoint), &self.publisher).await;
    }

    /// Volumes of a driver that is gone may still be mounted: the agent keeps the driver until another replaces it.
    async fn retain(&self, sockets: &HashSet<PathBuf>) -> bool {
        self.publisher.remove_missing(sockets).await
    }
}

/// Queries the driver's volume limit for this node, as often as its CSIDriver object requests.
async fn follow_volume_limit(name: &str, endpoint: &Path, publisher: &Publisher) {
    let api: Api<CSIDriver> = Api::all(publisher.client.clone());
    let own = Cache::builder(api).named(name).start();
    let mut changes = own.changes();
    loop {
        let period_s = own.get("", name).and_then(|d| d.spec.node_allocatable_update_period_seconds);
        let due = async {
            match period_s.and_then(|s| u64::try_from(s).ok()) {
                Some(seconds) => tokio::time::sleep(Duration::from_secs(seconds)).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            Some(_) = changes.next() => continue,
            () = due => {}
        }
        let updated = match info(endpoint).await {
            Ok(info) => publisher.publish(name, &info).await.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = updated {
            tracing::warn!(driver = name, %error, "volume limit of the CSI driver not updated");
        }
    }
}

/// Publishes drivers in the API.
#[derive(Clone)]
struct Publisher {
    client: kube::Client,
    node: String,
    /// Drivers that may have been published, by the sockets of their registrations.
    published: Arc<Mutex<HashMap<PathBuf, String>>>,
    /// Held while the objects are read and written: all drivers share them, and register at the same time when the node
    /// starts.
    writing: Arc<tokio::sync::Mutex<()>>,
}

impl Publisher {
    async fn publish(&self, driver: &str, info: &NodeInfo) -> Result<(), kube::Error> {
        let _guard = self.writing.lock().await;
        let nodes: Api<Node> = Api::all(self.client.clone());
        let node = nodes.get(&self.node).await?;
        let ids = node.metadata.annotation(NODE_IDS);
        let own_ids = with_id(ids, driver, &info.node_id);
        let labels = node.metadata.labels.clone().unwrap_or_default();
        if ids != Some(own_ids.as_str())
            || info.topology.iter().any(|(key, value)| labels.get(key) != Some(value))
        {
            let metadata = json!({"annotations": {NODE_IDS: own_ids}, "labels": info.topology});
            let patch = Patch::Merge(json!({ "metadata": metadata }));
            nodes.patch(&self.node, &PatchParams::default(), &patch).await?;
        }
        let api: Api<CSINode> = Api::all(self.client.clone());
        let params = PostParams::default();
        match api.get_opt(&self.node).await? {
            Some(known) => {
                let changed = with_driver(&known, driver, info);
                if changed != known {
                    api.replace(&self.node, &params, &changed).await?;
                }
            }
            None => {
                api.create(&params, &with_driver(&empty(&node), driver, info)).await?;
            }
        }
        Ok(())
    }

    /// Removes drivers from the API whose sockets are not among those `found`. Returns `false` if something is left to
    /// do. No new volumes of these drivers come to this node; existing ones stay.
    async fn remove_missing(&self, found: &HashSet<PathBuf>) -> bool {
        let published = self.published.lock().clone();
        let mut is_done = true;
        for (socket, driver) in published.iter().filter(|(socket, _)| !found.contains(*socket)) {
            // The driver may have registered again with another socket.
            let is_here = published.iter().any(|(other, name)| name == driver && found.contains(other));
            let removed = if is_here { Ok(()) } else { self.remove(driver).await };
            if let Err(error) = removed {
                tracing::warn!(driver, %error, "removed CSI driver not removed from the API");
                is_done = false;
            } else {
                self.published.lock().remove(socket);
            }
        }
        is_done
    }

    async fn remove(&self, driver: &str) -> Result<(), kube::Error> {
        let _guard = self.writing.lock().await;
        let api: Api<CSINode> = Api::all(self.client.clone());
        if let Some(mut known) = api.get_opt(&self.node).await? {
            let before = known.spec.drivers.len();
            known.spec.drivers.retain(|known| known.name != driver);
            if known.spec.drivers.len() < before {
                api.replace(&self.node, &PostParams::default(), &known).await?;
            }
        }
        let nodes: Api<Node> = Api::all(self.client.clone());
        let Some(node) = nodes.get_opt(&self.node).await? else { return Ok(()) };
        let ids = node.metadata.annotation(NODE_IDS);
        if let Some(rest) = ids.and_then(|ids| without_id(ids, driver)) {
            let patch = Patch::Merge(json!({ "metadata": { "annotations": { NODE_IDS: rest } } }));
            nodes.patch(&self.node, &PatchParams::default(), &patch).await?;
        }
        Ok(())
    }
}

/// CSINode without drivers, owned by the Node.
fn empty(node: &Node) -> CSINode {
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Node".to_owned(),
        name: node.metadata.name.clone().unwrap_or_default(),
        uid: node.metadata.uid.clone().unwrap_or_default(),
        ..OwnerReference::default()
    };
    CSINode {
        metadata: ObjectMeta {
            name: node.metadata.name.clone(),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: CSINodeSpec::default(),
    }
}

/// Returns the CSINode with the driver's current information.
fn with_driver(node: &CSINode, driver: &str, info: &NodeInfo) -> CSINode {
    let count = i32::try_from(info.max_volumes).ok().filter(|count| *count > 0);
    let keys: Vec<String> = info.topology.keys().cloned().collect();
    let mut changed = node.clone();
    changed.spec.drivers.retain(|known| known.name != driver);
    changed.spec.drivers.push(CSINodeDriver {
        name: driver.to_owned(),
        node_id: info.node_id.clone(),
        topology_keys: (!keys.is_empty()).then_some(keys),
        allocatable: count.map(|count| VolumeNodeResources { count: Some(count) }),
    });
    changed.spec.drivers.sort_by(|a, b| a.name.cmp(&b.name));
    changed
}

/// The annotation with this node's id of the driver added.
fn with_id(old: Option<&str>, driver: &str, id: &str) -> String {
    let mut all: BTreeMap<String, String> =
        old.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    all.insert(driver.to_owned(), id.to_owned());
    json!(all).to_string()
}

/// The annotation without the driver's id, null if it becomes empty; `None` if nothing changes.
fn without_id(old: &str, driver: &str) -> Option<Value> {
    let mut all: BTreeMap<String, String> = serde_json::from_str(old).ok()?;
    all.remove(driver)?;
    Some(if all.is_empty() { Value::Null } else { json!(json!(all).to_string()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csi_node_lists_each_driver_once() {
        let info = |id: &str, max_volumes| NodeInfo {
            node_id: id.into(),
            max_volumes,
            topology: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
        };
        let one = with_driver(&empty(&Node::default()), "b", &info("1", 0));
        let two = with_driver(&one, "a", &info("2", 9));
        let again = with_driver(&two, "b", &info("3", 0));
        let shown: Vec<_> = again.spec.drivers.iter().map(|d| format!("{}={}", d.name, d.node_id)).collect();
        assert_eq!(shown, ["a=2", "b=3"]);
        assert_eq!(again.spec.drivers[0].allocatable.as_ref().unwrap().count, Some(9));
        assert_eq!(again.spec.drivers[1].topology_keys.as_deref(), Some(&["zone".to_owned()][..]));
        let both = with_id(Some("{\"a\":\"1\"}"), "b", "2");
        assert_eq!(both, "{\"a\":\"1\",\"b\":\"2\"}");
        assert_eq!(without_id(&both, "a"), Some(json!("{\"b\":\"2\"}")));
        assert_eq!((without_id("{\"b\":\"2\"}", "b"), without_id(&both, "c")), (Some(Value::Null), None));
    }
}
