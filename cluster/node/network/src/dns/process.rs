//! The DNS process. It answers from its own memory, and continues with its last data while no agent runs.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corefile::Corefile;
use parking_lot::RwLock;
use prometheus::Registry;
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::protocol::{
    ADDRESS_FILE, CorefileData, HANDOVER_SOCKET, RunningProcess, Settings, Sockets, Update,
    receive_descriptors, send_descriptors,
};
use super::remote_metrics;
use super::routes::{NodeDns, Routes};
use super::server::{DnsServer, DnsServerConfig};
use super::zone::Zone;
use crate::addresses::family::Address;
use crate::addresses::ports::DNS_PORT;
use crate::kernel::netns;
use crate::metrics::DnsMetrics;

/// Interval at which a process without an agent checks that it is still needed, and delay after an error.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the process that [`crate::DnsCommand`] starts. Returns after SIGTERM, when the queries in progress are answered.
pub async fn run_process() -> io::Result<()> {
    // Signals for the agent's terminal or process group must not end it.
    rustix::process::setsid()?;
    let mut terminate = signal(SignalKind::terminate())?;
    let agent = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    agent.set_nonblocking(true)?;
    let agent = UnixStream::from_std(agent)?;
    let [udp, tcp, metrics_socket] = receive_descriptors(&agent).await?;
    let mut agent = BufReader::new(agent).lines();
    let settings = serde_json::from_str(&agent.next_line().await?.unwrap_or_default())?;
    let mut state =
        State::new(settings, Sockets { udp: udp.into(), tcp: tcp.into() }, metrics_socket.into())?;
    let run = async {
        if let Err(error) = state.follow(&mut agent).await {
            tracing::debug!(%error, "cluster DNS: connection to the agent lost");
        }
        if state.is_serving {
            tracing::info!("cluster DNS: the agent has ended, answering from its last data");
            // The file is deleted when the node is removed.
            while std::path::Path::new(ADDRESS_FILE).exists() && !state.is_unreachable.load(Ordering::Relaxed)
            {
                sleep(CHECK_INTERVAL).await;
            }
        }
    };
    tokio::select! {
        () = run => {}
        _ = terminate.recv() => {}
    }
    // An agent starts the next process at once.
    let _is_closed = agent.get_mut().shutdown().await;
    state.stop.cancel();
    state.servers.close();
    state.servers.wait().await;
    Ok(())
}

struct State {
    sockets: Arc<Sockets>,
    node: NodeDns,
    corefile: CorefileData,
    zone: Arc<RwLock<Zone>>,
    loaded: watch::Sender<bool>,
    routes: watch::Sender<Arc<Routes>>,
    is_serving: bool,
    servers: TaskTracker,
    /// Stops the servers in DNS pods.
    stop_in_pods: CancellationToken,
    /// The handover socket cannot be created, as on a full disk. The next agent could then neither get nor bind the sockets.
    is_unreachable: Arc<AtomicBool>,
    stop: CancellationToken,
}

impl State {
    fn new(settings: Settings, sockets: Sockets, metrics_socket: UnixDatagram) -> io::Result<Self> {
        let registry = Registry::new();
        let metrics = DnsMetrics::register(&registry).map_err(io::Error::other)?;
        metrics_socket.set_nonblocking(true)?;
        tokio::spawn(remote_metrics::serve(tokio::net::UnixDatagram::from_std(metrics_socket)?, registry));
        let node = NodeDns { upstream: settings.upstream, own_ip: settings.zone.dns_ip, metrics };
        Ok(Self {
            sockets: Arc::new(sockets),
            routes: watch::Sender::new(routes(&settings.corefile, &node)?),
            node,
            corefile: settings.corefile,
            zone: Arc::new(RwLock::new(Zone::new(settings.zone))),
            loaded: watch::Sender::new(false),
            is_serving: false,
            servers: TaskTracker::new(),
            stop_in_pods: CancellationToken::new(),
            is_unreachable: Arc::default(),
            stop: CancellationToken::new(),
        })
    }

    /// Applies updates until the agent closes the connection.
    async fn follow(&mut self, agent: &mut Lines<BufReader<UnixStream>>) -> io::Result<()> {
        while let Some(line) = agent.next_line().await? {
            match serde_json::from_str(&line)? {
                Update::Corefile(data) => {
                    self.routes.send_replace(routes(&data, &self.node)?);
                    self.corefile = data;
                }
                Update::Upstream(servers) => {
                    self.node.upstream = servers;
                    self.routes.send_replace(routes(&self.corefile, &self.node)?);
                }
                Update::Service { namespace, name, entry } => self.zone.write().set(&namespace, &name, entry),
                Update::Pods(namespaces) => self.serve_in_pods(&namespaces).await,
                Update::Loaded => drop(self.loaded.send_replace(true)),
                Update::Serve => self.serve()?,
                Update::Ping => agent.get_mut().write_all(&[0]).await?,
            }
        }
        Ok(())
    }

    fn serve(&mut self) -> io::Result<()> {
        self.start_server(&self.sockets, &self.stop)?;
        self.is_serving = true;
        tokio::spawn(hand_over(self.sockets.clone(), self.is_unreachable.clone()));
        Ok(())
    }

    /// Replaces all servers in pods: a new sandbox of a pod has the path of the old one.
    async fn serve_in_pods(&mut self, namespaces: &[PathBuf]) {
        let previous = std::mem::replace(&mut self.stop_in_pods, self.stop.child_token());
        for path in namespaces {
            if let Err(error) = self.serve_in_pod(path).await {
                tracing::warn!(path = %path.display(), %error, "cluster DNS: cannot listen in a DNS pod");
            }
        }
        previous.cancel();
    }

    async fn serve_in_pod(&self, namespace: &Path) -> io::Result<()> {
        let address = SocketAddr::new(self.node.own_ip.family().unspecified(), DNS_PORT);
        let bind = move || async move { Sockets::bind_shared(address) };
        self.start_server(&netns::run(&netns::open(namespace)?, bind).await??, &self.stop_in_pods)
    }

    fn start_server(&self, sockets: &Sockets, stop: &CancellationToken) -> io::Result<()> {
        let config = DnsServerConfig {
            zone: self.zone.clone(),
            loaded: self.loaded.subscribe(),
            routes: self.routes.subscribe(),
            metrics: self.node.metrics.clone(),
        };
        self.servers.spawn(DnsServer::new(sockets, config)?.run(stop.clone()));
        Ok(())
    }
}

fn routes(data: &CorefileData, node: &NodeDns) -> io::Result<Arc<Routes>> {
    Ok(Arc::new(Routes::new(Corefile::parse(data).map_err(io::Error::other)?, node)))
}

/// Takes the place of the previous process, and gives the sockets to later agents.
async fn hand_over(sockets: Arc<Sockets>, is_unreachable: Arc<AtomicBool>) {
    let listener = loop {
        match replace_previous().await {
            Ok(listener) => break listener,
            Err(error) if !is_unreachable.swap(true, Ordering::Relaxed) => {
                tracing::warn!(%error, "cluster DNS: cannot listen on {HANDOVER_SOCKET} in the state directory, retrying");
            }
            Err(_) => {}
        }
        sleep(CHECK_INTERVAL).await;
    };
    is_unreachable.store(false, Ordering::Relaxed);
    loop {
        match listener.accept().await {
            // Fails if the client only wanted the ID of this process.
            Ok((client, _)) => {
                drop(send_descriptors(&client, &[sockets.udp.as_fd(), sockets.tcp.as_fd()]).await)
            }
            // No file descriptor is free.
            Err(_) => sleep(CHECK_INTERVAL).await,
        }
    }
}

async fn replace_previous() -> io::Result<UnixListener> {
    if let Some(previous) = RunningProcess::find(Path::new(".")).await? {
        previous.signal(Signal::TERM)?;
        // If it was stopped after it handed over its sockets, it would keep them for ever.
        previous.signal(Signal::CONT)?;
    }
    // A stalled disk must not delay queries.
    let bind = || {
        let staged = format!("{HANDOVER_SOCKET}.new");
        // If it exists and cannot be removed, the next call reports that.
        let _is_removed = std::fs::remove_file(&staged);
        let listener = std::os::unix::net::UnixListener::bind(&staged)?;
        listener.set_nonblocking(true)?;
        std::fs::rename(staged, HANDOVER_SOCKET).map(|()| listener)
    };
    UnixListener::from_std(tokio::task::spawn_blocking(bind).await??)
}
