//! Distribution of a Service's endpoints over slices, with as few writes as possible.

use super::zones::{self, ZoneSizes};
use crate::{
    common::objects::{Labels, labels, name, namespace, owner_reference, uid},
    services::backends::{Backend, Port, address, backends, is_headless, node, reference},
};
use api::well_known::{HEADLESS_LABEL, SERVICE_NAME_LABEL, SLICE_CONTROLLER, SLICE_MANAGER_LABEL};
use k8s_openapi::api::{
    core::v1::{Pod, Service},
    discovery::v1::{
        Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode, ForZone,
    },
};
use kube::api::ObjectMeta;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Maximum number of endpoints in one slice.
const MAX_ENDPOINTS: usize = 100;

/// Write of a slice.
#[derive(Debug, PartialEq)]
pub(crate) enum Edit {
    Create(EndpointSlice),
    Update(EndpointSlice),
    Delete(Arc<EndpointSlice>),
}

/// Address family and ports that all endpoints of a slice share.
type Group = (String, Vec<Port>);

/// Returns the writes after which `slices` (those we manage for the Service) match its pods. `zone_sizes` is set for
/// topology aware routing, which takes precedence over `trafficDistribution`.
pub(crate) fn plan(
    service: &Service,
    pods: &[Arc<Pod>],
    slices: &[Arc<EndpointSlice>],
    zone_sizes: Option<&ZoneSizes>,
    zone_of: &dyn Fn(&str) -> Option<String>,
) -> Vec<Edit> {
    let families = service.spec.as_ref().and_then(|spec| spec.ip_families.clone());
    let families = families.filter(|f| !f.is_empty()).unwrap_or_else(|| vec!["IPv4".into()]);
    let mut groups: BTreeMap<Group, Vec<Endpoint>> = BTreeMap::new();
    for backend in backends(service, pods) {
        for family in &families {
            if let Some(address) = address(&backend.pod, family) {
                let group = (family.clone(), backend.ports.clone());
                let mut endpoint = endpoint(&backend, address, zone_of);
                endpoint.hints = hints(service, &endpoint).filter(|_| zone_sizes.is_none());
                groups.entry(group).or_default().push(endpoint);
            }
        }
    }
    for family in &families {
        if let Some(sizes) = zone_sizes {
            let of_family = groups.iter_mut().filter(|((of, _), _)| of == family);
            zones::assign(of_family.flat_map(|(_, endpoints)| endpoints), sizes);
        }
        // A Service without endpoints has an empty slice, so that clients see it.
        if !groups.keys().any(|(of, _)| of == family) {
            groups.insert((family.clone(), Vec::new()), Vec::new());
        }
    }
    let mut free: Vec<Arc<EndpointSlice>> = slices.to_vec();
    let mut edits = Vec::new();
    for (group, endpoints) in groups {
        let mut matching: Vec<Arc<EndpointSlice>> = Vec::new();
        free.retain(|slice| {
            let fits = group_of(slice) == group && slice.metadata.deletion_timestamp.is_none();
            if fits {
                matching.push(slice.clone());
            }
            !fits
        });
        edits.extend(distribute(service, &group, endpoints, matching));
    }
    edits.extend(free.into_iter().filter(|s| s.metadata.deletion_timestamp.is_none()).map(Edit::Delete));
    edits = reuse_obsolete_slices(service, edits);
    if service.metadata.deletion_timestamp.is_some() {
        edits = without_creations(edits);
    }
    // Proxies must get the new pods before they lose the old ones.
    edits.sort_by_key(|edit| !adds_ready_endpoint(edit, slices));
    edits
}

/// Turns a creation and a deletion into an update, as Kubernetes does. Cilium relies on that: when a slice is deleted, it removes
/// its endpoints even if another slice has them. A slice of an earlier Service is left to the garbage collector.
fn reuse_obsolete_slices(service: &Service, edits: Vec<Edit>) -> Vec<Edit> {
    let (creations, mut others): (Vec<_>, Vec<_>) =
        edits.into_iter().partition(|edit| matches!(edit, Edit::Create(_)));
    for creation in creations {
        let Edit::Create(new) = creation else { continue };
        let obsolete = others.iter().enumerate().find_map(|(at, edit)| match edit {
            Edit::Delete(old) if old.address_type == new.address_type && is_owned(old, service) => {
                Some((at, old.metadata.clone()))
            }
            _ => None,
        });
        match obsolete {
            Some((at, old)) => {
                let metadata = ObjectMeta { labels: new.metadata.labels, ..old };
                others[at] = Edit::Update(EndpointSlice { metadata, ..new });
            }
            None => others.push(Edit::Create(new)),
        }
    }
    others
}

fn is_owned(slice: &EndpointSlice, service: &Service) -> bool {
    slice.metadata.owner_references.iter().flatten().any(|owner| owner.uid == uid(&service.metadata))
}

/// Returns the edits for an owner that is being deleted. A new slice would delay its foreground deletion.
pub(super) fn without_creations(mut edits: Vec<Edit>) -> Vec<Edit> {
    edits.retain(|edit| !matches!(edit, Edit::Create(_)));
    edits
}

fn adds_ready_endpoint(edit: &Edit, slices: &[Arc<EndpointSlice>]) -> bool {
    let (Edit::Create(new) | Edit::Update(new)) = edit else { return false };
    let ready = |slice: &EndpointSlice| {
        let is_ready =
            |endpoint: &&Endpoint| endpoint.conditions.as_ref().is_some_and(|c| c.ready == Some(true));
        BTreeSet::from_iter(slice.endpoints.iter().flatten().filter(is_ready).map(identity))
    };
    let old = slices.iter().find(|old| old.metadata.name == new.metadata.name);
    !ready(new).is_subset(&old.map(|old| ready(old)).unwrap_or_default())
}

fn group_of(slice: &EndpointSlice) -> Group {
    let port = |port: &EndpointPort| Port {
        name: port.name.clone().unwrap_or_default(),
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
        port: port.port.unwrap_or(0),
        app_protocol: port.app_protocol.clone(),
    };
    let mut ports: Vec<Port> = slice.ports.iter().flatten().map(port).collect();
    ports.sort();
    (slice.address_type.clone(), ports)
}

/// Keeps existing endpoints in their slices, and adds new ones to slices with free capacity.
fn distribute(
    service: &Service,
    group: &Group,
    endpoints: Vec<Endpoint>,
    mut slices: Vec<Arc<EndpointSlice>>,
) -> Vec<Edit> {
    // Fullest first, so that the others can become empty.
    slices.sort_by_key(|slice| std::cmp::Reverse(slice.endpoints.as_ref().map_or(0, Vec::len)));
    let mut desired: BTreeMap<String, Endpoint> = endpoints.into_iter().map(|e| (identity(&e), e)).collect();
    let mut contents: Vec<Vec<Endpoint>> = Vec::new();
    for slice in &slices {
        let present = slice.endpoints.iter().flatten();
        contents.push(present.filter_map(|endpoint| desired.remove(&identity(endpoint))).collect());
    }
    let mut rest: Vec<Endpoint> = desired.into_values().collect();
    for content in &mut contents {
        let room = MAX_ENDPOINTS.saturating_sub(content.len()).min(rest.len());
        content.extend(rest.drain(..room));
    }
    let mut edits = Vec::new();
    let needed = contents.iter().any(|content| !content.is_empty()) || !rest.is_empty();
    for (number, (slice, content)) in slices.iter().zip(contents).enumerate() {
        if content.is_empty() && (needed || number > 0) {
            edits.push(Edit::Delete(slice.clone()));
            continue;
        }
        let updated = with_endpoints(service, group, content, (**slice).clone());
        if updated != **slice {
            edits.push(Edit::Update(updated));
        }
    }
    while !rest.is_empty() || (slices.is_empty() && edits.is_empty()) {
        let content = rest.drain(..MAX_ENDPOINTS.min(rest.len())).collect();
        edits.push(Edit::Create(with_endpoints(service, group, content, new_slice(service))));
    }
    edits
}

/// Returns the identity of an endpoint: its pod and address.
fn identity(endpoint: &Endpoint) -> String {
    let pod = endpoint.target_ref.as_ref().and_then(|target| target.uid.clone()).unwrap_or_default();
    format!("{pod} {}", endpoint.addresses.join(","))
}

fn new_slice(service: &Service) -> EndpointSlice {
    let metadata = ObjectMeta {
        generate_name: Some(format!("{}-", name(&service.metadata))),
        namespace: Some(namespace(&service.metadata).to_owned()),
        owner_references: Some(vec![owner_reference(service)]),
        ..ObjectMeta::default()
    };
    EndpointSlice { metadata, ..EndpointSlice::default() }
}

fn with_endpoints(
    service: &Service,
    group: &Group,
    endpoints: Vec<Endpoint>,
    slice: EndpointSlice,
) -> EndpointSlice {
    let (family, ports) = group;
    let mut slice = slice;
    slice.address_type.clone_from(family);
    slice.metadata.labels = Some(slice_labels(service));
    if service.metadata.deletion_timestamp.is_none() && !is_owned(&slice, service) {
        slice.metadata.owner_references = Some(vec![owner_reference(service)]);
    }
    let had = slice.endpoints.take();
    // The API may return an empty list as null.
    slice.endpoints =
        if endpoints.is_empty() && had.as_ref().is_none_or(Vec::is_empty) && !uid(&slice.metadata).is_empty()
        {
            had
        } else {
            Some(endpoints)
        };
    if slice.ports.is_none() || group_of(&slice).1 != *ports {
        let port = |port: &Port| EndpointPort {
            name: Some(port.name.clone()),
            protocol: Some(port.protocol.clone()),
            port: Some(port.port),
            app_protocol: port.app_protocol.clone(),
        };
        if !ports.is_empty() || uid(&slice.metadata).is_empty() {
            slice.ports = Some(ports.iter().map(port).collect());
        }
    }
    slice
}

fn slice_labels(service: &Service) -> Labels {
    let mut all = labels(&service.metadata).clone();
    for reserved in [SERVICE_NAME_LABEL, SLICE_MANAGER_LABEL, HEADLESS_LABEL] {
        all.remove(reserved);
    }
    all.insert(SERVICE_NAME_LABEL.into(), name(&service.metadata).into());
    all.insert(SLICE_MANAGER_LABEL.into(), SLICE_CONTROLLER.into());
    if is_headless(service) {
        all.insert(HEADLESS_LABEL.into(), String::new());
    }
    all
}

fn endpoint(backend: &Backend, address: String, zone_of: &dyn Fn(&str) -> Option<String>) -> Endpoint {
    let node_name = node(&backend.pod);
    Endpoint {
        addresses: vec![address],
        conditions: Some(EndpointConditions {
            ready: Some(backend.ready),
            serving: Some(backend.serving),
            terminating: Some(backend.terminating),
        }),
        hostname: backend.hostname.clone(),
        zone: node_name.as_deref().and_then(zone_of),
        node_name,
        target_ref: Some(reference(&backend.pod)),
        ..Endpoint::default()
    }
}

/// Returns the topology hints of a ready endpoint for the Service's `trafficDistribution`: proxies prefer endpoints of
/// their zone, or of their node.
fn hints(service: &Service, endpoint: &Endpoint) -> Option<EndpointHints> {
    let prefers_node = match service.spec.as_ref()?.traffic_distribution.as_deref()? {
        "PreferSameNode" => true,
        "PreferClose" | "PreferSameZone" => false,
        _ => return None,
    };
    let is_ready = endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) == Some(true);
    let zone = endpoint.zone.clone().filter(|_| is_ready);
    let node = endpoint.node_name.clone().filter(|_| is_ready && prefers_node);
    (zone.is_some() || node.is_some()).then(|| EndpointHints {
        for_zones: zone.map(|name| vec![ForZone { name }]),
        for_nodes: node.map(|name| vec![ForNode { name }]),
    })
}

#[cfg(test)]
mod tests;
