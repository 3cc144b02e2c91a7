//! Accepts the cluster's traffic in the machine's own firewall.
//!
//! Docker and ufw set the policy of the chain FORWARD to drop. An accept in the tables of this crate does not change
//! that, so pods would reach neither other nodes nor the outside. Two rules at the end of that chain accept packets from and
//! to pods, unless a rule of the administrator decided before. They are added again if the other program has replaced its
//! chain.
//!
//! The rules of firewalld and of other nftables tables are not changed: a warning says what to add to them.

use std::collections::BTreeSet;
use std::time::Duration;

use ipnet::IpNet;

use crate::drift::Monitor;
use crate::family::{Address, Family};
use crate::netlink::{RequestError, Socket};
use crate::nft::{
    BaseChain, Batch, Comparison, Expression as E, Field, Verdict, dump_base_chains, dump_rules, hook,
};

/// Table and chain of `iptables`.
const TABLE: &str = "filter";
const CHAIN: &str = "FORWARD";
/// Table of firewalld. Its chains have the policy to accept, and end with a rule that rejects.
pub const FIREWALLD: &str = "firewalld";
/// Comment that identifies the rules.
const COMMENT: &str = "trireme pods";
/// Interval at which the chains of other firewalls are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps the rules in place until the future is dropped.
pub async fn run(cluster_cidr: IpNet, monitor: Monitor) {
    let changed = monitor.changes_of(|table| table == TABLE);
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    let mut has_warned = false;
    let mut reported = BTreeSet::new();
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = changed.notified() => {}
        }
        match tokio::task::spawn_blocking(move || check(cluster_cidr)).await {
            Ok(Ok(warnings)) => {
                warnings.difference(&reported).for_each(|warning| tracing::warn!("{warning}"));
                reported = warnings;
            }
            Ok(Err(error)) if !has_warned => {
                has_warned = true;
                tracing::warn!(%error, "cannot check the machine's firewall: it may drop packets of pods");
            }
            Ok(Err(_)) => {}
            // The tokio runtime is shutting down.
            Err(_) => return,
        }
    }
}

/// Adds the rules if the policy is to drop and they are missing. Returns the warnings about other firewalls.
fn check(cluster_cidr: IpNet) -> Result<BTreeSet<String>, RequestError> {
    let socket = Socket::open()?;
    let family = cluster_cidr.family();
    let chains = chains(&socket, cluster_cidr)?;
    let drops = chains.iter().any(|chain| is_of_iptables(chain) && chain.drops);
    let fields = [Field::SourceAddress, Field::DestinationAddress];
    let own = if drops { Some(own_rules(&socket, family)?) } else { None };
    if let Some(own) = own.filter(|own| own.len() < fields.len()) {
        let mut batch = Batch::new(family, TABLE);
        own.into_iter().for_each(|handle| batch.delete_rule(CHAIN, handle));
        for field in fields {
            let mut rule = E::within(field, cluster_cidr, Comparison::Equal).to_vec();
            rule.push(E::Verdict(Verdict::Accept));
            batch.append_rule(CHAIN, &rule, COMMENT);
        }
        batch.commit(&socket)?;
        tracing::info!(
            "the policy of the machine's firewall is to drop forwarded packets: added rules at the end of the \
             chain {CHAIN} that accept those of pods. If pods reach no other node, a rule before them rejects \
             the packets"
        );
    }
    Ok(chains.iter().filter_map(|chain| warning(chain, cluster_cidr)).collect())
}

/// Returns the base chains that packets of this pod network pass.
pub fn chains(socket: &Socket, cluster_cidr: IpNet) -> Result<Vec<BaseChain>, RequestError> {
    let mut chains = dump_base_chains(socket)?;
    chains.retain(|chain| chain.family == "inet" || chain.family == cluster_cidr.family().nft_name());
    Ok(chains)
}

fn is_of_iptables(chain: &BaseChain) -> bool {
    chain.family != "inet"
        && (chain.table.as_str(), chain.name.as_str(), chain.hook) == (TABLE, CHAIN, hook::FORWARD)
}

/// Returns the warning for a chain that may drop forwarded packets of pods, with the commands that allow them.
pub fn warning(chain: &BaseChain, pods: IpNet) -> Option<String> {
    let BaseChain { family, table, name, .. } = chain;
    if chain.hook != hook::FORWARD || is_of_iptables(chain) {
        return None;
    }
    if table == FIREWALLD {
        return Some(format!(
            "firewalld is running, and rejects packets of pods unless their network is trusted. If it is not, run: \
             firewall-cmd --permanent --zone=trusted --add-source={pods} && firewall-cmd --reload"
        ));
    }
    let ip = pods.family().nft_name();
    chain.drops.then(|| {
        format!(
            "the nftables chain `{family} {table} {name}` drops forwarded packets, also those of pods unless a rule \
             accepts them. If none does, add these to the chain and to its configuration file: \
             `{ip} saddr {pods} accept` and `{ip} daddr {pods} accept`"
        )
    })
}

/// Removes the rules from the current network namespace.
pub fn remove() -> Result<(), RequestError> {
    let socket = Socket::open()?;
    for family in [Family::V4, Family::V6] {
        let mut batch = Batch::new(family, TABLE);
        own_rules(&socket, family)?.into_iter().for_each(|handle| batch.delete_rule(CHAIN, handle));
        if !batch.is_empty() {
            batch.commit(&socket)?;
        }
    }
    Ok(())
}

/// Returns the handles of the rules in the chain; none if it does not exist.
fn own_rules(socket: &Socket, family: Family) -> Result<Vec<u64>, RequestError> {
    let rules = match dump_rules(socket, family, TABLE, CHAIN) {
        Err(error) if error.errno() == Some(libc::ENOENT) => return Ok(Vec::new()),
        rules => rules?,
    };
    Ok(rules.into_iter().filter(|rule| rule.comment == COMMENT).map(|rule| rule.handle).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn firewalls_that_may_drop_packets_of_pods_are_reported() {
        for (family, table, name, hook, drops, expected) in [
            ("inet", "filter", "forward", hook::FORWARD, true, Some("`ip daddr 10.244.0.0/16 accept`")),
            ("inet", "filter", "FORWARD", hook::FORWARD, true, Some("`inet filter FORWARD`")),
            ("inet", "firewalld", "filter_FORWARD", hook::FORWARD, false, Some("--add-source=10.244.0.0/16")),
            ("inet", "filter", "forward", hook::FORWARD, false, None),
            ("inet", "filter", "input", hook::INPUT, true, None),
            ("ip", "filter", "FORWARD", hook::FORWARD, true, None),
        ] {
            let chain = BaseChain { family, table: table.into(), name: name.into(), hook, drops };
            match (warning(&chain, "10.244.0.0/16".parse().unwrap()), expected) {
                (Some(found), Some(part)) => assert!(found.contains(part), "{found}"),
                (found, expected) => assert_eq!(found.as_deref(), expected, "{chain:?}"),
            }
        }
    }
}
