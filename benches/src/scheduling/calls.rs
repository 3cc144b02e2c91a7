//! Latency of API calls at a fixed rate: pods are created, read, changed, listed by node and deleted.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use http::Method;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::objects::{self, Creation};
use super::requests::RetryingClient;
use super::workloads::{Workload, node_name};
use crate::connection::target::Target;
use crate::measure::Latencies;

const CLIENTS: usize = 30;
/// Time between two calls of one client.
const INTERVAL: Duration = Duration::from_millis(600);
const VERBS: [&str; 5] = ["create", "get", "patch", "list", "delete"];

static NEXT_POD: AtomicUsize = AtomicUsize::new(0);

/// Clients on all servers. Each returns its latencies by verb, and the number of its retries.
pub struct Calls {
    clients: JoinSet<Result<([Latencies; VERBS.len()], usize)>>,
    stop: CancellationToken,
}

impl Calls {
    pub fn start(target: &Target, nodes: usize) -> Self {
        let stop = CancellationToken::new();
        let client = |number| call(RetryingClient::new(target, number), number, nodes, stop.clone());
        let clients = (0..CLIENTS).map(client).collect();
        Self { clients, stop }
    }

    /// Waits for the calls that are due, and describes the latencies.
    pub async fn finish(mut self) -> Result<String> {
        self.stop.cancel();
        let mut by_verb: [Latencies; VERBS.len()] = Default::default();
        let mut all = Latencies::default();
        let mut retries = 0;
        while let Some(ended) = self.clients.join_next().await {
            let (latencies, failed) = ended??;
            retries += failed;
            for (sum, own) in by_verb.iter_mut().zip(latencies) {
                all.join(own.clone());
                sum.join(own);
            }
        }
        let verbs = VERBS
            .iter()
            .zip(&mut by_verb)
            .map(|(verb, own)| format!("{verb} {:.0}", own.percentile_ms(0.99)));
        let verbs = verbs.collect::<Vec<_>>().join(", ");
        let [median, p99, longest] = [0.5, 0.99, 1.0].map(|part| all.percentile_ms(part));
        Ok(format!(
            "{} API calls: p50 {median:.0} ms, p99 {p99:.0} ms ({verbs}), longest {longest:.0} ms, {retries} retries",
            all.len()
        ))
    }
}

/// A call counts from the time at which it was due, until an attempt succeeds.
async fn call(
    mut client: RetryingClient,
    number: usize,
    nodes: usize,
    stop: CancellationToken,
) -> Result<([Latencies; VERBS.len()], usize)> {
    let mut latencies: [Latencies; VERBS.len()] = Default::default();
    // Clients begin over a whole round, so that all verbs are in use at any time.
    let offset = INTERVAL * (number % VERBS.len()) as u32 + INTERVAL * number as u32 / CLIENTS as u32;
    let mut due = tokio::time::Instant::now() + offset;
    loop {
        let serial = NEXT_POD.fetch_add(1, Ordering::Relaxed);
        let pod = Workload::Basic.pod("call", serial, 1).0;
        let path = objects::path(&pod);
        let on_node = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}", node_name(serial % nodes));
        for (index, verb) in VERBS.into_iter().enumerate() {
            if due > tokio::time::Instant::now()
                && stop.run_until_cancelled(tokio::time::sleep_until(due)).await.is_none()
            {
                client.delete(&path).await?;
                return Ok((latencies, client.retries));
            }
            let patch = r#"{"metadata":{"labels":{"changed":"true"}}}"#;
            match verb {
                "create" => Creation::new(&pod).send(&mut client).await?,
                "get" => drop(client.send(Method::GET, &path, Bytes::new(), &[]).await?),
                "patch" => drop(client.send(Method::PATCH, &path, patch.into(), &[]).await?),
                "list" => drop(client.send(Method::GET, &on_node, Bytes::new(), &[]).await?),
                _ => client.delete(&path).await?,
            }
            latencies[index].add(due.elapsed());
            due += INTERVAL;
        }
        // A client that cannot catch up ends with its round.
        if stop.is_cancelled() {
            return Ok((latencies, client.retries));
        }
    }
}
