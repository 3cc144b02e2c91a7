//! Options that `trireme local up` passes to its balancer.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use controllers::AddressRange;

use super::mapping::PortMapping;

/// Default host ports of the IngressClass `trireme`.
pub const HTTP_PORT: u16 = 18080;
pub const HTTPS_PORT: u16 = 18443;

#[derive(clap::Args, Clone, Debug, Default)]
#[group(id = "published")]
pub struct Options {
    /// Data directory of the local cluster whose load balancers are published.
    #[arg(long, value_name = "DIR", hide = true, requires = "netns")]
    pub cluster_dir: Option<PathBuf>,
    /// Addresses of its load balancers.
    #[arg(long, value_name = "RANGE", value_delimiter = ',', hide = true)]
    pub pool: Vec<AddressRange>,
    /// Address to listen on besides 127.0.0.1.
    #[arg(long, value_name = "IP", hide = true, requires = "cluster_dir")]
    pub listen_address: Option<IpAddr>,
    /// Host port for HTTP of Ingresses. It takes precedence over the recorded one.
    #[arg(long, value_name = "PORT", hide = true)]
    pub http_port: Option<u16>,
    /// The same for HTTPS.
    #[arg(long, value_name = "PORT", hide = true)]
    pub https_port: Option<u16>,
    /// A host port that the user has chosen, in JSON (repeatable).
    #[arg(long, value_name = "JSON", hide = true, value_parser = |text: &str| serde_json::from_str::<PortMapping>(text))]
    pub publish: Vec<PortMapping>,
}

impl Options {
    /// Returns the addresses to bind. They always cover 127.0.0.1, which kubeconfigs and URLs name.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
        match self.listen_address.unwrap_or(loopback).to_canonical() {
            only if only == loopback || only.is_unspecified() => vec![only],
            other => vec![loopback, other],
        }
    }

    pub(super) fn is_in_pool(&self, address: IpAddr) -> bool {
        self.pool.iter().any(|range| range.overlaps(address.into()))
    }
}
