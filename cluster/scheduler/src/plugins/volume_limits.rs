//! Limit of attached volumes per node and CSI driver (`allocatable.count` of the CSINode).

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
pub(crate) struct VolumeLimits(Vec<DriverVolumes>);

struct DriverVolumes {
    driver: String,
    handles: Vec<String>,
    usage: Arc<Column<Option<VolumeUsage>>>,
}

/// Additional users of each volume.
pub(crate) type Change = BTreeMap<VolumeId, i64>;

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
            DriverVolumes { driver, handles, usage }
        };
        Self(by_driver.into_iter().map(with_usage).collect())
    }

    #[inline]
    pub fn check(&self, node: NodeId, change: &Change) -> Option<Reason> {
        self.0.iter().any(|volumes| volumes.exceed_limit(node, change)).then_some(Reason::VolumeLimit)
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
    use crate::testing::{node, object, pod, put_storage};
    use serde_json::json;

    fn pod_with_claims(name: &str, claims: &[&str]) -> Arc<PodInfo> {
        let volume = |claim: &&str| json!({ "name": claim, "persistentVolumeClaim": { "claimName": claim } });
        pod(name, json!({ "spec": { "volumes": claims.iter().map(volume).collect::<Vec<_>>() } }))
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
