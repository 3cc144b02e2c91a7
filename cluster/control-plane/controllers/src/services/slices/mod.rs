//! EndpointSlices: endpoints of each Service, in slices of limited size.

mod mirror;
mod plan;
mod zones;

pub(crate) use mirror::run as run_mirror;

use crate::{
    caches::{BY_NODE, BY_SERVICE, service_key},
    common::{
        api_errors::ignore_not_found,
        indexes::{selectable, selecting},
        objects::{api_in, labels, name, uid_precondition},
        pods::node_name,
    },
    context::ControllerContext,
    controller::{Controller, Keys, changed_keys, keys_of_changes, mapped_keys, pod_keys, run_controller},
    services::backends::selector,
};
use api::well_known::{SERVICE_NAME_LABEL, SLICE_CONTROLLER, SLICE_MANAGER_LABEL};
use client::{Api, Cache, ObjectKey};
use k8s_openapi::api::{
    core::v1::{Pod, Service},
    discovery::v1::EndpointSlice,
};
use kube::api::PostParams;
use plan::{Edit, plan};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

pub(crate) async fn run(context: ControllerContext) {
    let caches = &context.caches;
    let sources = vec![
        changed_keys(&caches.services),
        selected_by(&context),
        from_slices(&caches.slices, SLICE_CONTROLLER),
        routed_by_zone(&context),
        on_added_and_deleted_nodes(&context),
    ];
    run_controller(context.clone(), EndpointSliceController { context }, sources).await;
}

/// Returns the Services that select a changed pod, before or after the change.
pub(crate) fn selected_by(context: &ControllerContext) -> Keys {
    let services = context.caches.services.clone();
    pod_keys(&context.caches.pods, move |change| services_of(&services, change.both()))
}

/// Returns the Services that select any of `pods`.
fn services_of<'a>(
    services: &Cache<Service>,
    pods: impl Iterator<Item = &'a Arc<Pod>>,
) -> BTreeSet<ObjectKey> {
    let selected_by = |pod: &Arc<Pod>| {
        let mut found = selecting(services, &pod.metadata);
        found.retain(|service| selector(service).is_some_and(|s| s.matches_labels(labels(&pod.metadata))));
        found
    };
    pods.flat_map(selected_by).map(|service| ObjectKey::from_object(&*service)).collect()
}

/// Returns the Services of the pods of a Node that was added or deleted.
fn on_added_and_deleted_nodes(context: &ControllerContext) -> Keys {
    let services = context.caches.services.clone();
    let pods = context.caches.pods.clone();
    keys_of_changes(context.caches.nodes.later_changes(), move |change| {
        let is_update = change.old.is_some() && change.new.is_some();
        let pods = if is_update { Vec::new() } else { pods.by_index(BY_NODE, &change.key.name) };
        services_of(&services, pods.iter())
    })
}

/// Returns the Services with topology aware routing when the size of a zone changes.
fn routed_by_zone(context: &ControllerContext) -> Keys {
    let services = context.caches.services.clone();
    keys_of_changes(context.caches.nodes.later_changes(), move |change| {
        let [old, new] = [&change.old, &change.new].map(|node| node.as_deref().and_then(zones::contribution));
        let all = if old == new { Vec::new() } else { services.list() };
        let routed = all.iter().filter(|service| zones::is_automatic(service));
        routed.map(|service| ObjectKey::from_object(&**service)).collect::<Vec<_>>()
    })
}

/// Returns the Services of changed slices that `manager` manages: another client may have changed them.
fn from_slices(slices: &Cache<EndpointSlice>, manager: &'static str) -> Keys {
    mapped_keys(slices, move |change| {
        let labels = labels(&change.latest().metadata);
        let ours = labels.get(SLICE_MANAGER_LABEL).is_some_and(|m| m == manager);
        let service = labels.get(SERVICE_NAME_LABEL).filter(|_| ours)?;
        Some(ObjectKey::new(change.key.namespace.clone(), service.as_str()))
    })
}

struct EndpointSliceController {
    context: ControllerContext,
}

impl Controller for EndpointSliceController {
    fn name(&self) -> &'static str {
        "endpoint_slice"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        // The slices of a deleted Service are garbage-collected, as it owns them.
        let Some(service) = caches.services.get(&key.namespace, &key.name) else { return Ok(None) };
        let Some(selector) = selector(&service) else {
            return Ok(None);
        };
        let mut pods = selectable(&caches.pods, &key.namespace, &selector);
        // The other nodes have no route to the pods of a deleted Node.
        if service.spec.as_ref().and_then(|spec| spec.publish_not_ready_addresses) != Some(true) {
            pods.retain(|pod| node_name(pod).is_none_or(|node| caches.nodes.get("", node).is_some()));
        }
        let mut slices = caches.slices.by_index(BY_SERVICE, &service_key(&key.namespace, &key.name));
        slices.retain(|slice| {
            labels(&slice.metadata).get(SLICE_MANAGER_LABEL).is_some_and(|m| m == SLICE_CONTROLLER)
        });
        let sizes = zones::is_automatic(&service).then(|| zones::zone_sizes(&caches.nodes.list()));
        let edits = plan(&service, &pods, &slices, sizes.as_ref(), &|node| {
            let node = caches.nodes.get("", node)?;
            labels(&node.metadata).get(api::well_known::ZONE_LABEL).filter(|zone| !zone.is_empty()).cloned()
        });
        apply(&self.context, &key.namespace, edits).await?;
        Ok(None)
    }
}

/// Writes and deletes slices.
async fn apply(context: &ControllerContext, namespace: &str, edits: Vec<Edit>) -> Result<(), kube::Error> {
    let api: Api<EndpointSlice> = api_in(&context.client, namespace);
    let slices = &context.caches.slices;
    for edit in edits {
        match edit {
            Edit::Create(slice) => slices.record_write(api.create(&PostParams::default(), &slice).await?),
            Edit::Update(slice) => {
                slices
                    .record_write(api.replace(name(&slice.metadata), &PostParams::default(), &slice).await?);
            }
            Edit::Delete(slice) => {
                ignore_not_found(
                    api.delete(name(&slice.metadata), &uid_precondition(&slice.metadata)).await,
                )?;
            }
        }
    }
    Ok(())
}
