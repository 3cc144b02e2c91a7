//! The agent's side of the cluster DNS: keeps a DNS process running, and sends it the Services, the Corefile and the upstream servers.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use client::ObjectKey;
use futures::{FutureExt, StreamExt, stream};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, sleep_until, timeout};

use super::entry::entry;
use super::protocol::{CorefileData, RunningProcess, Settings, Sockets, Update, send_descriptors};
use super::remote_metrics::RemoteMetrics;
use super::zone::ZoneConfig;
use crate::caches::{Caches, SLICES_BY_SERVICE, affected_services};
use crate::pod_network::DnsCommand;

/// Interval at which the process is checked.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// Time after which a process that does not respond is killed, and the same for its start.
pub const RESPONSE_SECONDS: u32 = 5;
const START_SECONDS: u32 = 60;
/// Minimum time between two starts.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

pub struct Supervisor {
    pub command: DnsCommand,
    pub state_dir: PathBuf,
    pub sockets: Sockets,
    pub zone: ZoneConfig,
    pub upstream: watch::Receiver<Vec<SocketAddr>>,
    pub corefile: watch::Receiver<CorefileData>,
    /// Network namespaces of the DNS pods.
    pub pods: watch::Receiver<Vec<PathBuf>>,
    pub caches: Caches,
    pub metrics: RemoteMetrics,
}

impl Supervisor {
    /// Runs until it is dropped; the process continues. `previous`, the process of an earlier agent, answers until this agent
    /// has all Services.
    pub async fn run(self, previous: Option<RunningProcess>) {
        if let Some(previous) = previous {
            tokio::select! {
                () = self.synced() => {}
                _ = previous.exited() => {}
            }
        }
        loop {
            let started = Instant::now();
            let Err(error) = self.run_process().await;
            tracing::warn!(%error, "the process of the cluster DNS has failed, starting another one");
            sleep_until(started + RESTART_INTERVAL).await;
        }
    }

    async fn synced(&self) {
        tokio::join!(self.caches.services.synced(), self.caches.slices.synced());
    }

    async fn run_process(&self) -> io::Result<std::convert::Infallible> {
        let (mut child, stream) = self.spawn().await?;
        let Err(error) =
            self.feed(Connection { stream: BufWriter::new(stream), patience_s: START_SECONDS }).await;
        // After other errors it has exited, or is answering its last queries.
        if error.kind() == io::ErrorKind::TimedOut {
            child.start_kill()?;
        }
        tokio::spawn(async move { child.wait().await });
        Err(error)
    }

    async fn spawn(&self) -> io::Result<(Child, UnixStream)> {
        let (ours, theirs) = UnixStream::pair()?;
        let (our_metrics, their_metrics) = UnixDatagram::pair()?;
        send_descriptors(&ours, &[self.sockets.udp.as_fd(), self.sockets.tcp.as_fd(), their_metrics.as_fd()])
            .await?;
        self.metrics.connect(our_metrics)?;
        let mut command = Command::new(&self.command.program);
        command.arg0("trireme").args(&self.command.arguments).current_dir(&self.state_dir);
        let child = command.stdin(OwnedFd::from(theirs.into_std()?)).stdout(Stdio::null()).spawn()?;
        Ok((child, ours))
    }

    /// Sends everything, then the changes.
    async fn feed(&self, mut process: Connection) -> io::Result<std::convert::Infallible> {
        let (Caches { services, slices, .. }, mut corefile) = (&self.caches, self.corefile.clone());
        let data = corefile.borrow_and_update().clone();
        let mut servers = self.upstream.clone();
        let upstream = servers.borrow_and_update().clone();
        process.send(&Settings { zone: self.zone.clone(), upstream, corefile: data }).await?;
        let of_slices = slices.later_changes().flat_map(|change| stream::iter(affected_services(&change)));
        let mut changes = stream::select(services.later_changes().map(|change| change.key), of_slices);
        let mut is_loaded = services.is_synced() && slices.is_synced();
        if is_loaded {
            self.send_all(&mut process).await?;
        }
        let mut pods = self.pods.clone();
        let namespaces = pods.borrow_and_update().clone();
        process.send(&Update::Pods(namespaces)).await?;
        process.send(&Update::Serve).await?;
        process.ping().await?;
        process.patience_s = RESPONSE_SECONDS;
        let mut pings = tokio::time::interval(PING_INTERVAL);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.synced(), if !is_loaded => {
                    self.send_all(&mut process).await?;
                    is_loaded = true;
                }
                Some(first) = changes.next(), if is_loaded => {
                    let others = std::iter::from_fn(|| changes.next().now_or_never().flatten());
                    let keys: BTreeSet<ObjectKey> = others.chain([first]).collect();
                    for key in keys {
                        process.send(&self.service_update(&key)).await?;
                    }
                }
                Ok(()) = corefile.changed() => {
                    let data = corefile.borrow_and_update().clone();
                    process.send(&Update::Corefile(data)).await?;
                }
                Ok(()) = servers.changed() => {
                    let upstream = servers.borrow_and_update().clone();
                    process.send(&Update::Upstream(upstream)).await?;
                }
                Ok(()) = pods.changed() => {
                    let namespaces = pods.borrow_and_update().clone();
                    process.send(&Update::Pods(namespaces)).await?;
                }
                _ = pings.tick() => process.ping().await?,
                // It sends nothing without a ping.
                _ = process.stream.read_u8() => return Err(io::Error::other("it has exited")),
            }
            patiently(process.patience_s, process.stream.flush()).await?;
        }
    }

    async fn send_all(&self, process: &mut Connection) -> io::Result<()> {
        for service in self.caches.services.list() {
            process.send(&self.service_update(&ObjectKey::from_object(&*service))).await?;
        }
        process.send(&Update::Loaded).await
    }

    fn service_update(&self, key: &ObjectKey) -> Update {
        let slices = self.caches.slices.by_index(SLICES_BY_SERVICE, &key.to_string());
        let slices: Vec<_> = slices.iter().map(|slice| &**slice).collect();
        let entry =
            self.caches.services.get(&key.namespace, &key.name).map(|service| entry(&service, &slices));
        Update::Service { namespace: key.namespace.to_string(), name: key.name.to_string(), entry }
    }
}

struct Connection {
    stream: BufWriter<UnixStream>,
    /// Time limit of each operation.
    patience_s: u32,
}

impl Connection {
    async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        patiently(self.patience_s, self.stream.write_all(&line)).await
    }

    async fn ping(&mut self) -> io::Result<()> {
        self.send(&Update::Ping).await?;
        patiently(self.patience_s, self.stream.flush()).await?;
        patiently(self.patience_s, self.stream.read_u8()).await.map(drop)
    }
}

/// Limits the time of `work`. A pause of this process itself counts as one second at most.
pub async fn patiently<T>(seconds: u32, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let mut work = pin!(work);
    for _ in 0..seconds {
        if let Ok(result) = timeout(Duration::from_secs(1), &mut work).await {
            return result;
        }
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response within {seconds} s")))
}
