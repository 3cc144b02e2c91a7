//! Format of a KubeSchedulerConfiguration (`kubescheduler.config.k8s.io/v1`). Unknown fields are errors.

use crate::extenders::ExtenderSettings;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct File {
    pub api_version: String,
    pub kind: String,
    pub profiles: Vec<ProfileSettings>,
    pub extenders: Vec<ExtenderSettings>,
    pub percentage_of_nodes_to_score: Option<i64>,
    pub pod_initial_backoff_seconds: Option<u32>,
    pub pod_max_backoff_seconds: Option<u32>,
    parallelism: Option<Value>,
    leader_election: Option<Value>,
    client_connection: Option<Value>,
    enable_profiling: Option<Value>,
    enable_contention_profiling: Option<Value>,
    delay_cache_until_active: Option<Value>,
}

impl File {
    /// Returns the fields that are set and configure the process of kube-scheduler, which does not exist here.
    pub fn process_settings(&self) -> impl Iterator<Item = &'static str> {
        let fields = [
            ("parallelism", &self.parallelism),
            ("leaderElection", &self.leader_election),
            ("clientConnection", &self.client_connection),
            ("enableProfiling", &self.enable_profiling),
            ("enableContentionProfiling", &self.enable_contention_profiling),
            ("delayCacheUntilActive", &self.delay_cache_until_active),
        ];
        fields.into_iter().filter(|(_, value)| value.is_some()).map(|(name, _)| name)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ProfileSettings {
    pub scheduler_name: Option<String>,
    pub percentage_of_nodes_to_score: Option<i64>,
    /// By extension point.
    pub plugins: BTreeMap<String, PluginChanges>,
    pub plugin_config: Vec<PluginConfig>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PluginChanges {
    pub enabled: Vec<PluginEntry>,
    pub disabled: Vec<PluginEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginEntry {
    pub name: String,
    #[serde(default)]
    pub weight: u16,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginConfig {
    pub name: String,
    #[serde(default)]
    pub args: serde_json::Map<String, Value>,
}
