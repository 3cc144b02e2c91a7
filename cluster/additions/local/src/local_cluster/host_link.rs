//! Optional link between the host and the virtual switch, through which the host reaches load balancers and node ports.
//!
//! Invariant: pods reach only the allowed ports of the host through it.

use std::path::Path;

use anyhow::{Context, Result, bail};
use ipnet::{IpNet, Ipv4Net};
use network::kernel::link_guard;

use super::layout::{Cluster, IpFamily, PREFIX_LENGTH, host_address, ipv6_address};
use super::switch::in_namespace;
use host::netns;

/// Name of the interface in the switch's namespace.
const SWITCH_INTERFACE: &str = "host";
const HOST_NAMESPACE: &str = "/proc/self/ns/net";

/// Checks that the host has no other route into the cluster's network, whose traffic the link would take.
pub fn check(cluster: &Cluster) -> Result<()> {
    if netns::is_foreign() {
        bail!(
            "--connect-host needs root, because it adds an interface to the host. Use `trireme local shell` or \
             `kubectl port-forward` instead"
        );
    }
    let name = interface(cluster);
    let network = Ipv4Net::new(host_address(), PREFIX_LENGTH)?.trunc();
    in_namespace(Path::new(HOST_NAMESPACE), move |links| async move {
        let overlaps =
            |route: &IpNet| route.contains(&IpNet::V4(network)) || IpNet::V4(network).contains(route);
        // Wider routes are default routes, or the halves with which VPNs override them.
        match links.other_routes(&name).await?.iter().find(|route| route.prefix_len() >= 8 && overlaps(route))
        {
            Some(route) => bail!(
                "--connect-host needs {network}, but the host has a route to {route} (`ip route`). Only one local cluster \
                 can be connected at a time. Use `trireme local shell` or `kubectl port-forward` instead"
            ),
            None => Ok(()),
        }
    })
}

/// Creates the missing parts of the link.
pub fn ensure(cluster: &Cluster) -> Result<()> {
    let switch = cluster.netns_path("switch");
    let name = interface(cluster);
    link_guard::install(&name, &cluster.setup.host_ports).context("close the host's ports to pods")?;
    let target = switch.clone();
    let has_ipv6 = cluster.ip_family != IpFamily::Ipv4;
    in_namespace(Path::new(HOST_NAMESPACE), move |links| async move {
        links.ensure_veth(&name, SWITCH_INTERFACE, &target).await?;
        let index = links.up(&name).await?;
        if has_ipv6 {
            links.address(index, ipv6_address(host_address()), 64).await?;
        }
        links.address(index, host_address(), PREFIX_LENGTH).await
    })?;
    in_namespace(&switch, |links| async move { links.add_to_bridge(SWITCH_INTERFACE).await })
}

/// Removes the link, and with it the host's addresses, routes and rules.
pub fn remove(cluster: &Cluster) -> Result<()> {
    if netns::is_foreign() {
        return Ok(());
    }
    let name = interface(cluster);
    in_namespace(Path::new(HOST_NAMESPACE), move |links| async move { links.delete(&name).await })?;
    if cluster.connects_host {
        link_guard::remove(&interface(cluster)).context("remove the rules of the host's link")?;
    }
    Ok(())
}

/// Name of the interface on the host, within the limit of 15 bytes.
fn interface(cluster: &Cluster) -> String {
    format!("trireme-h{}", cluster.id)
}
