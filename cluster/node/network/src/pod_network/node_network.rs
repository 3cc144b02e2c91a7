//! Network settings of a node, which its agent publishes in an annotation.

use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

const ANNOTATION: &str = "trireme.io/network";

/// Settings of an agent that connections depend on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeNetwork {
    pub cluster_cidrs: Vec<IpNet>,
    pub service_cidrs: Vec<IpNet>,
    /// Name server of pods.
    pub dns: IpAddr,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub add_ons: Vec<AddOn>,
    /// Port of the service proxy's health checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healthz_port: Option<u16>,
    /// Port of the probe endpoint at the last address of the pod CIDR, if the node has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe_port: Option<u16>,
}

/// Part of the network that the agent leaves to another program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AddOn {
    /// Includes NetworkPolicies.
    PodNetwork,
    ServiceProxy,
    ClusterDns,
}

impl NodeNetwork {
    /// Reads the annotation; `None` for a node with a kubelet.
    pub fn from_node(node: &Node) -> Option<Self> {
        serde_json::from_str(node.annotations().get(ANNOTATION)?).ok()
    }

    /// Returns the key and value of the annotation.
    pub fn annotation(&self) -> (String, String) {
        (ANNOTATION.to_owned(), serde_json::json!(self).to_string())
    }
}
