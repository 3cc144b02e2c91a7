//! Writes plans to an nftables table: only the chains and elements that differ from the last one, in one transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::directory::Member;
use super::plan::{Chain, Members, Plan, Set, isolates};
use super::rules::Direction;
use super::ruleset::{self, DNS_DENIED, pod_map};
use crate::addresses::family::{Address, Family};
use crate::kernel::netlink::{RequestError, Socket};
use crate::kernel::nft::{self, Batch, Element, Expression as E, Value, Verdict};

/// Name of the main table, and the beginning of the names of provisional ones.
pub const TABLE: &str = "trireme-policy";
/// Maximum length of a rule's comment that `nft` reads, in bytes.
const MAX_COMMENT_BYTES: usize = 127;

/// A policy table of this network namespace.
pub struct Table {
    family: Family,
    name: String,
    dns: Option<SocketAddr>,
    /// Contents of the kernel's table; `None` if unknown.
    written: Option<Plan>,
    numbers: Numbers,
}

/// Numbers in the names of chains and sets: the names of policies may be too long for the kernel.
#[derive(Default)]
struct Numbers {
    last: u64,
    policies: BTreeMap<(Direction, Chain), u64>,
    sets: BTreeMap<Set, u64>,
}

impl Numbers {
    fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    fn chain(&self, policy: &(Direction, Chain)) -> String {
        format!("policy-{}", self.policies[policy])
    }

    fn set(&self, set: &Set) -> String {
        format!("set-{}", self.sets[set])
    }
}

impl Table {
    /// Returns a table whose first write replaces any other of this name.
    pub fn new(family: Family, name: String, dns: Option<SocketAddr>) -> Self {
        let dns = dns.filter(|dns| dns.ip().family() == family);
        Self { family, name, dns, written: None, numbers: Numbers::default() }
    }

    /// Makes the kernel's table match the plan. After an error the old rules stay in force, and the next call writes the
    /// whole table.
    pub fn write(&mut self, socket: &Socket, plan: Plan) -> Result<(), RequestError> {
        let mut batch = Batch::new(self.family, &self.name);
        let old = self.written.take().unwrap_or_else(|| {
            self.numbers = Numbers::default();
            ruleset::reset_table(&mut batch, self.dns);
            Plan::default()
        });
        // Each step refers only to objects of the steps before it.
        self.write_sets(&mut batch, &old, &plan);
        self.write_policies(&mut batch, &old, &plan);
        self.write_pods(&mut batch, &old, &plan);
        self.delete_unused(&mut batch, &old, &plan);
        if !batch.is_empty() {
            batch.commit(socket)?;
        }
        self.written = Some(plan);
        Ok(())
    }

    /// Makes the next write replace the whole table.
    pub fn forget(&mut self) {
        self.written = None;
    }

    fn write_sets(&mut self, batch: &mut Batch, old: &Plan, new: &Plan) {
        let none = Members::default();
        for (set, members) in &new.sets {
            if !old.sets.contains_key(set) {
                let number = self.numbers.next();
                self.numbers.sets.insert(set.clone(), number);
                ruleset::add_set(batch, &self.numbers.set(set), set);
            }
            let before = old.sets.get(set).unwrap_or(&none);
            if before != members {
                let name = self.numbers.set(set);
                batch.delete_elements(&name, missing(before, members).iter().map(ruleset::member_key));
                batch.add_elements(
                    &name,
                    missing(members, before).iter().map(ruleset::member_key).map(element),
                );
            }
        }
        batch.delete_elements(DNS_DENIED, old.dns_denied.difference(&new.dns_denied).map(ruleset::dns_key));
        batch.add_elements(
            DNS_DENIED,
            new.dns_denied.difference(&old.dns_denied).map(ruleset::dns_key).map(element),
        );
    }

    fn write_policies(&mut self, batch: &mut Batch, old: &Plan, new: &Plan) {
        for (policy, filters) in &new.policies {
            match old.policies.get(policy) {
                Some(before) if before == filters => continue,
                Some(_) => batch.flush_chain(&self.numbers.chain(policy)),
                None => {
                    let number = self.numbers.next();
                    self.numbers.policies.insert(policy.clone(), number);
                    batch.add_chain(&self.numbers.chain(policy), None);
                }
            }
            for filter in filters {
                let [peer, port] =
                    [&filter.peer, &filter.port].map(|s| s.as_ref().map(|s| (s, self.numbers.set(s))));
                batch.add_rule(
                    &self.numbers.chain(policy),
                    &ruleset::filter(self.family, policy.0, filter.action, peer, port),
                );
            }
        }
    }

    fn write_pods(&self, batch: &mut Batch, old: &Plan, new: &Plan) {
        for (&(direction, address), policies) in &new.pods {
            let chain = pod_chain(direction, address);
            match old.pods.get(&(direction, address)) {
                Some(before) if before == policies => continue,
                Some(_) => batch.flush_chain(&chain),
                None => {
                    batch.add_chain(&chain, None);
                    let value = Value::Verdict(Verdict::Goto(chain.clone()));
                    batch.add_elements(pod_map(direction), [Element { key: address.bytes(), value }]);
                }
            }
            batch.add_rule(&chain, &ruleset::allow_itself(direction, address));
            for policy in policies {
                let jump = Verdict::Jump(self.numbers.chain(&(direction, policy.clone())));
                let name = policy.to_string();
                batch.append_rule(
                    &chain,
                    &[E::Verdict(jump)],
                    &name[..name.floor_char_boundary(MAX_COMMENT_BYTES)],
                );
            }
            // No rule of a policy matches a packet without a connection.
            let condition = if isolates(policies) { &[][..] } else { &E::has_no_connection() };
            batch.add_rule(&chain, &[condition, &[E::Verdict(Verdict::Drop)]].concat());
        }
    }

    fn delete_unused(&mut self, batch: &mut Batch, old: &Plan, new: &Plan) {
        for &(direction, address) in old.pods.keys().filter(|pod| !new.pods.contains_key(pod)) {
            batch.delete_elements(pod_map(direction), [address.bytes()]);
            batch.delete_chain(&pod_chain(direction, address));
        }
        for policy in old.policies.keys().filter(|policy| !new.policies.contains_key(policy)) {
            batch.delete_chain(&self.numbers.chain(policy));
            self.numbers.policies.remove(policy);
        }
        for set in old.sets.keys().filter(|set| !new.sets.contains_key(set)) {
            batch.delete_set(&self.numbers.set(set));
            self.numbers.sets.remove(set);
        }
    }
}

/// Removes all policy tables from the current network namespace.
pub fn remove_tables() -> Result<(), RequestError> {
    remove_tables_except(&Socket::open()?, &[])
}

/// Removes the policy tables of this and earlier processes, except the main ones of the families `kept`.
pub fn remove_tables_except(socket: &Socket, kept: &[Family]) -> Result<(), RequestError> {
    nft::remove_tables(socket, |family, name| {
        name.starts_with(TABLE) && !(name == TABLE && kept.contains(&family))
    })
}

/// Returns the members of `these` that `others` lacks. An outdated pod of another node may have the address of a local one.
fn missing(these: &Members, others: &Members) -> BTreeSet<Member> {
    let local = these.local.difference(&others.local).filter(|member| !others.remote.contains(member));
    let remote = these.remote.difference(&others.remote).filter(|member| !others.local.contains(member));
    local.chain(remote).copied().collect()
}

fn element(key: Vec<u8>) -> Element {
    Element { key, value: Value::Nothing }
}

fn pod_chain(direction: Direction, address: IpAddr) -> String {
    // `nft` reads no colons in names.
    format!("{}-{address}", pod_map(direction)).replace(':', "_")
}
