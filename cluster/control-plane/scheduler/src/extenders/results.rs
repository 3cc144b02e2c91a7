//! The responses of extenders, as the Go structs of kube-scheduler. Their names match in any case.

use serde::Deserialize;
use std::collections::HashMap;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct FilterResult {
    pub nodes: NodeList,
    pub node_names: Option<Vec<String>>,
    pub failed_nodes: HashMap<String, String>,
    pub failed_and_unresolvable_nodes: HashMap<String, String>,
    pub error: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct NodeList {
    pub items: Vec<NamedNode>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct NamedNode {
    pub metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Metadata {
    pub name: String,
    pub uid: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct HostPriority {
    pub host: String,
    pub score: i64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct PreemptionResult {
    pub node_name_to_meta_victims: HashMap<String, MetaVictims>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct MetaVictims {
    pub pods: Vec<Metadata>,
    #[serde(rename = "NumPDBViolations")]
    pub violations: i64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct BindingResult {
    pub error: String,
}
