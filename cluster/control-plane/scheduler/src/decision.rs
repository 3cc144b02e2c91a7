//! Input and result of the scheduling decision for one pod.

use crate::{
    config::Profile,
    extenders::{Answers, Question},
    plugin_set::PluginSet,
    state::{ClusterState, pod_info::PodInfo, storage::VolumeStep},
};
use k8s_openapi::api::resource::v1::ResourceClaim;
use std::sync::Arc;

/// Everything that a decision depends on. The pod is not counted on a node.
#[derive(Clone, Copy)]
pub struct Attempt<'a> {
    pub cluster: &'a ClusterState,
    pub profile: &'a Profile,
    pub pod: &'a PodInfo,
    pub answers: &'a Answers,
}

#[derive(Debug, PartialEq)]
pub enum Decision {
    /// Bind the pod to this node.
    Bind(String),
    /// Reserve resources on this node, and execute the steps that bind or request volumes there. No steps: all volumes
    /// were requested before, the pod waits for them.
    BindVolumes { node: String, steps: Vec<VolumeStep> },
    /// Write these ResourceClaims, then decide again. With a node, they are reserved for the pod; without, released.
    /// The claim for extended resources is created with its first reservation, and deleted with its allocation.
    WriteClaims { node: Option<String>, claims: Vec<ResourceClaim> },
    /// Wait until the pod's ResourceClaims are created, written or ready. Reserve resources on the node, if there is one.
    WaitForClaims { node: Option<String> },
    /// Wait until the other pods of its gang can be bound. Reserve resources on the node, if there is one.
    WaitForGang { node: Option<String> },
    /// Nominate the node for the pod, and delete the victims. No victims: they were deleted before.
    Preempt { node: String, victims: Vec<Arc<PodInfo>>, failure: Failure },
    /// No node fits.
    Unschedulable(Failure),
    /// A selector of devices failed. It would fail again, so the pod waits for a change of claims or devices.
    Error(String),
    /// An extender failed. The pod is tried again after a backoff.
    ExtenderError(String),
}

/// Explanation why no node fits a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// For the pod's condition and the event `FailedScheduling`.
    pub message: String,
    /// For the event `SchedulingAdvice`: the shortfall of each node and its remedy. May be empty.
    pub advice: String,
    /// Plugins that rejected a node. Only events that matter to them wake the pod.
    pub plugins: PluginSet,
}

/// A decision, or the question that the extenders have to answer first.
pub type Step = Result<Decision, Question>;

impl Decision {
    /// Returns the node whose resources the pod takes at once.
    pub fn reserved_node(&self) -> Option<&str> {
        match self {
            Self::Bind(node) | Self::BindVolumes { node, .. } => Some(node),
            Self::WriteClaims { node, .. } | Self::WaitForClaims { node } | Self::WaitForGang { node } => {
                node.as_deref()
            }
            Self::Preempt { .. } | Self::Unschedulable(_) | Self::Error(_) | Self::ExtenderError(_) => None,
        }
    }
}

impl Failure {
    pub fn new(plugins: impl Into<PluginSet>, message: String) -> Self {
        Self { message, advice: String::new(), plugins: plugins.into() }
    }
}
