//! The table of faults that need a disposable cluster with its own disks and clocks.
//!
//! - `machine`: disks, power and clocks; `procedures`: restores, rotations and upgrades; `mistakes`: an operator's mistakes
//! - `partitions`: two nodes on one side, and a lasting firewall; `recurring`: small faults that recur while a node is lost
//! - `site`: a node behind a masquerading router, and the faults of its uplink

mod machine;
mod mistakes;
mod partitions;
mod procedures;
mod recurring;
pub mod site;

use faults::Injection;
use faults::fault::Condition::*;
use faults::fault::Kind;
use faults::fault::Length::{Any, Instant, Short};
use faults::fault::Resource::{Clock, Disk, Everything, Machine, Nothing, Uplink};
use faults::fault::Target::*;
use faults::inject::{kind, network};

/// A schedule that has this fault begins with it, on a cluster of the previous release.
pub const UPGRADE: &str = "upgrade";
/// A setting that precedes the other faults, and stays.
pub const FIREWALL: &str = "firewall-nodes";
/// A schedule that has this fault runs on a cluster that encrypts the user's custom resources.
pub const REENCRYPT: &str = "reencrypt-widgets";
/// Invalidates the certificates of all connections at once.
pub const REPLACE_KEYS: &str = "replace-stolen-keys";
/// A setting: the node of this fault is behind NAT from the start.
pub const SITE: &str = "site";

#[rustfmt::skip]
static KINDS: &[Kind<Injection>] = &[
    kind("power-cut",            Host,     Machine,    Any,     &[Off],                                  machine::cut_power),
    kind("power-cut-all",        AllHosts, Everything, Short,   &[Off],                                  machine::cut_power),
    Kind { values: &[0, 10], ..
    kind("fill-disk",            Host,     Disk,       Any,     &[DiskFull],                             machine::fill_disk) },
    kind("stall-disk",           Host,     Disk,       Any,     &[DiskStalled],                          machine::stall_disk),
    kind("slow-disk",            Host,     Disk,       Short,   &[Slow],                                 machine::slow_disk),
    Kind { values: &[-120, -20, 20, 400, 3600], ..
    kind("step-clock",           Host,     Clock,      Any,     &[],                                     machine::step_clock) },
    kind("restore",              Cluster,  Everything, Short,   &[Restored, ServicesBroken, PodStopped], procedures::restore),
    kind("rotate-certificates",  Cluster,  Nothing,    Instant, &[],                                     procedures::rotate_certificates),
    kind("rotate-encryption",    Cluster,  Nothing,    Instant, &[],                                     procedures::rotate_encryption),
    kind(REPLACE_KEYS,           Cluster,  Everything, Instant, &[],                                     procedures::replace_stolen_keys),
    kind(UPGRADE,                AllHosts, Everything, Instant, &[DaemonAway, DnsAway, ProxyAway],       procedures::upgrade),
    kind("delete-node",          Node,     Machine,    Short,   &[NodeDeleted, Drained],                 mistakes::delete_node),
    kind("delete-system-object", Cluster,  Nothing,    Instant, &[],                                     mistakes::delete_system_object),
    kind("broken-webhook",       Cluster,  Nothing,    Short,   &[ApiRefuses],                           mistakes::broken_webhook),
    kind("fail-disk",            Host,     Machine,    Any,     &[DiskFailed],                           machine::fail_disk),
    kind("split-nodes",          Node,     Nothing,    Instant, &[Silent],                               partitions::split_nodes),
    kind(FIREWALL,               Cluster,  Everything, Instant, &[Firewalled],                           partitions::firewall_nodes),
    kind("flap-agent",           Cluster,  Everything, Instant, &[],                                     recurring::flap_agent),
    kind("flap-server-disks",    Cluster,  Everything, Instant, &[],                                     recurring::flap_server_disks),
    kind(REENCRYPT,              Cluster,  Nothing,    Short,   &[],                                     procedures::reencrypt_widgets),
    kind(SITE,                   Node,     Everything, Instant, &[BehindNat],                            site::check_labels),
];

/// Faults of the site. Seeds draw them separately, so that they do not change the rest of a schedule.
#[rustfmt::skip]
pub static UPLINK_KINDS: &[Kind<Injection>] = &[
    Kind { values: &[20, 60, 150], ..
    kind("delay-uplink",       Node, Uplink,  Any,     &[],                site::delay) },
    Kind { values: &[2, 10, 30], ..
    kind("lossy-uplink",       Node, Nothing, Short,   &[Lossy],           network::lose_packets) },
    kind("pause-uplink",       Node, Nothing, Any,     &[Silent],          network::unplug),
    kind("forget-connections", Node, Nothing, Instant, &[ConnectionsLost], site::forget_connections),
    kind("change-address",     Node, Nothing, Instant, &[ConnectionsLost], site::change_address),
];

/// Returns the kinds of all tables.
pub fn all() -> Vec<&'static Kind<Injection>> {
    faults::inject::KINDS.iter().chain(KINDS).chain(UPLINK_KINDS).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_manuals_name_every_kind() {
        let read = |path| std::fs::read_to_string(test_support::root().join(path)).unwrap();
        for (manual, kinds) in [
            (read("docs/operate/chaos.md"), faults::inject::KINDS),
            (read("chaos-tests/README.md"), super::KINDS),
            (read("chaos-tests/README.md"), super::UPLINK_KINDS),
        ] {
            let missing: Vec<_> = kinds
                .iter()
                .map(|kind| kind.name)
                .filter(|name| !manual.contains(&format!("`{name}`")))
                .collect();
            assert!(missing.is_empty(), "{missing:?}");
        }
    }
}
