//! The table of faults that leave a cluster's data as it is, and work on any local cluster.
//!
//! - `process`: kills, freezes and slows processes; `network`: drops packets; `machine`: reboots; `operator`: uses the API

pub mod machine;
pub mod network;
pub mod operator;
pub mod process;

use anyhow::Result;

use crate::fault::Condition::*;
use crate::fault::Length::{Any, Instant, Short};
use crate::fault::Resource::{Daemon, Machine, Nothing};
use crate::fault::Target::*;
use crate::fault::{Condition, Kind, Length, Resource, Target};
use crate::injection::Injection;
use crate::processes::Role;

/// Returns a row without values.
pub const fn kind(
    name: &'static str,
    target: Target,
    uses: Resource,
    length: Length,
    causes: &'static [Condition],
    inject: fn(&Injection) -> Result<()>,
) -> Kind<Injection> {
    Kind { name, target, uses, length, values: &[], causes, inject }
}

#[rustfmt::skip]
pub static KINDS: &[Kind<Injection>] = &[
    kind("kill-server",        Server,     Daemon,  Any,     &[DaemonAway],           process::kill_daemons),
    kind("kill-all-servers",   AllServers, Daemon,  Any,     &[DaemonAway],           process::kill_daemons),
    kind("stop-server",        Server,     Daemon,  Short,   &[DaemonAway],           process::stop_daemons),
    kind("freeze-server",      Server,     Daemon,  Any,     &[DaemonAway],           process::freeze_daemon),
    kind("slow-server",        Server,     Daemon,  Short,   &[Slow],                 process::slow_daemon),
    kind("kill-agent",         Node,       Daemon,  Any,     &[DaemonAway],           process::kill_daemons),
    kind("freeze-agent",       Node,       Daemon,  Any,     &[DaemonAway],           process::freeze_daemon),
    kind("slow-agent",         Node,       Daemon,  Short,   &[Slow],                 process::slow_daemon),
    kind("kill-shim",          Node,       Nothing, Instant, &[PodStopped],           |i| process::kill(i, Role::Shim)),
    kind("freeze-shim",        Node,       Nothing, Any,     &[ShimAway],             |i| process::freeze(i, Role::Shim)),
    kind("slow-shim",          Node,       Nothing, Short,   &[ShimAway],             |i| process::slow(i, Role::Shim)),
    kind("kill-container",     Node,       Nothing, Instant, &[PodStopped],           |i| process::kill(i, Role::Container)),
    kind("kill-proxy",         Cluster,    Nothing, Instant, &[ProxyAway],            |i| process::kill(i, Role::Proxy)),
    kind("freeze-proxy",       Cluster,    Nothing, Short,   &[ProxyAway],            |i| process::freeze(i, Role::Proxy)),
    kind("slow-proxy",         Cluster,    Nothing, Short,   &[ProxyAway],            |i| process::slow(i, Role::Proxy)),
    kind("kill-dns",           Node,       Nothing, Instant, &[DnsAway],              |i| process::kill(i, Role::Dns)),
    kind("freeze-dns",         Node,       Nothing, Short,   &[DnsAway],              |i| process::freeze(i, Role::Dns)),
    kind("reboot-node",        Node,       Machine, Any,     &[Off],                  machine::reboot),
    kind("unplug-node",        Node,       Nothing, Any,     &[Silent],               network::unplug),
    kind("unplug-server",      Server,     Nothing, Any,     &[Silent],               network::unplug),
    kind("unplug-all-nodes",   AllNodes,   Nothing, Short,   &[AllSilent],            network::unplug),
    kind("drop-outgoing",      Host,       Nothing, Any,     &[Silent],               network::drop_outgoing),
    kind("drop-incoming",      Host,       Nothing, Any,     &[Silent],               network::drop_incoming),
    kind("cut-link",           Link,       Nothing, Any,     &[LinkCut],              network::cut_link),
    kind("cut-from-servers",   Node,       Nothing, Any,     &[CutFromServers],       network::cut_from_servers),
    kind("close-peer-port",    Server,     Nothing, Any,     &[PortClosed],           |i| network::close(i, "tcp dport 2380")),
    kind("close-api-port",     Server,     Nothing, Any,     &[PortClosed],           |i| network::close(i, "tcp dport 6443")),
    kind("close-agent-port",   Node,       Nothing, Any,     &[PortClosed],           |i| network::close(i, "tcp dport 10250")),
    kind("close-overlay-port", Node,       Nothing, Short,   &[OverlayCut],           |i| network::close(i, "meta l4proto udp")),
    Kind { values: &[5, 15, 30], ..
    kind("lose-packets",       Host,       Nothing, Short,   &[Lossy],                network::lose_packets) },
    kind("flush-firewall",     Node,       Nothing, Instant, &[RulesLost],            network::flush_firewall),
    kind("delete-pod",         Node,       Nothing, Instant, &[PodStopped],           operator::delete_pod),
    kind("drain-node",         Node,       Nothing, Short,   &[Drained],              operator::drain),
];
