//! The address and the ports with which a local cluster listens on the host.

use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use crate::balancer::{HTTP_PORT, HTTPS_PORT};

// Options of `trireme local up`, which later runs keep.
#[derive(clap::Args, Clone, Copy, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
pub struct Listen {
    /// Address on which the API and all Ingresses, Gateways and LoadBalancer Services listen besides 127.0.0.1; 0.0.0.0 for
    /// all. Other machines can then connect [default: 127.0.0.1].
    #[arg(long, value_name = "IP")]
    pub listen_address: Option<IpAddr>,
    /// Port of Ingresses for HTTP on the host [default: 18080, or the next free one].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub http_port: Option<u16>,
    /// Port of Ingresses for HTTPS on the host [default: 18443, or the next free one].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub https_port: Option<u16>,
}

impl Listen {
    /// Completes the options with those of earlier runs.
    pub fn or(self, previous: Listen) -> Listen {
        Listen {
            listen_address: self.listen_address.or(previous.listen_address),
            http_port: self.http_port.or(previous.http_port),
            https_port: self.https_port.or(previous.https_port),
        }
    }

    /// Refuses values that cannot work. A busy port is accepted: the cluster's own balancer may have it.
    pub fn check(&self, api_port: u16) -> Result<()> {
        if let Some(address) = self.listen_address {
            TcpListener::bind((address, 0)).with_context(|| {
                format!("cannot listen on {address}: set --listen-address to 127.0.0.1, or another address of this machine")
            })?;
        }
        ensure!(
            self.http_port.unwrap_or(HTTP_PORT) != self.https_port.unwrap_or(HTTPS_PORT),
            "--http-port and --https-port must differ"
        );
        for (option, port) in [("--http-port", self.http_port), ("--https-port", self.https_port)] {
            let Some(port) = port else { continue };
            ensure!(port != api_port, "invalid {option} {port}: it is the port of the API");
            if TcpListener::bind(("127.0.0.1", port))
                .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
            {
                bail!("invalid {option} {port}: only root can listen on it. Choose a port above 1023");
            }
        }
        Ok(())
    }

    /// Returns the options for `trireme balancer`.
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments =
            Vec::from_iter(self.listen_address.map(|address| format!("--listen-address={address}")));
        // The port mappings of a container are fixed, so the defaults take precedence over recorded ports.
        let is_public = self.listen_address.is_some_and(|address| !address.is_loopback());
        for (scheme, port, default) in
            [("http", self.http_port, HTTP_PORT), ("https", self.https_port, HTTPS_PORT)]
        {
            arguments
                .extend(port.or(is_public.then_some(default)).map(|port| format!("--{scheme}-port={port}")));
        }
        arguments
    }

    /// Returns the names of the host for the certificates of the servers.
    pub fn certificate_names(&self) -> Vec<String> {
        let own = self
            .listen_address
            .filter(|address| !address.is_unspecified())
            .map(|address| address.to_string());
        ["127.0.0.1", "localhost"].map(str::to_owned).into_iter().chain(own).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_public_address_fixes_the_ports_of_ingresses() {
        assert!(Listen::default().arguments().is_empty());
        let earlier = Listen { https_port: Some(8443), ..Listen::default() };
        let public = Listen { listen_address: "0.0.0.0".parse().ok(), ..Listen::default() }.or(earlier);
        assert_eq!(
            public.arguments(),
            ["--listen-address=0.0.0.0", "--http-port=18080", "--https-port=8443"]
        );
        assert!(earlier.check(8443).unwrap_err().to_string().contains("port of the API"));
    }
}
