//! Connects the controller of Ingresses and Gateways to the Lease and the caches of the other controllers.

use controllers::{ExternalController, SharedCaches};
use ipnet::IpNet;

use super::settings::Settings;

pub fn controller(shared: &SharedCaches, settings: &Settings, service_cidrs: &[IpNet]) -> ExternalController {
    let networks =
        settings.cluster_cidrs.iter().map(|(cidr, _)| cidr).chain(service_cidrs).copied().collect();
    let cluster =
        gateway_controller::controller::Cluster { networks, domain: settings.cluster_domain.clone() };
    let shared = shared.clone();
    ExternalController::new("gateway", move |context| {
        let caches = gateway_controller::controller::SharedCaches {
            nodes: shared.nodes.clone(),
            namespaces: shared.namespaces.clone(),
            services: shared.services.clone(),
            deployments: context.caches.deployments.clone(),
            slices: context.caches.slices.clone(),
            slices_by_service: controllers::caches::BY_SERVICE,
            definitions: context.caches.definitions.clone(),
        };
        gateway_controller::controller::run(context.client, caches, cluster.clone(), context.stop)
    })
}
