//! Accepts the traffic of pods in the machine's own firewall.
//!
//! An accept in the tables of this crate does not prevent a drop in another table. So each chain that drops by default, with
//! its policy or a final rule, gets rules that accept forwarded packets of pods, and their requests to the cluster DNS and
//! the API.
//!
//! Invariants:
//! - the rules override only the default: each rule that selects packets decides before them;
//! - no port of the machine is opened to other machines, and no rule of another program is changed;
//! - outside of iptables, no connection to a pod is accepted unless it comes from the pod network;
//! - firewalld, and the incoming packets of ufw, are left to the commands of these programs.
//!
//! Map: `default_drop.rs` finds the place for the rules; `rules.rs` builds them.

mod default_drop;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::Cache;
use k8s_openapi::api::discovery::v1::EndpointSlice;

pub use rules::PodTraffic;

use crate::addresses::family::Address;
use crate::kernel::drift::Monitor;
use crate::kernel::netlink::{RequestError, Socket};
use crate::kernel::nft::{BaseChain, Batch, Chains, Rule, dump_base_chains, dump_table, hook};
use default_drop::{DefaultDrop, Place};

/// Table of firewalld.
const FIREWALLD: &str = "firewalld";
/// Chains that identify the tables of ufw.
const UFW_CHAINS: [&str; 2] = ["ufw-user-input", "ufw6-user-input"];
/// Interval at which all tables are checked. Those with the name `filter` are also checked after each change.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Time to wait for the ports of the API, so that a restart does not remove their rules.
const CACHE_TIMEOUT: Duration = Duration::from_secs(3);

/// A base chain that drops packets by default.
#[derive(Clone, Debug)]
pub struct ClosedChain {
    pub chain: BaseChain,
    pub opener: Opener,
}

/// The party that can open a closed chain for pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opener {
    Agent,
    Ufw,
    Firewalld,
    Administrator,
}

/// Keeps the rules in place until the future is dropped. `slices` provides the ports of the API.
pub async fn run(mut traffic: PodTraffic, slices: Cache<EndpointSlice>, monitor: Monitor) {
    let changed = monitor.changes_of(|table| table == "filter");
    let _is_synced = tokio::time::timeout(CACHE_TIMEOUT, slices.synced()).await;
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    let mut reported = BTreeSet::new();
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = changed.notified() => {}
        }
        if let Some(ports) = slices.get("default", "kubernetes").and_then(|slice| slice.ports.clone()) {
            traffic.api_ports = ports.iter().filter_map(|port| u16::try_from(port.port?).ok()).collect();
        }
        let wanted = traffic.clone();
        // An error means that the tokio runtime is shutting down.
        let Ok(result) = tokio::task::spawn_blocking(move || open_all(&wanted)).await else { return };
        let warnings =
            result.unwrap_or_else(|error| BTreeSet::from([format!("cannot read nftables: {error}")]));
        for warning in warnings.difference(&reported) {
            tracing::warn!(
                "{warning}. If pods cannot connect, `trireme check` prints the commands that help"
            );
        }
        reported = warnings;
    }
}

/// Returns the chains of other programs that drop incoming, forwarded or outgoing packets by default.
pub fn closed_chains() -> Result<Vec<ClosedChain>, RequestError> {
    let tables = Table::read_all(&Socket::open()?)?;
    Ok(tables.iter().flat_map(Table::closed).map(|(closed, _)| closed).collect())
}

/// Removes the rules from the current network namespace.
pub fn remove() -> Result<(), RequestError> {
    let socket = Socket::open()?;
    Table::read_all(&socket)?.iter().try_for_each(|table| table.open(&socket, &PodTraffic::default()))
}

/// Returns a warning for each firewall that may stay closed.
fn open_all(traffic: &PodTraffic) -> Result<BTreeSet<String>, RequestError> {
    let socket = Socket::open()?;
    let mut warnings = BTreeSet::new();
    for table in Table::read_all(&socket)? {
        let base = &table.bases[0];
        if let Err(error) = table.open(&socket, traffic) {
            warnings
                .insert(format!("cannot add rules to the table `{} {}`: {error}", base.family, base.table));
        }
        if traffic.cluster_cidrs.iter().any(|pods| base.filters(pods.family())) {
            warnings.extend(table.closed().into_iter().filter_map(|(closed, _)| match closed.opener {
                Opener::Agent => None,
                Opener::Ufw => Some("ufw is active".to_owned()),
                Opener::Firewalld => Some("firewalld is running".to_owned()),
                Opener::Administrator => {
                    Some(format!("the chain `{}` drops packets by default", closed.chain))
                }
            }));
        }
    }
    Ok(warnings)
}

/// A table of another program.
struct Table {
    /// Not empty.
    bases: Vec<BaseChain>,
    /// Without the rules of this module.
    chains: Chains,
    own: Vec<(Place, Rule)>,
}

impl Table {
    fn read_all(socket: &Socket) -> Result<Vec<Table>, RequestError> {
        let mut tables: BTreeMap<_, Vec<BaseChain>> = BTreeMap::new();
        for chain in dump_base_chains(socket)? {
            // These tables are no firewalls, and grow with the cluster.
            let is_skipped =
                chain.table.starts_with("trireme") || matches!(chain.table.as_str(), "nat" | "kube-proxy");
            if !is_skipped && matches!(chain.hook, hook::INPUT | hook::FORWARD | hook::OUTPUT) {
                tables.entry((chain.family, chain.table.clone())).or_default().push(chain);
            }
        }
        tables.into_values().map(|bases| Table::read(socket, bases)).collect()
    }

    fn read(socket: &Socket, bases: Vec<BaseChain>) -> Result<Table, RequestError> {
        let mut chains = dump_table(socket, &bases[0])?;
        let mut own = Vec::new();
        for (name, chain) in &mut chains {
            for rule in std::mem::take(&mut chain.rules).into_iter().rev() {
                if rules::is_own(&rule.comment) {
                    let before = chain.rules.last().map(|next| next.handle);
                    own.push((Place { chain: name.clone(), before }, rule));
                } else {
                    chain.rules.push(rule);
                }
            }
            chain.rules.reverse();
        }
        Ok(Table { bases, chains, own })
    }

    /// Returns the closed chains, with the place for the rules if the agent opens them.
    fn closed(&self) -> Vec<(ClosedChain, Option<Place>)> {
        let has_ufw = UFW_CHAINS.iter().any(|name| self.chains.contains_key(*name));
        let closed = self.bases.iter().filter_map(|base| {
            let (opener, place) = match (base.hook, default_drop::find(base, &self.chains)) {
                _ if base.table == FIREWALLD => (Opener::Firewalld, None),
                (_, None) => return None,
                (hook::INPUT, _) if has_ufw => (Opener::Ufw, None),
                (hook::OUTPUT, _) | (_, Some(DefaultDrop::Shared)) => (Opener::Administrator, None),
                (_, Some(DefaultDrop::At(place))) => (Opener::Agent, Some(place)),
            };
            Some((ClosedChain { chain: base.clone(), opener }, place))
        });
        closed.collect()
    }

    /// Replaces the rules in one transaction, unless each is at its place.
    fn open(&self, socket: &Socket, traffic: &PodTraffic) -> Result<(), RequestError> {
        let mut wanted = Vec::new();
        for (closed, place) in self.closed() {
            let Some(place) = place else { continue };
            wanted
                .extend(traffic.openings(&closed.chain).into_iter().map(|opening| (place.clone(), opening)));
        }
        let exists = |place: &Place, comment: &str| {
            self.own.iter().any(|(at, rule)| at == place && rule.comment == comment)
        };
        if wanted.len() == self.own.len()
            && wanted.iter().all(|(place, opening)| exists(place, &opening.comment))
        {
            return Ok(());
        }
        let base = &self.bases[0];
        let mut batch = Batch::for_table(base.family_number(), &base.table);
        self.own.iter().for_each(|(place, rule)| batch.delete_rule(&place.chain, rule.handle));
        for (place, opening) in &wanted {
            batch.family = opening.family;
            batch.insert_rule(&place.chain, place.before, &opening.expressions, &opening.comment);
        }
        batch.commit(socket)?;
        let table = format!("{} {}", base.family, base.table);
        tracing::info!(table, rules = wanted.len(), "updated the rules for pods in the machine's firewall");
        Ok(())
    }
}
