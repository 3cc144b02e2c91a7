//! Endpoints: the predecessor of EndpointSlices.

use crate::{
    common::{
        api_errors::ignore_not_found,
        indexes::selectable,
        objects::{api_in, labels, name, namespace, uid, uid_precondition},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, run_controller},
    services::{
        backends::{Backend, Port, address, backends, is_headless, node, reference, selector},
        slices::selected_by,
    },
};
use api::well_known::HEADLESS_LABEL;
use client::{Api, ObjectKey};
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Pod, Service};
use kube::api::{ObjectMeta, PostParams};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Label with the controller that manages the Endpoints; with it they are not mirrored to EndpointSlices.
const MANAGER_LABEL: &str = "endpoints.kubernetes.io/managed-by";
const MANAGER: &str = "endpoint-controller";
/// Maximum number of addresses.
const MAX_ADDRESSES: usize = 1000;
/// Annotation of Endpoints that were truncated because of that limit.
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

pub(crate) async fn run(context: ControllerContext) {
    let caches = &context.caches;
    let sources =
        vec![changed_keys(&caches.services), selected_by(&context), changed_keys(&caches.endpoints)];
    run_controller(context.clone(), EndpointsController { context }, sources).await;
}

struct EndpointsController {
    context: ControllerContext,
}

impl Controller for EndpointsController {
    fn name(&self) -> &'static str {
        "endpoint"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let api: Api<Endpoints> = api_in(&self.context.client, &key.namespace);
        let found = caches.endpoints.get(&key.namespace, &key.name);
        let Some(service) = caches.services.get(&key.namespace, &key.name) else {
            // The API server deletes Endpoints with their Service. Manual ones that are left may precede a new Service.
            let own = found.filter(|e| labels(&e.metadata).get(MANAGER_LABEL).is_some_and(|m| m == MANAGER));
            if let Some(endpoints) = own {
                ignore_not_found(api.delete(&key.name, &uid_precondition(&endpoints.metadata)).await)?;
            }
            return Ok(None);
        };
        let Some(selector) = selector(&service) else {
            return Ok(None);
        };
        let pods = selectable(&caches.pods, &key.namespace, &selector);
        let Some(desired) = plan(&service, &pods, found.as_deref()) else {
            return Ok(None);
        };
        let written = match uid(&desired.metadata) {
            "" => api.create(&PostParams::default(), &desired).await,
            _ => api.replace(name(&desired.metadata), &PostParams::default(), &desired).await,
        };
        caches.endpoints.record_write(written?);
        Ok(None)
    }
}

/// Returns the Endpoints to write; `None` if they are up to date.
fn plan(service: &Service, pods: &[Arc<Pod>], found: Option<&Endpoints>) -> Option<Endpoints> {
    let family = service.spec.as_ref().and_then(|spec| spec.ip_families.as_ref()?.first().cloned());
    let family = family.unwrap_or_else(|| "IPv4".into());
    let mut all = backends(service, pods);
    let publishes_all = service.spec.as_ref().and_then(|s| s.publish_not_ready_addresses).unwrap_or(false);
    all.retain(|backend| !backend.terminating || publishes_all);
    let has_ports =
        service.spec.as_ref().and_then(|spec| spec.ports.as_ref()).is_some_and(|ports| !ports.is_empty());
    all.retain(|backend| !has_ports || !backend.ports.is_empty());
    let truncated = all.len() > MAX_ADDRESSES;
    all.sort_by_key(|backend| !backend.ready);
    all.truncate(MAX_ADDRESSES);
    let mut labels = labels(&service.metadata).clone();
    labels.remove(HEADLESS_LABEL);
    labels.insert(MANAGER_LABEL.into(), MANAGER.into());
    if is_headless(service) {
        labels.insert(HEADLESS_LABEL.into(), String::new());
    }
    let mut desired = found.cloned().unwrap_or_else(|| Endpoints {
        metadata: ObjectMeta {
            name: Some(name(&service.metadata).into()),
            namespace: Some(namespace(&service.metadata).into()),
            ..ObjectMeta::default()
        },
        ..Endpoints::default()
    });
    desired.metadata.labels = Some(labels);
    let mut annotations = desired.metadata.annotations.take().unwrap_or_default();
    annotations.remove(OVER_CAPACITY);
    if truncated {
        annotations.insert(OVER_CAPACITY.into(), "truncated".into());
    }
    desired.metadata.annotations = Some(annotations).filter(|a| !a.is_empty());
    desired.subsets = Some(subsets(&all, &family)).filter(|subsets| !subsets.is_empty());
    (found != Some(&desired)).then_some(desired)
}

/// Groups addresses with the same ports into subsets, ordered by address.
fn subsets(backends: &[Backend], family: &str) -> Vec<EndpointSubset> {
    let mut by_address: Vec<_> =
        backends.iter().filter_map(|backend| Some((address(&backend.pod, family)?, backend))).collect();
    // Pods in the network of one node share their address.
    by_address.sort_by_cached_key(|(ip, backend)| (ip.clone(), backend.pod.metadata.uid.clone()));
    let mut groups: BTreeMap<Vec<Port>, EndpointSubset> = BTreeMap::new();
    for (ip, backend) in by_address {
        let subset = groups.entry(backend.ports.clone()).or_default();
        let list = if backend.ready { &mut subset.addresses } else { &mut subset.not_ready_addresses };
        list.get_or_insert_default().push(EndpointAddress {
            ip,
            hostname: backend.hostname.clone(),
            node_name: node(&backend.pod),
            target_ref: Some(reference(&backend.pod)),
        });
    }
    let port = |port: &Port| EndpointPort {
        name: Some(port.name.clone()).filter(|name| !name.is_empty()),
        port: port.port,
        protocol: Some(port.protocol.clone()),
        app_protocol: port.app_protocol.clone(),
    };
    groups
        .into_iter()
        .map(|(ports, subset)| EndpointSubset {
            ports: Some(ports.iter().map(port).collect::<Vec<_>>()).filter(|ports| !ports.is_empty()),
            ..subset
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{object, pod};
    use serde_json::json;

    #[test]
    fn ready_and_not_ready_addresses() {
        let service: Service = object(json!({
            "metadata": { "name": "web", "namespace": "ns", "labels": { "team": "a" } },
            "spec": { "selector": { "app": "web" }, "ports": [{ "port": 80, "targetPort": 8080 }] },
        }));
        let pods = [
            pod("b", json!({ "ip": "10.244.0.2", "ready": true, "node": "n1" })),
            pod("a", json!({ "ip": "10.244.0.1", "ready": true, "node": "n1" })),
            pod("starting", json!({ "ip": "10.244.0.3", "node": "n2" })),
            pod("leaving", json!({ "ip": "10.244.0.4", "ready": true, "deleting": true })),
        ];
        let endpoints = plan(&service, &pods, None).unwrap();
        assert_eq!(
            serde_json::to_value(&endpoints.metadata.labels).unwrap(),
            json!({ "team": "a", "endpoints.kubernetes.io/managed-by": "endpoint-controller" })
        );
        let address = |name: &str, ip: &str, node: &str| {
            json!({ "ip": ip, "nodeName": node,
            "targetRef": { "kind": "Pod", "namespace": "ns", "name": name, "uid": format!("{name}-uid") } })
        };
        assert_eq!(
            serde_json::to_value(&endpoints.subsets).unwrap(),
            json!([{
                "addresses": [address("a", "10.244.0.1", "n1"), address("b", "10.244.0.2", "n1")],
                "notReadyAddresses": [address("starting", "10.244.0.3", "n2")],
                "ports": [{ "port": 8080, "protocol": "TCP" }],
            }])
        );
        assert!(plan(&service, &pods, Some(&endpoints)).is_none(), "up to date");
        assert_eq!(plan(&service, &[], Some(&endpoints)).unwrap().subsets, None);
    }

    #[test]
    fn each_pod_with_a_port_is_listed_even_if_they_share_an_address() {
        let pods = ["a", "b"].map(|name| pod(name, json!({ "ip": "192.0.2.1", "ready": true })));
        for (target, expected) in [(json!(80), 2), (json!("http"), 0)] {
            let spec =
                json!({ "selector": { "app": "web" }, "ports": [{ "port": 80, "targetPort": target }] });
            let service: Service = object(json!({ "metadata": { "name": "web" }, "spec": spec }));
            let subsets = plan(&service, &pods, None).unwrap().subsets.unwrap_or_default();
            assert_eq!(subsets.iter().flat_map(|subset| subset.addresses.iter().flatten()).count(), expected);
        }
    }
}
