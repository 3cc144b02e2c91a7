//! A read-only socket of the Container Runtime Interface, for `crictl` and for monitoring and security agents.
//!
//! - this file: the methods; `objects`: sandboxes, containers and images; `usage`: their statistics; `messages`
//! - `shared_socket`: the same service at a well-known path

mod messages;
mod objects;
mod shared_socket;
mod usage;

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use futures::{FutureExt, StreamExt};
use grpc::{Code, Responses, RpcError, decode, respond};
use network::PodNetwork;
use prost::Message;
use runtime::Runtime;

use crate::pod::workers::PodWorkers;
use crate::server::CpuRates;
use messages as m;
use objects::{Objects, has_labels};
pub use shared_socket::{CRI_SOCKET_DIR, remove_cri_socket};
use usage::Usage;

/// Path in the data directory. It has a directory of its own, because agents mount that of the socket.
const SOCKET: &str = "cri/cri.sock";

pub struct CriServer {
    pub runtime: Arc<Runtime>,
    pub network: Arc<dyn PodNetwork>,
    pub workers: PodWorkers,
    pub storage: Arc<super::StorageUsage>,
    pub data_dir: PathBuf,
    /// Directory of the second socket.
    pub shared_dir: Option<PathBuf>,
}

impl CriServer {
    /// Serves the sockets. Never returns.
    pub async fn run(self) {
        let socket = self.data_dir.join(SOCKET);
        let objects = Objects { runtime: self.runtime, workers: self.workers };
        let usage = Usage {
            objects: objects.clone(),
            storage: self.storage,
            rates: CpuRates::default(),
            data_dir: self.data_dir,
        };
        let methods = Methods { objects, usage: Arc::new(usage), network: self.network };
        let handler: grpc::Handler = Arc::new(move |method, request| methods.call(method, request));
        let mut listeners = Vec::new();
        match grpc::listen(&socket) {
            Ok(listener) => listeners.push(listener),
            Err(error) => tracing::error!(%error, socket = %socket.display(), "CRI socket not served"),
        }
        if let Some(dir) = self.shared_dir {
            match shared_socket::listen(&dir) {
                Ok(Some(listener)) => listeners.push(listener),
                Ok(None) => tracing::info!(dir = %dir.display(), "second CRI socket not served: path in use"),
                Err(error) => tracing::warn!(%error, dir = %dir.display(), "second CRI socket not served"),
            }
        }
        join_all(listeners.into_iter().map(|listener| grpc::serve(listener, handler.clone()))).await;
        std::future::pending().await
    }
}

struct Methods {
    objects: Objects,
    usage: Arc<Usage>,
    network: Arc<dyn PodNetwork>,
}

impl Methods {
    fn call(&self, method: &str, request: Bytes) -> Result<Responses, RpcError> {
        let objects = &self.objects;
        let name = method
            .strip_prefix("/runtime.v1.")
            .and_then(|rest| rest.split_once('/'))
            .map_or("", |(_, name)| name);
        Ok(match name {
            "Version" => respond(&self.version()),
            "Status" => respond(&self.status()),
            "ListPodSandbox" => respond(
                &objects.sandboxes(&decode::<m::SandboxesRequest>(request)?.filter.unwrap_or_default()),
            ),
            "PodSandboxStatus" => respond(&objects.sandbox_status(&decode(request)?)?),
            "ListContainers" => respond(
                &objects.containers(&decode::<m::ContainersRequest>(request)?.filter.unwrap_or_default()),
            ),
            "ContainerStatus" => {
                let request: m::ById = decode(request)?;
                let status =
                    objects.clone().container_status(objects.find_container(&request.id)?, request.verbose);
                status.map(|status| status.map(|message| message.encode_to_vec())).into_stream().boxed()
            }
            "ListImages" => {
                respond(&objects.images(&decode::<m::ImagesRequest>(request)?.filter.unwrap_or_default()))
            }
            "ImageStatus" => respond(&objects.image(&decode(request)?)),
            "ImageFsInfo" => respond(&self.usage.images()),
            "ListContainerStats" => {
                self.container_stats(decode::<m::ContainerStatsRequest>(request)?.filter.unwrap_or_default())
            }
            "ContainerStats" => {
                let id = objects.find_container(&decode::<m::ById>(request)?.id)?.id;
                self.container_stats(m::ContainerStatsFilter { id, ..Default::default() })
            }
            "ListPodSandboxStats" => {
                self.sandbox_stats(decode::<m::SandboxStatsRequest>(request)?.filter.unwrap_or_default())
            }
            "PodSandboxStats" => {
                let id = objects.find_sandbox(&decode::<m::ById>(request)?.id)?.id;
                self.sandbox_stats(m::SandboxStatsFilter { id, ..Default::default() })
            }
            _ => {
                let message = format!(
                    "{method} is not supported: this socket only reads. Use kubectl, or `trireme image`"
                );
                return Err(RpcError { code: Code::Unimplemented, message });
            }
        })
    }

    fn version(&self) -> m::Version {
        let own = self.objects.runtime.version();
        m::Version {
            version: "0.1.0".to_owned(),
            runtime_name: own.runtime_name,
            runtime_version: own.runtime_version,
            runtime_api_version: "v1".to_owned(),
        }
    }

    fn status(&self) -> m::StatusResponse {
        let condition = |(kind, state): (&str, Result<(), String>)| m::Condition {
            kind: kind.to_owned(),
            status: state.is_ok(),
            reason: if state.is_ok() { "" } else { "NetworkPluginNotReady" }.to_owned(),
            message: state.err().unwrap_or_default(),
        };
        let conditions =
            [("RuntimeReady", Ok(())), ("NetworkReady", self.network.ready())].map(condition).into();
        m::StatusResponse { status: Some(m::RuntimeStatus { conditions }) }
    }

    fn container_stats(&self, filter: m::ContainerStatsFilter) -> Responses {
        let (usage, m::ContainerStatsFilter { id, sandbox_id, labels }) = (self.usage.clone(), filter);
        let found = self.objects.containers(&m::ContainerFilter { id, sandbox_id, labels, state: None });
        respond_later(async move { m::ContainerStatsList { items: usage.containers(found) } })
    }

    fn sandbox_stats(&self, filter: m::SandboxStatsFilter) -> Responses {
        let usage = self.usage.clone();
        let mut found = self.objects.sandboxes(&m::SandboxFilter::default());
        found.items.retain(|sandbox| {
            sandbox.id.starts_with(&filter.id) && has_labels(&sandbox.labels, &filter.labels)
        });
        respond_later(async move { m::SandboxStatsList { items: usage.sandboxes(found) } })
    }
}

fn respond_later(response: impl Future<Output: Message> + Send + 'static) -> Responses {
    response.map(|message| Ok(message.encode_to_vec())).into_stream().boxed()
}
