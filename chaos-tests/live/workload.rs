//! Runs all clients and watchers on a thread in the network namespace of the cluster's switch, which reaches every
//! server directly.

use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::json;

use super::clients::LiveClient;
use super::connection::{ApiConnection, ApiRequest, ApiResult, Credentials};
use super::objects::{self, COLLECTION, NAMESPACE};
use super::state::WorkloadState;
use super::watchers::{LiveWatcher, Selection};
use crate::history::{Call, Op, Outcome, What};
use crate::sim::rng::SimRng;

/// Number of clients per server.
const CLIENTS_PER_SERVER: u64 = 3;
/// Number of watchers; a third of them for each [`Selection`].
const WATCHERS: u64 = 6;
/// Timeout for preparing the cluster, for the last write, and for its delivery to all watchers.
const WORKLOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// API endpoints of the cluster, and its network namespace.
#[derive(Clone)]
pub struct ClusterEndpoints {
    pub credentials: Credentials,
    /// API address of each server.
    pub servers: Vec<SocketAddr>,
    /// Network namespace of the cluster's switch.
    pub netns: std::path::PathBuf,
}

impl ClusterEndpoints {
    /// Runs `work` on a new thread in the cluster's network.
    pub fn spawn<T, W, F>(&self, work: W) -> JoinHandle<Result<T, String>>
    where
        T: Send + 'static,
        W: FnOnce(ClusterEndpoints) -> F + Send + 'static,
        F: Future<Output = T>,
    {
        let endpoints = self.clone();
        std::thread::spawn(move || {
            enter(&endpoints.netns).map_err(|e| format!("enter {}: {e}", endpoints.netns.display()))?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.map_err(|e| e.to_string())?;
            Ok(runtime.block_on(work(endpoints)))
        })
    }

    /// Runs `work` as [`ClusterEndpoints::spawn`] does, and waits for its result.
    ///
    /// # Errors
    /// The network namespace cannot be entered, or the thread panicked.
    pub fn run<T, W, F>(&self, work: W) -> Result<T, String>
    where
        T: Send + 'static,
        W: FnOnce(ClusterEndpoints) -> F + Send + 'static,
        F: Future<Output = T>,
    {
        self.spawn(work).join().map_err(|_| "a thread in the cluster's network panicked".to_owned())?
    }
}

fn enter(namespace: &Path) -> std::io::Result<()> {
    let file = File::open(namespace)?;
    // SAFETY: the descriptor is open. setns changes the namespace of this thread only.
    match unsafe { libc::setns(file.as_raw_fd(), libc::CLONE_NEWNET) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

/// Creates the Kubernetes namespace of the workload.
///
/// # Errors
/// The request did not succeed within [`WORKLOAD_TIMEOUT`].
pub async fn prepare(endpoints: ClusterEndpoints) -> Result<(), String> {
    let deadline = Instant::now() + WORKLOAD_TIMEOUT;
    let mut connection = ApiConnection::new(&endpoints.credentials, endpoints.servers[0]);
    loop {
        let body = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
        let content_type = "application/json";
        let path = "/api/v1/namespaces".to_owned();
        match connection.send(ApiRequest { method: "POST", path, content_type, body: Some(body) }).await {
            ApiResult::Response(201 | 409, _) => return Ok(()),
            result if Instant::now() > deadline => {
                return Err(format!("creating the namespace failed: {result:?}"));
            }
            _ => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Runs clients until the run is over, then waits until all watchers have received the last write.
pub async fn run(endpoints: ClusterEndpoints, seed: u64, shared: Arc<WorkloadState>) {
    let mut clients = tokio::task::JoinSet::new();
    let mut watchers = tokio::task::JoinSet::new();
    for id in 0..WATCHERS {
        let rng = SimRng::new(seed, &format!("live watcher {id}"));
        let credentials = endpoints.credentials.clone();
        let servers = endpoints.servers.clone();
        let shared = shared.clone();
        let selection = [Selection::All, Selection::Label, Selection::Field][id as usize % 3];
        watchers.spawn(LiveWatcher { credentials, servers, rng, shared, selection }.run());
    }
    for id in 0..CLIENTS_PER_SERVER * endpoints.servers.len() as u64 {
        let at = id % endpoints.servers.len() as u64;
        let connection = ApiConnection::new(&endpoints.credentials, endpoints.servers[at as usize]);
        let rng = SimRng::new(seed, &format!("live client {id}"));
        let shared = shared.clone();
        clients.spawn(
            LiveClient { id, member: at + 1, connection, rng, shared, seen: Default::default() }.run(),
        );
    }
    while clients.join_next().await.is_some() {}
    let problem = match last_write(&endpoints, &shared).await {
        None => Some("the last write of the run was not applied"),
        Some(revision) => {
            shared.set_last_write(revision);
            let all = async { while watchers.join_next().await.is_some() {} };
            let late = tokio::time::timeout(WORKLOAD_TIMEOUT, all).await.is_err();
            late.then_some("a watch did not deliver the last write in time")
        }
    };
    if let Some(text) = problem {
        shared.recorder.record(What::Problem { text: text.to_owned() });
    }
}

/// Writes the object that ends the watchers. Returns its revision.
async fn last_write(endpoints: &ClusterEndpoints, shared: &WorkloadState) -> Option<u64> {
    let deadline = Instant::now() + WORKLOAD_TIMEOUT;
    let mut connection = ApiConnection::new(&endpoints.credentials, endpoints.servers[0]);
    while Instant::now() < deadline {
        let op = shared.recorder.id();
        let token = shared.recorder.id();
        let put = Op::Put { key: "z-last".to_owned(), token, epoch: None, expires: false };
        let call = Call::Txn { preconditions: vec![], ops: vec![put] };
        let client = u64::MAX;
        shared.recorder.record(What::Invoke { op, client, member: 1, call: call.clone() });
        let outcome = objects::outcome(&call, connection.send(objects::request(&call)).await);
        shared.recorder.record(What::Return { op, outcome: outcome.clone() });
        if let Outcome::Applied { revision } = outcome {
            return Some(revision);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    None
}

/// Checks that a server is ready: it serves linearizable reads.
///
/// # Errors
/// The response of a server that is not.
pub async fn check_ready(endpoints: &ClusterEndpoints, at: usize) -> Result<(), String> {
    match ApiConnection::new(&endpoints.credentials, endpoints.servers[at])
        .send(ApiRequest::get("/readyz"))
        .await
    {
        ApiResult::Response(200, _) => Ok(()),
        other => Err(format!("server-{} is not ready: {other:?}", at + 1)),
    }
}

/// Returns the leader that the server with the highest term reports.
pub async fn leader(endpoints: ClusterEndpoints) -> Option<u64> {
    let mut newest = None;
    for server in &endpoints.servers {
        let ApiResult::Response(200, status) = ApiConnection::new(&endpoints.credentials, *server)
            .send(ApiRequest::get("/trireme/v1/members"))
            .await
        else {
            continue;
        };
        let leading =
            status["members"].as_array().and_then(|m| m.iter().find(|m| m["leader"] == true).cloned());
        let address = leading.and_then(|m| Some(m["addr"].as_str()?.split(':').next()?.to_owned()));
        let at = endpoints.servers.iter().position(|s| Some(s.ip().to_string()) == address);
        newest = newest.max(status["term"].as_u64().zip(at.map(|at| at as u64 + 1)));
    }
    newest.map(|(_, server)| server)
}

/// Records the objects of every server at one revision, the newest of the first server.
pub async fn record_final_state(endpoints: ClusterEndpoints, shared: Arc<WorkloadState>) {
    let problem = |text: String| shared.recorder.record(What::Problem { text });
    let ApiResult::Response(200, list) = ApiConnection::new(&endpoints.credentials, endpoints.servers[0])
        .send(ApiRequest::get(COLLECTION))
        .await
    else {
        return problem("listing on server-1 failed at the end of the run".to_owned());
    };
    let revision = objects::revision_of(&list).unwrap_or(0);
    let path = format!("{COLLECTION}?resourceVersion={revision}&resourceVersionMatch=Exact");
    for (at, server) in endpoints.servers.iter().enumerate() {
        let member = at as u64 + 1;
        match ApiConnection::new(&endpoints.credentials, *server).send(ApiRequest::get(path.as_str())).await {
            ApiResult::Response(200, list) => {
                let objects = objects::listed(&list);
                let hash = u64::from(crc32fast::hash(list["items"].to_string().as_bytes()));
                shared.recorder.record(What::State { member, revision, hash });
                shared.recorder.record(What::Final { member, revision, objects });
            }
            other => problem(format!("listing revision {revision} on server-{member} failed: {other:?}")),
        }
    }
}
