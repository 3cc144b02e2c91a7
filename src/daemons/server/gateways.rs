//! Connects the controller of Ingresses and Gateways to the Lease and the caches of the other controllers.

use std::sync::Arc;

use controllers::{ExternalController, SharedCaches, Term};
use ipnet::IpNet;

use super::settings::Settings;

pub fn controller(shared: &SharedCaches, settings: &Settings, service_cidrs: &[IpNet]) -> ExternalController {
    let networks =
        settings.cluster_cidrs.iter().map(|(cidr, _)| cidr).chain(service_cidrs).copied().collect();
    let cluster =
        gateway_controller::controller::Cluster { networks, domain: settings.cluster_domain.clone() };
    let shared = shared.clone();
    Arc::new(move |Term { client, stop, deployments, slices, slices_by_service, definitions, .. }| {
        let caches = gateway_controller::controller::SharedCaches {
            nodes: shared.nodes.clone(),
            namespaces: shared.namespaces.clone(),
            services: shared.services.clone(),
            deployments,
            slices,
            slices_by_service,
            definitions,
        };
        gateway_controller::controller::run(client, caches, cluster.clone(), stop)
    })
}
