//! Devices of pods, from device plugins (extended resources) and from DRA drivers (ResourceClaims, also the one that
//! the scheduler creates for extended resources).
//!
//! A pod gets its devices before its sandbox is created, and waits until all are available. Running pods do not depend on
//! plugins or drivers.
//!
//! | file | content |
//! |---|---|
//! | `plugins.rs`, `allocation.rs` | device plugins; allocation of their devices |
//! | `dra_drivers.rs`, `claims.rs` | DRA drivers; preparation of claims |
//! | `health.rs`, `dra_health.rs` | health of devices in the status of pods; health reports of DRA drivers |
//! | `node_annotation.rs` | resources of device plugins in the Node |
//! | `cdi.rs` | changes to a container that a device requires |
//! | `nvidia.rs` | GPUs that `NVIDIA_VISIBLE_DEVICES` names |
//! | `pod_resources.rs` | pod resources API |
//! | `checkpoint.rs`, `messages.rs` | devices of all pods on disk; gRPC messages |

mod allocation;
mod cdi;
mod checkpoint;
mod claims;
mod dra_drivers;
mod dra_health;
mod health;
mod messages;
mod node_annotation;
mod nvidia;
mod plugins;
mod pod_resources;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::pods::extended_resources::CLASS_PREFIX;
use k8s_openapi::api::core::v1::{Container, Node, Pod, PodStatus};
use runtime::{ContainerSpec, Device};
use tokio::sync::watch;

use self::allocation::{Allocator, extended_resources};
use self::checkpoint::Checkpoint;
use self::claims::ClaimManager;
use self::health::HealthSnapshot;
use self::messages::ContainerAllocateResponse;
use self::nvidia::{GpuRequest, IgnoredVariable};
use self::plugins::DevicePlugins;
pub use self::plugins::Resources;
use self::pod_resources::PodResourcesLister;
use crate::common::blocking;
use crate::common::plugin_registry::PluginHandler;
use crate::pod::input::{Input, SandboxFailure};
use crate::pod::spec;
use crate::pod::state::PodState;
use crate::pod::workers::PodWorkers;

/// Name of the checkpoint in the data directory.
pub const CHECKPOINT_FILE: &str = "devices.json";

pub struct DeviceManager {
    data_dir: PathBuf,
    cdi_dirs: Vec<PathBuf>,
    node: watch::Receiver<Option<Arc<Node>>>,
    checkpoint: Arc<Checkpoint>,
    plugins: Arc<DevicePlugins>,
    allocator: Allocator,
    claims: ClaimManager,
}

impl DeviceManager {
    /// Reads the checkpoint.
    pub fn open(
        data_dir: &Path,
        cdi_dirs: &[PathBuf],
        client: &kube::Client,
        node: watch::Receiver<Option<Arc<Node>>>,
    ) -> io::Result<Arc<DeviceManager>> {
        let checkpoint = Checkpoint::open(&data_dir.join(CHECKPOINT_FILE))?;
        let plugins = DevicePlugins::new(checkpoint.clone());
        let allocator = Allocator {
            resources: plugins.resources.subscribe(),
            checkpoint: checkpoint.clone(),
            locks: Default::default(),
        };
        let claims = ClaimManager {
            client: client.clone(),
            drivers: Arc::default(),
            checkpoint: checkpoint.clone(),
            locks: Default::default(),
        };
        let data_dir = data_dir.to_owned();
        let cdi_dirs = cdi_dirs.to_vec();
        Ok(Arc::new(DeviceManager { data_dir, cdi_dirs, node, checkpoint, plugins, allocator, claims }))
    }

    /// Returns the resources of device plugins, as they change.
    pub fn resources(&self) -> watch::Receiver<Resources> {
        self.plugins.resources.subscribe()
    }

    /// Returns the handlers for plugins in `plugins_registry`.
    pub fn registrations(&self) -> Vec<Arc<dyn PluginHandler>> {
        vec![self.plugins.clone(), self.claims.drivers.clone()]
    }

    /// Serves the sockets for device plugins and pod resources. Never returns: without them, the node runs all other pods.
    pub async fn run(&self, workers: PodWorkers, node_name: &str) {
        let plugins = async {
            let dir = self.data_dir.join("device-plugins");
            if let Err(error) = self.plugins.clone().serve(dir.clone()).await {
                tracing::error!(%error, dir = %dir.display(), "device plugins cannot register");
            }
        };
        let pod_resources = async {
            let lister = PodResourcesLister {
                workers: workers.clone(),
                resources: self.resources(),
                checkpoint: self.checkpoint.clone(),
            };
            let socket = self.data_dir.join("pod-resources/kubelet.sock");
            match grpc::listen(&socket) {
                Ok(listener) => match grpc::serve(
                    listener,
                    Arc::new(move |method, request| lister.handle(method, request)),
                )
                .await {},
                Err(error) => {
                    tracing::error!(%error, socket = %socket.display(), "pod resources API not served")
                }
            }
        };
        let nodes = client::Api::all(self.claims.client.clone());
        tokio::join!(
            plugins,
            node_annotation::maintain(nodes, self.node.clone(), &self.plugins.resources),
            pod_resources,
            self.claims.drivers.health.expire(),
            self.wake_on_health_changes(&workers),
            self.claims.drivers.delete_stale_slices(self.claims.client.clone(), node_name)
        );
    }

    /// Makes the pods that hold devices update their status when a plugin or driver reports. Never returns.
    async fn wake_on_health_changes(&self, workers: &PodWorkers) {
        let mut plugins = self.resources();
        let mut reports = self.claims.drivers.health.reports.subscribe();
        loop {
            // The senders are parts of `self`.
            tokio::select! {
                _ = plugins.changed() => {}
                _ = reports.changed() => {}
            }
            let pods: BTreeSet<String> = self.pods().into_iter().collect();
            pods.iter().filter_map(|uid| workers.get(uid)).for_each(|worker| worker.send(Input::Wake));
        }
    }

    /// Adds the health of each container's devices to the status of a pod. When they are released, the health in
    /// `previous` remains: it may be the reason why the pod has failed.
    pub fn add_health(&self, pod: &PodState, previous: &PodStatus, status: &mut PodStatus) {
        let held = self.checkpoint.state();
        let plugins = self.plugins.resources.borrow();
        let reports = self.claims.drivers.health.reports.borrow();
        let snapshot = HealthSnapshot { held: &held, plugins: &plugins, reports: &reports };
        for container in
            status.init_container_statuses.iter_mut().chain(&mut status.container_statuses).flatten()
        {
            let Some(i) = pod.by_name(&container.name) else { continue };
            let current = Some(snapshot.of_container(pod.uid(), &pod.containers[i].spec));
            container.allocated_resources_status = current.filter(|all| !all.is_empty()).or_else(|| {
                let mut before =
                    previous.init_container_statuses.iter().chain(&previous.container_statuses).flatten();
                before.find(|before| before.name == container.name)?.allocated_resources_status.clone()
            });
        }
    }

    /// Checks that this node or a claim has the extended resources of a pod, which may have bypassed the scheduler. Other
    /// schedulers may manage resources that no node reports.
    pub fn check_resources(&self, pod: &Pod) -> Result<(), SandboxFailure> {
        let node = self.node.borrow().clone();
        let capacity = node.as_ref().and_then(|node| node.status.as_ref()?.capacity.as_ref());
        let exists = |name: &str| capacity.is_some_and(|all| all.contains_key(name)) || self.has_plugin(name);
        let is_default =
            spec::spec(pod).scheduler_name.as_deref().is_none_or(|name| name == "default-scheduler");
        for name in extended_resources(pod) {
            let remedy = match name.starts_with(CLASS_PREFIX) {
                _ if exists(name) || self.claims.provides(pod, name) => continue,
                true => {
                    "only the scheduler allocates devices of a DeviceClass, create the pod without nodeName"
                }
                false if is_default => "install its device plugin",
                false => continue,
            };
            return Err(SandboxFailure::NoDevices(format!("this node has no {name}: {remedy}")));
        }
        Ok(())
    }

    fn has_plugin(&self, resource: &str) -> bool {
        self.plugins.resources.borrow().contains_key(resource)
            || self
                .node
                .borrow()
                .as_ref()
                .is_some_and(|node| node_annotation::resources_of(node).any(|name| name == resource))
    }

    /// Allocates and prepares all devices of a pod.
    pub async fn prepare(&self, pod: &Pod) -> Result<(), SandboxFailure> {
        for resource in extended_resources(pod) {
            if self.has_plugin(resource) && !self.claims.provides(pod, resource) {
                self.allocator.allocate(pod, resource).await.map_err(SandboxFailure::NoDevices)?;
            }
        }
        self.claims.prepare(pod).await.map_err(SandboxFailure::NoDynamicResources)
    }

    /// Returns the GPUs that a container requests by its environment.
    pub fn gpu_request(&self, pod: &Pod, spec: &ContainerSpec, image_env: &[String]) -> Option<GpuRequest> {
        let runtime_class = spec::spec(pod).runtime_class_name.as_deref();
        GpuRequest::from_container(spec, image_env, runtime_class, &self.data_dir)
    }

    /// Adds its devices to the configuration of a container that is about to start. Allocated GPUs override `gpu_request`.
    /// Returns a warning if that request has no effect on a node with NVIDIA's driver.
    pub async fn configure(
        &self,
        uid: &str,
        pod_dir: &Path,
        container: &Container,
        mut gpu_request: Option<GpuRequest>,
        spec: &mut ContainerSpec,
    ) -> Result<Option<IgnoredVariable>, String> {
        let state = self.checkpoint.state();
        let mut names = BTreeSet::new();
        for allocation in state.allocations_of(uid, &container.name) {
            self.allocator.pre_start(allocation).await?;
            names.extend(cdi_devices(&allocation.response));
            apply(allocation.response.clone(), spec);
        }
        for (_, device) in state.claims_of(uid).flat_map(|held| held.devices_of(container)) {
            names.extend(device.cdi_device_ids.iter().cloned());
        }
        if names.iter().any(|name| nvidia::is_gpu(name)) {
            gpu_request = None;
        }
        if names.is_empty() && gpu_request.is_none() {
            return Ok(None);
        }
        let dirs = self.cdi_dirs.clone();
        let nodes = pod_dir.join("devices");
        let edits = blocking::run(move || {
            let allocated = cdi::resolve(&dirs, names.clone());
            let mut all = allocated.map_err(|error| io::Error::other(nvidia::with_remedy(error, &names)))?;
            let mut warning = None;
            // The container starts without these: its image may also be meant for nodes without GPUs.
            match gpu_request.map(|request| request.resolve(&dirs)) {
                Some(Ok(edits)) => all.extend(edits),
                Some(Err(reason)) if nvidia::has_driver() => warning = Some(reason),
                Some(Err(_)) | None => {}
            }
            all.iter_mut().try_for_each(|edits| edits.create_nodes(&nodes))?;
            Ok((all, warning))
        });
        let (edits, warning) = edits.await?;
        edits.into_iter().try_for_each(|edits| edits.apply(spec))?;
        Ok(warning)
    }

    /// Frees the devices of a pod whose containers have ended.
    pub async fn release(&self, uid: &str) -> Result<(), String> {
        self.allocator.release(uid).await?;
        self.claims.release(uid).await
    }

    /// Returns the uids of the pods that hold devices.
    pub fn pods(&self) -> Vec<String> {
        let state = self.checkpoint.state();
        state
            .allocations
            .iter()
            .map(|held| &held.pod_uid)
            .chain(state.claims.iter().map(|held| &held.pod_uid))
            .cloned()
            .collect()
    }
}

fn apply(response: ContainerAllocateResponse, spec: &mut ContainerSpec) {
    // The container's own variables override these.
    spec.env.expose_mut().splice(0..0, response.envs);
    for mount in response.mounts {
        cdi::add_mount(spec, mount.host_path.into(), mount.container_path.into(), mount.read_only);
    }
    for device in response.devices {
        let host_path = device.host_path.into();
        let container_path = device.container_path.into();
        cdi::add_device(spec, Device { host_path, container_path, permissions: device.permissions });
    }
}

/// Returns the names of the CDI devices in a device plugin's response.
fn cdi_devices(response: &ContainerAllocateResponse) -> Vec<String> {
    let annotated = response.annotations.iter().filter(|(key, _)| key.starts_with("cdi.k8s.io/"));
    let annotated = annotated.flat_map(|(_, names)| names.split(',')).map(str::to_owned);
    let names: Vec<String> =
        response.cdi_devices.iter().map(|device| device.name.clone()).chain(annotated).collect();
    // By default, NVIDIA's plugin only sets this variable, for NVIDIA's own container runtime.
    if names.is_empty() { nvidia::allocated_devices(response) } else { names }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn plugins_name_cdi_devices_in_four_ways() {
        let dir = "/var/run/nvidia-container-devices";
        let mounts = ["GPU-a", "imex/0"].map(|name| json!({ "container_path": format!("{dir}/{name}"), "host_path": "/dev/null", "read_only": false }));
        let nvidia = json!({ "NVIDIA_VISIBLE_DEVICES": "0,1" });
        for (response, expected) in [
            (json!({ "envs": { "A": "1" }, "annotations": { "a": "b" } }), vec![]),
            (json!({ "cdi_devices": [{ "name": "a/b=c" }], "envs": nvidia }), vec!["a/b=c"]),
            (json!({ "annotations": { "cdi.k8s.io/x": "a/b=c,a/b=d" } }), vec!["a/b=c", "a/b=d"]),
            (json!({ "envs": nvidia }), vec!["nvidia.com/gpu=0", "nvidia.com/gpu=1"]),
            (
                json!({ "envs": { "NVIDIA_VISIBLE_DEVICES": dir }, "mounts": mounts }),
                vec!["nvidia.com/gpu=GPU-a"],
            ),
        ] {
            assert_eq!(cdi_devices(&serde_json::from_value(response).unwrap()), expected);
        }
    }
}
