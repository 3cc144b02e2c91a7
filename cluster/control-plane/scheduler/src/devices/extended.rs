//! Extended resources that a DeviceClass provides. On a node that has none of such a resource allocatable, the pod gets
//! the devices through one ResourceClaim that the scheduler creates for it.

use super::DeviceObjects;
use api::{
    formats::quantity::Quantity,
    pods::extended_resources::{CLAIM_ANNOTATION, claim_prefix, is_device_resource, owner_uid},
};
use client::ObjectKey;
use k8s_openapi::{
    api::{
        core::v1::{Container, ContainerExtendedResourceRequest, Node, Pod, PodExtendedResourceClaimStatus},
        resource::v1::{DeviceClaim, DeviceRequest, ExactDeviceRequest, ResourceClaim, ResourceClaimSpec},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

/// Characters of the pod's uid in the name of its claim.
const SUFFIX_LENGTH: usize = 10;

/// Returns the key of the claim for a pod's extended resources; `None` if it requests none. The name depends only on the
/// pod, so that neither a retry nor the next leader creates a second claim.
pub(crate) fn claim_key(pod: &Pod) -> Option<ObjectKey> {
    containers(pod).flat_map(resources).next()?;
    let meta = &pod.metadata;
    let uid = meta.uid.iter().flat_map(|uid| uid.chars()).filter(char::is_ascii_alphanumeric);
    let mut name = claim_prefix(meta.name.as_deref().unwrap_or(""));
    name.extend(uid.take(SUFFIX_LENGTH));
    Some(ObjectKey::new(meta.namespace.as_deref().unwrap_or(""), name))
}

/// Returns the claim at `key` if it was created for this pod.
pub(crate) fn stored_claim<'a>(
    key: &ObjectKey,
    pod: &Pod,
    objects: &'a DeviceObjects,
) -> Option<&'a Arc<ResourceClaim>> {
    objects.shared_claim(key).filter(|claim| owner_uid(&claim.metadata) == pod.metadata.uid.as_deref())
}

/// Extended resources of a pod that have a DeviceClass.
pub struct ClassResources<'a> {
    pod: &'a Pod,
    /// Name of the class by the name of the resource.
    classes: BTreeMap<&'a str, &'a str>,
}

/// Request for devices in the claim.
#[derive(Clone)]
struct Demand {
    name: String,
    count: i64,
}

impl<'a> ClassResources<'a> {
    pub fn new(pod: &'a Pod, objects: &'a DeviceObjects) -> Self {
        let names = containers(pod).flat_map(resources);
        Self { pod, classes: names.filter_map(|name| Some((name, objects.class_of(name)?))).collect() }
    }

    pub fn is_empty(&self) -> bool {
        self.classes.is_empty()
    }

    /// Returns the resources that have to be claimed on this node, because it has none of them allocatable.
    pub fn claimed_on(&self, node: &Node) -> Vec<&'a str> {
        let allocatable =
            node.status.as_ref().and_then(|status| status.allocatable.as_ref().or(status.capacity.as_ref()));
        let amount = |name: &str| Some(Quantity::from(allocatable?.get(name)?).value());
        self.classes.keys().copied().filter(|name| amount(name).unwrap_or(0) <= 0).collect()
    }

    /// Returns the claim for these resources, as it is created.
    pub fn new_claim(&self, key: &ObjectKey, claimed: &[&str]) -> ResourceClaim {
        let mut requests = Vec::new();
        for resource in claimed {
            requests.extend(demands(self.pod, resource).0.into_iter().map(|Demand { name, count }| {
                let exactly = ExactDeviceRequest {
                    device_class_name: self.classes[*resource].to_owned(),
                    allocation_mode: Some("ExactCount".to_owned()),
                    count: Some(count),
                    ..ExactDeviceRequest::default()
                };
                DeviceRequest { name, exactly: Some(exactly), first_available: None }
            }));
        }
        requests.sort_by(|a, b| a.name.cmp(&b.name));
        let owner = OwnerReference {
            api_version: "v1".to_owned(),
            kind: "Pod".to_owned(),
            name: self.pod.metadata.name.clone().unwrap_or_default(),
            uid: self.pod.metadata.uid.clone().unwrap_or_default(),
            controller: Some(true),
            block_owner_deletion: None,
        };
        let metadata = ObjectMeta {
            namespace: Some(key.namespace.to_string()),
            name: Some(key.name.to_string()),
            annotations: Some([(CLAIM_ANNOTATION.to_owned(), "true".to_owned())].into()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        };
        let devices = Some(DeviceClaim { requests: Some(requests), ..DeviceClaim::default() });
        ResourceClaim { metadata, spec: ResourceClaimSpec { devices }, status: None }
    }

    /// Returns `status.extendedResourceClaimStatus` of the pod on this node; `None` if it needs no claim there.
    pub fn status(&self, key: &ObjectKey, node: &Node) -> Option<PodExtendedResourceClaimStatus> {
        let request_mappings: Vec<_> =
            self.claimed_on(node).into_iter().flat_map(|resource| demands(self.pod, resource).1).collect();
        (!request_mappings.is_empty()).then(|| PodExtendedResourceClaimStatus {
            request_mappings,
            resource_claim_name: key.name.to_string(),
        })
    }
}

/// Returns whether two claims request the same numbers of devices from the same classes, under the same names. Admission
/// may have added other fields.
pub(super) fn has_same_requests(a: &ResourceClaim, b: &ResourceClaim) -> bool {
    fn summary(claim: &ResourceClaim) -> impl Iterator<Item = (&String, Option<(&String, Option<i64>)>)> {
        let requests = claim.spec.devices.iter().flat_map(|devices| devices.requests.iter().flatten());
        requests
            .map(|own| (&own.name, own.exactly.as_ref().map(|exact| (&exact.device_class_name, exact.count))))
    }
    summary(a).eq(summary(b))
}

/// Returns the requests for one resource, and those that each container uses.
///
/// Sidecars and main containers have their own devices. An init container borrows those of the containers that start after
/// it; if they are too few, all init containers share one further request.
fn demands(pod: &Pod, resource: &str) -> (Vec<Demand>, Vec<ContainerExtendedResourceRequest>) {
    let init_count = pod.spec.as_ref().and_then(|spec| spec.init_containers.as_ref()).map_or(0, Vec::len);
    let users = containers(pod).enumerate().filter_map(|(index, container)| {
        let mut requests = container.resources.as_ref()?.requests.as_ref()?.iter().enumerate();
        let (position, (_, amount)) = requests.find(|(_, (name, _))| *name == resource)?;
        let name = format!("container-{index}-request-{position}");
        let count = Quantity::from(amount).value();
        (count > 0).then_some((index, container, Demand { name, count }))
    });
    let (brief, lasting): (Vec<_>, Vec<_>) = users.partition(|(index, container, _)| {
        *index < init_count && container.restart_policy.as_deref() != Some("Always")
    });
    let later =
        |index: usize| lasting.iter().filter(move |(own, ..)| *own > index).map(|(.., demand)| demand);
    let shortfalls = brief.iter().map(|(index, _, demand)| Demand {
        name: demand.name.clone(),
        count: later(*index).fold(demand.count, |left, other| left.saturating_sub(other.count)),
    });
    let further = shortfalls.filter(|demand| demand.count > 0).min_by_key(|demand| Reverse(demand.count));
    let mapping = |container: &Container, demand: &Demand| ContainerExtendedResourceRequest {
        container_name: container.name.clone(),
        resource_name: resource.to_owned(),
        request_name: demand.name.clone(),
    };
    let mut mappings: Vec<_> =
        lasting.iter().map(|(_, container, demand)| mapping(container, demand)).collect();
    for (index, container, demand) in &brief {
        let mut missing = demand.count;
        for borrowed in later(*index).chain(&further) {
            if missing > 0 {
                missing -= borrowed.count;
                mappings.push(mapping(container, borrowed));
            }
        }
    }
    (lasting.iter().map(|(.., demand)| demand).chain(&further).cloned().collect(), mappings)
}

/// Returns the init containers, then the main ones.
fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers))
}

/// Returns the requested resources that a DeviceClass may provide.
fn resources(container: &Container) -> impl Iterator<Item = &str> {
    let requests = container.resources.iter().flat_map(|resources| resources.requests.iter().flatten());
    let extended =
        requests.filter(|(name, amount)| is_device_resource(name) && Quantity::from(*amount).value() > 0);
    extended.map(|(name, _)| name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Containers are `i` (init), `s` (sidecar) or `m` (main) with a number of devices, and are named by their index.
    #[test]
    fn init_containers_reuse_devices() {
        for (containers, requests, mappings) in [
            ("m1 m0 m2", "0=1 2=2", "0:0 2:2"),
            ("i1 m1 m1", "1=1 2=1", "1:1 2:2 0:1"),
            ("i3 m1 m1", "1=1 2=1 0=1", "1:1 2:2 0:1 0:2 0:0"),
            ("i1 i2 m0", "1=2", "0:1 1:1"),
            ("i1 s1 i2 m1", "1=1 3=1 2=1", "1:1 3:3 0:1 2:3 2:2"),
        ] {
            let of_kinds = |kinds: &str| -> Value {
                let own = containers.split(' ').enumerate().filter(|(_, own)| kinds.contains(&own[..1]));
                own.map(|(index, own)| {
                    json!({ "name": index.to_string(), "restartPolicy": own.starts_with('s').then_some("Always"),
                        "resources": { "requests": { "cpu": "1", "x.io/gpu": &own[1..] } } })
                })
                .collect()
            };
            let pod = json!({ "spec": { "initContainers": of_kinds("is"), "containers": of_kinds("m") } });
            let (demands, used) = demands(&serde_json::from_value(pod).unwrap(), "x.io/gpu");
            let short = |name: &str| name.replace("container-", "").replace("-request-1", "");
            let demands: Vec<_> =
                demands.iter().map(|own| format!("{}={}", short(&own.name), own.count)).collect();
            let used: Vec<_> = used
                .iter()
                .map(|own| format!("{}:{}", own.container_name, short(&own.request_name)))
                .collect();
            assert_eq!([demands.join(" "), used.join(" ")], [requests, mappings], "{containers}");
        }
    }
}
