//! Reasons why a node does not fit a pod, with kube-scheduler's texts.

use crate::plugin_set::Plugin;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Cordoned,
    NodeName,
    Taint,
    /// The pod's node affinity names other nodes.
    NotNamed,
    AddedAffinity,
    NodeAffinity,
    Ports,
    /// `requests` has a bit for each of the pod's requests that does not fit.
    Resources {
        requests: u32,
        exceeds_allocatable: bool,
    },
    DiskInUse,
    ClaimInUse,
    VolumeLimit,
    DriverMissing,
    Volumes {
        violates_affinity: bool,
        unbindable: Option<Unbindable>,
        is_missing: bool,
    },
    VolumeZone,
    SpreadLabel,
    Spread,
    Affinity,
    AntiAffinity,
    ExistingAntiAffinity,
    Devices(DeviceProblem),
    Features,
    Extender {
        is_resolvable: bool,
    },
}

/// Reason why an unbound claim cannot get a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unbindable {
    NoMatch,
    Capacity,
    Quotas,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceProblem {
    Inaccessible,
    Unavailable,
    TimedOut,
}

impl Reason {
    pub fn plugin(self) -> Plugin {
        match self {
            Self::Cordoned => Plugin::NodeUnschedulable,
            Self::NodeName => Plugin::NodeName,
            Self::Taint => Plugin::TaintToleration,
            Self::NotNamed | Self::AddedAffinity | Self::NodeAffinity => Plugin::NodeAffinity,
            Self::Ports => Plugin::NodePorts,
            Self::Resources { .. } => Plugin::NodeResourcesFit,
            Self::DiskInUse | Self::ClaimInUse => Plugin::VolumeRestrictions,
            Self::VolumeLimit | Self::DriverMissing => Plugin::NodeVolumeLimits,
            Self::Volumes { .. } => Plugin::VolumeBinding,
            Self::VolumeZone => Plugin::VolumeZone,
            Self::SpreadLabel | Self::Spread => Plugin::PodTopologySpread,
            Self::Affinity | Self::AntiAffinity | Self::ExistingAntiAffinity => Plugin::InterPodAffinity,
            Self::Devices(_) => Plugin::DynamicResources,
            Self::Features => Plugin::NodeDeclaredFeatures,
            Self::Extender { .. } => Plugin::Extender,
        }
    }

    /// Returns whether removing pods from the node may help.
    pub fn is_resolvable(self) -> bool {
        match self {
            Self::Resources { exceeds_allocatable, .. } => !exceeds_allocatable,
            Self::Extender { is_resolvable } => is_resolvable,
            Self::Ports | Self::DiskInUse | Self::ClaimInUse | Self::VolumeLimit => true,
            Self::Spread | Self::AntiAffinity | Self::ExistingAntiAffinity => true,
            _ => false,
        }
    }

    /// Returns the texts. Those of resources, drivers and extenders depend on the pod, and are not included.
    pub fn texts(self) -> Vec<&'static str> {
        let text = match self {
            Self::Resources { .. } | Self::DriverMissing | Self::Extender { .. } => return Vec::new(),
            Self::Volumes { violates_affinity, unbindable, is_missing } => {
                let texts = [
                    (violates_affinity, "node(s) didn't match PersistentVolume's node affinity"),
                    (
                        unbindable == Some(Unbindable::NoMatch),
                        "node(s) didn't find available persistent volumes to bind",
                    ),
                    (unbindable == Some(Unbindable::Capacity), rules::volume_space::NO_SPACE),
                    (unbindable == Some(Unbindable::Quotas), rules::volume_space::NO_QUOTAS),
                    (is_missing, "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)"),
                ];
                return texts.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text).collect();
            }
            Self::Cordoned => "node(s) were unschedulable",
            Self::NodeName => "node(s) didn't match the requested node name",
            Self::Taint => "node(s) had untolerated taint(s)",
            Self::NotNamed => "node(s) didn't satisfy plugin(s) [NodeAffinity]",
            Self::AddedAffinity => "node(s) didn't match scheduler-enforced node affinity",
            Self::NodeAffinity => "node(s) didn't match Pod's node affinity/selector",
            Self::Ports => "node(s) didn't have free ports for the requested pod ports",
            Self::DiskInUse => "node(s) had no available disk",
            Self::ClaimInUse => {
                "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod"
            }
            Self::VolumeLimit => "node(s) exceed max volume count",
            Self::VolumeZone => "node(s) had no available volume zone",
            Self::SpreadLabel => {
                "node(s) didn't match pod topology spread constraints (missing required label)"
            }
            Self::Spread => "node(s) didn't match pod topology spread constraints",
            Self::Affinity => "node(s) didn't match pod affinity rules",
            Self::AntiAffinity => "node(s) didn't match pod anti-affinity rules",
            Self::ExistingAntiAffinity => "node(s) didn't satisfy existing pods anti-affinity rules",
            Self::Devices(DeviceProblem::Inaccessible) => "resourceclaim not available on the node",
            Self::Devices(DeviceProblem::Unavailable) => "cannot allocate all claims",
            Self::Devices(DeviceProblem::TimedOut) => "timed out trying to allocate devices",
            Self::Features => "node(s) didn't match Pod's required features",
        };
        vec![text]
    }
}
