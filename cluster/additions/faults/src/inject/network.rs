//! Drops packets. The rules are in the switch, where the hosts can neither see nor remove them.

use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;

use crate::injection::Injection;
use crate::local_cluster::{LocalCluster, SWITCH};

/// Hooks of the bridge for packets from a host, and to a host.
const FROM: &str = "prerouting";
const TO: &str = "postrouting";

/// Drops the packets that match one of the rules, each with its hook. Returns the new table.
fn add_table(injection: &Injection, rules: &[(&str, String)]) -> Result<String> {
    static TABLES: AtomicUsize = AtomicUsize::new(0);
    let table = format!("table bridge fault{}", TABLES.fetch_add(1, Ordering::Relaxed));
    let chain = |(number, (hook, rule)): (usize, &(&str, String))| {
        format!("chain c{number} {{ type filter hook {hook} priority 0; {rule} drop; }};")
    };
    let chains: String = rules.iter().enumerate().map(chain).collect();
    injection.cluster.run(SWITCH, "nft", &[&format!("{table} {{ {chains} }}")])?;
    Ok(table)
}

/// Applies the rules while `during` runs.
fn dropping(
    injection: &Injection,
    rules: &[(&str, String)],
    during: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let table = add_table(injection, rules)?;
    let result = during();
    injection.cluster.run(SWITCH, "nft", &[&format!("delete {table}")]).and(result)
}

fn hold(injection: &Injection, rules: &[(&str, String)]) -> Result<()> {
    dropping(injection, rules, || {
        injection.hold();
        Ok(())
    })
}

fn set(injection: &Injection, hosts: &[String]) -> String {
    let quoted: Vec<String> =
        hosts.iter().map(|host| format!("{:?}", injection.cluster.link(host))).collect();
    format!("{{ {} }}", quoted.join(", "))
}

fn both_directions(injection: &Injection, condition: &str) -> [(&'static str, String); 2] {
    [
        (FROM, format!("iifname {} {condition}", set(injection, &injection.fault.hosts))),
        (TO, format!("oifname {} {condition}", set(injection, &injection.fault.hosts))),
    ]
}

/// Cuts the fault's hosts off from all others while `during` runs.
pub fn unplugged(injection: &Injection, during: impl FnOnce() -> Result<()>) -> Result<()> {
    dropping(injection, &both_directions(injection, ""), during)
}

pub fn unplug(injection: &Injection) -> Result<()> {
    hold(injection, &both_directions(injection, ""))
}

pub fn drop_outgoing(injection: &Injection) -> Result<()> {
    hold(injection, &both_directions(injection, "")[..1])
}

pub fn drop_incoming(injection: &Injection) -> Result<()> {
    hold(injection, &both_directions(injection, "")[1..])
}

pub fn lose_packets(injection: &Injection) -> Result<()> {
    let percent = injection.fault.value;
    injection.note(format!("{percent} % in each direction"));
    hold(injection, &both_directions(injection, &format!("numgen random mod 100 < {percent}")))
}

pub fn cut_link(injection: &Injection) -> Result<()> {
    let hosts = &injection.fault.hosts;
    cut(injection, &hosts[..1], &hosts[1..])
}

pub fn cut_from_servers(injection: &Injection) -> Result<()> {
    cut(injection, &injection.fault.hosts, &injection.cluster.hosts.servers)
}

fn cut(injection: &Injection, one: &[String], other: &[String]) -> Result<()> {
    separated(injection, one, other, || {
        injection.hold();
        Ok(())
    })
}

/// Drops all packets between two groups of hosts while `during` runs.
pub fn separated(
    injection: &Injection,
    one: &[String],
    other: &[String],
    during: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let rule =
        |from, to| ("forward", format!("iifname {} oifname {}", set(injection, from), set(injection, to)));
    dropping(injection, &[rule(one, other), rule(other, one)], during)
}

/// Closes the port of the agents between all nodes. This is not undone, so it is only for a disposable cluster.
pub fn firewall_nodes(injection: &Injection) -> Result<()> {
    let nodes = set(injection, &injection.cluster.hosts.nodes);
    add_table(injection, &[("forward", format!("iifname {nodes} oifname {nodes} tcp dport 10250"))]).map(drop)
}

/// Drops the packets to the host that match `port`.
pub fn close(injection: &Injection, port: &str) -> Result<()> {
    hold(injection, &both_directions(injection, port)[1..])
}

/// Removes all rules of the host, as a reload of Debian's firewall does.
pub fn flush_firewall(injection: &Injection) -> Result<()> {
    injection.cluster.run(injection.host(), "nft", &["flush ruleset"]).map(drop)
}

/// Removes the rules that an earlier run has left.
pub fn reconnect_all(cluster: &LocalCluster) -> Result<()> {
    cluster.run(SWITCH, "nft", &["flush ruleset bridge"]).map(drop)
}
