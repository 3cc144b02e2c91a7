//! Inputs of the pod state machine: changes of the object, results of effects, and decisions of the node.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use super::resources::AllocatedResources;
use super::state::{Instance, PodFailure, Terminated};

/// Input of the state machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// Only time has passed, or the health of a device may have changed. Also the first input of every worker.
    Wake,
    /// The API has a newer version of the object.
    Updated(Arc<Pod>),
    /// The object was deleted from the API.
    Removed,
    VolumesReady(Result<(), String>),
    SandboxReady(Result<Vec<IpAddr>, SandboxFailure>),
    SandboxLost,
    /// A ConfigMap or Secret of the pod changed, or something else that its volumes may wait for.
    SourcesChanged,
    /// Images were loaded into the local cluster.
    ImagesLoaded,
    /// Result of `Effect::EnsureImage`: the image's reference for the container status.
    Image {
        container: usize,
        result: Result<String, PullFailure>,
    },
    /// The container runs, and its postStart hook has started.
    PostStartHookStarted {
        container: usize,
        attempt: u32,
        instance: Instance,
    },
    Started {
        container: usize,
        attempt: u32,
        result: Result<Instance, StartFailure>,
    },
    Exited(Terminated),
    /// Nodes and gateways have stopped sending to the pod, or the wait for that is over.
    ProxyWaitEnded,
    /// The preStop hook of a sidecar has ended.
    PreStopHookEnded {
        id: String,
    },
    Probed {
        id: String,
        kind: ProbeKind,
        healthy: bool,
        message: String,
    },
    /// Result of the resize requested by this generation of the object: allocated, or the reason for the deferral.
    ResizeDecided {
        generation: Option<i64>,
        result: Result<(), String>,
    },
    /// Result of the cgroup update requested by `Effect::Resize`.
    Resized {
        allocated: Box<AllocatedResources>,
        containers: Vec<(usize, String)>,
        result: Result<(), String>,
    },
    /// No API server has been reachable for too long: the pod must stop.
    Fenced {
        grace_s: i64,
    },
    Unfenced,
    /// The pod that had replaced this one before a restore has ended.
    SuccessorEnded,
    /// The node terminates the pod. Without `grace_s` the pod's own grace period applies.
    Terminate {
        failure: PodFailure,
        grace_s: Option<i64>,
    },
    CleanedUp(Result<(), String>),
    Purged,
}

/// Failure to create a sandbox. Retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SandboxFailure {
    NotCreated(String),
    /// The devices of its `resourceClaims` are not available.
    NoDynamicResources(String),
    /// The devices of its extended resources are not available.
    NoDevices(String),
}

impl SandboxFailure {
    /// Returns the reason of the event, and the two parts of its message.
    pub fn event(self) -> (&'static str, &'static str, String) {
        match self {
            Self::NotCreated(cause) => ("FailedCreatePodSandBox", "Failed to create pod sandbox: ", cause),
            Self::NoDynamicResources(cause) => {
                ("FailedPrepareDynamicResources", "Failed to prepare dynamic resources: ", cause)
            }
            Self::NoDevices(cause) => ("FailedAllocateDevices", "Failed to allocate devices: ", cause),
        }
    }
}

impl From<String> for SandboxFailure {
    fn from(message: String) -> SandboxFailure {
        SandboxFailure::NotCreated(message)
    }
}

/// Failure to provide an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullFailure {
    /// `ErrImagePull`, `ErrImageNeverPull`, `InvalidImageName`, ...
    pub reason: &'static str,
    pub message: String,
}

/// Failure to start a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartFailure {
    /// It could not be created: `CreateContainerConfigError` or `CreateContainerError`. Retried.
    NotCreated { reason: &'static str, message: String },
    /// One of its volumes is no longer mounted. The pod's volumes are set up again.
    VolumeLost(String),
    /// It was created and has ended: its program could not be executed, or its postStart hook failed.
    Ended(Box<Terminated>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProbeKind {
    Startup,
    Liveness,
    Readiness,
}

impl ProbeKind {
    /// All kinds of probes.
    pub const ALL: &'static [ProbeKind] = &[ProbeKind::Startup, ProbeKind::Liveness, ProbeKind::Readiness];

    /// Name in messages and metrics.
    pub fn name(self) -> &'static str {
        match self {
            ProbeKind::Startup => "Startup",
            ProbeKind::Liveness => "Liveness",
            ProbeKind::Readiness => "Readiness",
        }
    }
}
