//! State of one pod on this node: plain values, changed only by `state_machine::step`.

use std::net::IpAddr;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use runtime::ContainerUser;

use super::backoff::RecentAttempts;
use super::container_id::IdPrefix;
use super::resources::{AllocatedResources, Resize};
use super::spec::{self, Role};

/// State of a pod, owned by its worker.
#[derive(Clone, Debug)]
pub struct PodState {
    /// Newest version of the object, with the resources that the node allocated.
    pub pod: Arc<Pod>,
    pub resize: Resize,
    /// Longest back-off of container restarts on this node in seconds, if it is shorter than the default.
    pub max_restart_delay_s: Option<u32>,
    pub id_prefix: IdPrefix,
    pub stage: Stage,
    pub volumes: SetupStep,
    /// Sandbox and network.
    pub sandbox: SetupStep,
    /// Number of earlier sandboxes of the pod.
    pub sandbox_attempt: u32,
    pub ips: Vec<IpAddr>,
    /// In the order of [`spec::all_containers`].
    pub containers: Vec<ContainerState>,
    /// All init containers have completed in this sandbox.
    pub initialized: bool,
    /// A container's restart rule restarts the whole pod: its containers are being stopped for that.
    pub restarting_all: bool,
    /// Time at which this node accepted the pod: `status.startTime`.
    pub started_at: Timestamp,
    /// Failure of the pod as a whole, regardless of its containers.
    pub failure: Option<PodFailure>,
    /// Grace period in seconds, if the node terminated the pod and set one.
    pub termination_grace_s: Option<i64>,
    /// The pod may run elsewhere: no container may start.
    pub fenced: bool,
    /// Time at which fencing began to stop the current containers.
    pub fenced_at: Option<Timestamp>,
    /// The pod was restored, and the pod that had replaced it may still run. The API must not learn of this pod's end, because
    /// its controller would start a third pod beside that one.
    pub awaits_successor: bool,
    /// The object was deleted from the API.
    pub removed: bool,
    /// The final delete request was issued.
    pub delete_sent: bool,
}

/// Lifecycle stage of a pod on this node. Never goes back, except that a lost sandbox or volume leads from `Running`
/// to `Starting`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Volumes, sandbox and network are being set up.
    Starting,
    /// Containers are started, restarted and probed.
    Running,
    /// The pod was deleted. Its containers continue while nodes and gateways may send to it, at most `until` then. Its grace
    /// period ends at `deadline`.
    WaitingForProxies { until: Timestamp, deadline: Timestamp },
    /// Containers are being stopped. They are killed at `deadline`.
    Stopping { deadline: Timestamp },
    /// Sandbox, network and volumes are being removed.
    Cleaning,
    /// Only logs and ended containers remain. Waits for the object's deletion.
    Finished,
    /// Logs, containers and the pod's directory are being removed.
    Purging,
    /// The worker can end.
    Gone,
}

/// State of a step of the pod's setup, which is retried on failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetupStep {
    Idle,
    Busy { failures: u32 },
    Ready,
    Failed { message: String, failures: u32, retry_at: Timestamp },
}

/// Pod-level failure: `status.reason` and `status.message`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodFailure {
    pub reason: String,
    pub message: String,
    pub cause: FailureCause,
}

/// Cause of a pod-level failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailureCause {
    /// The pod exceeded one of its own limits, or its restart policy does not let it continue.
    OwnLimit,
    /// The node rejected the pod: none of its containers ever ran.
    Rejected,
    /// The node reclaimed the pod's resources. Holds the message of the condition `DisruptionTarget`.
    Disrupted(String),
}

/// State of one container of the pod, over all its instances.
#[derive(Clone, Debug)]
pub struct ContainerState {
    pub role: Role,
    pub spec: Arc<Container>,
    pub run: Run,
    /// The instance before the one in `run`.
    pub last: Option<Terminated>,
    /// Number of the newest instance: `restartCount`.
    pub attempt: u32,
    /// Set once an instance was created.
    pub created: bool,
    pub restarts: RecentAttempts,
    pub pulls: RecentAttempts,
    /// The startup probe (if any) has succeeded, and the postStart hook is done.
    pub started: bool,
    /// Latest result of the readiness probe.
    pub probed_ready: bool,
    pub restart: RestartMode,
    /// The agent stopped an instance to replace it, and the replacement does not run yet. Until then the container does
    /// not count as ended, whatever its restart policy.
    pub replacing: bool,
    /// The sandbox was lost while an instance was being started. The next sandbox waits for the result, or that instance could
    /// start in it.
    pub is_start_lost: bool,
    /// It was running when pod termination began: the sidecar before it waits for it.
    pub ran_at_termination: bool,
    /// Resources with which the newest instance was started, or to which it was resized: `resources` of its status.
    pub enacted: ResourceRequirements,
    /// Pod-level resources at that time. Their limits apply where the container has none.
    pub enacted_pod_level: Option<ResourceRequirements>,
    pub image_id: String,
}

/// Restart behaviour of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestartMode {
    /// According to its restart policy, after a delay.
    #[default]
    ByPolicy,
    /// A failed probe ended it, and its policy allows a restart. The time that it ran counts toward the delay.
    AfterProbe,
    /// Regardless of its policy, without delay.
    Immediately,
}

/// State of a container's newest instance.
#[derive(Clone, Debug, PartialEq)]
pub enum Run {
    /// Not started yet, or not restarted before `until`.
    Waiting {
        reason: WaitReason,
        until: Option<Timestamp>,
    },
    /// Its image is being looked up, and pulled if necessary.
    Pulling,
    /// Being created and started. With an instance, it already runs and its postStart hook is not done.
    Starting(Option<Instance>),
    Running(Instance),
    Stopping {
        instance: Instance,
        deadline: Timestamp,
        phase: StopPhase,
    },
    Terminated(Terminated),
}

/// Progress of stopping a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopPhase {
    /// Sidecar of a terminating pod: its preStop hook runs.
    PreStopHook,
    /// Sidecar after its preStop hook: waits until the containers that it serves have ended.
    WaitingForContainers,
    /// It is being stopped. If it has a preStop hook, this includes running the hook.
    Signalled,
}

/// Reason for `state.waiting` of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// No error: other containers or setup steps come first.
    NotDue,
    CrashLoop {
        delay_s: u32,
    },
    /// The pull has just failed with this reason (`ErrImagePull`, ...).
    Pull {
        reason: &'static str,
        message: String,
    },
    /// Waiting before the next pull.
    PullBackOff {
        error: String,
    },
    /// `CreateContainerConfigError`, `CreateContainerError`.
    Create {
        reason: &'static str,
        message: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    /// Container id, 64 hexadecimal digits.
    pub id: String,
    pub started_at: Timestamp,
    /// User of its first process, if the runtime reports it.
    pub user: Option<ContainerUser>,
}

/// An ended instance: `state.terminated`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terminated {
    /// Empty if the container could not be created, or the runtime no longer has it.
    pub id: String,
    pub exit_code: i32,
    pub signal: Option<i32>,
    pub reason: String,
    pub message: String,
    pub started_at: Option<Timestamp>,
    pub finished_at: Option<Timestamp>,
    /// User of its first process, if the runtime still has the container.
    pub user: Option<ContainerUser>,
}

impl Run {
    /// Returns the running instance.
    pub fn instance(&self) -> Option<&Instance> {
        match self {
            Run::Running(instance) | Run::Stopping { instance, .. } | Run::Starting(Some(instance)) => {
                Some(instance)
            }
            _ => None,
        }
    }

    /// Returns whether a process exists, or an operation in progress may create one.
    pub fn is_active(&self) -> bool {
        matches!(self, Run::Starting(_) | Run::Running(_) | Run::Stopping { .. })
    }
}

impl ContainerState {
    fn new(role: Role, spec: Container, pod: &Pod) -> Self {
        ContainerState {
            role,
            run: Run::Waiting { reason: WaitReason::NotDue, until: None },
            last: None,
            attempt: 0,
            created: false,
            restarts: RecentAttempts::default(),
            pulls: RecentAttempts::default(),
            started: false,
            probed_ready: false,
            restart: RestartMode::ByPolicy,
            replacing: false,
            is_start_lost: false,
            ran_at_termination: false,
            enacted: spec.resources.clone().unwrap_or_default(),
            enacted_pod_level: spec::spec(pod).resources.clone(),
            image_id: String::new(),
            spec: Arc::new(spec),
        }
    }

    pub fn name(&self) -> &str {
        &self.spec.name
    }

    /// Requests a new instance as soon as the current one has ended.
    pub fn replace(&mut self, restart: RestartMode) {
        self.restart = restart;
        self.replacing = true;
    }

    /// Returns whether a replacement is about to run, so that the state in between need not be published.
    pub fn is_between_instances(&self) -> bool {
        let soon = match &self.run {
            Run::Terminated(_) | Run::Pulling | Run::Starting(None) => true,
            Run::Waiting { reason, .. } => *reason == WaitReason::NotDue,
            _ => false,
        };
        self.replacing && soon
    }

    /// Number of the next instance.
    pub fn next_attempt(&self) -> u32 {
        if self.created { self.attempt + 1 } else { self.attempt }
    }

    /// `ready` in the container's status.
    pub fn is_ready(&self) -> bool {
        match (&self.role, &self.run) {
            (Role::Init, Run::Terminated(t)) => t.exit_code == 0,
            (Role::Init | Role::Ephemeral, _) => false,
            (_, Run::Running(_) | Run::Stopping { .. }) => {
                self.started && (self.spec.readiness_probe.is_none() || self.probed_ready)
            }
            _ => false,
        }
    }
}

impl PodState {
    /// State of a pod that this node has not run yet.
    pub fn new(pod: Arc<Pod>, now: Timestamp) -> Self {
        let containers =
            spec::all_containers(&pod).into_iter().map(|(r, c)| ContainerState::new(r, c, &pod)).collect();
        let started_at = pod.status.as_ref().and_then(|s| s.start_time.as_ref()).map_or(now, |t| t.0);
        PodState {
            resize: Resize { applied: AllocatedResources::of_pod(&pod), ..Resize::default() },
            pod,
            max_restart_delay_s: None,
            id_prefix: IdPrefix::default(),
            stage: Stage::Starting,
            volumes: SetupStep::Idle,
            sandbox: SetupStep::Idle,
            sandbox_attempt: 0,
            ips: Vec::new(),
            containers,
            initialized: false,
            restarting_all: false,
            started_at,
            failure: None,
            termination_grace_s: None,
            fenced: false,
            fenced_at: None,
            awaits_successor: false,
            removed: false,
            delete_sent: false,
        }
    }

    /// Stores a newer version of the object, which may have more ephemeral containers.
    pub fn update_pod(&mut self, pod: Arc<Pod>) {
        for (role, unit) in spec::all_containers(&pod) {
            match self.containers.iter_mut().find(|c| c.name() == unit.name) {
                Some(known) => known.spec = Arc::new(unit),
                None => self.containers.push(ContainerState::new(role, unit, &pod)),
            }
        }
        self.pod = pod;
    }

    pub fn by_name(&self, name: &str) -> Option<usize> {
        self.containers.iter().position(|c| c.name() == name)
    }

    /// Index of the container whose running instance has this id.
    pub fn by_id(&self, id: &str) -> Option<usize> {
        self.containers.iter().position(|c| c.run.instance().is_some_and(|i| i.id == id))
    }

    pub fn of_role(&self, role: Role) -> impl Iterator<Item = usize> {
        self.containers.iter().enumerate().filter(move |(_, c)| c.role == role).map(|(i, _)| i)
    }

    pub fn uid(&self) -> &str {
        self.pod.metadata.uid.as_deref().unwrap_or_default()
    }

    /// Returns whether sandbox and network exist. After adoption, a running container proves that they do.
    pub fn has_sandbox(&self) -> bool {
        self.sandbox == SetupStep::Ready || self.containers.iter().any(|c| c.run.instance().is_some())
    }

    /// Returns whether deletion of the object was requested.
    pub fn is_deleting(&self) -> bool {
        self.pod.metadata.deletion_timestamp.is_some()
    }

    /// Returns whether the pod's phase in the API is terminal. It cannot change any more.
    pub fn is_terminal_in_api(&self) -> bool {
        let phase = self.pod.status.as_ref().and_then(|s| s.phase.as_deref());
        matches!(phase, Some("Succeeded" | "Failed"))
    }

    /// Returns whether containers may still be started.
    pub fn is_live(&self) -> bool {
        matches!(self.stage, Stage::Starting | Stage::Running)
    }
}
