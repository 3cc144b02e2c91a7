//! Names and addresses allowed in a node's serving certificate: its own, and none with which it could impersonate a
//! server, a Service or another node. Requests for others wait for an administrator.
//!
//! A node on the same machine as a server has the server's addresses, too. Such a node is recognized by its name, if
//! it equals the server's, or by its machine ID. The private address of a node behind NAT may be used again at other sites.

use crate::{
    common::objects::{creation_time, name},
    identity::servers::{RunningServer, ServerNames, host_of, members, running_servers},
};
use client::Cache;
use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use rules::nodes::{is_behind_nat, is_private};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// Names and addresses by which clients know the nodes and the API servers.
#[derive(Debug)]
pub(super) struct OwnNames {
    nodes: BTreeMap<String, NodeNames>,
    servers: Vec<RunningServer>,
    /// Names and addresses of servers.
    reserved: BTreeSet<String>,
    services: Vec<IpNet>,
}

/// Names and addresses in a node's status.
#[derive(Debug, PartialEq)]
pub(super) struct NodeNames {
    addresses: BTreeSet<IpAddr>,
    is_behind_nat: bool,
    machine: String,
    created: Timestamp,
}

impl NodeNames {
    pub(super) fn of(node: &Node) -> Self {
        let status = node.status.as_ref();
        let reported = status.and_then(|status| status.addresses.as_ref()).into_iter().flatten();
        let addresses = reported.filter_map(|a| a.address.parse::<IpAddr>().ok());
        let info = status.and_then(|status| status.node_info.as_ref());
        NodeNames {
            addresses: addresses.map(|address| address.to_canonical()).collect(),
            is_behind_nat: is_behind_nat(node),
            machine: info.map(|info| info.machine_id.clone()).unwrap_or_default(),
            created: creation_time(&node.metadata),
        }
    }
}

impl OwnNames {
    pub(super) async fn find(
        client: &kube::Client,
        nodes: &Cache<Node>,
        own: &ServerNames,
    ) -> Result<Self, kube::Error> {
        let nodes = nodes.list().iter().map(|n| (name(&n.metadata).to_owned(), NodeNames::of(n))).collect();
        let servers = running_servers(client).await?;
        // Includes members that are down.
        let members = members(client).await?;
        let hosts = members.iter().map(|member| normalized(host_of(&member.address)));
        let names = own.certificate.iter().map(|name| normalized(name));
        let running = servers.iter().map(|server| normalized(host_of(&server.address)));
        let reserved = hosts.chain(names).chain(running).collect();
        Ok(OwnNames { nodes, servers, reserved, services: own.service_cidrs.clone() })
    }

    /// Checks the names and addresses that `node` requests.
    pub(super) fn check(
        &self,
        node: &str,
        dns_names: &[String],
        addresses: &[IpAddr],
    ) -> Result<(), &'static str> {
        let own = self.nodes.get(node).ok_or("the node is not registered")?;
        if dns_names.iter().any(|name| name != node) {
            return Err("a name is not the node's");
        }
        // A user with permission to create nodes can choose any name.
        let is_server_name =
            self.reserved.contains(node) && !self.servers.iter().any(|s| self.is_same_machine(node, s));
        let first = node.split('.').next().unwrap_or_default();
        if is_server_name
            || matches!(first, "localhost" | "kubernetes")
            || node.split('.').any(|label| label == "svc")
        {
            return Err("the node's name is reserved for the servers or for Services");
        }
        addresses.iter().try_for_each(|address| self.check_address(node, own, address.to_canonical()))
    }

    fn check_address(&self, node: &str, own: &NodeNames, address: IpAddr) -> Result<(), &'static str> {
        if !own.addresses.contains(&address) {
            return Err("an address is not among those of the node's status");
        }
        let owns = |other: &NodeNames| {
            other.addresses.contains(&address) && !(other.is_behind_nat && is_private(address))
        };
        if self.nodes.iter().any(|(name, other)| name != node && owns(other)) {
            return Err("an address is another node's, too");
        }
        let text = address.to_string();
        if self.reserved.contains(&text) && !self.has_server_at(node, &text) {
            return Err("an address is that of a server on another machine");
        }
        let is_service = self.services.iter().any(|range| range.contains(&address));
        match address.is_loopback() || address.is_unspecified() || address.is_multicast() || is_service {
            true => Err("an address cannot be a node's"),
            false => Ok(()),
        }
    }

    /// Returns whether the server at this address runs on the node's machine. If no running server has this address,
    /// any server counts.
    fn has_server_at(&self, node: &str, host: &str) -> bool {
        let is_there = |server: &&RunningServer| normalized(host_of(&server.address)) == host;
        let is_claimed = self.servers.iter().any(|server| is_there(&server));
        let mut servers = self.servers.iter().filter(|s| !is_claimed || is_there(s));
        servers.any(|server| self.is_same_machine(node, server))
    }

    /// Nodes can read the machine IDs of others and report the same: only the oldest node with a machine ID counts.
    fn is_same_machine(&self, node: &str, server: &RunningServer) -> bool {
        let same = self.nodes.iter().filter(|(_, n)| !n.machine.is_empty() && n.machine == server.machine);
        let first = same.min_by_key(|(_, node)| node.created);
        server.name == node || first.is_some_and(|(name, _)| name == node)
    }
}

/// Normalizes a name or an address for comparison.
fn normalized(host: &str) -> String {
    host.parse::<IpAddr>()
        .map_or_else(|_| host.to_ascii_lowercase(), |address| address.to_canonical().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    fn node(name: &str, addresses: &[&str], machine: &str, age: i64) -> (String, NodeNames) {
        let addresses = addresses.iter().map(|a| a.parse().unwrap()).collect();
        (
            name.to_owned(),
            NodeNames {
                addresses,
                is_behind_nat: name.starts_with("nat"),
                machine: machine.to_owned(),
                created: at(-age),
            },
        )
    }

    fn names() -> OwnNames {
        let server = |name: &str, address: &str, machine: &str| RunningServer {
            name: name.to_owned(),
            address: address.to_owned(),
            machine: machine.to_owned(),
        };
        // A node can report any address in its status.
        let n1 = ["10.0.0.7", "10.0.0.8", "10.0.0.3", "10.0.0.100", "10.96.0.1", "127.0.0.1"];
        let reserved = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5", "10.0.0.100"];
        OwnNames {
            nodes: BTreeMap::from([
                node("n1", &n1, "m4", 1),
                node("n2", &["10.0.0.8"], "", 2),
                node("nat1", &["192.168.1.2", "192.0.2.1", "10.0.0.8"], "", 2),
                node("nat2", &["192.168.1.2", "192.0.2.1"], "", 2),
                node("s1", &["10.0.0.1", "10.0.0.2"], "", 2),
                node("h4", &["10.0.0.4", "10.0.0.5"], "m4", 2),
                node("api.example.com", &["10.0.0.9"], "", 2),
                node("kubernetes.default.svc", &["10.0.0.10"], "", 2),
            ]),
            servers: vec![
                server("s1", "10.0.0.1:6443", "m1"),
                server("s2", "10.0.0.2:6443", "m2"),
                server("s3", "10.0.0.3:6443", "m3"),
                server("s4", "10.0.0.4:6443", "m4"),
            ],
            reserved: reserved.into_iter().chain(["api.example.com", "s1"]).map(str::to_owned).collect(),
            services: vec!["10.96.0.0/16".parse().unwrap()],
        }
    }

    #[test]
    fn a_node_gets_certificates_only_for_its_own_names() {
        let own = names();
        let table: &[(&str, &[&str], &[&str], &str)] = &[
            ("n1", &["n1"], &["10.0.0.7"], ""),
            ("n1", &["n1"], &["::ffff:10.0.0.7"], ""),
            ("n1", &["N1"], &[], "not the node's"),
            ("n1", &["n2"], &[], "not the node's"),
            ("n1", &["*.default"], &[], "not the node's"),
            ("n1", &["KUBERNETES.DEFAULT.SVC"], &[], "not the node's"),
            ("n1", &["n1"], &["10.0.0.77"], "not among"),
            ("n1", &["n1"], &["10.0.0.8"], "another node's"),
            ("nat1", &["nat1"], &["192.168.1.2"], ""),
            ("nat1", &["nat1"], &["192.0.2.1"], "another node's"),
            ("nat1", &["nat1"], &["10.0.0.8"], "another node's"),
            ("n1", &["n1"], &["10.0.0.100"], "of a server"),
            ("n1", &["n1"], &["10.96.0.1"], "cannot be"),
            ("n1", &["n1"], &["::ffff:10.96.0.1"], "cannot be"),
            ("n1", &["n1"], &["127.0.0.1"], "cannot be"),
            ("n1", &["n1"], &["10.0.0.3"], "of a server"),
            ("h4", &["h4"], &["10.0.0.4", "10.0.0.5"], ""),
            ("s1", &["s1"], &["10.0.0.1"], ""),
            ("s1", &["s1"], &["10.0.0.2"], "of a server"),
            ("n3", &["n3"], &[], "not registered"),
            ("api.example.com", &["api.example.com"], &["10.0.0.9"], "reserved"),
            ("kubernetes.default.svc", &["kubernetes.default.svc"], &[], "reserved"),
        ];
        for (node, dns_names, addresses, refusal) in table {
            let dns_names: Vec<String> = dns_names.iter().map(|name| (*name).to_owned()).collect();
            let addresses: Vec<IpAddr> = addresses.iter().map(|address| address.parse().unwrap()).collect();
            let found = own.check(node, &dns_names, &addresses).err().unwrap_or_default();
            assert_eq!(found.is_empty(), refusal.is_empty(), "{node} {dns_names:?} {addresses:?}: {found}");
            assert!(found.contains(refusal), "{node} {dns_names:?} {addresses:?}: {found}");
        }
    }
}
