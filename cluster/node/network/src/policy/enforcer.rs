//! Chooses the table that enforces the policies of a pod.
//!
//! The main table has the rules of all pods. It is written only from complete lists of a server, because copies on disk
//! may be older than the kernel's rules, and a missing peer would interrupt running pods. Pods that start before these lists
//! arrive get a provisional table of this process, in force beside the tables of earlier ones.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::NetworkPolicy;

use super::cluster_rules::ClusterPolicy;
use super::directory::Directory;
use super::nodes::NodeIdentity;
use super::plan::{Inputs, Plan, plan};
use super::table::{TABLE, Table, remove_tables_except};
use crate::addresses::family::{Address, Family, Stack};
use crate::kernel::netlink::{RequestError, Socket};
use crate::metrics::PolicyMetrics;
use crate::pods::Lease;

/// Objects to enforce, besides those in the directory.
pub struct Snapshot {
    pub policies: Vec<Arc<NetworkPolicy>>,
    pub cluster_policies: Vec<ClusterPolicy>,
    pub leases: Vec<Arc<Lease>>,
    pub nodes: Vec<NodeIdentity>,
    /// A server has sent all objects that the policies depend on.
    pub is_complete: bool,
}

/// Owner of the policy tables of this network namespace.
pub struct Enforcer {
    pub directory: Directory,
    socket: Socket,
    dns: Option<SocketAddr>,
    stacks: Vec<Stack>,
    metrics: PolicyMetrics,
    /// Empty if this process has not written them, or has removed them.
    main: BTreeMap<Family, Table>,
    provisional: BTreeMap<Family, Table>,
    /// Pods that have started since the last complete snapshot, by uid.
    new_pods: BTreeSet<String>,
    /// The kernel may have tables other than `main`.
    has_other_tables: bool,
}

impl Enforcer {
    /// Opens the current network namespace. Tables of earlier processes stay in force until a snapshot is complete.
    pub fn open(dns: Option<SocketAddr>, stacks: Vec<Stack>, metrics: PolicyMetrics) -> io::Result<Self> {
        Ok(Self {
            directory: Directory::default(),
            socket: Socket::open()?,
            dns,
            stacks,
            metrics,
            main: BTreeMap::new(),
            provisional: BTreeMap::new(),
            new_pods: BTreeSet::new(),
            has_other_tables: true,
        })
    }

    /// Records a pod that is about to be connected.
    pub fn add_new_pod(&mut self, uid: String) {
        self.new_pods.insert(uid);
    }

    /// Applies a snapshot. Blocks until the kernel has applied it.
    pub fn apply(&mut self, snapshot: &Snapshot) -> Result<(), RequestError> {
        let timer = self.metrics.sync_duration.start_timer();
        let result =
            if snapshot.is_complete { self.write_main(snapshot) } else { self.write_provisional(snapshot) };
        timer.observe_duration();
        result.inspect_err(|_| self.metrics.sync_failures.inc())
    }

    /// Makes the next snapshot write all tables again. If it is incomplete, the pods with these uids get provisional rules,
    /// because those of an earlier process may have been removed.
    pub fn forget_tables(&mut self, running_pods: impl IntoIterator<Item = String>) {
        self.main.values_mut().chain(self.provisional.values_mut()).for_each(Table::forget);
        self.new_pods.extend(running_pods);
        self.has_other_tables = true;
    }

    fn write_main(&mut self, snapshot: &Snapshot) -> Result<(), RequestError> {
        let has_policies = !snapshot.policies.is_empty() || !snapshot.cluster_policies.is_empty();
        let families = if has_policies { self.families(snapshot) } else { Vec::new() };
        let mut isolated = 0;
        let mut result = Ok(());
        for &family in &families {
            let plan = self.plan(snapshot, family);
            isolated =
                isolated.max(plan.pods.keys().map(|(_, address)| address).collect::<BTreeSet<_>>().len());
            let table =
                self.main.entry(family).or_insert_with(|| Table::new(family, TABLE.to_owned(), self.dns));
            result = result.and(table.write(&self.socket, plan));
        }
        result?;
        self.has_other_tables |= self.main.len() > families.len();
        self.main.retain(|family, _| families.contains(family));
        self.metrics.isolated_pods.set(isolated as i64);
        self.new_pods.clear();
        self.provisional.clear();
        if self.has_other_tables {
            remove_tables_except(&self.socket, &families)?;
            self.has_other_tables = false;
        }
        Ok(())
    }

    fn write_provisional(&mut self, snapshot: &Snapshot) -> Result<(), RequestError> {
        self.new_pods.retain(|uid| snapshot.leases.iter().any(|lease| lease.uid == *uid));
        for family in self.families(snapshot) {
            let plan = self.plan(snapshot, family);
            if plan.pods.is_empty() && !self.provisional.contains_key(&family) {
                continue;
            }
            self.has_other_tables = true;
            let new_table =
                || Table::new(family, format!("{TABLE}-provisional-{:08x}", rand::random::<u32>()), self.dns);
            self.provisional.entry(family).or_insert_with(new_table).write(&self.socket, plan)?;
        }
        Ok(())
    }

    /// Returns the families of the node, and those that running pods still have from an earlier configuration.
    fn families(&self, snapshot: &Snapshot) -> Vec<Family> {
        let of_pods = snapshot.leases.iter().flat_map(|lease| lease.addresses()).map(Address::family);
        self.stacks.iter().map(Stack::family).chain(of_pods).collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn plan(&mut self, snapshot: &Snapshot, family: Family) -> Plan {
        let dns = self.dns.map(|dns| (dns.ip(), self.stacks[0].cluster_cidr));
        let inputs = Inputs {
            policies: &snapshot.policies,
            cluster_policies: &snapshot.cluster_policies,
            leases: &snapshot.leases,
            subjects: (!snapshot.is_complete).then_some(&self.new_pods),
            nodes: &snapshot.nodes,
            family,
            dns: dns.filter(|(ip, _)| ip.family() == family),
        };
        plan(&inputs, &mut self.directory)
    }
}
