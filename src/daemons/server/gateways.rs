//! Connects the controller of Ingresses and Gateways to the Lease and the caches of the other controllers.

use std::sync::Arc;

use controllers::{ExternalController, SharedCaches, Term};

pub fn controller(shared: &SharedCaches) -> ExternalController {
    let shared = shared.clone();
    Arc::new(move |Term { client, stop, deployments, slices, slices_by_service, definitions }| {
        let caches = gateway::controller::SharedCaches {
            nodes: shared.nodes.clone(),
            namespaces: shared.namespaces.clone(),
            services: shared.services.clone(),
            deployments,
            slices,
            slices_by_service,
            definitions,
        };
        gateway::controller::run(client, caches, stop)
    })
}
