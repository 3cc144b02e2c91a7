//! Requests of real clusters: pods, Deployments and custom resources as client-go, kubectl and kubelets send them.

mod objects;
mod pod_life;
mod workload;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use serde_json::Value;

use self::objects::STRATEGIC;
pub use self::pod_life::with_node;
use super::objects::{NAMESPACE, pods};
use crate::connection::client::{APPLY, ApiClient, JSON, PROTOBUF, TABLE, read};
use crate::connection::target::Target;
use crate::control_plane::{POLL_INTERVAL, START_TIMEOUT};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const METADATA: &str = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
const LISTED: &str = "labelSelector=set%3Dlisted";
const END_OF_LIST: &[u8] = b"k8s.io/initial-events-end";

/// Source of names and values that no earlier request has used.
static NEXT: AtomicUsize = AtomicUsize::new(0);

/// Option for the number of objects.
#[derive(clap::Args, Clone, Copy)]
pub struct Size {
    /// Number of listed pods. There are twice as many pods and custom resources, 0.6 times as many Deployments, and a third as many
    /// large definitions.
    #[arg(long, default_value_t = 1500, value_parser = clap::value_parser!(u16).range(100..))]
    listed_pods: u16,
}

impl Size {
    pub fn pods(self) -> usize {
        self.listed_pods.into()
    }

    pub fn deployments(self) -> usize {
        self.pods() * 3 / 5
    }

    pub fn definitions(self) -> usize {
        self.pods() / 3
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Request {
    /// With the Accept header.
    List(&'static str),
    StreamedList,
    Get,
    GetAndPut,
    PatchStatus,
    WatchedPatchStatus,
    ApplyUnchanged,
    ApplyChanged,
    ApplyNew,
    /// It needs [`with_node`].
    PodLife,
    CreatePod,
    CreateCustom,
    /// The following ones only prepare the others.
    CreateListedPod,
    CreateLargeDefinition,
}

/// Requests that leave the number of objects as it is.
pub const STEADY: [(&str, Request); 12] = [
    ("list pods as a table", Request::List(TABLE)),
    ("list pods as protobuf", Request::List(PROTOBUF)),
    ("list pods as JSON", Request::List(JSON)),
    ("list the metadata of pods", Request::List(METADATA)),
    ("streamed list of pods", Request::StreamedList),
    ("get a pod as protobuf", Request::Get),
    ("get and put a pod", Request::GetAndPut),
    ("patch its status", Request::PatchStatus),
    ("the same with 20 watchers", Request::WatchedPatchStatus),
    ("apply an unchanged Deployment", Request::ApplyUnchanged),
    ("apply a changed Deployment", Request::ApplyChanged),
    ("the whole life of a pod", Request::PodLife),
];

/// Requests after which the faster of two control planes has more objects.
pub const GROWING: [(&str, Request); 3] = [
    ("create a pod", Request::CreatePod),
    ("create a custom resource with CEL rules", Request::CreateCustom),
    ("apply a new Deployment", Request::ApplyNew),
];

/// Returns the name of the definition that [`define_routes`] creates.
pub fn definition_name() -> String {
    format!("routes.{}", objects::GROUP)
}

fn routes() -> String {
    format!("/apis/{}/v1/namespaces/{NAMESPACE}/routes", objects::GROUP)
}

/// Creates the definition of the custom resources, and waits until every server serves them.
pub async fn define_routes(target: &Target) -> Result<()> {
    let began = Instant::now();
    let mut admin = ApiClient::connect(target, 0).await?;
    admin.expect(Method::POST, DEFINITIONS, json(&objects::route_definition()), &[]).await?;
    for n in 0..target.servers.len() {
        let mut client = ApiClient::connect(target, n).await?;
        while !client.request(Method::GET, &routes(), Bytes::new()).await?.0.is_success() {
            ensure!(began.elapsed() < START_TIMEOUT, "{} is not served", routes());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

fn json(object: &Value) -> Bytes {
    object.to_string().into()
}

/// Sends request number `n` of a measurement.
pub async fn send(client: &mut ApiClient, request: Request, size: Size, n: usize) -> Result<()> {
    let unused = NEXT.fetch_add(1, Ordering::Relaxed);
    let pod = format!("{}/listed-{}", pods(), n % size.pods());
    let create_pod = |set: &str, n: usize| {
        let body = ::api::protobuf::from_json(&json(&objects::pod(&format!("{set}-{n}"), set, n)))?;
        anyhow::Ok((Method::POST, pods(), [PROTOBUF; 2], body))
    };
    let patch_status =
        |patch: Value| (Method::PATCH, format!("{pod}/status"), [STRATEGIC, PROTOBUF], json(&patch));
    let apply = |set: &str, workload: usize, release: usize| {
        let name = format!("{set}-{workload}");
        let path = format!("/apis/apps/v1/namespaces/{NAMESPACE}/deployments/{name}?fieldManager=helm");
        (Method::PATCH, path, [APPLY, JSON], json(&objects::deployment(&name, workload, release)))
    };
    let (method, path, types, body) = match request {
        Request::List(accept) => (Method::GET, format!("{}?{LISTED}", pods()), [JSON, accept], Bytes::new()),
        Request::StreamedList => return streamed_list(client).await,
        Request::Get => (Method::GET, pod.clone(), [JSON, PROTOBUF], Bytes::new()),
        Request::GetAndPut => return get_and_put(client, &pod, unused).await,
        Request::PodLife => return pod_life::run(client, unused).await,
        Request::PatchStatus | Request::WatchedPatchStatus => patch_status(objects::readiness(unused)),
        Request::ApplyUnchanged => apply("app", n % size.deployments(), 0),
        Request::ApplyChanged => apply("app", n % size.deployments(), unused),
        Request::ApplyNew => apply("new", unused, 0),
        Request::CreatePod => create_pod("new", unused)?,
        Request::CreateCustom => {
            (Method::POST, routes(), [JSON; 2], json(&objects::route(&format!("new-{unused}"), unused)))
        }
        Request::CreateListedPod => {
            let (method, path, types, body) = create_pod("listed", n)?;
            client.expect_as(method, &path, types, body, &[]).await?;
            patch_status(objects::running(n))
        }
        Request::CreateLargeDefinition => {
            (Method::POST, DEFINITIONS.to_owned(), [JSON; 2], json(&objects::large_definition(n)))
        }
    };
    client.expect_as(method, &path, types, body, &[]).await.map(drop)
}

/// Changes an annotation of a pod. Retries after a conflict.
async fn get_and_put(client: &mut ApiClient, path: &str, checksum: usize) -> Result<()> {
    loop {
        let pod = client.expect_as(Method::GET, path, [PROTOBUF; 2], Bytes::new(), &[]).await?;
        let changed = objects::with_checksum(&pod, checksum).context("a pod has no checksum")?;
        let (code, answer) =
            read(client.open_as(Method::PUT, path, [PROTOBUF; 2], changed.into()).await?).await?;
        if code != StatusCode::CONFLICT {
            ensure!(code.is_success(), "PUT {path}: {code} {}", String::from_utf8_lossy(&answer));
            return Ok(());
        }
    }
}

/// Watches until the bookmark after the initial events, as informers do.
async fn streamed_list(client: &mut ApiClient) -> Result<()> {
    const OPTIONS: &str =
        "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    // The bookmark is short, and nothing follows it.
    const TAIL: usize = 512;
    let response = client.open(Method::GET, &format!("{}?{LISTED}&{OPTIONS}", pods()), Bytes::new()).await?;
    let mut events = response.into_body();
    let mut tail = Vec::new();
    while !tail.windows(END_OF_LIST.len()).any(|window| window == END_OF_LIST) {
        let frame = events.frame().await.context("the watch ended before the list")??;
        let data = frame.into_data().unwrap_or_default();
        tail.extend_from_slice(&data[data.len().saturating_sub(TAIL)..]);
        tail.drain(..tail.len().saturating_sub(TAIL));
    }
    Ok(())
}
