//! Pod worker: passes inputs one by one to `state_machine::step`, starts the resulting effects and publishes the state.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::StepDetector;
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use prometheus::Histogram;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::context::PodContext;
use super::effects::EffectExecutor;
use super::prober::Prober;
use super::resize;
use crate::common::clock_steps::ClockSteps;
use crate::common::events::EventRecorder;
use crate::devices::DeviceManager;
use crate::node::stall::FailedContainers;
use crate::pod::container_id::IdPrefix;
use crate::pod::effect::Effect;
use crate::pod::input::{Input, ProbeKind};
use crate::pod::state::{ContainerState, PodState, SetupStep, Stage};
use crate::pod::workers::{Inbox, Message, PodView, WorkerHandle};
use crate::pod::{clock, spec, state_machine, status};
use crate::pod_settings::env::{self, NodeValues, SourceRef};
use crate::pod_settings::sources::Sources;
use crate::resources::allocation::AllocationRequest;
use crate::status_writer::StatusWriter;
use crate::volumes::projected::content;
use crate::volumes::{PodVolumes, VolumeManager};

/// Shortest interval between two refreshes of volumes.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const NEVER: Duration = Duration::from_secs(24 * 3600);

/// Starts pod workers, and has the handles that they share.
pub struct WorkerStarter {
    /// Writes the status of pods.
    pub client: kube::Client,
    pub sources: Sources,
    pub volumes: VolumeManager,
    pub devices: Arc<DeviceManager>,
    pub failed_containers: FailedContainers,
    pub executor: EffectExecutor,
    pub prober: Prober,
    pub events: EventRecorder,
    /// Requests to the allocation of resources.
    pub allocation: mpsc::UnboundedSender<AllocationRequest>,
    /// Notified when the resources that the node's pods request have changed.
    pub requests_changed: Arc<Notify>,
    pub node: NodeValues,
    /// Longest back-off of container restarts on this node in seconds, if it is shorter than the default.
    pub max_restart_delay_s: Option<u32>,
    /// Prefix of the container IDs of new pods.
    pub id_prefix: IdPrefix,
    /// Time from when a pod is first observed until it is reported as running.
    pub pod_start: Histogram,
    pub terminated_containers: prometheus::IntCounterVec,
    /// Cancelled when the agent ends. Workers stop, containers keep running.
    pub shutdown: CancellationToken,
}

impl WorkerStarter {
    /// Starts a worker with the initial `state`. Sends the pod's uid to `finished` when the worker ends.
    pub fn start(self: &Arc<Self>, state: PodState, finished: mpsc::UnboundedSender<String>) -> WorkerHandle {
        let id_prefix = IdPrefix::reported(&state.pod).unwrap_or(self.id_prefix);
        let state = PodState { max_restart_delay_s: self.max_restart_delay_s, id_prefix, ..state };
        let (inbox, messages) = Inbox::new();
        let previous = state.pod.status.clone().unwrap_or_default();
        let view = PodView { state: Arc::new(state.clone()), status: Arc::new(previous.clone()) };
        let (view_tx, view) = watch::channel(view);
        let context = Arc::new(PodContext {
            sources: self.sources.open(
                spec::namespace(&state.pod),
                references(&state.pod),
                previous.start_time.is_none(),
            ),
            volumes: PodVolumes::new(self.volumes.clone()),
            inbox: inbox.clone(),
        });
        let worker = Worker {
            shared: self.clone(),
            context,
            previous,
            view: view_tx,
            status_writer: None,
            probes: HashMap::new(),
            tasks: JoinSet::new(),
            seen_at: Timestamp::now(),
            started: false,
            clock: StepDetector::new(Timestamp::now(), Instant::now(), crate::pod::clock::MIN_CHANGE),
            state,
        };
        tokio::spawn(async move {
            let uid = worker.state.uid().to_owned();
            worker.run(messages).await;
            // The manager may have ended.
            let _ = finished.send(uid);
        });
        WorkerHandle { inbox, view }
    }
}

/// ConfigMaps, Secrets and trust bundles referenced by the pod.
fn references(pod: &Pod) -> BTreeSet<SourceRef> {
    let s = spec::spec(pod);
    let mut refs: BTreeSet<SourceRef> = s.volumes.iter().flatten().flat_map(content::references).collect();
    refs.extend(spec::all_containers(pod).iter().flat_map(|(_, c)| env::references(c)));
    refs.extend(s.image_pull_secrets.iter().flatten().map(|r| SourceRef::Secret(r.name.clone())));
    refs
}

struct Worker {
    shared: Arc<WorkerStarter>,
    context: Arc<PodContext>,
    state: PodState,
    /// The last generated status.
    previous: PodStatus,
    view: watch::Sender<PodView>,
    /// `None` for a static pod, which is not an API object: its status is written to its mirror pod.
    status_writer: Option<StatusWriter>,
    probes: HashMap<(usize, ProbeKind), AbortHandle>,
    tasks: JoinSet<()>,
    seen_at: Timestamp,
    started: bool,
    clock: StepDetector,
}

impl Worker {
    async fn run(mut self, mut messages: mpsc::UnboundedReceiver<Message>) {
        let shutdown = self.shared.shutdown.clone();
        let (gone_tx, mut gone) = mpsc::unbounded_channel();
        if !spec::is_static(&self.state.pod) {
            let client = self.shared.client.clone();
            let pod = self.state.pod.clone();
            self.status_writer = Some(StatusWriter::start(client, pod, gone_tx));
        }
        let mut changes = self.context.sources.changes();
        let mut signing_key = self.shared.volumes.signing_key.clone();
        let mut certificates = self.context.volumes.certificates.changes();
        let mut attachments = self.shared.volumes.csi.attachment_changes();
        let mut clock_steps = ClockSteps::from_now();
        let mut refresh = std::pin::pin!(tokio::time::sleep(NEVER));
        let (refreshed_tx, mut refreshed) = mpsc::unbounded_channel::<Option<Timestamp>>();
        self.step(Input::Wake);
        let mut resumed = Vec::new();
        state_machine::resume(&self.state, &mut resumed);
        self.execute(resumed);
        if self.state.has_sandbox() {
            self.context.inbox.check_cgroups();
        }
        while self.state.stage != Stage::Gone {
            self.adjust_clock();
            let wake = state_machine::next_wake(&self.state).map(until);
            tokio::select! {
                () = shutdown.cancelled() => break,
                message = messages.recv() => match message {
                    Some(Message::Input(input)) => {
                        self.count_exit(&input);
                        if self.update_references(&input) {
                            changes = self.context.sources.changes();
                        }
                        let affects_volumes = self.affects_volumes(&input);
                        self.step(input);
                        if affects_volumes {
                            self.refresh_volumes(refreshed_tx.clone());
                        }
                    }
                    Some(Message::ContainerExited(id)) => self.collect_exit(id),
                    Some(Message::CheckCgroups) => resize::repair(&self.shared.executor.runtime, &self.state),
                    None => break,
                },
                Some(()) = gone.recv() => self.step(Input::Removed),
                Some(()) = changes.next(), if !changes.is_empty() => {
                    self.step(Input::SourcesChanged);
                    self.refresh_volumes(refreshed_tx.clone());
                }
                // Deferred during a set-up: if that has missed the certificate, its retry must not wait for the back-off.
                Ok(()) = certificates.changed(), if !matches!(self.state.volumes, SetupStep::Busy { .. }) => {
                    self.step(Input::SourcesChanged);
                    self.refresh_volumes(refreshed_tx.clone());
                }
                Ok(()) = attachments.changed(), if matches!(self.state.volumes, SetupStep::Failed { .. }) => {
                    self.step(Input::SourcesChanged);
                }
                Ok(()) = signing_key.changed() => self.refresh_volumes(refreshed_tx.clone()),
                () = clock_steps.wait() => self.refresh_volumes(refreshed_tx.clone()),
                Some(next) = refreshed.recv() => {
                    let wait = next.map_or(NEVER, until).max(MIN_REFRESH_INTERVAL);
                    refresh.set(tokio::time::sleep(wait));
                }
                () = &mut refresh => {
                    // Disabled until the refresh returns the time of the next one.
                    refresh.set(tokio::time::sleep(NEVER));
                    self.refresh_volumes(refreshed_tx.clone());
                }
                () = tokio::time::sleep(wake.unwrap_or_default()), if wake.is_some() => self.step(Input::Wake),
                Some(_) = self.tasks.join_next() => {}
            }
        }
    }

    /// Returns whether the files in the pod's volumes have to be updated after this input.
    fn affects_volumes(&self, input: &Input) -> bool {
        match input {
            Input::Updated(pod) => spec::differs(&self.state.pod, pod),
            Input::VolumesReady(result) => result.is_ok(),
            _ => false,
        }
    }

    /// Takes a new version of the object into account before the state machine does. Returns whether it refers to more
    /// ConfigMaps or Secrets.
    fn update_references(&self, input: &Input) -> bool {
        let Input::Updated(pod) = input else { return false };
        if let Some(writer) = &self.status_writer {
            writer.update(|pending| pending.seen = Some(pod.clone()));
        }
        self.affects_volumes(input) && self.context.sources.extend(&self.shared.sources, references(pod))
    }

    /// Detects changes of the machine's clock and adjusts the pod's waiting times before the next decision.
    fn adjust_clock(&mut self) {
        if let Some(by) = self.clock.moved(Timestamp::now(), Instant::now()) {
            tracing::info!(pod = %spec::display(&self.state.pod), %by, "the machine's clock was set");
            clock::shift(&mut self.state, by);
        }
    }

    fn step(&mut self, input: Input) {
        self.adjust_clock();
        let has_new_sandbox = matches!(input, Input::SandboxReady(Ok(_)));
        let effects = state_machine::step(&mut self.state, input, Timestamp::now());
        let changes_requests = has_new_sandbox || effects.contains(&Effect::ResourcesReleased);
        self.execute(effects);
        if changes_requests {
            self.shared.requests_changed.notify_one();
        }
    }

    fn execute(&mut self, effects: Vec<Effect>) {
        self.publish(effects.contains(&Effect::DeleteFromApi));
        for effect in effects {
            match effect {
                Effect::DeleteFromApi => {}
                Effect::RequestResize => {
                    let inbox = self.context.inbox.clone();
                    let view = self.view.subscribe();
                    self.request_allocation(AllocationRequest::Resize(WorkerHandle { inbox, view }));
                }
                Effect::ResourcesReleased => self.request_allocation(AllocationRequest::Released),
                Effect::Probe { container, instance, kind } => {
                    let inbox = self.context.inbox.clone();
                    let probe = self.shared.prober.run(inbox, &self.state, container, instance, kind);
                    if let Some(old) = self.probes.insert((container, kind), self.tasks.spawn(probe)) {
                        old.abort();
                    }
                }
                Effect::StopProbes { container, kinds } => {
                    for kind in kinds {
                        if let Some(probe) = self.probes.remove(&(container, *kind)) {
                            probe.abort();
                        }
                    }
                }
                Effect::Event { warning, reason, message, container } => {
                    let c = container.map(|i| self.state.containers[i].spec.clone());
                    self.shared.events.pod(&self.state.pod, c.as_deref(), warning, reason, message);
                }
                other => {
                    let shared = self.shared.clone();
                    let context = self.context.clone();
                    let state = self.state.clone();
                    self.tasks.spawn(async move {
                        let work = super::trace::begin(&state, &other);
                        shared.executor.execute(&context, &state, other).await;
                        work.inspect(|work| work.end(&state));
                    });
                }
            }
        }
    }

    fn request_allocation(&self, request: AllocationRequest) {
        // The receiver is gone when the agent ends.
        let _ = self.shared.allocation.send(request);
    }

    /// Generates the pod's status, and hands it to readers and to the API. `delete`: the object is to be deleted after
    /// that.
    fn publish(&mut self, delete: bool) {
        let host_ips = &self.shared.node.host_ips;
        let mut new = status::generate(&self.state, host_ips, &self.previous, Timestamp::now());
        self.shared.devices.add_health(&self.state, &self.previous, &mut new);
        for condition in new.conditions.iter_mut().flatten() {
            self.shared.failed_containers.apply(&self.state, condition);
        }
        if !self.started && new.phase.as_deref() == Some("Running") {
            self.started = true;
            let took = Timestamp::now().duration_since(self.seen_at);
            self.shared.pod_start.observe(took.as_secs_f64());
        }
        let changed = new != self.previous;
        self.previous = new.clone();
        let status = Arc::new(new);
        self.view.send_replace(PodView { state: Arc::new(self.state.clone()), status: status.clone() });
        if let Some(writer) = self.status_writer.as_ref().filter(|_| changed || delete) {
            let replacing = self.state.containers.iter().any(ContainerState::is_between_instances);
            writer.update(|pending| {
                pending.replacing = replacing;
                pending.ending = self.state.is_deleting();
                pending.status = Some(status);
                pending.delete |= delete;
            });
        }
    }

    /// Updates the files in the pod's volumes. Sends the time of the next update to `refreshed`.
    fn refresh_volumes(&mut self, refreshed: mpsc::UnboundedSender<Option<Timestamp>>) {
        if !self.state.is_live() || self.state.volumes != SetupStep::Ready {
            return;
        }
        let context = self.context.clone();
        let pod = self.state.pod.clone();
        let node = self.shared.node.for_pod(&self.state.ips);
        self.tasks.spawn(async move {
            let updated = match context.sources.objects().await {
                Ok(objects) => context.volumes.refresh(&pod, &objects, &node).await,
                Err(error) => Err(error.to_string()),
            };
            if let Err(error) = updated {
                tracing::debug!(pod = %spec::display(&pod), %error, "volumes not refreshed");
            }
            // The worker may have ended.
            let _ = refreshed.send(context.volumes.next_refresh().await);
        });
    }

    /// Counts the end of a running container. It may be reported more than once.
    fn count_exit(&self, input: &Input) {
        let Input::Exited(ended) = input else { return };
        let mut containers = self.state.containers.iter();
        if let Some(container) =
            containers.find(|c| c.run.instance().is_some_and(|running| running.id == ended.id))
        {
            let labels = [container.role.metric_label(), &ended.exit_code.to_string(), &ended.reason];
            self.shared.terminated_containers.with_label_values(&labels).inc();
        }
    }

    fn collect_exit(&mut self, id: String) {
        let shared = self.shared.clone();
        let context = self.context.clone();
        let container = self.state.by_id(&id).map(|i| self.state.containers[i].spec.clone());
        let pod = self.state.pod.clone();
        self.tasks.spawn(async move { shared.executor.report_exit(&context, &pod, container, &id).await });
    }
}

/// Time from now until `at`; zero if it has passed.
fn until(at: Timestamp) -> Duration {
    Duration::try_from(at.duration_since(Timestamp::now())).unwrap_or_default()
}
