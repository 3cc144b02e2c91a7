//! Effects: actions that the pod state machine requests from the pod's worker.

use std::time::Duration;

use super::input::ProbeKind;
use super::state::Instance;

/// Action for the worker to execute.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    PrepareVolumes,
    CreateSandbox {
        attempt: u32,
    },
    /// Provide the image; the pull policy decides whether it is pulled.
    EnsureImage {
        container: usize,
    },
    /// Create and start the container, and run its postStart hook.
    Start {
        container: usize,
        attempt: u32,
    },
    /// Wait until nodes and gateways have stopped sending to the pod. Answered by `Input::ProxyWaitEnded`.
    WaitForProxies {
        limit: Duration,
    },
    /// Run the preStop hook of a sidecar that is stopped later. Answered by `Input::PreStopHookEnded`.
    PreStop {
        container: usize,
        id: String,
    },
    /// Run the preStop hook (if `hook`), send the stop signal, and kill the container when `grace_s` have passed in
    /// total.
    Stop {
        container: usize,
        id: String,
        grace_s: i64,
        hook: bool,
    },
    /// Request the allocation of changed resources from the node.
    RequestResize,
    /// The pod needs fewer resources than before, or none: deferred resizes of other pods can be retried.
    ResourcesReleased,
    /// Write the allocated resources to the cgroups of the pod and of these running containers.
    Resize {
        containers: Vec<(usize, String)>,
    },
    /// Remove an ended instance that is no longer referenced.
    RemoveContainer {
        id: String,
    },
    Probe {
        container: usize,
        instance: Instance,
        kind: ProbeKind,
    },
    /// Stop these kinds of probes of the container.
    StopProbes {
        container: usize,
        kinds: &'static [ProbeKind],
    },
    Event {
        warning: bool,
        reason: &'static str,
        message: String,
        container: Option<usize>,
    },
    /// Remove sandbox, network and volumes.
    CleanUp,
    /// Write the last status, then delete the object from the API with grace period 0.
    DeleteFromApi,
    /// Remove logs, containers and the pod's directory.
    Purge,
}
