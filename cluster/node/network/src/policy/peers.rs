//! Watches of the objects that policies select. They run only while the cluster has a policy.

use std::io::ErrorKind;
use std::path::Path;

use client::{Api, Cache, Change, Changes};
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::{Namespace, Node};

use super::directory::Directory;
use super::nodes::NodeIdentity;
use crate::caches::Caches;
use crate::pod_network::identity::{PodIdentity, revision};
use crate::pods::{Lease, Leases};

const PODS_FILE: &str = "podidentities.json";
const NAMESPACES_FILE: &str = "namespaces.json";

/// Change of an object that policies may select.
pub enum PeerChange {
    Pod(Change<PodIdentity>),
    Namespace(Change<Namespace>),
    Node(Change<Node>),
}

/// Caches of all pods and namespaces, with their changes and those of the nodes.
pub struct PeerWatches {
    pods: Cache<PodIdentity>,
    namespaces: Cache<Namespace>,
    nodes: Cache<Node>,
    pod_changes: Changes<PodIdentity>,
    namespace_changes: Changes<Namespace>,
    node_changes: Changes<Node>,
}

impl PeerWatches {
    pub fn start(caches: &Caches) -> Self {
        let pods = Cache::<PodIdentity>::builder(Api::all(caches.client.clone()));
        let pods = pods.consistent().keep_in(caches.dir.join(PODS_FILE)).start();
        let namespaces = Cache::<Namespace>::builder(Api::all(caches.client.clone())).trim(trim_namespace);
        let namespaces = namespaces.consistent().keep_in(caches.dir.join(NAMESPACES_FILE)).start();
        Self {
            pod_changes: pods.changes(),
            namespace_changes: namespaces.changes(),
            node_changes: caches.nodes.changes(),
            pods,
            namespaces,
            nodes: caches.nodes.clone(),
        }
    }

    /// Ends the watches and removes their copies in `dir`, which would be outdated when they are needed again.
    pub fn stop(self, dir: &Path) {
        drop(self);
        for path in [PODS_FILE, NAMESPACES_FILE].map(|name| dir.join(name)) {
            match std::fs::remove_file(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    tracing::warn!(path = %path.display(), %error, "cannot remove the copy of a cache");
                }
                _ => {}
            }
        }
    }

    /// Returns whether a server has sent complete lists. Their objects are among the pending changes by then.
    pub fn is_current(&self) -> bool {
        self.pods.is_current() && self.namespaces.is_current() && self.nodes.is_current()
    }

    /// Returns the next change; `None` if the lists become current instead and `was_current` is false.
    pub async fn next(&mut self, was_current: bool) -> Option<PeerChange> {
        let current =
            async { tokio::join!(self.pods.current(), self.namespaces.current(), self.nodes.current()) };
        tokio::select! {
            Some(change) = self.pod_changes.next() => Some(PeerChange::Pod(change)),
            Some(change) = self.namespace_changes.next() => Some(PeerChange::Namespace(change)),
            Some(change) = self.node_changes.next() => Some(PeerChange::Node(change)),
            _ = current, if !was_current => None,
        }
    }

    /// Returns a pending change without waiting.
    pub fn pending(&mut self) -> Option<PeerChange> {
        let namespace = self.namespace_changes.next().now_or_never().flatten().map(PeerChange::Namespace);
        namespace
            .or_else(|| self.node_changes.next().now_or_never().flatten().map(PeerChange::Node))
            .or_else(|| self.pod_changes.next().now_or_never().flatten().map(PeerChange::Pod))
    }

    /// Returns the pod of a lease if a server has sent a state that is not older than the lease's. The mirror pod of a
    /// static pod has another uid, but the same address.
    pub fn newer_identity(&self, lease: &Lease) -> Option<std::sync::Arc<PodIdentity>> {
        let pod = self.pods.get(&lease.namespace, &lease.name).filter(|_| self.pods.is_current())?;
        let is_same = pod.metadata.uid.as_ref() == Some(&lease.uid) || pod.address == Some(lease.address);
        // After a restore the pod's own revision may be lower than it was.
        let known_up_to = revision(&pod.metadata).max(self.pods.revision());
        (is_same && known_up_to >= lease.attributes.revision).then_some(pod)
    }
}

impl PeerChange {
    /// Records the change. Returns whether it may affect the plan of the node `node_name`.
    pub fn record(self, directory: &mut Directory, node_name: &str, leases: &Leases) -> bool {
        match self {
            PeerChange::Pod(change) => {
                // A lease keeps the labels of a deleted pod, and has those of a new one from the start.
                let is_local = change.new.as_ref().is_some_and(|pod| {
                    let is_relabelled = change.old.as_ref().is_some_and(|old| old.labels() != pod.labels());
                    let lease = pod.metadata.uid.as_ref().and_then(|uid| leases.get(uid));
                    let is_planned = lease.is_some_and(|lease| pod.has(&lease.attributes));
                    pod.node_name == node_name && (is_relabelled || (pod.address.is_some() && !is_planned))
                });
                let remote = change.new.filter(|pod| pod.node_name != node_name && pod.address.is_some());
                directory.set_pod(&change.key, remote) || is_local
            }
            PeerChange::Namespace(change) => {
                let labels =
                    change.new.map(|namespace| namespace.metadata.labels.clone().unwrap_or_default());
                directory.set_namespace(&change.key.name, labels)
            }
            PeerChange::Node(change) => {
                change.old.as_deref().map(NodeIdentity::from_node)
                    != change.new.as_deref().map(NodeIdentity::from_node)
            }
        }
    }
}

fn trim_namespace(namespace: &mut Namespace) {
    namespace.metadata.annotations = None;
    namespace.spec = None;
    namespace.status = None;
}
