//! Checks the ports of `--publish`, and passes them to the balancer.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket};

use anyhow::{Context, Result, ensure};

use crate::balancer::{HOST_PORTS, PortMapping, Target};
use crate::local_cluster::layout::Cluster;

/// Returns whether this user is not allowed to listen on a port.
pub fn is_privileged(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

pub fn privileged_advice(port: u16) -> String {
    format!(
        "only root can listen on port {port}: choose one above 1023, or run `sudo sysctl net.ipv4.ip_unprivileged_port_start={port}`"
    )
}

/// Refuses ports that cannot work. Those of `previous` are not tried, because the cluster's own balancer may have them.
pub fn check(cluster: &Cluster, previous: Option<&Cluster>) -> Result<()> {
    let own = [Some(cluster.port), cluster.listen.http_port, cluster.listen.https_port];
    let published = &cluster.setup.published;
    for (index, mapping) in published.iter().enumerate() {
        let PortMapping { address, host_port, is_udp, .. } = *mapping;
        let is_free = is_udp || !own.contains(&Some(host_port));
        ensure!(
            is_free && !published[..index].iter().any(|other| overlap(cluster, mapping, other)),
            "port {host_port} of the host is used twice"
        );
        ensure!(!is_privileged(host_port), "{}", privileged_advice(host_port));
        target_address(cluster, mapping)?;
        let mut before = previous.iter().flat_map(|previous| &previous.setup.published);
        // The balancer may have chosen this port for the Service.
        let may_be_own = previous.is_some()
            && matches!(mapping.target, Target::Service { .. })
            && HOST_PORTS.contains(&host_port);
        if !may_be_own && !before.any(|old| old.host_port == host_port) {
            let at = (address.unwrap_or(Ipv4Addr::LOCALHOST.into()), host_port);
            let bound = if is_udp { UdpSocket::bind(at).map(drop) } else { TcpListener::bind(at).map(drop) };
            bound.with_context(|| {
                format!("cannot publish port {host_port} on {}: choose another one", at.0)
            })?;
        }
    }
    Ok(())
}

/// Returns whether two mappings cannot listen at the same time.
fn overlap(cluster: &Cluster, a: &PortMapping, b: &PortMapping) -> bool {
    let [first, second] = [a, b].map(|mapping| listen_address(cluster, mapping));
    let is_wildcard =
        first.is_ipv4() == second.is_ipv4() && (first.is_unspecified() || second.is_unspecified());
    (a.host_port, a.is_udp) == (b.host_port, b.is_udp) && (first == second || is_wildcard)
}

fn listen_address(cluster: &Cluster, mapping: &PortMapping) -> IpAddr {
    mapping.address.or(cluster.listen.listen_address).unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// Returns the options for `trireme balancer`. A reset may have removed a node, whose ports then stay closed.
pub fn arguments(cluster: &Cluster) -> Vec<String> {
    let argument = |mapping: &PortMapping| {
        let mapping = PortMapping { target: target_address(cluster, mapping).ok()?, ..mapping.clone() };
        Some(format!("--publish={}", serde_json::to_string(&mapping).ok()?))
    };
    cluster.setup.published.iter().filter_map(argument).collect()
}

/// Returns a line for each port.
pub fn describe(cluster: &Cluster) -> impl Iterator<Item = String> {
    cluster.setup.published.iter().map(|mapping| {
        let PortMapping { host_port, target, port, is_udp, .. } = mapping;
        let from = std::net::SocketAddr::new(listen_address(cluster, mapping), *host_port);
        let target = match target {
            Target::Node(name) => cluster
                .node_hosts()
                .find(|node| node.link == *name)
                .map_or_else(|| name.clone(), |node| node.name),
            Target::Address(address) => address.to_string(),
            Target::Service { namespace, name } => format!("the LoadBalancer Service {namespace}/{name}"),
        };
        format!("{from} leads to {} port {port} of {target}.", if *is_udp { "UDP" } else { "TCP" })
    })
}

fn target_address(cluster: &Cluster, mapping: &PortMapping) -> Result<Target> {
    let Target::Node(name) = &mapping.target else { return Ok(mapping.target.clone()) };
    let node =
        cluster.node_hosts().find(|node| node.name == *name || node.link == *name).with_context(|| {
            let port = mapping.host_port;
            format!(
                "port {port} is published for {name}, which is no node. Write a Service as NAMESPACE/{name}"
            )
        })?;
    Ok(Target::Address(cluster.addresses(&node)[0]))
}
