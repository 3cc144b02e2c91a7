//! Names, addresses and files of a local cluster. No I/O.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use base::Secret;
use serde::{Deserialize, Serialize};

use super::listen::Listen;
use super::server_options::ServerOptions;
use super::setup::{Mount, Setup};
use crate::balancer::PORTS_FILE;
pub use crate::balancer::PREFIX_LENGTH;
use host::data_dir::{CLUSTER_FILE, KUBECONFIG_FILE};

/// Port of the API on a server's own address.
pub const API_PORT: u16 = 6443;
/// Port of the image gateway on the switch's own address.
pub const GATEWAY_PORT: u16 = 3128;
/// Name of the network namespace of the egress relay, and of its port on the switch.
pub const RELAY: &str = "egress";
/// Maximum numbers of servers and nodes in the address plan.
pub const SERVERS_MAX: u8 = 9;
pub const NODES_MAX: u8 = 100;
/// Network namespaces are pinned here, so that `ip netns` lists them, too.
pub const NETNS_DIR: &str = "/run/netns";

/// Options of the cluster, stored in `DIR/cluster.json`.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub struct Cluster {
    /// Six hexadecimal digits that distinguish clusters on one machine.
    pub id: String,
    pub servers: u8,
    pub nodes: u8,
    /// Port of the balancer on the host's loopback address.
    pub port: u16,
    #[serde(default)]
    pub listen: Listen,
    /// Connections of pods to outside networks, through the balancer.
    pub egress: bool,
    /// The host has an interface on the switch.
    #[serde(default)]
    pub connects_host: bool,
    /// Registries that are accessed over HTTP, without TLS (`HOST:PORT`).
    pub insecure_registries: Vec<String>,
    /// The balancer serves an image registry.
    #[serde(default)]
    pub has_registry: bool,
    /// Runtime handlers of all nodes (`NAME=PROGRAM[,ARG...]`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runtime_handlers: Vec<String>,
    #[serde(default)]
    pub server_options: ServerOptions,
    /// Further command-line options of all servers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub server_arguments: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub agent_arguments: Vec<String>,
    #[serde(default)]
    pub ip_family: IpFamily,
    #[serde(default)]
    pub setup: Setup,
    /// Names of the first nodes, if a file of kind has given any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_names: Vec<String>,
    /// False while pods may have data in paths of the host that are not mounted, as with release 0.5.
    #[serde(default)]
    pub has_node_files: bool,
    /// Mounts of the paths that those pods used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_mounts: Vec<Mount>,
    /// Secret with which agents and servers authenticate to the balancer's gateway.
    pub gateway_secret: Secret,
}

/// Address families of pods, Services and nodes.
#[derive(clap::ValueEnum, Clone, Copy, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum IpFamily {
    #[default]
    Ipv4,
    Ipv6,
    Dual,
}

impl IpFamily {
    /// Returns those of a value for IPv4 and one for IPv6 that apply.
    pub fn select<T>(self, [ipv4, ipv6]: [T; 2]) -> Vec<T> {
        match self {
            IpFamily::Ipv4 => vec![ipv4],
            IpFamily::Ipv6 => vec![ipv6],
            IpFamily::Dual => vec![ipv4, ipv6],
        }
    }
}

/// Server or node: one process with its own network namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// `server-1`, `node-1`, `kind-worker`, ...
    pub name: String,
    /// Name of its interface on the switch: always its role and number.
    pub link: String,
    pub address: Ipv4Addr,
    pub role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Server,
    Node,
}

impl Cluster {
    /// Returns all hosts in start order: servers first.
    pub fn hosts(&self) -> Vec<Host> {
        self.server_hosts().chain(self.node_hosts()).collect()
    }

    pub fn server_hosts(&self) -> impl Iterator<Item = Host> {
        (1..=self.servers).map(|n| host(Role::Server, n))
    }

    pub fn node_hosts(&self) -> impl Iterator<Item = Host> {
        (1..=self.nodes).map(|n| {
            let node = host(Role::Node, n);
            Host { name: self.node_names.get(usize::from(n) - 1).cloned().unwrap_or(node.name), ..node }
        })
    }

    /// Name of the network namespace of a host, or of the switch.
    pub fn netns(&self, name: &str) -> String {
        format!("trireme-{}-{name}", self.id)
    }

    pub fn netns_path(&self, name: &str) -> PathBuf {
        Path::new(NETNS_DIR).join(self.netns(name))
    }

    /// Parent of all cgroups of a node's pods.
    pub fn cgroup_parent(&self, node: &str) -> String {
        format!("trireme-{}/{node}", self.id)
    }

    /// Addresses of a host in the families of the cluster. Its IPv4 address also exists without that family, for image pulls.
    pub fn addresses(&self, host: &Host) -> Vec<IpAddr> {
        self.ip_family.select([host.address.into(), ipv6_address(host.address).into()])
    }

    pub fn api_addresses(&self) -> Vec<SocketAddr> {
        self.server_hosts().map(|server| SocketAddr::new(self.addresses(&server)[0], API_PORT)).collect()
    }

    /// URL of the API on this machine, through the balancer.
    pub fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }

    /// Returns whether the user installs the network of pods.
    pub fn has_network_plugin(&self) -> bool {
        self.agent_arguments.join("=").contains("--pod-network=cni")
    }

    /// Returns whether the balancer relays any connections of pods.
    pub fn has_relay(&self) -> bool {
        self.egress || !self.setup.host_ports.is_empty()
    }

    pub fn gateway_url(&self, user: &str) -> String {
        format!("http://{user}:{}@{}:{GATEWAY_PORT}", self.gateway_secret.expose(), switch_address())
    }
}

/// Returns the last value of a flag, which is written as one argument or as two.
pub fn value_of<'a>(arguments: &'a [String], flag: &str) -> Option<&'a str> {
    let value = |(index, argument): (usize, &'a String)| match argument.strip_prefix(flag)? {
        "" => arguments.get(index + 1).map(String::as_str),
        rest => rest.strip_prefix('='),
    };
    arguments.iter().enumerate().rev().find_map(value)
}

fn host(role: Role, number: u8) -> Host {
    let (name, last) = match role {
        Role::Server => (format!("server-{number}"), 10 + number),
        Role::Node => (format!("node-{number}"), 100 + number),
    };
    Host { link: name.clone(), name, address: Ipv4Addr::new(10, 200, 0, last), role }
}

/// Address of the virtual switch, and of the balancer's gateway and name server.
pub fn switch_address() -> Ipv4Addr {
    Ipv4Addr::new(10, 200, 0, 1)
}

/// Address of the host, if it is connected to the switch.
pub fn host_address() -> Ipv4Addr {
    Ipv4Addr::new(10, 200, 0, 2)
}

/// Address of the egress relay: the hosts' default gateway, and the one that leads to the host's loopback address.
pub fn relay_address() -> Ipv4Addr {
    Ipv4Addr::new(10, 200, 0, 3)
}

/// Addresses for Services of type LoadBalancer: those after the last node's.
pub const LOAD_BALANCER_ADDRESSES: [&str; 2] =
    ["10.200.0.201-10.200.0.254", "fd00:10:200::201-fd00:10:200::254"];

/// Returns the IPv6 address of a host or the switch, which ends in the same digits: fd00:10:200::101 for 10.200.0.101.
pub fn ipv6_address(address: Ipv4Addr) -> Ipv6Addr {
    let last = u16::from(address.octets()[3]);
    Ipv6Addr::new(0xfd00, 0x10, 0x200, 0, 0, 0, 0, last / 100 * 0x100 + last / 10 % 10 * 0x10 + last % 10)
}

/// Paths below one data directory.
#[derive(Clone, Debug)]
pub struct Files {
    pub root: PathBuf,
}

impl Files {
    pub fn cluster(&self) -> PathBuf {
        self.root.join(CLUSTER_FILE)
    }
    pub fn lock(&self) -> PathBuf {
        self.root.join("up.lock")
    }
    /// Exists only for a cluster without root.
    pub fn user_namespace(&self) -> PathBuf {
        self.root.join("user-namespace.json")
    }
    pub fn kubeconfig(&self) -> PathBuf {
        self.root.join(KUBECONFIG_FILE)
    }
    /// List of the kubeconfigs that have received the cluster's context.
    pub fn contexts(&self) -> PathBuf {
        self.root.join("contexts.json")
    }
    /// Settings with which the cluster's user reaches the outside.
    pub fn user_settings(&self) -> PathBuf {
        self.root.join("run/user-settings")
    }
    /// Host ports of load balancers, as recorded by the balancer.
    pub fn ports(&self) -> PathBuf {
        self.root.join(PORTS_FILE)
    }
    /// Member records of the servers.
    pub fn members(&self) -> PathBuf {
        self.root.join("members")
    }
    /// Images of `trireme image load`.
    pub fn loaded_images(&self) -> PathBuf {
        self.root.join("loaded-images")
    }
    /// Data of the image registry.
    pub fn pushed_images(&self) -> PathBuf {
        self.root.join("pushed-images")
    }
    /// Data directory of one server or node.
    pub fn host(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }
    pub fn states(&self) -> PathBuf {
        self.root.join("saved-states")
    }
    pub fn log(&self, name: &str) -> PathBuf {
        self.root.join("log").join(format!("{name}.log"))
    }
    pub fn process(&self, name: &str) -> PathBuf {
        self.root.join("run").join(format!("{name}.json"))
    }
    /// Configuration file that `up` writes for one process.
    pub fn config(&self, name: &str) -> PathBuf {
        self.root.join("run").join(format!("{name}.yaml"))
    }
}

impl Cluster {
    /// Returns a cluster of three servers and two nodes, for tests.
    pub fn sample() -> Cluster {
        Cluster {
            id: "0a1b2c".into(),
            servers: 3,
            nodes: 2,
            port: 16443,
            listen: Listen::default(),
            egress: false,
            connects_host: false,
            insecure_registries: vec![],
            has_registry: false,
            runtime_handlers: vec![],
            server_options: ServerOptions::default(),
            server_arguments: vec![],
            agent_arguments: vec![],
            ip_family: IpFamily::Ipv4,
            setup: Setup::default(),
            node_names: vec![],
            has_node_files: true,
            kept_mounts: vec![],
            gateway_secret: "s".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_host_has_its_own_address() {
        let largest = Cluster { servers: SERVERS_MAX, nodes: NODES_MAX, ..Cluster::sample() };
        let hosts = largest.hosts();
        let mut addresses: Vec<_> = hosts.iter().map(|host| host.address).collect();
        addresses.push(switch_address());
        addresses.sort();
        addresses.dedup();
        assert_eq!(addresses.len(), usize::from(SERVERS_MAX) + usize::from(NODES_MAX) + 1);
    }

    #[test]
    fn names_carry_the_cluster() {
        assert_eq!(Cluster::sample().netns_path("node-1"), Path::new("/run/netns/trireme-0a1b2c-node-1"));
        assert_eq!(Cluster::sample().cgroup_parent("node-2"), "trireme-0a1b2c/node-2");
        assert_eq!(Cluster::sample().hosts()[3].name, "node-1");
    }
}
