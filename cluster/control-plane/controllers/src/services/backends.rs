//! Pods and ports behind a Service: the common input of EndpointSlices and Endpoints.

use crate::common::{
    objects::{labels, name, namespace, uid},
    pods::{is_deleting, is_ready, is_terminal, node_name},
};
use api::selector::LabelSelector;
use client::ObjectKey;
use k8s_openapi::{
    api::core::v1::{ObjectReference, Pod, Service, ServicePort},
    apimachinery::pkg::util::intstr::IntOrString,
};
use std::{collections::HashMap, sync::Arc};

/// Maximum product of the ports and pods of a Service: each pod gets a copy of the ports.
const MAX_POD_PORTS: usize = 250_000;

/// Port of a Service, resolved for a pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Port {
    pub name: String,
    pub protocol: String,
    pub port: i32,
    pub app_protocol: Option<String>,
}

/// Pod behind a Service.
#[derive(Clone, Debug)]
pub(crate) struct Backend {
    pub pod: Arc<Pod>,
    pub ready: bool,
    pub serving: bool,
    pub terminating: bool,
    /// Set only if the Service is the one that the pod's subdomain refers to.
    pub hostname: Option<String>,
    pub ports: Vec<Port>,
}

/// Returns the pod selector of a Service; `None` if the controller does not manage its endpoints.
pub(crate) fn selector(service: &Service) -> Option<LabelSelector> {
    let spec = service.spec.as_ref()?;
    if spec.type_.as_deref() == Some("ExternalName") {
        return None;
    }
    let selector = spec.selector.as_ref().filter(|s| !s.is_empty())?;
    Some(LabelSelector::from_labels(selector))
}

pub(crate) fn is_headless(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref()) == Some("None")
}

/// Returns the backends of the Service, including terminating pods, from `pods` of its namespace.
pub(crate) fn backends(service: &Service, pods: &[Arc<Pod>]) -> Vec<Backend> {
    let Some(selector) = selector(service) else { return Vec::new() };
    let publishes_all = service.spec.as_ref().and_then(|s| s.publish_not_ready_addresses).unwrap_or(false);
    let selected =
        pods.iter().filter(|pod| selector.matches_labels(labels(&pod.metadata)) && !is_terminal(pod));
    let backend = |pod: &Arc<Pod>| {
        let serving = is_ready(pod);
        let terminating = is_deleting(pod);
        Backend {
            ready: publishes_all || (serving && !terminating),
            serving,
            terminating,
            hostname: hostname(service, pod),
            ports: ports(service, pod),
            pod: pod.clone(),
        }
    };
    let mut selected: Vec<_> = selected.filter(|pod| !addresses(pod).is_empty()).collect();
    let port_count = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten()).count();
    let max_pods = MAX_POD_PORTS / port_count.max(1);
    if selected.len() > max_pods {
        let service = ObjectKey::from_object(service);
        let omitted = selected.len() - max_pods;
        tracing::warn!(%service, omitted, "ports times pods of a service exceed {MAX_POD_PORTS}: some pods are not endpoints");
        selected.sort_by_key(|pod| (!is_ready(pod), name(&pod.metadata)));
        selected.truncate(max_pods);
    }
    selected.into_iter().map(backend).collect()
}

/// Returns all IP addresses of the pod.
pub(crate) fn addresses(pod: &Pod) -> Vec<String> {
    let Some(status) = &pod.status else { return Vec::new() };
    let all: Vec<String> =
        status.pod_ips.iter().flatten().map(|ip| ip.ip.clone()).filter(|ip| !ip.is_empty()).collect();
    if !all.is_empty() {
        return all;
    }
    status.pod_ip.iter().filter(|ip| !ip.is_empty()).cloned().collect()
}

/// Returns the pod's first address of the family `IPv4` or `IPv6`.
pub(crate) fn address(pod: &Pod, family: &str) -> Option<String> {
    addresses(pod).into_iter().find(|ip| ip.contains(':') == (family == "IPv6"))
}

pub(crate) fn reference(pod: &Pod) -> ObjectReference {
    ObjectReference {
        kind: Some("Pod".into()),
        namespace: Some(namespace(&pod.metadata).into()),
        name: Some(name(&pod.metadata).into()),
        uid: Some(uid(&pod.metadata).into()),
        ..ObjectReference::default()
    }
}

pub(crate) fn node(pod: &Pod) -> Option<String> {
    node_name(pod).map(str::to_owned)
}

fn hostname(service: &Service, pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let hostname = spec.hostname.clone().filter(|h| !h.is_empty())?;
    (spec.subdomain.as_deref() == Some(name(&service.metadata))).then_some(hostname)
}

/// Returns the ports of the Service, resolved for the pod, without the named ports that it lacks.
fn ports(service: &Service, pod: &Pod) -> Vec<Port> {
    let service_ports = service.spec.as_ref().and_then(|spec| spec.ports.as_deref()).unwrap_or(&[]);
    let named = named_ports(pod);
    let mut found: Vec<Port> = service_ports
        .iter()
        .filter_map(|port| {
            Some(Port {
                name: port.name.clone().unwrap_or_default(),
                protocol: protocol(port.protocol.as_deref()),
                port: target_port(port, &named)?,
                app_protocol: port.app_protocol.clone(),
            })
        })
        .collect();
    found.sort();
    found
}

fn protocol(protocol: Option<&str>) -> String {
    protocol.filter(|p| !p.is_empty()).unwrap_or("TCP").to_owned()
}

/// Port numbers by name and protocol.
type NamedPorts<'p> = HashMap<(&'p str, String), i32>;

/// Returns the named ports of the containers and sidecars. The first one of a name counts.
fn named_ports(pod: &Pod) -> NamedPorts<'_> {
    let Some(spec) = &pod.spec else { return NamedPorts::new() };
    let sidecars =
        spec.init_containers.iter().flatten().filter(|c| c.restart_policy.as_deref() == Some("Always"));
    let all = spec.containers.iter().chain(sidecars).flat_map(|c| c.ports.iter().flatten());
    all.rev()
        .filter_map(|p| Some(((p.name.as_deref()?, protocol(p.protocol.as_deref())), p.container_port)))
        .collect()
}

fn target_port(port: &ServicePort, named: &NamedPorts) -> Option<i32> {
    match port.target_port.as_ref() {
        None | Some(IntOrString::Int(0)) => Some(port.port),
        Some(IntOrString::Int(number)) => Some(*number),
        Some(IntOrString::String(name)) => {
            named.get(&(name.as_str(), protocol(port.protocol.as_deref()))).copied()
        }
    }
}
