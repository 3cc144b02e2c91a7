//! The open host ports.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Once};

use rules::published::PublishedPort;
use tokio::task::JoinSet;

use super::budget::Budgets;
use super::forward::Forwarder;
use super::options::Options;
use super::plan::{Destination, NOT_PUBLISHED, PortKey, ServiceName, Warning};
use super::records::{Record, Records};
use crate::balancer::namespace::Namespace;
use host::private_files;

pub struct PortTable {
    pub options: Options,
    namespace: Arc<Namespace>,
    budgets: Budgets,
    file: PathBuf,
    records: Records,
    /// Content of the file.
    saved: Records,
    open: BTreeMap<PortKey, OpenPort>,
}

struct OpenPort {
    host_port: u16,
    destination: Destination,
    /// The first choice, if it could not be bound, and the reason.
    refused: Option<(u16, io::Error)>,
    listeners: JoinSet<()>,
}

impl PortTable {
    /// Opens the ports that `file` records.
    pub async fn restore(file: PathBuf, options: Options, namespace: Arc<Namespace>) -> Self {
        let records = Records::read(&file).unwrap_or_else(|error| {
            tracing::warn!(file = %file.display(), %error, "recorded host ports unreadable, choosing them again");
            Records::default()
        });
        let mut wanted = Vec::new();
        for Record { key, destination, .. } in records.ports.iter().cloned() {
            wanted.extend(destination.filter(|to| options.is_in_pool(to.address)).map(|to| (key, to)));
        }
        let budgets = Budgets::from_file_limit();
        let mut table = Self {
            options,
            namespace,
            budgets,
            file,
            saved: records.clone(),
            records,
            open: BTreeMap::new(),
        };
        // The first list of Services yields the same warnings.
        table.apply(&wanted).await;
        table
    }

    /// Opens these ports, and closes all others. Returns the current warnings, and whether every step succeeded.
    pub async fn apply(&mut self, wanted: &[(PortKey, Destination)]) -> (Vec<Warning>, bool) {
        let destinations: BTreeMap<PortKey, Destination> = wanted.iter().cloned().collect();
        for (key, mut port) in std::mem::take(&mut self.open) {
            if destinations.get(&key) == Some(&port.destination) {
                self.open.insert(key, port);
            } else {
                port.listeners.shutdown().await;
            }
        }
        for record in &mut self.records.ports {
            record.destination = destinations.get(&record.key).cloned();
        }
        let mut warnings = Vec::new();
        for (key, destination) in wanted {
            let (reason, message) = match self.ensure_open(key, destination).await {
                Ok(OpenPort { refused: None, .. }) => continue,
                Ok(OpenPort { refused: Some((first, error)), host_port, .. }) => (
                    "HostPortUnavailable",
                    format!(
                        "Port {} is published on the host's port {host_port} instead of {first}: {error}",
                        key.port
                    ),
                ),
                Err(error) => {
                    (NOT_PUBLISHED, format!("Port {} is not published on the host: {error}", key.port))
                }
            };
            warnings.push(Warning { service: key.service.clone(), reason, message });
        }
        let saved =
            self.save().await.inspect_err(|error| tracing::warn!("host ports not recorded: {error:#}"));
        (warnings, saved.is_ok() && self.open.len() == destinations.len())
    }

    /// Returns the open ports of each Service.
    pub fn published(&self) -> BTreeMap<ServiceName, Vec<PublishedPort>> {
        let mut all = BTreeMap::<ServiceName, Vec<PublishedPort>>::new();
        for (key, open) in &self.open {
            let host = SocketAddr::from((Ipv4Addr::LOCALHOST, open.host_port));
            all.entry(key.service.clone()).or_default().push(PublishedPort {
                port: key.port,
                is_udp: key.is_udp,
                host,
            });
        }
        all
    }

    async fn ensure_open(&mut self, key: &PortKey, destination: &Destination) -> io::Result<&OpenPort> {
        if self.open.contains_key(key) {
            return Ok(&self.open[key]);
        }
        let forwarder = Arc::new(Forwarder {
            namespace: self.namespace.clone(),
            destination: destination.clone(),
            port: key.port,
            budget: self.budgets.for_namespace(&key.service.namespace),
            limit_warning: Once::new(),
        });
        let mut refused = None;
        for host_port in self.records.candidates(key, &self.options) {
            match listen(&forwarder, &self.options, host_port, key.is_udp).await {
                Ok(listeners) => {
                    let destination = destination.clone();
                    self.records.insert(Record {
                        key: key.clone(),
                        host_port,
                        destination: Some(destination.clone()),
                    });
                    self.open.insert(key.clone(), OpenPort { host_port, destination, refused, listeners });
                    return Ok(&self.open[key]);
                }
                Err(error) if matches!(error.kind(), ErrorKind::AddrInUse | ErrorKind::PermissionDenied) => {
                    refused = refused.or(Some((host_port, error)));
                }
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::other("no port is free"))
    }

    async fn save(&mut self) -> anyhow::Result<()> {
        if self.records != self.saved {
            let file = self.file.clone();
            let bytes = serde_json::to_vec_pretty(&self.records)?;
            tokio::task::spawn_blocking(move || private_files::write(&file, &bytes)).await??;
            self.saved = self.records.clone();
        }
        Ok(())
    }
}

/// Serves a port on all listen addresses, or on none.
async fn listen(
    forwarder: &Arc<Forwarder>,
    options: &Options,
    port: u16,
    is_udp: bool,
) -> io::Result<JoinSet<()>> {
    let mut bound = Vec::new();
    for address in options.addresses() {
        bound.push(forwarder.clone().bind(SocketAddr::new(address, port), is_udp).await?);
    }
    Ok(bound.into_iter().collect())
}
