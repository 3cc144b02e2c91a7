//! Closed-loop clients: each has one request in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use http::Method;
use serde_json::Value;

use super::objects::{config_map, config_maps, fill};
use super::{Bench, charts, operator};
use crate::connection::client::{ApiClient, JSON, PROTOBUF};
use crate::connection::target::Target;
use crate::measure::{Latencies, cpu_seconds};

/// Number of objects for `get` and `update`.
const KEYS: usize = 1000;
/// Number of objects for `list`.
const LISTED: usize = 5000;
/// Number of clients for `list`.
const LIST_CLIENTS: usize = 4;
/// Number of clients for `operator`.
const OPERATOR_CLIENTS: usize = 8;

/// Request that clients repeat.
#[derive(Clone, Copy)]
pub enum Work {
    Create,
    Get,
    Update,
    List,
    /// All requests of an operator for one custom resource.
    Operator,
    Chart(charts::Request, charts::Size),
}

/// State shared by all clients of a benchmark.
struct LoopState {
    work: Work,
    max_count: usize,
    path: String,
    /// Part of object names that distinguishes runs.
    run: u64,
    next: AtomicUsize,
    bytes: AtomicUsize,
    conflicts: AtomicUsize,
}

/// Result of repeating one kind of request.
pub struct Measurement {
    pub per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    /// CPU time of the servers for each request.
    pub cpu_us: f64,
    bytes_per_second: f64,
    conflicts: usize,
}

impl Work {
    /// Returns the number of clients: `usual`, except for lists and operators.
    pub fn clients(self, usual: usize) -> usize {
        match self {
            Work::List => LIST_CLIENTS,
            Work::Operator => OPERATOR_CLIENTS,
            Work::Create | Work::Get | Work::Update | Work::Chart(..) => usual,
        }
    }
}

/// Creates the objects that `work` needs.
pub async fn prepare(target: &Target, work: Work) -> Result<()> {
    match work {
        Work::Create | Work::Operator | Work::Chart(..) => Ok(()),
        Work::Get | Work::Update => fill(target, config_maps(), KEYS, key).await,
        Work::List => {
            fill(target, config_maps(), LISTED, |n| config_map(&format!("l-{n}"), "list", "0")).await
        }
    }
}

/// Measures `work`, and prints the result.
pub(super) async fn run(bench: &Bench, work: Work, clients: usize) -> Result<()> {
    prepare(&bench.target, work).await?;
    let clients = work.clients(clients);
    let measured = measure(&bench.target, &bench.args.pids, work, clients, bench.time()).await?;
    let Measurement { per_second, p50_ms, p99_ms, cpu_us, bytes_per_second, conflicts } = measured;
    let (name, details) = match work {
        Work::Create => ("create".to_owned(), String::new()),
        Work::Get => ("get".to_owned(), String::new()),
        Work::Update => {
            (format!("read-modify-write over {KEYS} keys"), format!(", {conflicts} conflicts retried"))
        }
        Work::List => (format!("list of {LISTED} objects"), format!(", {:.0} MB/s", bytes_per_second / 1e6)),
        Work::Operator => ("custom resources of an operator".to_owned(), String::new()),
        Work::Chart(..) => unreachable!("`chart_load` measures these"),
    };
    println!(
        "{name}, {clients} clients: {per_second:.0}/s, p50 {p50_ms:.2} ms, p99 {p99_ms:.2} ms, \
         {cpu_us:.0} us CPU of the servers each{details}"
    );
    Ok(())
}

fn key(n: usize) -> Bytes {
    config_map(&format!("k-{n}"), "keys", "0")
}

/// Repeats `work` for `time`. `pids` are the processes of the servers.
pub async fn measure(
    target: &Target,
    pids: &[u32],
    work: Work,
    clients: usize,
    time: Duration,
) -> Result<Measurement> {
    run_clients(target, pids, work, clients, (time, usize::MAX)).await
}

/// Does `work` this many times.
pub async fn repeat(target: &Target, work: Work, clients: usize, count: usize) -> Result<()> {
    run_clients(target, &[], work, clients, (Duration::MAX, count)).await.map(drop)
}

/// Repeats `work` until the time or the count is reached.
async fn run_clients(
    target: &Target,
    pids: &[u32],
    work: Work,
    clients: usize,
    (time, max_count): (Duration, usize),
) -> Result<Measurement> {
    let run = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_millis() as u64;
    let shared = Arc::new(LoopState {
        work,
        max_count,
        path: config_maps(),
        run,
        next: AtomicUsize::new(0),
        bytes: AtomicUsize::new(0),
        conflicts: AtomicUsize::new(0),
    });
    let mut connected = Vec::new();
    for n in 0..clients {
        connected.push(ApiClient::connect(target, n).await?);
    }
    let cpu = cpu_seconds(pids)?;
    let started = Instant::now();
    let running: Vec<_> = connected
        .into_iter()
        .map(|client| tokio::spawn(run_client(client, shared.clone(), started, time)))
        .collect();
    let mut latencies = Latencies::default();
    for client in running {
        latencies.join(client.await??);
    }
    let seconds = started.elapsed().as_secs_f64();
    let count = latencies.len() as f64;
    Ok(Measurement {
        per_second: count / seconds,
        p50_ms: latencies.percentile_ms(0.5),
        p99_ms: latencies.percentile_ms(0.99),
        cpu_us: (cpu_seconds(pids)? - cpu) / count * 1e6,
        bytes_per_second: shared.bytes.load(Ordering::Relaxed) as f64 / seconds,
        conflicts: shared.conflicts.load(Ordering::Relaxed),
    })
}

async fn run_client(
    mut client: ApiClient,
    shared: Arc<LoopState>,
    started: Instant,
    time: Duration,
) -> Result<Latencies> {
    let mut latencies = Latencies::default();
    while started.elapsed() < time {
        let n = shared.next.fetch_add(1, Ordering::Relaxed);
        if n >= shared.max_count {
            break;
        }
        let begun = Instant::now();
        match shared.work {
            Work::Create => {
                let body = config_map(&format!("c-{}-{n}", shared.run), "create", "0");
                client.expect(Method::POST, &shared.path, body, &[]).await?;
            }
            Work::Get => {
                let path = format!("{}/k-{}", shared.path, n % KEYS);
                client.expect(Method::GET, &path, Bytes::new(), &[]).await?;
            }
            Work::Update => read_modify_write(&mut client, &shared, n).await?,
            Work::Operator => operator::manage(&mut client, &format!("app-{}-{n}", shared.run)).await?,
            Work::Chart(request, size) => charts::send(&mut client, request, size, n).await?,
            Work::List => {
                let path = format!("{}?labelSelector=bench%3Dlist", shared.path);
                let answer = client.expect(Method::GET, &path, Bytes::new(), &[]).await?;
                shared.bytes.fetch_add(answer.len(), Ordering::Relaxed);
            }
        }
        latencies.add(begun.elapsed());
    }
    Ok(latencies)
}

/// Reads an object and updates it. Retries after a conflict.
async fn read_modify_write(client: &mut ApiClient, shared: &LoopState, n: usize) -> Result<()> {
    // Spread consecutive updates over the keys, as independent clients would.
    let path = format!("{}/k-{}", shared.path, n.wrapping_mul(7919) % KEYS);
    loop {
        let read = client.expect(Method::GET, &path, Bytes::new(), &[]).await?;
        let (content_type, body) = with_new_note(&read, n)?;
        let answer = client.open_as(Method::PUT, &path, [content_type; 2], body).await?;
        let (code, answer) = crate::connection::client::read(answer).await?;
        match code.as_u16() {
            200 => return Ok(()),
            409 => drop(shared.conflicts.fetch_add(1, Ordering::Relaxed)),
            _ => anyhow::bail!("PUT {path}: {code} {}", String::from_utf8_lossy(&answer)),
        }
    }
}

/// Returns the media type of a ConfigMap, and the ConfigMap with another note.
fn with_new_note(read: &[u8], n: usize) -> Result<(&'static str, Bytes)> {
    if read.starts_with(b"k8s\0") {
        // Only the last digit changes, so that the lengths in the protobuf message stay valid.
        let (number, end) = super::watch::note(read).context("a ConfigMap without a note")?;
        let mut body = read.to_vec();
        body[end - 2] = b'0' + ((number + 1) % 10) as u8;
        return Ok((PROTOBUF, body.into()));
    }
    let mut object: Value = serde_json::from_slice(read)?;
    object["data"]["note"] = format!("<{n}>").into();
    Ok((JSON, object.to_string().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_changes_only_the_note() {
        for (read, media_type, written) in [
            (&b"k8s\0\x03<0>x"[..], PROTOBUF, &b"k8s\0\x03<1>x"[..]),
            (b"k8s\0\x04<19>x", PROTOBUF, b"k8s\0\x04<10>x"),
            (br#"{"data":{"note":"<0>"}}"#, JSON, br#"{"data":{"note":"<7>"}}"#),
        ] {
            assert_eq!(with_new_note(read, 7).unwrap(), (media_type, Bytes::from_static(written)));
        }
    }
}
