//! Pod resources API: shows monitoring agents, such as NVIDIA's DCGM exporter, the devices of each container.

use std::sync::Arc;

use bytes::Bytes;
use grpc::{Code, Responses, RpcError};
use k8s_openapi::api::core::v1::{Container, Pod};
use tokio::sync::watch;

use super::checkpoint::{Checkpoint, PreparedClaim};
use super::messages::{
    AllocatableResourcesResponse, CdiDevice, ClaimResource, ContainerDevices, ContainerResources,
    DynamicResource, GetPodResourcesRequest, PodResources, PodResourcesResponse,
};
use super::plugins::Resources;
use crate::pod::spec;
use crate::pod::workers::PodWorkers;

pub struct PodResourcesLister {
    pub workers: PodWorkers,
    pub resources: watch::Receiver<Resources>,
    pub checkpoint: Arc<Checkpoint>,
}

impl PodResourcesLister {
    pub fn handle(&self, method: &str, request: Bytes) -> Result<Responses, RpcError> {
        match method.split_once(".PodResourcesLister/") {
            Some(("/v1" | "/v1alpha1", "List")) => {
                let views = self.workers.views();
                let pods =
                    views.iter().filter(|view| !view.has_ended()).map(|view| self.pod(&view.state.pod));
                Ok(grpc::respond(&PodResourcesResponse { pods: pods.collect() }))
            }
            Some(("/v1", "Get")) => {
                let GetPodResourcesRequest { name, namespace } = grpc::decode(request)?;
                let message = format!("pod {name} in namespace {namespace} not found");
                let worker = self
                    .workers
                    .find(&namespace, &name, None)
                    .ok_or(RpcError { code: Code::NotFound, message })?;
                Ok(grpc::respond(&PodResourcesResponse { pods: vec![self.pod(&worker.pod())] }))
            }
            Some(("/v1", "GetAllocatableResources")) => {
                let (resources, mut devices) = (self.resources.borrow().clone(), Vec::new());
                for (name, resource) in &resources {
                    devices.extend(resource.allocatable().map(|device| self.device(name, &device.id)));
                }
                Ok(grpc::respond(&AllocatableResourcesResponse { devices }))
            }
            _ => Err(grpc::unimplemented(method)),
        }
    }

    fn pod(&self, pod: &Pod) -> PodResources {
        let state = self.checkpoint.state();
        let uid = spec::uid(pod);
        let running = spec::all_containers(pod).into_iter().filter(|(role, _)| role.is_service());
        let containers = running.map(|(_, container)| {
            let allocations = state.allocations_of(uid, &container.name);
            let devices = allocations
                .flat_map(|held| held.ids.iter().map(|id| self.device(&held.resource, id)))
                .collect();
            let dynamic_resources =
                state.claims_of(uid).filter_map(|held| dynamic_resource(held, &container)).collect();
            ContainerResources { name: container.name, devices, dynamic_resources }
        });
        PodResources {
            name: spec::name(pod).to_owned(),
            namespace: spec::namespace(pod).to_owned(),
            containers: containers.collect(),
        }
    }

    fn device(&self, resource: &str, id: &str) -> ContainerDevices {
        let resources = self.resources.borrow();
        let device = resources
            .get(resource)
            .and_then(|resource| resource.devices.iter().find(|device| device.id == id));
        let topology = device.and_then(|device| device.topology.clone());
        ContainerDevices { resource_name: resource.to_owned(), device_ids: vec![id.to_owned()], topology }
    }
}

fn dynamic_resource(held: &PreparedClaim, container: &Container) -> Option<DynamicResource> {
    let devices = held.devices_of(container).into_iter().map(|(driver, device)| ClaimResource {
        cdi_devices: device.cdi_device_ids.iter().map(|name| CdiDevice { name: name.clone() }).collect(),
        driver_name: driver.clone(),
        pool_name: device.pool_name.clone(),
        device_name: device.device_name.clone(),
        share_id: device.share_id.clone(),
    });
    let claim_name = held.claim.name.clone();
    let claim_namespace = held.claim.namespace.clone();
    (devices.len() > 0).then(|| DynamicResource {
        claim_name,
        claim_namespace,
        claim_resources: devices.collect(),
    })
}
