//! The host ports that lead to ports of nodes.

use std::net::SocketAddr;
use std::sync::{Arc, Once};

use anyhow::{Context, Result};

use super::budget::Budgets;
use super::forward::Forwarder;
use super::mapping::Target;
use super::options::Options;
use super::plan::Destination;
use crate::balancer::namespace::Namespace;

/// Opens the ports that lead to nodes, and serves them in the background.
pub async fn open_node_ports(options: &Options, namespace: &Arc<Namespace>) -> Result<()> {
    let budget = Budgets::from_file_limit().for_namespace("");
    for mapping in &options.publish {
        let Target::Address(address) = mapping.target else { continue };
        let forwarder = Arc::new(Forwarder {
            namespace: namespace.clone(),
            destination: Destination { address, sources: None },
            port: mapping.port,
            budget: budget.clone(),
            limit_warning: Once::new(),
        });
        for ip in mapping.address.map_or_else(|| options.addresses(), |ip| vec![ip]) {
            let address = SocketAddr::new(ip, mapping.host_port);
            let bound = forwarder.clone().bind(address, mapping.is_udp).await;
            let advice = "stop the program that listens on it, or change --publish";
            tokio::spawn(bound.with_context(|| format!("cannot publish {address}: {advice}"))?);
        }
    }
    Ok(())
}
