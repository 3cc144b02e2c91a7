//! Chooses the table that enforces the policies of a pod.
//!
//! The main table has the rules of all pods. It is written only from complete lists of a server, because copies on disk
//! may be older than the kernel's rules, and a missing peer would interrupt running pods. Pods that start before these lists
//! arrive get a provisional table of this process, in force beside the tables of earlier ones.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddrV4;
use std::sync::Arc;

use ipnet::Ipv4Net;
use k8s_openapi::api::networking::v1::NetworkPolicy;

use super::cluster_rules::ClusterPolicy;
use super::directory::Directory;
use super::nodes::NodeIdentity;
use super::plan::{Inputs, Plan, plan};
use super::table::{TABLE, Table, remove_tables_except};
use crate::metrics::PolicyMetrics;
use crate::netlink::{RequestError, Socket};
use crate::pods::Lease;

/// Objects to enforce, besides those in the directory.
pub struct Snapshot {
    pub policies: Vec<Arc<NetworkPolicy>>,
    pub cluster_policies: Vec<ClusterPolicy>,
    pub leases: Vec<Lease>,
    pub nodes: Vec<NodeIdentity>,
    /// A server has sent all objects that the policies depend on.
    pub is_complete: bool,
}

/// Owner of the policy tables of this network namespace.
pub struct Enforcer {
    pub directory: Directory,
    socket: Socket,
    dns: Option<SocketAddrV4>,
    cluster_cidr: Ipv4Net,
    metrics: PolicyMetrics,
    /// `None` if this process has not written it, or has removed it.
    main: Option<Table>,
    provisional: Option<Table>,
    /// Pods that have started since the last complete snapshot, by uid.
    new_pods: BTreeSet<String>,
    /// The kernel may have tables other than `main`.
    has_other_tables: bool,
}

impl Enforcer {
    /// Opens the current network namespace. Tables of earlier processes stay in force until a snapshot is complete.
    pub fn open(
        dns: Option<SocketAddrV4>,
        cluster_cidr: Ipv4Net,
        metrics: PolicyMetrics,
    ) -> io::Result<Self> {
        Ok(Self {
            directory: Directory::default(),
            socket: Socket::open()?,
            dns,
            cluster_cidr,
            metrics,
            main: None,
            provisional: None,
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

    /// Returns whether the tables still exist. The next snapshot writes those that another program has removed.
    pub fn check_tables(&mut self) -> Result<bool, RequestError> {
        let mut all_exist = true;
        for table in self.main.iter_mut().chain(&mut self.provisional) {
            all_exist &= table.check(&self.socket)?;
        }
        Ok(all_exist)
    }

    fn write_main(&mut self, snapshot: &Snapshot) -> Result<(), RequestError> {
        let plan = self.plan(snapshot);
        let isolated: BTreeSet<_> = plan.pods.keys().map(|(_, address)| *address).collect();
        if snapshot.policies.is_empty() && snapshot.cluster_policies.is_empty() {
            self.has_other_tables |= self.main.take().is_some();
        } else {
            self.main
                .get_or_insert_with(|| Table::new(TABLE.to_owned(), self.dns))
                .write(&self.socket, plan)?;
        }
        self.metrics.isolated_pods.set(isolated.len() as i64);
        self.new_pods.clear();
        self.provisional = None;
        if self.has_other_tables {
            remove_tables_except(&self.socket, self.main.as_ref().map(|_| TABLE))?;
            self.has_other_tables = false;
        }
        Ok(())
    }

    fn write_provisional(&mut self, snapshot: &Snapshot) -> Result<(), RequestError> {
        self.new_pods.retain(|uid| snapshot.leases.iter().any(|lease| lease.uid == *uid));
        let plan = self.plan(snapshot);
        if plan.pods.is_empty() && self.provisional.is_none() {
            return Ok(());
        }
        self.has_other_tables = true;
        let new_table = || Table::new(format!("{TABLE}-provisional-{:08x}", rand::random::<u32>()), self.dns);
        self.provisional.get_or_insert_with(new_table).write(&self.socket, plan)
    }

    fn plan(&mut self, snapshot: &Snapshot) -> Plan {
        let inputs = Inputs {
            policies: &snapshot.policies,
            cluster_policies: &snapshot.cluster_policies,
            leases: &snapshot.leases,
            subjects: (!snapshot.is_complete).then_some(&self.new_pods),
            nodes: &snapshot.nodes,
            dns_ip: self.dns.map(|dns| *dns.ip()),
            cluster_cidr: self.cluster_cidr,
        };
        plan(&inputs, &mut self.directory)
    }
}
