//! Accepts the cluster's traffic in the machine's own firewall.
//!
//! Docker and ufw set the policy of the chain FORWARD to drop. An accept in the tables of this crate does not change
//! that, so pods would reach neither other nodes nor the outside. Two rules at the end of that chain accept packets from and
//! to pods, unless a rule of the administrator decided before. They are added again if the other program has replaced its
//! chain.

use std::time::Duration;

use ipnet::Ipv4Net;

use crate::netlink::{RequestError, Socket};
use crate::nft::{Batch, Comparison, Expression as E, Field, Verdict, dump_base_chains, dump_rules};

/// Table and chain of `iptables`.
const TABLE: &str = "filter";
const CHAIN: &str = "FORWARD";
/// `NF_INET_FORWARD`.
const FORWARD: u32 = 2;
/// Comment that identifies the rules.
const COMMENT: &str = "trireme pods";
/// Interval at which the chain is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps the rules in place until the future is dropped.
pub async fn run(cluster_cidr: Ipv4Net) {
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    let mut has_warned = false;
    loop {
        ticks.tick().await;
        match tokio::task::spawn_blocking(move || accept_pods(cluster_cidr)).await {
            Ok(Ok(true)) => {
                tracing::info!(
                    "the policy of the machine's firewall is to drop forwarded packets: added rules at the end of the \
                     chain {CHAIN} that accept those of pods. If pods reach no other node, a rule before them rejects \
                     the packets"
                );
            }
            Ok(Err(error)) if !has_warned => {
                has_warned = true;
                tracing::warn!(%error, "cannot check the machine's firewall: it may drop packets of pods");
            }
            Ok(Ok(false) | Err(_)) => {}
            // The tokio runtime is shutting down.
            Err(_) => return,
        }
    }
}

/// Adds the rules if the policy is to drop and they are missing. Returns whether it has added them.
fn accept_pods(cluster_cidr: Ipv4Net) -> Result<bool, RequestError> {
    let socket = Socket::open()?;
    let chains = dump_base_chains(&socket)?;
    let drops = chains.iter().any(|c| c.table == TABLE && c.name == CHAIN && c.hook == FORWARD && c.drops);
    if !drops || !own_rules(&socket)?.is_empty() {
        return Ok(false);
    }
    let mut batch = Batch::new(TABLE);
    for field in [Field::SourceAddress, Field::DestinationAddress] {
        let mut rule = E::within(field, cluster_cidr, Comparison::Equal).to_vec();
        rule.push(E::Verdict(Verdict::Accept));
        batch.append_rule(CHAIN, &rule, COMMENT);
    }
    batch.commit(&socket)?;
    Ok(true)
}

/// Removes the rules from the current network namespace.
pub fn remove() -> Result<(), RequestError> {
    let socket = Socket::open()?;
    let handles = own_rules(&socket)?;
    if handles.is_empty() {
        return Ok(());
    }
    let mut batch = Batch::new(TABLE);
    handles.into_iter().for_each(|handle| batch.delete_rule(CHAIN, handle));
    batch.commit(&socket)
}

/// Returns the handles of the rules in the chain; none if it does not exist.
fn own_rules(socket: &Socket) -> Result<Vec<u64>, RequestError> {
    let rules = match dump_rules(socket, TABLE, CHAIN) {
        Err(error) if error.errno() == Some(libc::ENOENT) => return Ok(Vec::new()),
        rules => rules?,
    };
    Ok(rules.into_iter().filter(|rule| rule.comment == COMMENT).map(|rule| rule.handle).collect())
}
