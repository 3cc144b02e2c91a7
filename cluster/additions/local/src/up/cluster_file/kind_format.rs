//! The fields of a cluster file of kind (`kind.x-k8s.io/v1alpha4`). As in kind, other fields and values are errors.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::local_cluster::layout::IpFamily;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct File {
    pub kind: String,
    #[serde(rename = "apiVersion")]
    _api_version: String,
    pub name: String,
    pub nodes: Vec<Option<Node>>,
    pub networking: Option<Networking>,
    pub feature_gates: BTreeMap<String, bool>,
    pub runtime_config: BTreeMap<String, String>,
    pub kubeadm_config_patches: Vec<String>,
    #[serde(rename = "kubeadmConfigPatchesJSON6902")]
    pub kubeadm_json_patches: Vec<BTreeMap<String, String>>,
    pub containerd_config_patches: Vec<String>,
    #[serde(rename = "containerdConfigPatchesJSON6902")]
    pub containerd_json_patches: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Node {
    pub role: Option<Role>,
    pub image: String,
    pub labels: BTreeMap<String, String>,
    pub extra_mounts: Vec<Mount>,
    pub extra_port_mappings: Vec<PortMapping>,
    pub kubeadm_config_patches: Vec<String>,
    #[serde(rename = "kubeadmConfigPatchesJSON6902")]
    pub kubeadm_json_patches: Vec<BTreeMap<String, String>>,
}

#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    ControlPlane,
    Worker,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Mount {
    pub host_path: String,
    pub container_path: String,
    pub read_only: Option<bool>,
    /// Pods share the mounts of the host, and have its labels.
    #[serde(rename = "propagation")]
    _propagation: Option<Propagation>,
    #[serde(rename = "selinuxRelabel")]
    _selinux_relabel: Option<bool>,
}

#[derive(Deserialize)]
enum Propagation {
    None,
    HostToContainer,
    Bidirectional,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct PortMapping {
    pub container_port: u16,
    /// 0 and -1 ask for a random one.
    pub host_port: Option<i32>,
    pub listen_address: String,
    pub protocol: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Networking {
    pub ip_family: Option<IpFamily>,
    pub api_server_port: Option<i32>,
    pub api_server_address: String,
    pub pod_subnet: String,
    pub service_subnet: String,
    #[serde(rename = "disableDefaultCNI")]
    pub disable_default_cni: Option<bool>,
    pub kube_proxy_mode: Option<ProxyMode>,
    pub dns_search: Option<Vec<String>>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProxyMode {
    Iptables,
    Ipvs,
    Nftables,
    None,
}
