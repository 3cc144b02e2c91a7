//! Node service of the Container Storage Interface (v1).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use grpc::{Client, RpcError};
use prost::Message;

use super::messages::{
    AccessMode, CapacityRange, Empty, Mode, MountVolume, NodeExpandVolumeRequest,
    NodeGetCapabilitiesResponse, NodeGetInfoResponse, NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse,
    NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest,
    RpcType, Unit,
};

/// Time limit for one call: mounting may include formatting.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Calls a method of the plugin that listens on `socket`.
pub(super) async fn call<Q, A>(socket: &Path, method: &'static str, request: Q) -> Result<A, RpcError>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    Client::new(socket).call(method, request, TIMEOUT).await
}

/// Information from a driver about this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    pub node_id: String,
    /// Largest number of volumes at the same time; 0 if unspecified.
    pub max_volumes: i64,
    /// Topology labels of the node, which select the volumes that it can reach.
    pub topology: BTreeMap<String, String>,
}

/// Optional capabilities of a driver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capabilities {
    /// Volumes are staged once per node, then published for each pod.
    pub stage: bool,
    /// Reports the usage of volumes.
    pub usage: bool,
    /// The node must take part in volume expansion.
    pub expand: bool,
    /// Distinguishes `ReadWriteOnce` and `ReadWriteOncePod`.
    pub single_writer_modes: bool,
    /// Applies the pod's `fsGroup` itself.
    pub applies_fs_group: bool,
}

/// Intended use of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeCapability {
    /// Block volume: the device itself instead of a file system.
    pub is_block: bool,
    pub fs_type: String,
    pub mount_options: Vec<String>,
    /// Access mode in the API's notation: `ReadWriteOnce`, ...
    pub access_mode: String,
    /// The pod's `fsGroup`, for drivers that apply it.
    pub group: Option<u32>,
}

/// Parameters that all calls for a volume have in common.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct VolumeParameters {
    pub volume_id: String,
    /// Result of attaching the volume.
    pub publish_context: BTreeMap<String, String>,
    pub volume_context: BTreeMap<String, String>,
    pub secrets: BTreeMap<String, String>,
}

impl VolumeCapability {
    fn message(&self, can: Capabilities) -> super::messages::VolumeCapability {
        let mode = match (self.access_mode.as_str(), can.single_writer_modes) {
            ("ReadOnlyMany", _) => Mode::MultiNodeReaderOnly,
            ("ReadWriteMany", _) => Mode::MultiNodeMultiWriter,
            ("ReadWriteOncePod", true) => Mode::SingleNodeSingleWriter,
            (_, true) => Mode::SingleNodeMultiWriter,
            (_, false) => Mode::SingleNodeWriter,
        };
        let group = self.group.filter(|_| can.applies_fs_group);
        let mount = || MountVolume {
            fs_type: self.fs_type.clone(),
            mount_flags: self.mount_options.clone(),
            volume_mount_group: group.map_or(String::new(), |group| group.to_string()),
        };
        super::messages::VolumeCapability {
            block: self.is_block.then_some(Empty {}),
            mount: (!self.is_block).then(mount),
            access_mode: Some(AccessMode { mode: mode.into() }),
        }
    }
}

/// Usage of a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeUsage {
    /// Available, total, used.
    pub bytes: [u64; 3],
    pub inodes: [u64; 3],
    /// Abnormal volume condition, if the driver reports it.
    pub abnormal: Option<bool>,
}

/// Driver that listens on a socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Driver {
    pub socket: PathBuf,
    pub can: Capabilities,
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Queries a driver for its information about this node.
pub async fn info(socket: &Path) -> Result<NodeInfo, RpcError> {
    let response: NodeGetInfoResponse = call(socket, "/csi.v1.Node/NodeGetInfo", Empty {}).await?;
    Ok(NodeInfo {
        node_id: response.node_id,
        max_volumes: response.max_volumes_per_node,
        topology: response.accessible_topology.unwrap_or_default().segments,
    })
}

/// Queries a driver's capabilities.
pub async fn capabilities(socket: &Path) -> Result<Capabilities, RpcError> {
    let response: NodeGetCapabilitiesResponse =
        call(socket, "/csi.v1.Node/NodeGetCapabilities", Empty {}).await?;
    let mut can = Capabilities::default();
    for rpc in response.capabilities.into_iter().filter_map(|capability| capability.rpc) {
        match rpc.r#type() {
            RpcType::StageUnstageVolume => can.stage = true,
            RpcType::GetVolumeStats => can.usage = true,
            RpcType::ExpandVolume => can.expand = true,
            RpcType::SingleNodeMultiWriter => can.single_writer_modes = true,
            RpcType::VolumeMountGroup => can.applies_fs_group = true,
            RpcType::Unknown | RpcType::VolumeCondition => {}
        }
    }
    Ok(can)
}

impl Driver {
    /// Stages a volume on this node at `staging`.
    pub async fn stage(
        &self,
        volume: &VolumeParameters,
        capability: &VolumeCapability,
        staging: &Path,
    ) -> Result<(), RpcError> {
        let request = NodeStageVolumeRequest {
            volume_id: volume.volume_id.clone(),
            publish_context: volume.publish_context.clone(),
            staging_target_path: text(staging),
            volume_capability: Some(capability.message(self.can)),
            secrets: volume.secrets.clone(),
            volume_context: volume.volume_context.clone(),
        };
        self.call("/csi.v1.Node/NodeStageVolume", request).await
    }

    /// Publishes a volume for one pod at `target`.
    pub async fn publish(
        &self,
        volume: &VolumeParameters,
        capability: &VolumeCapability,
        staging: Option<&Path>,
        target: &Path,
        read_only: bool,
    ) -> Result<(), RpcError> {
        let request = NodePublishVolumeRequest {
            volume_id: volume.volume_id.clone(),
            publish_context: volume.publish_context.clone(),
            staging_target_path: staging.map_or(String::new(), text),
            target_path: text(target),
            volume_capability: Some(capability.message(self.can)),
            readonly: read_only,
            secrets: volume.secrets.clone(),
            volume_context: volume.volume_context.clone(),
        };
        self.call("/csi.v1.Node/NodePublishVolume", request).await
    }

    /// Reverts [`Driver::publish`].
    pub async fn unpublish(&self, volume_id: &str, target: &Path) -> Result<(), RpcError> {
        let request =
            NodeUnpublishVolumeRequest { volume_id: volume_id.to_owned(), target_path: text(target) };
        self.call("/csi.v1.Node/NodeUnpublishVolume", request).await
    }

    /// Reverts [`Driver::stage`].
    pub async fn unstage(&self, volume_id: &str, staging: &Path) -> Result<(), RpcError> {
        let request =
            NodeUnstageVolumeRequest { volume_id: volume_id.to_owned(), staging_target_path: text(staging) };
        self.call("/csi.v1.Node/NodeUnstageVolume", request).await
    }

    /// Expands the node's view of a volume to its new size. `path`: where it is published for a pod.
    pub async fn expand(
        &self,
        volume: &VolumeParameters,
        capability: &VolumeCapability,
        staging: Option<&Path>,
        path: &Path,
        bytes: i64,
    ) -> Result<(), RpcError> {
        let request = NodeExpandVolumeRequest {
            volume_id: volume.volume_id.clone(),
            volume_path: text(path),
            capacity_range: Some(CapacityRange { required_bytes: bytes }),
            staging_target_path: staging.map_or(String::new(), text),
            volume_capability: Some(capability.message(self.can)),
            secrets: volume.secrets.clone(),
        };
        self.call("/csi.v1.Node/NodeExpandVolume", request).await
    }

    /// Queries the usage of the volume published at `path`.
    pub async fn usage(&self, volume_id: &str, path: &Path) -> Result<VolumeUsage, RpcError> {
        let request = NodeGetVolumeStatsRequest { volume_id: volume_id.to_owned(), volume_path: text(path) };
        let response: NodeGetVolumeStatsResponse =
            call(&self.socket, "/csi.v1.Node/NodeGetVolumeStats", request).await?;
        let mut usage = VolumeUsage {
            abnormal: response.volume_condition.map(|condition| condition.abnormal),
            ..VolumeUsage::default()
        };
        for entry in response.usage {
            let amounts = [entry.available, entry.total, entry.used].map(|n| u64::try_from(n).unwrap_or(0));
            match entry.unit() {
                Unit::Bytes => usage.bytes = amounts,
                Unit::Inodes => usage.inodes = amounts,
                Unit::Unknown => {}
            }
        }
        Ok(usage)
    }

    /// Calls a method whose response has no fields.
    async fn call<Q: Message + 'static>(&self, method: &'static str, request: Q) -> Result<(), RpcError> {
        call::<_, Empty>(&self.socket, method, request).await.map(drop)
    }
}
