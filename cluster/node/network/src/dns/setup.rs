//! Sets up the cluster DNS of a node, and removes it: its address, its sockets and its process.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::protocol::{ADDRESS_FILE, HANDOVER_SOCKET, RunningProcess, Sockets};
use super::reload::{COREFILE_COPY, follow_corefile};
use super::remote_metrics::RemoteMetrics;
use super::supervisor::{RESPONSE_SECONDS, Supervisor, patiently};
use super::zone::ZoneConfig;
use crate::addresses::ports::{DNS_PORT, REDIRECTED_DNS_PORT};
use crate::caches::Caches;
use crate::kernel::drift::{DriftWatch, Fact, Facts, Monitor, link_drift};
use crate::kernel::{Kernel, KernelError};
use crate::metrics::register_reload_failures;
use crate::pod_network::files::remove_path;
use crate::{NetworkConfig, NetworkError};

/// Starts the cluster DNS. Returns the socket address on which it listens. `pods`: network namespaces of the DNS pods.
pub async fn start(
    cfg: &NetworkConfig,
    (caches, kernel, monitor): (&Caches, &Kernel, &Monitor),
    pods: watch::Receiver<Vec<PathBuf>>,
    shutdown: &CancellationToken,
) -> Result<SocketAddr, NetworkError> {
    let dns_ip = cfg.dns_ip;
    let state_dir = &cfg.state_dir;
    if recorded_address(state_dir) != Some(dns_ip) {
        remove_address(kernel, state_dir).await?;
        let path = state_dir.join(ADDRESS_FILE);
        let written =
            std::fs::create_dir_all(state_dir).and_then(|()| std::fs::write(&path, dns_ip.to_string()));
        written.map_err(|source| NetworkError::File { path, source })?;
    }
    let drift_watch = monitor.watch_routing("dns");
    add_address(kernel, dns_ip).await.map_err(NetworkError::Node)?;
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(keep_address(
        kernel.clone(),
        dns_ip,
        drift_watch,
    )));

    let failed = |source| NetworkError::Dns { address: SocketAddr::new(dns_ip, DNS_PORT), source };
    // Some modes of kube-proxy reject redirected queries: their Service has no endpoints.
    let ports =
        if cfg.has_service_proxy { [REDIRECTED_DNS_PORT, DNS_PORT] } else { [DNS_PORT, REDIRECTED_DNS_PORT] };
    let (sockets, previous) =
        open_sockets(state_dir, ports.map(|port| SocketAddr::new(dns_ip, port))).await.map_err(failed)?;
    let address = sockets.udp.local_addr().map_err(failed)?;
    let metrics = RemoteMetrics::default();
    cfg.registry.register(Box::new(metrics.clone()))?;
    let own_networks = cfg.stacks.iter().flat_map(|stack| [stack.service_cidr, stack.cluster_cidr]).collect();
    let supervisor = Supervisor {
        command: cfg.dns_command.clone(),
        state_dir: state_dir.clone(),
        sockets,
        zone: ZoneConfig { domain: cfg.cluster_domain.clone(), dns_ip, own_networks },
        upstream: cfg.upstream_dns.clone(),
        corefile: follow_corefile(
            &caches.client,
            state_dir,
            register_reload_failures(&cfg.registry)?,
            shutdown,
        ),
        pods,
        caches: caches.clone(),
        metrics,
    };
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(supervisor.run(previous)));
    Ok(address)
}

/// Ends the process, and removes the address and the files.
pub async fn remove(kernel: &Kernel, state_dir: &Path) -> Result<(), NetworkError> {
    remove_address(kernel, state_dir).await?;
    [ADDRESS_FILE, HANDOVER_SOCKET, COREFILE_COPY]
        .iter()
        .try_for_each(|name| remove_path(state_dir.join(name)))
}

/// Takes over the sockets of the running process, whatever their port: no query is lost. Otherwise binds the first free address.
async fn open_sockets(
    state_dir: &Path,
    [address, other]: [SocketAddr; 2],
) -> io::Result<(Sockets, Option<RunningProcess>)> {
    if let Some(previous) = RunningProcess::find(state_dir).await? {
        match patiently(RESPONSE_SECONDS, previous.receive_sockets()).await {
            Ok(sockets) => return Ok((sockets, Some(previous))),
            Err(error) => tracing::warn!(%error, "cluster DNS: killing the process of the previous agent"),
        }
        previous.kill().await?;
    }
    let sockets = match Sockets::bind(address).await {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            tracing::info!("another program listens on {address}: the cluster DNS uses {other}");
            Sockets::bind(other).await?
        }
        bound => bound?,
    };
    Ok((sockets, None))
}

fn recorded_address(state_dir: &Path) -> Option<IpAddr> {
    std::fs::read_to_string(state_dir.join(ADDRESS_FILE)).ok()?.trim().parse().ok()
}

async fn add_address(kernel: &Kernel, address: IpAddr) -> Result<(), KernelError> {
    kernel.add_address(kernel.set_loopback_up().await?, address, true).await
}

/// Removes the recorded address, with the process that listens on it.
async fn remove_address(kernel: &Kernel, state_dir: &Path) -> Result<(), NetworkError> {
    let failed = |source| NetworkError::File { path: state_dir.join(HANDOVER_SOCKET), source };
    if let Some(process) = RunningProcess::find(state_dir).await.map_err(failed)? {
        process.kill().await.map_err(failed)?;
    }
    let Some(address) = recorded_address(state_dir) else { return Ok(()) };
    let loopback = kernel.set_loopback_up().await.map_err(NetworkError::Node)?;
    kernel.delete_address(loopback, address).await.map_err(NetworkError::Node)
}

async fn keep_address(kernel: Kernel, address: IpAddr, mut drift_watch: DriftWatch) {
    loop {
        drift_watch.alert().await;
        let result = repair_address(&kernel, address, &mut drift_watch).await;
        drift_watch.finish(result);
    }
}

async fn repair_address(
    kernel: &Kernel,
    address: IpAddr,
    drift_watch: &mut DriftWatch,
) -> Result<(), KernelError> {
    let loopback = kernel.link("lo").await?.ok_or(KernelError::NoInterface("lo".into()))?;
    let link = loopback.header.index;
    let mut facts = Facts::default();
    facts.read_addresses(kernel, link).await?;
    let drift =
        link_drift("lo", Some(&loopback), &[]).or_else(|| facts.drift([Fact::Address { link, address }]));
    let Some(drift) = drift else { return Ok(()) };
    drift_watch.damaged(&drift);
    add_address(kernel, address).await
}
