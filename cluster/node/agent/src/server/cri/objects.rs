//! Sandboxes, containers and images in the form of the CRI. As with containerd, a unique beginning stands for an ID.

use std::sync::Arc;

use grpc::{Code, RpcError};
use jiff::Timestamp;
use kube::ResourceExt;
use runtime::{ContainerState, ContainerUser, ImageInfo, Propagation, Runtime};
use serde_json::json;

use super::messages::{self as m, Labels};
use crate::containers::container_spec;
use crate::pod::spec;
use crate::pod::workers::PodWorkers;

/// Values of the enumerations `ContainerState` and `NamespaceMode`.
pub const RUNNING: u64 = 1;
const OF_POD: u64 = 0;
const OF_CONTAINER: u64 = 1;
const OF_NODE: u64 = 2;

#[derive(Clone)]
pub struct Objects {
    pub runtime: Arc<Runtime>,
    pub workers: PodWorkers,
}

pub fn has_labels(labels: &Labels, wanted: &Labels) -> bool {
    wanted.iter().all(|(key, value)| labels.get(key) == Some(value))
}

pub fn nanoseconds(time: Timestamp) -> i64 {
    time.as_nanosecond() as i64
}

fn text(value: impl ToString) -> m::Text {
    m::Text { value: value.to_string() }
}

fn only<T>(what: &str, id: &str, mut found: impl Iterator<Item = T>) -> Result<T, RpcError> {
    match (found.next(), found.next()) {
        (Some(one), None) if !id.is_empty() => Ok(one),
        (None, _) => Err(RpcError { code: Code::NotFound, message: format!("{what} {id:?} not found") }),
        _ => Err(RpcError {
            code: Code::InvalidArgument,
            message: format!("{id:?} does not identify one {what}"),
        }),
    }
}

fn info(is_requested: bool, content: serde_json::Value) -> Labels {
    is_requested.then(|| ("info".to_owned(), content.to_string())).into_iter().collect()
}

impl Objects {
    pub fn sandboxes(&self, filter: &m::SandboxFilter) -> m::Sandboxes {
        let all = self.runtime.sandboxes().into_iter().filter(|sandbox| sandbox.id.starts_with(&filter.id));
        let is_selected = |sandbox: &m::Sandbox| {
            filter.state.as_ref().is_none_or(|state| state.value == sandbox.state)
                && has_labels(&sandbox.labels, &filter.labels)
        };
        m::Sandboxes { items: all.map(|sandbox| self.sandbox(sandbox)).filter(is_selected).collect() }
    }

    pub fn find_sandbox(&self, id: &str) -> Result<runtime::Sandbox, RpcError> {
        only("sandbox", id, self.runtime.sandboxes().into_iter().filter(|sandbox| sandbox.id.starts_with(id)))
    }

    /// It has the labels and annotations of its pod, as with the kubelet.
    fn sandbox(&self, own: runtime::Sandbox) -> m::Sandbox {
        let pod = self.workers.get(&own.id).map(|worker| worker.pod()).unwrap_or_default();
        m::Sandbox {
            metadata: Some(m::SandboxMetadata {
                name: own.name,
                uid: own.id.clone(),
                namespace: own.namespace,
                attempt: own.attempt,
            }),
            id: own.id,
            state: u64::from(!own.ready),
            created_at: nanoseconds(own.created_at),
            labels: pod.labels().clone().into_iter().chain(own.labels).collect(),
            annotations: pod.annotations().clone(),
            runtime_handler: own.handler.map(|handler| handler.name).unwrap_or_default(),
        }
    }

    pub fn sandbox_status(&self, request: &m::ById) -> Result<m::SandboxStatusResponse, RpcError> {
        let own = self.find_sandbox(&request.id)?;
        let state = self.workers.get(&own.id).map(|worker| worker.view.borrow().state.clone());
        let (pod, ips) = state.map(|state| (state.pod.clone(), state.ips.clone())).unwrap_or_default();
        let mode =
            |is_of_node: Option<bool>, otherwise| if is_of_node == Some(true) { OF_NODE } else { otherwise };
        let is_shared = spec::spec(&pod).share_process_namespace == Some(true);
        let options = Some(m::NamespaceModes {
            network: mode(Some(own.host_network), OF_POD),
            pid: mode(spec::spec(&pod).host_pid, if is_shared { OF_POD } else { OF_CONTAINER }),
            ipc: mode(spec::spec(&pod).host_ipc, OF_POD),
        });
        let mut ips = ips.iter().filter(|_| !own.host_network).map(text);
        let network =
            Some(m::Addresses { first: ips.next().unwrap_or_default().value, others: ips.collect() });
        let info = info(request.verbose, json!({"pid": own.pid}));
        let m::Sandbox { id, metadata, state, created_at, labels, annotations, runtime_handler } =
            self.sandbox(own);
        let linux = Some(m::LinuxStatus { namespaces: Some(m::Namespaces { options }) });
        let status = m::SandboxStatus {
            id,
            metadata,
            state,
            created_at,
            network,
            linux,
            labels,
            annotations,
            runtime_handler,
        };
        Ok(m::SandboxStatusResponse { status: Some(status), info })
    }

    pub fn containers(&self, filter: &m::ContainerFilter) -> m::Containers {
        let is_selected = |container: &m::Container| {
            container.id.starts_with(&filter.id)
                && container.sandbox_id.starts_with(&filter.sandbox_id)
                && filter.state.as_ref().is_none_or(|state| state.value == container.state)
                && has_labels(&container.labels, &filter.labels)
        };
        m::Containers {
            items: self
                .runtime
                .containers()
                .into_iter()
                .map(|own| self.container(own))
                .filter(is_selected)
                .collect(),
        }
    }

    pub fn find_container(&self, id: &str) -> Result<runtime::ContainerStatus, RpcError> {
        only(
            "container",
            id,
            self.runtime.containers().into_iter().filter(|container| container.id.starts_with(id)),
        )
    }

    fn container(&self, own: runtime::ContainerStatus) -> m::Container {
        let image = self.runtime.image(&own.image_id);
        let name =
            image.as_ref().and_then(|image| image.names.first()).filter(|_| own.image_ref == own.image_id);
        let digest = image.as_ref().and_then(|image| image.digests.first());
        m::Container {
            id: own.id,
            sandbox_id: own.sandbox_id,
            metadata: Some(m::ContainerMetadata { name: own.name, attempt: own.attempt }),
            image: Some(text(name.unwrap_or(&own.image_ref))),
            image_ref: digest.unwrap_or(&own.image_id).clone(),
            state: match own.state {
                ContainerState::Created => 0,
                ContainerState::Running => RUNNING,
                ContainerState::Exited => 2,
            },
            created_at: nanoseconds(own.created_at),
            labels: own.labels,
            annotations: own.annotations,
            image_id: own.image_id,
        }
    }

    pub async fn container_status(
        self,
        own: runtime::ContainerStatus,
        is_verbose: bool,
    ) -> Result<m::ContainerStatusResponse, RpcError> {
        let mounts = self.runtime.container_mounts(&own.id).await;
        let mounts = mounts.map_err(|error| RpcError { code: Code::Internal, message: error.to_string() })?;
        let pod = self.workers.get(&own.sandbox_id).map(|worker| worker.pod()).unwrap_or_default();
        let declared = spec::all_containers(&pod).into_iter().map(|(_, c)| c).find(|c| c.name == own.name);
        let m::Container {
            id,
            sandbox_id,
            metadata,
            image,
            image_ref,
            state,
            created_at,
            labels,
            annotations,
            image_id,
        } = self.container(own.clone());
        let reason = match own.exit_code {
            None => "",
            Some(_) if own.oom_killed => "OOMKilled",
            Some(0) => "Completed",
            Some(_) => "Error",
        };
        let status = m::ContainerStatus {
            id,
            metadata,
            state,
            created_at,
            started_at: own.started_at.map_or(0, nanoseconds),
            finished_at: own.finished_at.map_or(0, nanoseconds),
            exit_code: own.exit_code.unwrap_or(0),
            image,
            image_ref,
            reason: reason.to_owned(),
            message: own.message,
            labels,
            annotations,
            log_path: own.log_path.display().to_string(),
            image_id,
            mounts: mounts.into_iter().map(mount).collect(),
            resources: declared.as_ref().map(|c| resources(&container_spec::resources(&pod, c))),
            user: own.user.map(|ContainerUser { uid, gid, groups }| m::User {
                linux: Some(m::LinuxUser { uid, gid, groups }),
            }),
        };
        let privileged =
            declared.map(|c| c.security_context.and_then(|context| context.privileged) == Some(true));
        let info =
            info(is_verbose, json!({"pid": own.pid, "sandboxID": sandbox_id, "privileged": privileged}));
        Ok(m::ContainerStatusResponse { status: Some(status), info })
    }

    /// Returns the image of the request, or all if it names none.
    pub fn images(&self, request: &m::ImageRequest) -> m::Images {
        match request.image.as_ref().is_some_and(|name| !name.value.is_empty()) {
            true => self.image(request),
            false => m::Images { items: self.runtime.images().into_iter().map(image).collect() },
        }
    }

    /// Returns no image if it does not exist.
    pub fn image(&self, request: &m::ImageRequest) -> m::Images {
        let found = request.image.as_ref().and_then(|name| self.runtime.image(&name.value));
        m::Images { items: found.into_iter().map(image).collect() }
    }
}

fn mount(own: runtime::Mount) -> m::Mount {
    let mut source = own.host_path;
    source.extend(own.sub_path);
    m::Mount {
        container_path: own.container_path.display().to_string(),
        host_path: source.display().to_string(),
        read_only: own.read_only,
        propagation: match own.propagation {
            Propagation::Private => 0,
            Propagation::HostToContainer => 1,
            Propagation::Bidirectional => 2,
        },
        recursive_read_only: own.recursive_read_only,
    }
}

fn resources(own: &runtime::Resources) -> m::Resources {
    let linux = m::LinuxResources {
        cpu_period: own.cpu_period.unwrap_or(0),
        cpu_quota: own.cpu_quota.unwrap_or(0),
        cpu_shares: own.cpu_shares.unwrap_or(0),
        memory_limit: own.memory_limit.unwrap_or(0),
    };
    m::Resources { linux: Some(linux) }
}

fn image(own: ImageInfo) -> m::Image {
    m::Image { id: own.id, tags: own.names, digests: own.digests, size: own.size }
}
