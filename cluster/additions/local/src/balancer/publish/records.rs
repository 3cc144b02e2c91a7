//! The host port of each port of a Service, kept in a file so that it survives restarts and resets.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::mapping::Target;
use super::options::{HTTP_PORT, HTTPS_PORT, Options};
use super::plan::{Destination, PORTS_MAX, PortKey, ServiceName};

/// Name of the file in the cluster's data directory.
pub const PORTS_FILE: &str = "ports.json";
/// Host ports of all local clusters. They are apart from the ports of APIs, node ports and ephemeral ports.
pub const HOST_PORTS: Range<u16> = 18000..19000;
/// Above this number, the oldest records of deleted Services are dropped.
const RECORDS_MAX: usize = 2 * PORTS_MAX;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Records {
    pub ports: Vec<Record>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub key: PortKey,
    pub host_port: u16,
    /// `None` while the Service lacks this port.
    pub destination: Option<Destination>,
}

impl Records {
    pub fn read(path: &Path) -> Result<Self> {
        match std::fs::read(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            bytes => Ok(serde_json::from_slice(&bytes?)?),
        }
    }

    pub fn insert(&mut self, record: Record) {
        match self.ports.iter_mut().find(|old| old.key == record.key) {
            Some(old) => *old = record,
            None => self.ports.push(record),
        }
        if self.ports.len() > RECORDS_MAX
            && let Some(oldest) = self.ports.iter().position(|record| record.destination.is_none())
        {
            self.ports.remove(oldest);
        }
    }

    /// Returns the host ports to try: that of an option, the recorded one, and then all from the one with the same last
    /// three digits. Ports that are kept for other Services are left out.
    pub fn candidates(&self, key: &PortKey, options: &Options) -> Vec<u16> {
        let same_protocol = self.ports.iter().filter(|record| record.key.is_udp == key.is_udp);
        let (own, others): (Vec<&Record>, Vec<&Record>) =
            same_protocol.partition(|record| record.key == *key);
        let mut kept: BTreeSet<u16> = others.iter().map(|record| record.host_port).collect();
        let mut requested = None;
        for (port, option, default) in
            [(80, options.http_port, HTTP_PORT), (443, options.https_port, HTTPS_PORT)]
        {
            if key.service.is_ingress() && key.port == port {
                requested = option;
            } else {
                kept.extend(option.into_iter().chain([default]));
            }
        }
        let ServiceName { namespace, name } = key.service.clone();
        let own_target = Target::Service { namespace, name };
        for mapping in options.publish.iter().filter(|mapping| mapping.is_udp == key.is_udp) {
            if mapping.port == key.port && mapping.target == own_target {
                requested = Some(mapping.host_port);
            } else {
                kept.insert(mapping.host_port);
            }
        }
        let Range { start, end } = HOST_PORTS;
        let similar = start + key.port % (end - start);
        let all = own.iter().map(|record| record.host_port).chain(similar..end).chain(start..similar);
        requested
            .into_iter()
            .chain(all.filter(|port| HOST_PORTS.contains(port) && !kept.contains(port)))
            .collect()
    }
}
