//! Fake CSI driver that behaves like csi-driver-host-path on a node: it keeps track of staged and published volumes,
//! rejects calls in the wrong order, and is idempotent. Mounting creates a directory; a device is a file.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use http::{Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::net::UnixListener;
use tokio::sync::Notify;

use grpc::Code;
use prost::Message;

use super::super::messages::{
    Empty, NodeExpandVolumeRequest, NodeGetCapabilitiesResponse, NodeGetInfoResponse,
    NodeGetVolumeStatsResponse, NodePublishVolumeRequest, NodeServiceCapability, NodeStageVolumeRequest,
    NodeUnpublishVolumeRequest, Rpc, RpcType, Unit, VolumeCondition, VolumeUsage,
};

pub const NAME: &str = "hostpath.csi.k8s.io";
/// Largest size to which it can expand a volume, in bytes.
const MAX_SIZE: i64 = 8 << 30;

/// Simulates the death of the agent: the call that the driver does not answer, and whether it still executes it.
#[derive(Clone, Copy, Debug)]
pub struct Silence {
    pub call: usize,
    pub works: bool,
}

#[derive(Default)]
pub struct State {
    /// Method and volume of each call.
    pub calls: Vec<String>,
    pub staged: BTreeMap<String, PathBuf>,
    pub published: BTreeMap<String, BTreeSet<PathBuf>>,
    /// Volume context of the last published volume.
    pub context: BTreeMap<String, String>,
    pub secrets: BTreeMap<String, String>,
    pub sizes: BTreeMap<String, i64>,
    pub silence: Option<Silence>,
}

#[derive(Clone, Default)]
pub struct HostPath {
    pub state: Arc<Mutex<State>>,
    pub silent: Arc<Notify>,
}

type Answer = Result<Vec<u8>, (Code, &'static str)>;

/// First field of all requests about a volume.
#[derive(Clone, PartialEq, Message)]
struct VolumeId {
    #[prost(string, tag = "1")]
    id: String,
}

/// Encodes a response.
fn respond(message: &impl Message) -> Answer {
    Ok(message.encode_to_vec())
}

impl State {
    fn answer(&mut self, method: &str, id: String, request: &[u8]) -> Answer {
        match method {
            "GetInfo" => respond(&crate::common::plugin_registry::PluginInfo {
                r#type: "CSIPlugin".into(),
                name: NAME.into(),
                endpoint: String::new(),
                supported_versions: vec!["1.0.0".into()],
            }),
            "NodeGetInfo" => respond(&NodeGetInfoResponse {
                node_id: "node-id".into(),
                max_volumes_per_node: 3,
                accessible_topology: None,
            }),
            "NodeGetCapabilities" => respond(&NodeGetCapabilitiesResponse {
                capabilities: [
                    RpcType::StageUnstageVolume,
                    RpcType::GetVolumeStats,
                    RpcType::ExpandVolume,
                    RpcType::SingleNodeMultiWriter,
                ]
                .map(|kind| NodeServiceCapability { rpc: Some(Rpc { r#type: kind.into() }) })
                .to_vec(),
            }),
            "NodeStageVolume" => {
                let request = NodeStageVolumeRequest::decode(request).unwrap();
                self.staged.insert(id, request.staging_target_path.into());
                respond(&Empty {})
            }
            "NodePublishVolume" => self.publish(NodePublishVolumeRequest::decode(request).unwrap()),
            "NodeUnpublishVolume" => {
                let request = NodeUnpublishVolumeRequest::decode(request).unwrap();
                let target = PathBuf::from(request.target_path);
                let removed =
                    if target.is_dir() { fs::remove_dir_all(&target) } else { fs::remove_file(&target) };
                // Unpublishing a volume that is not published succeeds.
                drop(removed);
                self.published.entry(id).or_default().remove(&target);
                self.published.retain(|_, targets| !targets.is_empty());
                respond(&Empty {})
            }
            "NodeUnstageVolume" if self.published.contains_key(&id) => {
                Err((Code::Internal, "still published"))
            }
            "NodeUnstageVolume" => {
                self.staged.remove(&id);
                respond(&Empty {})
            }
            "NodeExpandVolume" => self.expand(NodeExpandVolumeRequest::decode(request).unwrap()),
            "NodeGetVolumeStats" => {
                let usage = |unit: Unit| {
                    let factor = i64::from(i32::from(unit));
                    VolumeUsage {
                        available: 6 * factor,
                        total: 10 * factor,
                        used: 4 * factor,
                        unit: unit.into(),
                    }
                };
                respond(&NodeGetVolumeStatsResponse {
                    usage: vec![usage(Unit::Bytes), usage(Unit::Inodes)],
                    volume_condition: Some(VolumeCondition { abnormal: false, message: "fine".into() }),
                })
            }
            _ => respond(&Empty {}),
        }
    }

    fn publish(&mut self, request: NodePublishVolumeRequest) -> Answer {
        (self.context, self.secrets) = (request.volume_context, request.secrets);
        let is_ephemeral =
            self.context.get("csi.storage.k8s.io/ephemeral").is_some_and(|value| value == "true");
        if !is_ephemeral && self.staged.get(&request.volume_id) != Some(&request.staging_target_path.into()) {
            return Err((Code::FailedPrecondition, "not staged there"));
        }
        let target = PathBuf::from(request.target_path);
        let is_block = request.volume_capability.unwrap().block.is_some();
        // According to the specification, the parent directory exists.
        let created = if is_block { fs::write(&target, "") } else { fs::create_dir_all(&target) };
        created.map_err(|_| (Code::Internal, "cannot create the target"))?;
        self.published.entry(request.volume_id).or_default().insert(target);
        respond(&Empty {})
    }

    fn expand(&mut self, request: NodeExpandVolumeRequest) -> Answer {
        if !Path::new(&request.volume_path).exists() {
            return Err((Code::FailedPrecondition, "not published there"));
        }
        let bytes = request.capacity_range.unwrap().required_bytes;
        if bytes > MAX_SIZE {
            return Err((Code::OutOfRange, "too large"));
        }
        self.sizes.insert(request.volume_id, bytes);
        respond(&Empty {})
    }
}

impl HostPath {
    /// Serves the driver and its registration on `socket`.
    pub fn listen(&self, socket: &Path) {
        let listener = UnixListener::bind(socket).unwrap();
        let own = self.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let own = own.clone();
                let service = hyper::service::service_fn(move |request| own.clone().serve(request));
                let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
            }
        });
    }

    async fn serve(
        self,
        request: Request<Incoming>,
    ) -> Result<Response<impl hyper::body::Body<Data = bytes::Bytes, Error = Infallible>>, Infallible> {
        let method = request.uri().path().rsplit('/').next().unwrap_or("").to_owned();
        let request = request.into_body().collect().await.unwrap().to_bytes().slice(5..);
        let VolumeId { id } = VolumeId::decode(&request[..]).unwrap_or_default();
        let (answer, is_silent) = {
            let mut state = self.state.lock();
            state.calls.push(format!("{method} {id}").trim_end().to_owned());
            let silence = state.silence.filter(|silence| silence.call == state.calls.len());
            let works = silence.is_none_or(|silence| silence.works);
            let answer = if works { state.answer(&method, id, &request) } else { respond(&Empty {}) };
            (answer, silence.is_some())
        };
        if is_silent {
            self.silent.notify_one();
            std::future::pending::<()>().await;
        }
        let (code, why, message) = match answer {
            Ok(message) => (Code::Ok, "", message),
            Err((code, why)) => (code, why, Vec::new()),
        };
        let header = |name, value: String| (http::HeaderName::from_static(name), value.parse().unwrap());
        let trailers = http::HeaderMap::from_iter([
            header("grpc-status", i32::from(code).to_string()),
            header("grpc-message", why.replace(' ', "%20")),
        ]);
        let mut body = vec![0];
        body.extend((message.len() as u32).to_be_bytes());
        body.extend(message);
        let frames = [Frame::data(body.into()), Frame::trailers(trailers)];
        Ok(Response::new(StreamBody::new(futures::stream::iter(frames.map(Ok)))))
    }

    /// Returns the calls since the last invocation.
    pub fn since(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().calls)
    }
}
