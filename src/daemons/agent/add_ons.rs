//! Options of `trireme agent` for its pod network, and for add-ons that replace parts of it. In the configuration file they
//! are below `network`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use agent::HostPathMap;
use anyhow::{Context, Result, ensure};
use network::Encryption;
use serde::Deserialize;

#[derive(clap::Args, Clone, Debug, Default, Deserialize)]
#[group(id = "network")]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct AddOnOptions {
    /// Implementation of the pod network and of NetworkPolicies: the agent, or CNI plugins [default: builtin].
    #[arg(long, value_name = "KIND")]
    pod_network: Option<PodNetwork>,
    /// Run beside a kubelet, which runs the pods: provide only their network, Services and DNS, as their CNI plugin.
    #[arg(long)]
    network_only: bool,
    /// Encrypt the traffic between pods of different nodes. Nodes without this option are reached unencrypted (preferred) or
    /// not at all (required) [default: off].
    #[arg(long, value_name = "MODE")]
    wireguard: Option<WireGuard>,
    /// Send the traffic of pods across NAT without encryption if WireGuard is not available: as VXLAN, to the external
    /// addresses of nodes. Everyone on the way can read and forge it.
    #[arg(long)]
    allow_unencrypted_external_traffic: bool,
    /// Add rules for pods to the machine's firewall if it drops packets by default [default: auto].
    #[arg(long, value_name = "MODE")]
    firewall_rules: Option<FirewallRules>,
    /// Directory of the CNI configuration [default: /etc/cni/net.d].
    #[arg(long, value_name = "DIR")]
    cni_conf_dir: Option<PathBuf>,
    /// Directory of the CNI plugins (repeatable) [default: /opt/cni/bin and /usr/lib/cni].
    #[arg(long = "cni-bin-dir", value_name = "DIR")]
    cni_bin_dirs: Vec<PathBuf>,
    /// Implementation of Services: the agent, or another program such as kube-proxy [default: builtin].
    #[arg(long, value_name = "KIND")]
    service_proxy: Option<ServiceProxy>,
    /// Name server of pods, in place of the built-in cluster DNS.
    #[arg(long, value_name = "IP")]
    cluster_dns: Option<IpAddr>,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum PodNetwork {
    Builtin,
    Cni,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ServiceProxy {
    Builtin,
    Off,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum WireGuard {
    Off,
    Preferred,
    Required,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum FirewallRules {
    Auto,
    Off,
}

/// Resolved options.
pub struct AddOns {
    pub is_network_only: bool,
    pub encryption: Encryption,
    pub allows_unencrypted_external: bool,
    pub uses_cni: bool,
    pub cni: network::CniConfig,
    pub has_service_proxy: bool,
    pub has_firewall_rules: bool,
    pub cluster_dns: Option<IpAddr>,
}

impl AddOns {
    /// Returns whether the cluster DNS needs a pod on this node. A kubelet lacks its image.
    pub fn has_dns_pod(&self) -> bool {
        self.uses_cni && self.cluster_dns.is_none() && !self.is_network_only
    }

    /// Creates the CNI directories that are mapped into the data directory: add-ons expect them to exist.
    pub fn create_own_dirs(&self, data_dir: &Path) -> Result<()> {
        let dirs = self.cni.bin_dirs.iter().chain([&self.cni.conf_dir]);
        dirs.filter(|dir| dir.starts_with(data_dir)).try_for_each(|dir| {
            std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))
        })
    }
}

impl AddOnOptions {
    /// Validates the options and fills in the defaults.
    pub fn resolve(&self, map: &HostPathMap) -> Result<AddOns> {
        let bin_dirs = match self.cni_bin_dirs.as_slice() {
            [] => vec!["/opt/cni/bin".into(), "/usr/lib/cni".into()],
            given => given.to_vec(),
        };
        let conf_dir = self.cni_conf_dir.clone().unwrap_or("/etc/cni/net.d".into());
        let mapped = |dir: &PathBuf| map.find(dir).map(|mapped| mapped.path);
        let uses_cni = self.pod_network == Some(PodNetwork::Cni);
        let encryption = match self.wireguard {
            None | Some(WireGuard::Off) => Encryption::Off,
            Some(WireGuard::Preferred) => Encryption::Preferred,
            Some(WireGuard::Required) => Encryption::Required,
        };
        ensure!(
            !uses_cni || encryption == Encryption::Off,
            "--wireguard needs the built-in pod network: with --pod-network=cni, enable encryption in the CNI plugin"
        );
        ensure!(
            !self.allow_unencrypted_external_traffic || !(uses_cni || encryption == Encryption::Required),
            "--allow-unencrypted-external-traffic conflicts with --wireguard=required and with --pod-network=cni"
        );
        Ok(AddOns {
            is_network_only: self.network_only,
            encryption,
            allows_unencrypted_external: self.allow_unencrypted_external_traffic,
            uses_cni,
            cni: network::CniConfig {
                conf_dir: mapped(&conf_dir).unwrap_or(conf_dir),
                // Add-ons rely on the reference plugins, which only the host has.
                bin_dirs: bin_dirs.iter().filter_map(mapped).chain(bin_dirs.clone()).collect(),
                netns_dir: "/var/run/netns".into(),
            },
            has_service_proxy: self.service_proxy != Some(ServiceProxy::Off),
            has_firewall_rules: !uses_cni && self.firewall_rules != Some(FirewallRules::Off),
            cluster_dns: self.cluster_dns,
        })
    }
}
