//! Number of replicas that the controllers of protected pods should have.

use crate::{
    caches::Caches,
    common::{
        api_errors::ignore_not_found,
        objects::{controller_of, name, namespace, selector_text, uid},
        pods::is_terminal,
    },
    context::ControllerContext,
};
use client::Api;
use k8s_openapi::{
    api::{core::v1::Pod, policy::v1::PodDisruptionBudget},
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use kube::{
    api::{DynamicObject, ObjectMeta},
    core::GroupVersionKind,
    discovery::pinned_kind,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Replicas of the controllers of a budget's pods.
#[derive(Debug, Default)]
pub(super) struct ExpectedReplicas {
    pub number: i32,
    /// Some pods have no controller: they are not counted.
    pub has_unmanaged_pods: bool,
}

/// Reason why the number of replicas is unknown.
#[derive(Debug)]
pub(super) enum ScaleError {
    /// A request failed; another attempt may succeed.
    Api(kube::Error),
    /// The controller of a pod has no number of replicas.
    Owner(String),
}

/// Uid of a controller, and the number of replicas that it should have.
type Scale = (String, i32);

/// Returns the sum of the replicas of the pods' controllers.
pub(super) async fn expected_replicas(
    context: &ControllerContext,
    pods: &[Arc<Pod>],
) -> Result<ExpectedReplicas, ScaleError> {
    let mut scales = BTreeMap::new();
    let mut examined: BTreeSet<&String> = BTreeSet::new();
    for pod in pods {
        let Some(owner) = controller_of(&pod.metadata).filter(|owner| !examined.contains(&owner.uid)) else {
            continue;
        };
        let space = namespace(&pod.metadata);
        let scale = match cached_scale(&context.caches, space, owner) {
            Some(scale) => Some(scale),
            // The pod of a finished Job must not block all evictions.
            None if is_terminal(pod) => continue,
            None => request_scale(&context.client, space, owner).await?,
        };
        examined.insert(&owner.uid);
        let unknown = || ScaleError::Owner(format!("found no controllers for pod {:?}", name(&pod.metadata)));
        scales.extend([scale.ok_or_else(unknown)?]);
    }
    Ok(ExpectedReplicas {
        number: scales.into_values().fold(0, i32::saturating_add),
        has_unmanaged_pods: pods.iter().any(|pod| controller_of(&pod.metadata).is_none()),
    })
}

/// Returns the scale of a built-in controller, or of the Deployment above it.
fn cached_scale(caches: &Caches, space: &str, owner: &OwnerReference) -> Option<Scale> {
    let scale = |meta: &ObjectMeta, replicas: Option<i32>| {
        (uid(meta) == owner.uid).then(|| (owner.uid.clone(), replicas.unwrap_or(1)))
    };
    match (owner.api_version.as_str(), owner.kind.as_str()) {
        ("apps/v1", "ReplicaSet") => {
            let set = caches.replica_sets.get(space, &owner.name)?;
            if let Some(above) = controller_of(&set.metadata).filter(|above| above.kind == "Deployment")
                && let Some(deployment) = caches.deployments.get(space, &above.name)
                && uid(&deployment.metadata) == above.uid
            {
                return Some((above.uid.clone(), deployment.spec.as_ref()?.replicas.unwrap_or(1)));
            }
            scale(&set.metadata, set.spec.as_ref()?.replicas)
        }
        ("apps/v1", "StatefulSet") => {
            let set = caches.stateful_sets.get(space, &owner.name)?;
            scale(&set.metadata, set.spec.as_ref()?.replicas)
        }
        ("v1", "ReplicationController") => {
            let controller = caches.replication_controllers.get(space, &owner.name)?;
            scale(&controller.metadata, controller.spec.as_ref()?.replicas)
        }
        _ => None,
    }
}

/// Reads the scale subresource of a controller of any kind; `None` if the controller does not exist.
async fn request_scale(
    client: &kube::Client,
    space: &str,
    owner: &OwnerReference,
) -> Result<Option<Scale>, ScaleError> {
    let (group, version) = owner.api_version.split_once('/').unwrap_or(("", &owner.api_version));
    let kind = GroupVersionKind::gvk(group, version, &owner.kind);
    let (resource, capabilities) = match pinned_kind(client, &kind).await {
        Ok(found) => found,
        Err(kube::Error::Api(status)) if status.code != 404 => {
            return Err(ScaleError::Api(kube::Error::Api(status)));
        }
        Err(kube::Error::Api(_) | kube::Error::Discovery(_)) => {
            let message = format!("no matches for kind {:?} in version {:?}", owner.kind, owner.api_version);
            return Err(ScaleError::Owner(message));
        }
        Err(error) => return Err(ScaleError::Api(error)),
    };
    if !capabilities.subresources.iter().any(|(subresource, _)| subresource.plural == "scale") {
        let plural = &resource.plural;
        let resource = if group.is_empty() { plural.clone() } else { format!("{plural}.{group}") };
        return Err(ScaleError::Owner(format!("{resource} does not implement the scale subresource")));
    }
    let api: Api<DynamicObject> = Api::namespaced_with(client.clone(), space, &resource);
    let scale = ignore_not_found(api.get_scale(&owner.name).await).map_err(ScaleError::Api)?;
    Ok(scale
        .filter(|scale| uid(&scale.metadata) == owner.uid)
        .map(|scale| (owner.uid.clone(), scale.spec.and_then(|spec| spec.replicas).unwrap_or(0))))
}

/// Returns the message of the event about pods without a controller.
pub(super) fn unmanaged_pods_message(budget: &PodDisruptionBudget) -> String {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    format!(
        "Pods selected by this PodDisruptionBudget (selector: {}) were found to be unmanaged. As a result, the status \
         of the PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods \
         please set \".spec.minAvailable\" field of the PDB to an integer value.",
        selector.map(selector_text).unwrap_or_default()
    )
}
