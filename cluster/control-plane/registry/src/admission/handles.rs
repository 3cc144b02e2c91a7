//! Handles that the admission plugins use.

use std::sync::Arc;

use ipnet::IpNet;

use super::enabled::EnabledPlugins;
use super::metrics::{PolicyMetrics, WebhookMetrics};
use crate::authorization::Authorizer;
use crate::request::stages::Stages;
use crate::served::ServedCell;
use crate::storage::Store;
use crate::webhook::{WebhookCredentials, Webhooks};

/// Handles that the admission plugins use.
pub struct Handles {
    pub enabled: EnabledPlugins,
    pub store: Arc<Store>,
    pub served: Arc<ServedCell>,
    pub authorizer: Arc<dyn Authorizer>,
    pub webhooks: Arc<Webhooks>,
    pub mutating_credentials: WebhookCredentials,
    pub validating_credentials: WebhookCredentials,
    pub webhook_metrics: WebhookMetrics,
    pub policy_metrics: PolicyMetrics,
    pub stages: Stages,
    /// Ranges of Services' cluster IPs, one for each family.
    pub service_cidrs: Vec<IpNet>,
    /// Pod network, one range for each family.
    pub pod_cidrs: Vec<IpNet>,
    /// Addresses that the servers assign to Services of type LoadBalancer.
    pub load_balancer_pool: Vec<IpNet>,
}
