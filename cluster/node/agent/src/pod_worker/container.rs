//! Creation and start of containers.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client::Cache;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use runtime::{ContainerSpec, LogLimits, Mount, Propagation, Runtime, RuntimeError};

use super::context::PodContext;
use super::stop::ContainerStopper;
use super::{exit, sub_paths};
use crate::common::blocking;
use crate::common::events::EventRecorder;
use crate::common::metrics::Metrics;
use crate::containers::container_spec::{self, ContainerInput};
use crate::containers::hooks;
use crate::devices::DeviceManager;
use crate::logs::{self, LogLinks};
use crate::pod::input::{Input, StartFailure};
use crate::pod::spec::{self, Role};
use crate::pod::state::{Instance, PodState, Terminated};
use crate::pod_settings::env::{self, EnvInput, NodeValues};
use crate::pod_settings::env_files::{self, Files};
use crate::pod_settings::security::SecurityConfig;
use crate::volumes::Layout;

/// Time limit for the first list of Services.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates and starts the containers of a node's pods.
pub struct ContainerManager {
    pub runtime: Arc<Runtime>,
    pub devices: Arc<DeviceManager>,
    pub layout: Layout,
    /// All Services of the cluster, for service environment variables.
    pub services: Cache<Service>,
    pub stopper: ContainerStopper,
    pub events: EventRecorder,
    pub metrics: Metrics,
    pub node: NodeValues,
    pub machine_memory: u64,
    /// Directory of all container logs.
    pub log_dir: PathBuf,
    pub log_limits: LogLimits,
    pub log_links: LogLinks,
    pub security: SecurityConfig,
}

impl ContainerManager {
    /// Creates and starts container `i` of a pod, and runs its postStart hook.
    pub async fn start(
        &self,
        context: &PodContext,
        state: &PodState,
        i: usize,
        attempt: u32,
    ) -> Result<Instance, StartFailure> {
        let c = &state.containers[i];
        let id = self.create(context, state, i, attempt).await?;
        self.events.pod(&state.pod, Some(&c.spec), false, "Created", "Container created".to_owned());
        let started = self.metrics.operation("start_container", self.runtime.start_container(&id)).await;
        if let Err(error) = started {
            self.events.pod(&state.pod, Some(&c.spec), true, "Failed", format!("Error: {error}"));
            return Err(StartFailure::Ended(not_started(&id, &error).into()));
        }
        self.events.pod(&state.pod, Some(&c.spec), false, "Started", "Container started".to_owned());
        self.metrics.started_containers.with_label_values(&[c.role.metric_label()]).inc();
        let status = self.runtime.container(&id);
        if let Some(Err(error)) = status.as_ref().map(|status| self.log_links.add(status)) {
            tracing::warn!(
                pod = %spec::display(&state.pod),
                container = c.name(),
                %error,
                "cannot link container log: log collectors will not find it"
            );
        }
        let started_at = status.as_ref().and_then(|s| s.started_at).unwrap_or_else(Timestamp::now);
        let instance = Instance { id, started_at, user: status.and_then(|s| s.user) };
        self.run_post_start_hook(context, state, i, attempt, &instance).await?;
        Ok(instance)
    }

    /// Runs the postStart hook of a container, if it has one. If the hook fails, the container is stopped.
    async fn run_post_start_hook(
        &self,
        context: &PodContext,
        state: &PodState,
        i: usize,
        attempt: u32,
        instance: &Instance,
    ) -> Result<(), StartFailure> {
        let c = &state.containers[i];
        let id = &instance.id;
        let hook = c.spec.lifecycle.as_ref().and_then(|l| l.post_start.as_ref());
        let Some(hook) = hook.filter(|_| c.role.is_service()) else { return Ok(()) };
        let instance = instance.clone();
        context.inbox.send(Input::PostStartHookStarted { container: i, attempt, instance });
        let run = hooks::run(&self.runtime, &self.events, state, hook, &c.spec, id);
        let Err(error) = run.await else { return Ok(()) };
        tracing::info!(pod = %spec::display(&state.pod), container = c.name(), %error, "postStart hook failed");
        let message = "PostStartHook failed".to_owned();
        self.events.pod(&state.pod, Some(&c.spec), true, "FailedPostStartHook", message);
        self.events.pod(&state.pod, Some(&c.spec), false, "Killing", "FailedPostStartHook".to_owned());
        self.stopper.stop(state, i, id, spec::grace_s(&state.pod), true).await;
        let ended = exit::collect(&self.runtime, &self.layout, Some(c.spec.clone()), id).await;
        Err(StartFailure::Ended(ended.into()))
    }

    async fn create(
        &self,
        context: &PodContext,
        state: &PodState,
        i: usize,
        attempt: u32,
    ) -> Result<String, StartFailure> {
        let c = &state.containers[i];
        if crate::volumes::lacks_volume(&state.pod, &c.spec, &context.volumes.paths()) {
            let objects = context.sources.objects().await.map_err(|e| config_error(e.to_string()))?;
            Box::pin(context.volumes.prepare(&state.pod, &objects, &self.node))
                .await
                .map_err(config_error)?;
        }
        let env = self.environment(context, state, i).await.map_err(config_error)?;
        let name = c.spec.image.as_deref().unwrap_or_default();
        let image = self.runtime.image(name);
        let image = image.ok_or_else(|| create_error(format!("image \"{name}\": not found")))?;
        let log_dir = logs::files::without_link(container_spec::log_dir(&self.log_dir, &state.pod));
        let spec = container_spec::container(ContainerInput {
            pod: &state.pod,
            container: &c.spec,
            attempt,
            image: &image,
            env,
            layout: &self.layout,
            volumes: &context.volumes.paths(),
            log_dir: &log_dir,
            machine_memory: self.machine_memory,
            security: &self.security,
        });
        let mut spec = spec.map_err(|e| config_error(e.to_string()))?;
        self.add_devices(state, i, &image.config.env, &mut spec).await?;
        self.check_propagation(state, i, &spec.mounts).await.map_err(|e| create_error(e.to_string()))?;
        spec.log_limits = self.log_limits;
        spec.target_container = debug_target(state, i).map_err(|failure| *failure)?;
        let termination_log = self.layout.termination_log(state.uid(), c.name(), attempt);
        blocking::run(move || {
            use std::os::unix::fs::PermissionsExt;
            if let Some(dir) = termination_log.parent() {
                std::fs::create_dir_all(dir)?;
            }
            std::fs::write(&termination_log, b"")?;
            std::fs::set_permissions(&termination_log, std::fs::Permissions::from_mode(0o666))
        })
        .await
        .map_err(create_error)?;
        // As late as possible: the steps above can take long.
        context.volumes.check(&state.pod, &c.spec).await.map_err(StartFailure::VolumeLost)?;
        sub_paths::resolve(&mut spec.mounts, &context.volumes.paths())
            .await
            .map_err(|e| config_error(e.to_string()))?;
        let created = self.runtime.create_container(state.uid(), spec);
        self.metrics.operation("create_container", created).await.map_err(|e| create_error(e.to_string()))
    }

    async fn add_devices(
        &self,
        state: &PodState,
        i: usize,
        image_env: &[String],
        spec: &mut ContainerSpec,
    ) -> Result<(), StartFailure> {
        let container = &state.containers[i].spec;
        // An external handler, such as NVIDIA's runtime, interprets the environment itself.
        let gpu_request = match self.runtime.sandbox(state.uid()).and_then(|sandbox| sandbox.handler) {
            Some(_) => None,
            None => self.devices.gpu_request(&state.pod, spec, image_env),
        };
        let pod_dir = self.layout.pod(state.uid());
        let configured = self.devices.configure(state.uid(), &pod_dir, container, gpu_request, spec);
        if let Some(warning) = configured.await.map_err(create_error)? {
            self.events.pod(&state.pod, Some(container), true, "VisibleDevicesIgnored", warning.to_string());
        }
        Ok(())
    }

    /// Refuses `Bidirectional` without effect, because other pods would write beneath the volumes that container `i`
    /// mounts for them. `HostToContainer` gets a warning: the container sees all mounts that exist at its start.
    async fn check_propagation(&self, state: &PodState, i: usize, mounts: &[Mount]) -> std::io::Result<()> {
        for mount in mounts {
            if mount.propagation == Propagation::Private {
                continue;
            }
            let layout = self.layout.clone();
            let checked = mount.clone();
            // A hostPath may be on an unreachable server.
            match blocking::run_apart(move || layout.check_propagation(&checked)).await? {
                Err(error) if mount.propagation == Propagation::HostToContainer => {
                    let c = &state.containers[i];
                    let message = format!("The container will not see later mounts: {error}");
                    self.events.pod(&state.pod, Some(&c.spec), true, "FailedMountPropagation", message);
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// Environment variables of a container.
    async fn environment(
        &self,
        context: &PodContext,
        state: &PodState,
        i: usize,
    ) -> Result<Vec<(String, String)>, String> {
        let objects = context.sources.objects().await.map_err(|e| e.to_string())?;
        // The API servers may depend on a static pod, so that it must not wait for them.
        if !spec::is_static(&state.pod) {
            let synced = tokio::time::timeout(SERVICES_TIMEOUT, self.services.synced()).await;
            synced.map_err(|_| "services have not yet been read at least once, cannot construct envvars")?;
        }
        let services = self.services.list();
        let input = EnvInput {
            pod: &state.pod,
            container: &state.containers[i].spec,
            node: &self.node.for_pod(&state.ips),
            objects: &objects,
            services: &services,
            files: &self.env_files(state, i).await,
        };
        env::build(&input).map_err(|e| e.to_string())
    }

    /// Reads the files from which the container takes environment variables.
    async fn env_files(&self, state: &PodState, i: usize) -> Files {
        let container = state.containers[i].spec.clone();
        if !env_files::is_needed(&container) {
            return Files::new();
        }
        let layout = self.layout.clone();
        let pod = state.pod.clone();
        let volume_dir = move |name: &str| {
            let volume = spec::spec(&pod).volumes.iter().flatten().find(|v| v.name == name)?;
            layout.volume(spec::uid(&pod), volume)
        };
        // On failure, each reference reports its file as missing.
        blocking::run(move || Ok(env_files::read_all(&container, volume_dir))).await.unwrap_or_default()
    }
}

fn config_error(message: String) -> StartFailure {
    StartFailure::NotCreated { reason: "CreateContainerConfigError", message }
}

fn create_error(message: String) -> StartFailure {
    StartFailure::NotCreated { reason: "CreateContainerError", message }
}

/// Container whose processes are visible to an ephemeral one (`kubectl debug --target`).
fn debug_target(state: &PodState, i: usize) -> Result<Option<String>, Box<StartFailure>> {
    let c = &state.containers[i];
    let s = spec::spec(&state.pod);
    let mut ephemeral = s.ephemeral_containers.iter().flatten();
    let own = ephemeral.find(|e| c.role == Role::Ephemeral && e.name == c.name());
    let target = own.and_then(|e| e.target_container_name.as_ref()).filter(|name| !name.is_empty());
    let Some(name) = target else { return Ok(None) };
    match state.by_name(name).map(|i| &state.containers[i]) {
        Some(c) if c.created => match c.run.instance() {
            Some(instance) => Ok(Some(instance.id.clone())),
            None => Err(Box::new(create_error(format!("target container {name} is not running")))),
        },
        _ => Err(Box::new(config_error(format!("unable to find target container {name}")))),
    }
}

fn not_started(id: &str, error: &RuntimeError) -> Terminated {
    Terminated {
        id: id.to_owned(),
        exit_code: exit::START_ERROR_CODE,
        signal: None,
        reason: "StartError".to_owned(),
        message: error.to_string(),
        started_at: Some(Timestamp::UNIX_EPOCH),
        finished_at: Some(Timestamp::now()),
        user: None,
    }
}
