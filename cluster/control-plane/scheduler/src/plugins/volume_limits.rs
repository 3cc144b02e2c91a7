//! Limit of attached volumes per node and CSI driver (`allocatable.count` of the CSINode), and drivers that must be on the node
//! before a pod is (`preventPodSchedulingIfMissing`).

use crate::{
    reason::Reason,
    state::{
        ClusterState, VolumeUsage,
        columns::{Column, NodeId},
        pod_info::PodInfo,
        storage::VolumeId,
    },
};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// CSI volumes of a pod, by driver.
#[derive(Default)]
pub struct VolumeLimits(Vec<DriverVolumes>);

struct DriverVolumes {
    driver: String,
    handles: Vec<String>,
    usage: Arc<Column<Option<VolumeUsage>>>,
    /// By node. It is empty if pods need not wait for the driver.
    is_missing: Vec<bool>,
}

/// Additional users of each volume.
pub type Change = BTreeMap<VolumeId, i64>;

impl VolumeLimits {
    pub fn new(pod: &PodInfo, cluster: &ClusterState) -> Self {
        let mut by_driver: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (driver, handle) in cluster.storage.csi_volumes(pod) {
            by_driver.entry(driver).or_default().push(handle);
        }
        let with_usage = |(driver, handles): (String, Vec<String>)| {
            let changes = &cluster.nodes.volume_changes;
            let usage =
                cluster.cached.volume_usage.get(&driver, changes, |(), node| usage(&driver, node, cluster));
            let is_missing = missing_on_nodes(&driver, cluster);
            DriverVolumes { driver, handles, usage, is_missing }
        };
        Self(by_driver.into_iter().map(with_usage).collect())
    }

    #[inline]
    pub fn check(&self, node: NodeId, change: &Change) -> Option<Reason> {
        if self.missing_driver(node).is_some() {
            return Some(Reason::DriverMissing);
        }
        self.0.iter().any(|volumes| volumes.exceed_limit(node, change)).then_some(Reason::VolumeLimit)
    }

    /// Returns a driver for which the pod must wait on this node.
    pub fn missing_driver(&self, node: NodeId) -> Option<&str> {
        let missing = self.0.iter().find(|volumes| volumes.is_missing.get(node) == Some(&true));
        missing.map(|volumes| volumes.driver.as_str())
    }

    pub fn count(&self, other: &PodInfo, cluster: &ClusterState, sign: i64, change: &mut Change) {
        if !self.0.is_empty() {
            cluster
                .storage
                .csi_volumes(other)
                .into_iter()
                .for_each(|id| *change.entry(id).or_default() += sign);
        }
    }
}

impl DriverVolumes {
    fn exceed_limit(&self, node: NodeId, change: &Change) -> bool {
        let Some(usage) = &self.usage.values[node] else { return false };
        if change.is_empty() && usage.free >= self.handles.len() as i64 {
            return false;
        }
        let users = |handle: &String| usage.handles.get(handle).copied().unwrap_or(0);
        let changes =
            || change.iter().filter(|((driver, _), _)| *driver == self.driver).map(|((_, own), n)| (own, *n));
        let freed =
            changes().map(|(handle, n)| i64::from(users(handle) > 0) - i64::from(users(handle) + n > 0));
        let is_new = |handle: &&String| {
            users(handle) + changes().filter(|(own, _)| own == handle).map(|(_, n)| n).sum::<i64>() == 0
        };
        let added = self.handles.iter().filter(is_new).count() as i64;
        added > 0 && added > usage.free + freed.sum::<i64>()
    }
}

fn missing_on_nodes(driver: &str, cluster: &ClusterState) -> Vec<bool> {
    let storage = &cluster.storage;
    match storage.drivers.get(driver).and_then(|driver| driver.spec.prevent_pod_scheduling_if_missing) {
        Some(true) => cluster
            .nodes
            .infos
            .iter()
            .map(|info| storage.registration(&info.name, driver).is_none())
            .collect(),
        _ => Vec::new(),
    }
}

fn usage(driver: &str, node: NodeId, cluster: &ClusterState) -> Option<VolumeUsage> {
    let info = &cluster.nodes.infos[node];
    let storage = &cluster.storage;
    let limit = storage.volume_limit(&info.name, driver)?;
    let of_pods = info.pods.iter().flat_map(|pod| storage.csi_volumes(pod));
    let mut handles: HashMap<String, i64> = HashMap::new();
    // Attached volumes count, even if their pod was deleted or is not bound yet.
    for (_, handle) in of_pods.chain(storage.attached_volumes(&info.name)).filter(|(own, _)| own == driver) {
        *handles.entry(handle).or_default() += 1;
    }
    Some(VolumeUsage { free: limit - handles.len() as i64, handles })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decision::Decision;
    use crate::testing::{node, object, plan, pod, put_storage};
    use serde_json::json;

    fn pod_with_claims(name: &str, claims: &[&str]) -> Arc<PodInfo> {
        let volume = |claim: &&str| json!({ "name": claim, "persistentVolumeClaim": { "claimName": claim } });
        pod(name, json!({ "spec": { "volumes": claims.iter().map(volume).collect::<Vec<_>>() } }))
    }

    #[test]
    fn a_driver_can_keep_pods_from_nodes_that_lack_it() {
        let mut cluster = ClusterState::default();
        cluster.put_node(node("with", json!({})));
        cluster.put_node(node("without", json!({})));
        let class = json!({ "metadata": { "name": "dynamic" }, "provisioner": "d", "volumeBindingMode": "WaitForFirstConsumer" });
        put_storage(&mut cluster, "class", class);
        let claim = json!({ "metadata": { "name": "c" }, "spec": { "storageClassName": "dynamic" } });
        put_storage(&mut cluster, "claim", claim);
        let csi_node = object(json!({ "spec": { "drivers": [{ "name": "d", "nodeID": "n" }] } }));
        cluster.storage.set_csi_node("with", Some(csi_node), &mut cluster.nodes);
        for (prevents, expected) in [(false, None), (true, Some(Reason::DriverMissing))] {
            let driver = object(json!({ "spec": { "preventPodSchedulingIfMissing": prevents } }));
            cluster.storage.drivers.insert("d".into(), driver);
            let limits = VolumeLimits::new(&pod_with_claims("p", &["c"]), &cluster);
            assert_eq!([0, 1].map(|node| limits.check(node, &Change::new())), [None, expected]);
        }
        cluster.storage.set_csi_node("with", None, &mut cluster.nodes);
        let Decision::Unschedulable(failure) = plan(&cluster, &pod_with_claims("p", &["c"])) else {
            panic!("no node fits")
        };
        assert!(
            failure.message.contains("2 d CSI driver is not installed on the node"),
            "{}",
            failure.message
        );
    }

    #[test]
    fn shared_volumes_count_once_and_attached_ones_until_detached() {
        let mut cluster = ClusterState::default();
        cluster.put_node(node("n", json!({})));
        for name in ["a", "b", "c"] {
            let claim =
                json!({ "metadata": { "name": name, "namespace": "ns" }, "spec": { "volumeName": name } });
            put_storage(&mut cluster, "claim", claim);
            let csi = json!({ "driver": "d", "volumeHandle": name });
            put_storage(
                &mut cluster,
                "volume",
                json!({ "metadata": { "name": name }, "spec": { "csi": csi } }),
            );
        }
        put_storage(&mut cluster, "class", json!({ "metadata": { "name": "dynamic" }, "provisioner": "d" }));
        let unbound = json!({ "metadata": { "name": "unbound" }, "spec": { "storageClassName": "dynamic" } });
        put_storage(&mut cluster, "claim", unbound);
        let over_limit = |cluster: &ClusterState, claims: &[&str]| {
            VolumeLimits::new(&pod_with_claims("p", claims), cluster).check(0, &Change::new()).is_some()
        };
        assert!(!over_limit(&cluster, &["a", "b", "c"]), "no CSINode, no limit");
        let drivers = json!([{ "name": "d", "nodeID": "n", "allocatable": { "count": 2 } }]);
        let csi_node = object(json!({ "metadata": { "name": "n" }, "spec": { "drivers": drivers } }));
        cluster.storage.set_csi_node("n", Some(csi_node), &mut cluster.nodes);
        assert!(over_limit(&cluster, &["a", "b", "c"]) && !over_limit(&cluster, &["a", "b"]));
        cluster.put_pod("n", pod_with_claims("other", &["a"]));
        assert!(
            over_limit(&cluster, &["b", "c"])
                && !over_limit(&cluster, &["a", "b"])
                && !over_limit(&cluster, &["unbound"])
        );
        let attachment = json!({ "metadata": { "name": "x" }, "spec": { "attacher": "d", "nodeName": "n",
            "source": { "persistentVolumeName": "c" } } });
        cluster.storage.set_attachment(&object(attachment), true, &mut cluster.nodes);
        assert!(
            over_limit(&cluster, &["b"])
                && over_limit(&cluster, &["unbound"])
                && !over_limit(&cluster, &["c"])
        );
    }
}
