//! Optional egress for pods: a veth pair between the host and the virtual switch, with NAT at both ends.
//!
//! It changes the host's network; `remove` undoes it. Without root, `user_egress` takes the place of the veth pair.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use ipnet::Ipv4Net;
use network::nat;

use super::layout::{Cluster, Files, PREFIX_LENGTH, switch_address};
use super::switch::{Links, in_namespace};
use super::user_egress;
use crate::host::netns;

/// Name of the interface in the switch's namespace.
const SWITCH_INTERFACE: &str = "outside";
const IP_FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";

/// Returns an error if the cluster asks for egress, and the user cannot have it.
pub fn check(cluster: &Cluster) -> Result<()> {
    if cluster.egress && netns::is_foreign() { user_egress::program().map(drop) } else { Ok(()) }
}

/// Creates the missing parts of the egress path.
pub fn ensure(files: &Files, cluster: &Cluster) -> Result<()> {
    let switch = cluster.netns_path("switch");
    let table = table(cluster);
    let hosts = Ipv4Net::new(switch_address(), PREFIX_LENGTH)?.trunc();
    netns::run_in(&switch, move || {
        std::fs::write(IP_FORWARD, "1").context("enable IP forwarding in the switch")?;
        nat::masquerade(table, hosts).context("set up NAT in the switch")
    })?;
    if netns::is_foreign() {
        return user_egress::ensure(files, &switch);
    }
    let name = host_interface(cluster);
    let target = switch.clone();
    let [host_end, switch_end] = addresses(cluster);
    on_host(move |links| async move {
        links.ensure_veth(&name, SWITCH_INTERFACE, &target).await?;
        let index = links.up(&name).await?;
        links.address(index, host_end, 30).await
    })?;
    in_namespace(&switch, move |links| async move {
        let index = links.up(SWITCH_INTERFACE).await?;
        links.address(index, switch_end, 30).await?;
        links.default_route(host_end).await
    })?;
    enable_host_forwarding(files)?;
    nat::masquerade(table, Ipv4Net::new(host_end, 30)?.trunc()).context("set up NAT on the host")
}

/// Removes what [`ensure`] created on the host. The rest is removed with the switch.
pub fn remove(files: &Files, cluster: &Cluster) -> Result<()> {
    if !cluster.egress {
        return Ok(());
    }
    if netns::is_foreign() {
        return user_egress::remove(files);
    }
    let name = host_interface(cluster);
    on_host(move |links| async move { links.delete(&name).await })?;
    nat::remove(table(cluster)).context("remove NAT on the host")?;
    let record = record(files);
    if record.exists() {
        std::fs::write(IP_FORWARD, "0").context("disable IP forwarding on the host")?;
        std::fs::remove_file(&record).with_context(|| format!("remove {}", record.display()))?;
    }
    Ok(())
}

/// Enables IP forwarding, and records whether it was disabled.
fn enable_host_forwarding(files: &Files) -> Result<()> {
    let before = std::fs::read_to_string(IP_FORWARD).with_context(|| format!("read {IP_FORWARD}"))?;
    if before.trim() != "0" {
        return Ok(());
    }
    std::fs::write(record(files), "forwarding was off\n")?;
    std::fs::write(IP_FORWARD, "1").context("enable IP forwarding on the host")
}

fn record(files: &Files) -> PathBuf {
    files.root.join("run").join("host-forwarding-was-off")
}

fn on_host<F: Future<Output = Result<()>>>(work: impl FnOnce(Links) -> F + Send + 'static) -> Result<()> {
    in_namespace(Path::new("/proc/self/ns/net"), work)
}

/// Name of the interface on the host, within the limit of 15 bytes.
fn host_interface(cluster: &Cluster) -> String {
    format!("trireme-{}", cluster.id)
}

/// Leaks the name: the process handles a single cluster and then exits.
fn table(cluster: &Cluster) -> &'static str {
    Box::leak(format!("trireme-{}", cluster.id).into_boxed_str())
}

/// Addresses of the two ends: a link-local pair per cluster.
fn addresses(cluster: &Cluster) -> [Ipv4Addr; 2] {
    let third = u8::from_str_radix(&cluster.id[..2], 16).unwrap_or(0).clamp(1, 253);
    [Ipv4Addr::new(169, 254, third, 1), Ipv4Addr::new(169, 254, third, 2)]
}
