//! Preparation and measurement of the requests in `charts`.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use tokio::task::JoinSet;

use super::charts::{self, Request, Size};
use super::loops::{self, Measurement, Work};
use super::objects::pods;
use crate::connection::client::{ApiClient, JSON, PROTOBUF};
use crate::connection::target::Target;

const CLIENTS: usize = 16;
const WATCHERS: usize = 20;
/// A quiet cluster has at most this many writes in this time, which renew Leases.
const QUIET_WRITES: u64 = 2;
const QUIET_TIME: Duration = Duration::from_millis(250);
const MAX_BACKLOG_TIME: Duration = Duration::from_secs(60);

/// Creates the objects for all requests.
pub async fn prepare(target: &Target, size: Size) -> Result<()> {
    let target = target.with_http2();
    charts::define_routes(&target).await?;
    for (request, count) in [
        (Request::CreateListedPod, size.pods()),
        (Request::CreatePod, size.pods()),
        (Request::ApplyUnchanged, size.deployments()),
        (Request::CreateCustom, 2 * size.pods()),
    ] {
        loops::repeat(&target, Work::Chart(request, size), CLIENTS, count).await?;
    }
    wait_for_controllers(&target).await
}

/// Waits until the cluster has almost no writes. The controllers' backlog would otherwise count for the next kind of request.
async fn wait_for_controllers(target: &Target) -> Result<()> {
    let mut client = ApiClient::connect(&target.with_accept(JSON), 0).await?;
    let began = Instant::now();
    let mut previous = 0;
    while began.elapsed() < MAX_BACKLOG_TIME {
        let list = client.expect(Method::GET, "/api/v1/namespaces?limit=1", Bytes::new(), &[]).await?;
        let list: serde_json::Value = serde_json::from_slice(&list)?;
        let revision: u64 = list["metadata"]["resourceVersion"].as_str().unwrap_or_default().parse()?;
        if revision <= previous + QUIET_WRITES {
            return Ok(());
        }
        previous = revision;
        tokio::time::sleep(QUIET_TIME).await;
    }
    eprintln!("the cluster still writes after {MAX_BACKLOG_TIME:?}, which counts for the next request");
    Ok(())
}

/// Creates large definitions of custom resources.
pub async fn add_definitions(target: &Target, size: Size) -> Result<()> {
    loops::repeat(target, Work::Chart(Request::CreateLargeDefinition, size), 2, size.definitions()).await
}

/// Repeats a request for `time`.
pub async fn measure(
    target: &Target,
    pids: &[u32],
    request: Request,
    size: Size,
    time: Duration,
) -> Result<Measurement> {
    let target = target.with_http2().with_accept(PROTOBUF);
    let mut watchers = JoinSet::new();
    for n in (0..WATCHERS).filter(|_| request == Request::WatchedPatchStatus) {
        let mut client = ApiClient::connect(&target, n).await?;
        let path = format!("{}?watch=1&sendInitialEvents=false&resourceVersionMatch=NotOlderThan", pods());
        let response = client.open(Method::GET, &path, Bytes::new()).await?;
        ensure!(response.status().is_success(), "{path}: {}", response.status());
        watchers.spawn(async move {
            let _connection = client;
            let mut events = response.into_body();
            while events.frame().await.is_some() {}
        });
    }
    let work = loops::measure(&target, pids, Work::Chart(request, size), CLIENTS, time);
    let measured =
        if request == Request::PodLife { charts::with_node(&target, work).await } else { work.await };
    ensure!(watchers.try_join_next().is_none(), "a watch has ended");
    if matches!(request, Request::ApplyChanged | Request::ApplyNew) {
        wait_for_controllers(&target).await?;
    }
    measured
}
