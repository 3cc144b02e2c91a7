//! Caches of the scheduler. It shares those of the controllers: there can be a hundred thousand of these objects.

use controllers::SharedCaches;

pub(super) fn start(shared: &SharedCaches, client: &kube::Client) -> scheduler::Caches {
    scheduler::Caches {
        pods: shared.pods.clone(),
        nodes: shared.nodes.clone(),
        namespaces: shared.namespaces.clone(),
        claims: shared.claims.clone(),
        volumes: shared.volumes.clone(),
        classes: shared.classes.clone(),
        csi_nodes: shared.csi_nodes.clone(),
        attachments: shared.attachments.clone(),
        drivers: shared.drivers.clone(),
        budgets: shared.budgets.clone(),
        resource_claims: shared.resource_claims.clone(),
        resource_slices: shared.resource_slices.clone(),
        services: shared.services.clone(),
        replica_sets: shared.replica_sets.clone(),
        stateful_sets: shared.stateful_sets.clone(),
        replication_controllers: shared.replication_controllers.clone(),
        groups: client::Cache::start(client::Api::all(client.clone())),
        device_taint_rules: client::Cache::start(client::Api::all(client.clone())),
        device_classes: client::Cache::start(client::Api::all(client.clone())),
        capacities: client::Cache::start(client::Api::all(client.clone())),
    }
}
