//! The program `etcd`. The server has its own store, so this process only answers health checks, and tells the server its data
//! directory: envtest keeps or removes the objects with it.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde::{Deserialize, Serialize};

use super::flags::Flags;
use crate::support::release::RELEASE;
use host::http_server;

const HELP: &str =
    "Trireme in the place of etcd, for envtest. It stores nothing itself, and has no API of etcd.

  --listen-client-urls URL   Address for health checks and for kube-apiserver [default: http://localhost:2379]
  --data-dir DIR             Directory for the objects of kube-apiserver [default: default.etcd]
  --unsafe-no-fsync          Do not wait for the disk";

/// Flags that make no difference to a single member without clients.
const WITHOUT_EFFECT: &str = "advertise-client-urls listen-peer-urls initial-advertise-peer-urls name log-level log-outputs logger \
    snapshot-count heartbeat-interval election-timeout";
const STORAGE_PATH: &str = "/trireme/storage";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Options of this process that apply to the server's store.
#[derive(Serialize, Deserialize)]
pub(super) struct Storage {
    pub data_dir: PathBuf,
    pub uses_fsync: bool,
    pub quota_bytes: Option<u64>,
}

pub(super) fn run() -> Result<()> {
    let mut flags = Flags::from_command_line()?;
    if flags.print_information(HELP, &format!("trireme {RELEASE}")) {
        return Ok(());
    }
    let url = flags.take("listen-client-urls").unwrap_or("http://localhost:2379".to_owned());
    let storage = Storage {
        data_dir: std::path::absolute(flags.take("data-dir").as_deref().unwrap_or("default.etcd"))?,
        uses_fsync: flags.take_parsed("unsafe-no-fsync")? != Some(true),
        quota_bytes: flags.take_parsed("quota-backend-bytes")?,
    };
    if let Some((name, _)) =
        flags.0.iter().find(|(name, _)| !WITHOUT_EFFECT.split(' ').any(|known| known == name))
    {
        bail!("the option --{name} of etcd is not supported: remove it");
    }
    let dir = &storage.data_dir;
    ensure!(
        !dir.join("member").exists(),
        "--data-dir {} has data of etcd, which Trireme cannot use",
        dir.display()
    );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let stop = host::signals::cancel_on_termination()?;
        let serving =
            serve(authority(&url).context("--listen-client-urls")?, serde_json::to_vec(&storage)?.into());
        stop.run_until_cancelled(serving).await.unwrap_or(Ok(()))
    })
}

/// Returns `HOST:PORT` of a URL.
fn authority(url: &str) -> Result<String> {
    let parsed =
        url.parse::<Uri>().ok().filter(|uri| uri.scheme_str() == Some("http") && uri.port().is_some());
    let authority = parsed.and_then(|uri| uri.authority().map(ToString::to_string));
    authority.with_context(|| format!("{url:?} must be one URL like http://127.0.0.1:2379"))
}

async fn serve(address: String, storage: Bytes) -> Result<()> {
    let listener =
        tokio::net::TcpListener::bind(&address).await.with_context(|| format!("listen on {address}"))?;
    loop {
        let (stream, _) = http_server::accept(&listener).await;
        let storage = storage.clone();
        let service = hyper::service::service_fn(move |request: Request<_>| {
            let (status, body) = match request.uri().path() {
                "/health" => (StatusCode::OK, r#"{"health":"true","reason":""}"#.into()),
                STORAGE_PATH => (StatusCode::OK, storage.clone()),
                _ => (StatusCode::NOT_FOUND, "Trireme has no API of etcd\n".into()),
            };
            let mut response = Response::new(Full::new(body));
            *response.status_mut() = status;
            std::future::ready(Ok::<_, Infallible>(response))
        });
        tokio::spawn(http_server::builder().serve_connection(TokioIo::new(stream), service));
    }
}

/// Asks the process at `url` for its options.
pub(super) fn storage_of(url: &str) -> Result<Storage> {
    let uri = format!("http://{}{STORAGE_PATH}", authority(url).context("--etcd-servers")?);
    let request = async {
        let response =
            Client::builder(TokioExecutor::new()).build_http::<Full<Bytes>>().get(uri.parse()?).await?;
        ensure!(response.status().is_success(), "status {}", response.status());
        Ok(serde_json::from_slice(&response.into_body().collect().await?.to_bytes())?)
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let storage = runtime.block_on(async { tokio::time::timeout(REQUEST_TIMEOUT, request).await? });
    storage.with_context(|| {
        format!("--etcd-servers={url} must be a running etcd from the directory of `trireme envtest`")
    })
}
