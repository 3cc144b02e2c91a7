//! Objects that the decision about an eviction reads.

use api::accessors::Conditions;
use api::json::{Value, text};
use api::meta;
use k8s_openapi::jiff::Timestamp;

pub const NAMESPACE: Kind = Kind { name: "Namespace", resource: "core/namespaces" };
pub const CLAIM: Kind = Kind { name: "PersistentVolumeClaim", resource: "core/persistentvolumeclaims" };
pub const NODE: Kind = Kind { name: "Node", resource: "core/nodes" };
pub const VOLUME: Kind = Kind { name: "PersistentVolume", resource: "core/persistentvolumes" };
pub const CLASS: Kind = Kind { name: "StorageClass", resource: "storage.k8s.io/storageclasses" };
pub const DEPLOYMENT: Kind = Kind { name: "Deployment", resource: "apps/deployments" };
pub const REPLICA_SET: Kind = Kind { name: "ReplicaSet", resource: "apps/replicasets" };

/// A kind of objects that are read by name.
#[derive(Clone, Copy)]
pub struct Kind {
    pub name: &'static str,
    /// `GROUP/PLURAL`.
    pub resource: &'static str,
}

impl Kind {
    /// The kinds that [`Objects::object`] is called with.
    pub const ALL: [Self; 7] = [NAMESPACE, CLAIM, NODE, VOLUME, CLASS, DEPLOYMENT, REPLICA_SET];
}

/// One state of a cluster: a view of the store, or a simulation.
pub trait Objects {
    type Error;

    /// Returns an object. The namespace of a cluster-scoped one is empty.
    fn object(&self, kind: Kind, namespace: &str, name: &str) -> Result<Option<Value>, Self::Error>;

    /// Returns the pods of a namespace. It may leave out those without this key and value of a label.
    fn pods(&self, namespace: &str, label: Option<(&str, &str)>) -> Result<Vec<Value>, Self::Error>;

    /// Returns the PersistentVolumes. It may leave out those whose JSON does not contain this text.
    fn volumes(&self, text: &str) -> Result<Vec<Value>, Self::Error>;

    /// Returns the PodDisruptionBudgets of a namespace.
    fn budgets(&self, namespace: &str) -> Result<Vec<Value>, Self::Error>;
}

/// Returns since when the pod has been ready; `None` if it is not.
pub fn ready_since(pod: &Value) -> Option<Timestamp> {
    let ready = pod.condition_with("Ready", "True")?;
    Some(meta::parse_time(text(ready, "lastTransitionTime")).unwrap_or(Timestamp::UNIX_EPOCH))
}
