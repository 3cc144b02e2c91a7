//! Things that only one pod can use: host ports, disks that are named in the pod, and ReadWriteOncePod claims.

use crate::{
    config::Profile,
    plugin_set::Plugin,
    reason::Reason,
    state::{
        ClusterState,
        columns::NodeId,
        nodes::NodeTable,
        pod_info::PodInfo,
        resources::{HostPort, ports_conflict},
    },
};
use client::ObjectKey;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Volume};

pub struct ExclusiveUse<'a> {
    nodes: &'a NodeTable,
    ports: &'a [HostPort],
    disks: Vec<&'a Volume>,
    claims: Vec<&'a ObjectKey>,
    /// Number of other pods that use one of `claims`.
    claim_users: i64,
}

/// Additional conflicts.
#[derive(Clone, Default)]
pub struct Change {
    ports: i64,
    disks: i64,
    claim_users: i64,
}

impl<'a> ExclusiveUse<'a> {
    pub fn new(pod: &'a PodInfo, profile: &Profile, cluster: &'a ClusterState) -> Self {
        let is_restricted = profile.has(Plugin::VolumeRestrictions);
        let is_exclusive =
            |key: &&ObjectKey| cluster.storage.claim(key).is_some_and(|claim| is_for_one_pod(claim));
        let claims: Vec<_> = pod.claims.iter().filter(|key| is_restricted && is_exclusive(key)).collect();
        Self {
            nodes: &cluster.nodes,
            ports: if profile.has(Plugin::NodePorts) { &pod.ports } else { &[] },
            disks: pod.disks.iter().filter(|_| is_restricted).collect(),
            claim_users: claims.iter().map(|key| cluster.storage.user_count(key)).sum(),
            claims,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.ports.is_empty() && self.disks.is_empty() && self.claims.is_empty()
    }

    #[inline]
    pub fn check_ports(&self, node: NodeId, change: &Change) -> Option<Reason> {
        (!self.ports.is_empty() && self.port_conflicts(&self.nodes.infos[node].ports) + change.ports > 0)
            .then_some(Reason::Ports)
    }

    #[inline]
    pub fn check_volumes(&self, node: NodeId, change: &Change) -> Option<Reason> {
        let disk_conflicts =
            || self.nodes.infos[node].pods.iter().map(|other| self.disk_conflicts(other)).sum::<i64>();
        if !self.disks.is_empty() && disk_conflicts() + change.disks > 0 {
            return Some(Reason::DiskInUse);
        }
        (self.claim_users + change.claim_users > 0).then_some(Reason::ClaimInUse)
    }

    pub fn count(&self, other: &PodInfo, sign: i64, change: &mut Change) {
        change.ports += sign * self.port_conflicts(&other.ports);
        change.disks += sign * self.disk_conflicts(other);
        let uses = |key: &&ObjectKey| other.claims.iter().filter(|used| used == key).count() as i64;
        change.claim_users += sign * self.claims.iter().map(uses).sum::<i64>();
    }

    /// Returns the pod's host ports that are in use on the node.
    pub fn ports_in_use(&self, node: NodeId) -> impl Iterator<Item = &HostPort> {
        self.ports
            .iter()
            .filter(move |own| self.nodes.infos[node].ports.iter().any(|used| ports_conflict(own, used)))
    }

    fn port_conflicts(&self, used: &[HostPort]) -> i64 {
        used.iter().filter(|used| self.ports.iter().any(|own| ports_conflict(own, used))).count() as i64
    }

    fn disk_conflicts(&self, other: &PodInfo) -> i64 {
        self.disks.iter().filter(|own| other.disks.iter().any(|used| disks_conflict(own, used))).count()
            as i64
    }
}

fn is_for_one_pod(claim: &PersistentVolumeClaim) -> bool {
    claim
        .spec
        .iter()
        .flat_map(|spec| spec.access_modes.iter().flatten())
        .any(|mode| mode == "ReadWriteOncePod")
}

fn disks_conflict(a: &Volume, b: &Volume) -> bool {
    let is_written = |a: Option<bool>, b: Option<bool>| a != Some(true) || b != Some(true);
    let iscsi = a.iscsi.as_ref().zip(b.iscsi.as_ref());
    let rbd = a.rbd.as_ref().zip(b.rbd.as_ref());
    let gce = a.gce_persistent_disk.as_ref().zip(b.gce_persistent_disk.as_ref());
    let aws = a.aws_elastic_block_store.as_ref().zip(b.aws_elastic_block_store.as_ref());
    iscsi.is_some_and(|(a, b)| a.iqn == b.iqn && is_written(a.read_only, b.read_only))
        || gce.is_some_and(|(a, b)| a.pd_name == b.pd_name && is_written(a.read_only, b.read_only))
        || aws.is_some_and(|(a, b)| a.volume_id == b.volume_id)
        || rbd.is_some_and(|(a, b)| {
            (&a.pool, &a.image) == (&b.pool, &b.image)
                && a.monitors.iter().any(|monitor| b.monitors.contains(monitor))
                && is_written(a.read_only, b.read_only)
        })
}
