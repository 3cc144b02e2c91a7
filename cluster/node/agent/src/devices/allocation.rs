//! Allocation of the devices of device plugins to containers.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::formats::quantity::Quantity;
use api::pods::extended_resources::is_device_resource;
use k8s_openapi::api::core::v1::{Container, Pod};
use tokio::sync::watch;

use super::checkpoint::{Allocation, Checkpoint};
use super::messages::{
    AllocateResponse, ContainerPreferredAllocationRequest, DeviceIds, DeviceIdsByContainer,
    PreferredAllocationRequest,
};
use super::plugins::{CALL_TIMEOUT, Plugin, Resources};
use crate::common::keyed_lock::KeyedLock;
use crate::pod::spec::{self, Role};

pub struct Allocator {
    pub resources: watch::Receiver<Resources>,
    pub checkpoint: Arc<Checkpoint>,
    /// By resource.
    pub locks: KeyedLock,
}

/// Returns the extended resources of a container with their amounts.
pub fn requests(container: &Container) -> impl Iterator<Item = (&str, usize)> {
    let limits = container.resources.iter().flat_map(|resources| resources.limits.iter().flatten());
    let extended = limits.filter(|(name, _)| is_device_resource(name));
    extended
        .map(|(name, amount)| (name.as_str(), Quantity::from(amount).value() as usize))
        .filter(|(_, count)| *count > 0)
}

/// Returns the names of a pod's extended resources.
pub fn extended_resources(pod: &Pod) -> BTreeSet<&str> {
    let containers = spec::spec(pod).init_containers.iter().flatten().chain(&spec::spec(pod).containers);
    containers.flat_map(requests).map(|(name, _)| name).collect()
}

impl Allocator {
    fn plugin(&self, resource: &str) -> Result<Arc<Plugin>, String> {
        let plugin = self.resources.borrow().get(resource).and_then(|resource| resource.plugin.clone());
        plugin.ok_or_else(|| format!("the device plugin of {resource} is not running on this node"))
    }

    /// Allocates a resource to all containers of a pod. They keep the healthy devices that they had before a reboot.
    pub async fn allocate(&self, pod: &Pod, resource: &str) -> Result<(), String> {
        let _lock = self.locks.lock(resource.to_owned()).await;
        let plugin = self.plugin(resource)?;
        let state = self.checkpoint.state();
        let uid = spec::uid(pod);
        let mut free: BTreeSet<String> =
            self.resources.borrow()[resource].allocatable().map(|device| device.id.clone()).collect();
        for other in state.allocations.iter().filter(|held| held.resource == resource && held.pod_uid != uid)
        {
            free.retain(|id| !other.ids.contains(id));
        }
        let mut allocations: Vec<Allocation> = Vec::new();
        for (role, container) in spec::all_containers(pod) {
            let Some((_, count)) = requests(&container).find(|(name, _)| *name == resource) else { continue };
            if free.len() < count {
                return Err(format!(
                    "requested number of devices unavailable for {resource}. Requested: {count}, Available: {}",
                    free.len()
                ));
            }
            // The scheduler counts on the reuse of the devices of init containers.
            let earlier = state.allocations_of(uid, &container.name).filter(|held| held.resource == resource);
            let reused =
                first_free(allocations.iter().chain(earlier).flat_map(|held| &held.ids), &free, count);
            let ids = select(&plugin, reused, &free, count).await?;
            if role != Role::Init {
                free.retain(|id| !ids.contains(id));
            }
            let request = DeviceIdsByContainer { containers: vec![DeviceIds { ids: ids.clone() }] };
            let response = plugin.client.call("/v1beta1.DevicePlugin/Allocate", request, CALL_TIMEOUT).await;
            let mut response: AllocateResponse =
                response.map_err(|error| format!("Allocate of {resource}: {error}"))?;
            allocations.push(Allocation {
                pod_uid: uid.to_owned(),
                container: container.name,
                resource: resource.to_owned(),
                ids,
                response: response
                    .containers
                    .pop()
                    .ok_or_else(|| format!("Allocate of {resource}: empty response"))?,
                pre_start: plugin.options.pre_start_required,
            });
        }
        let uid = uid.to_owned();
        let resource = resource.to_owned();
        self.checkpoint
            .update(move |state| {
                state.allocations.retain(|held| held.pod_uid != uid || held.resource != resource);
                state.allocations.extend(allocations);
            })
            .await
    }

    /// Lets the plugin reset the devices before a container starts, if it has asked for this.
    pub async fn pre_start(&self, allocation: &Allocation) -> Result<(), String> {
        if !allocation.pre_start {
            return Ok(());
        }
        let plugin = self.plugin(&allocation.resource)?;
        let ids = DeviceIds { ids: allocation.ids.clone() };
        let started = plugin.client.call("/v1beta1.DevicePlugin/PreStartContainer", ids, CALL_TIMEOUT).await;
        started.map_err(|error| format!("PreStartContainer of {}: {error}", allocation.resource))
    }

    /// Frees the devices of a pod.
    pub async fn release(&self, uid: &str) -> Result<(), String> {
        if self.checkpoint.state().allocations.iter().all(|held| held.pod_uid != uid) {
            return Ok(());
        }
        let uid = uid.to_owned();
        self.checkpoint.update(move |state| state.allocations.retain(|held| held.pod_uid != uid)).await
    }
}

/// Selects `count` free devices: the reused ones, then those that the plugin prefers, then any.
async fn select(
    plugin: &Plugin,
    reused: Vec<String>,
    free: &BTreeSet<String>,
    count: usize,
) -> Result<Vec<String>, String> {
    let mut preferred = DeviceIdsByContainer::default();
    if reused.len() < count && plugin.options.get_preferred_allocation_available {
        let available = free.iter().cloned().collect();
        let must_include = reused.clone();
        let containers =
            vec![ContainerPreferredAllocationRequest { available, must_include, size: count as i32 }];
        let method = "/v1beta1.DevicePlugin/GetPreferredAllocation";
        let response =
            plugin.client.call(method, PreferredAllocationRequest { containers }, CALL_TIMEOUT).await;
        preferred = response.map_err(|error| format!("GetPreferredAllocation: {error}"))?;
    }
    let preferred = preferred.containers.iter().flat_map(|container| &container.ids);
    Ok(first_free(reused.iter().chain(preferred).chain(free), free, count))
}

/// Returns the first `count` distinct candidates that are free.
fn first_free<'a>(
    candidates: impl Iterator<Item = &'a String>,
    free: &BTreeSet<String>,
    count: usize,
) -> Vec<String> {
    let mut seen = BTreeSet::new();
    candidates.filter(|id| free.contains(*id) && seen.insert(*id)).take(count).cloned().collect()
}
