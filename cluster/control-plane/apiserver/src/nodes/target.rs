//! Resolves targets: the agent of a node, the address of a pod, an endpoint of a service.

use std::net::IpAddr;

use api::accessors::Conditions;
use api::json::Value;
use api::{NETWORK_AGENT_PORT, Status};

use super::address;
use super::endpoint::Endpoint;
use registry::storage::View;
use registry::webhook::{node_of_endpoint, service_endpoint};

/// Default port of an agent's API, if the node's status has none.
const DEFAULT_AGENT_PORT: u16 = 10250;

/// Returns the agent of the node to which a pod is bound.
pub(crate) fn agent_of_pod(view: &View, pod: &Value) -> Result<Endpoint, Status> {
    let node = pod["spec"]["nodeName"].as_str().unwrap_or_default();
    if node.is_empty() {
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        return Err(Status::bad_request(format!("pod {name} does not have a host assigned")));
    }
    agent_of_node(view, node)
}

pub(crate) fn agent_of_node(view: &View, name: &str) -> Result<Endpoint, Status> {
    agent_endpoint(name, &read_node(view, name)?)
}

pub fn own_agent_of_node(view: &View, name: &str) -> Result<Endpoint, Status> {
    own_agent(name, &read_node(view, name)?)
}

fn read_node(view: &View, name: &str) -> Result<Value, Status> {
    Ok(view
        .get(&format!("/core/nodes/{name}"))
        .ok_or_else(|| Status::not_found("", "nodes", name))?
        .parse()?)
}

/// Returns the agent of a node, or the reason why a request to it would fail.
pub(crate) fn reachable_agent(view: &View, name: &str) -> Result<Endpoint, String> {
    let node = view.get(&format!("/core/nodes/{name}")).ok_or("it does not exist")?;
    let node: Value = node.parse_value().map_err(|error| error.to_string())?;
    if node.condition_with("Ready", "Unknown").is_some() {
        return Err("it is unreachable".to_owned());
    }
    agent_endpoint(name, &node).map_err(|status| status.message)
}

/// Returns the agent described by the status of a Node.
pub(crate) fn agent_endpoint(name: &str, node: &Value) -> Result<Endpoint, Status> {
    let address = |kind: &str| {
        let mut list = node["status"]["addresses"].as_array().into_iter().flatten();
        list.find(|a| a["type"] == kind).and_then(|a| a["address"].as_str()).map(str::to_owned)
    };
    let host = address("InternalIP")
        .or_else(|| address("ExternalIP"))
        .or_else(|| address("Hostname"))
        .ok_or_else(|| Status::failure(502, "", format!("node {name} has no address yet")))?;
    let port = node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64();
    let port = port.and_then(|p| u16::try_from(p).ok()).filter(|p| *p != 0).unwrap_or(DEFAULT_AGENT_PORT);
    let runtime = node["status"]["nodeInfo"]["containerRuntimeVersion"].as_str().unwrap_or_default();
    let is_kubelet = !runtime.is_empty() && !runtime.starts_with("trireme://");
    let agent = Endpoint::of_agent(name, host, port);
    Ok(if is_kubelet {
        Endpoint { what: format!("the kubelet of node {name}"), is_kubelet, ..agent }
    } else {
        agent
    })
}

/// Returns Trireme's agent on a node: its only one, or that beside its kubelet.
pub(crate) fn own_agent(name: &str, node: &Value) -> Result<Endpoint, Status> {
    let agent = agent_endpoint(name, node)?;
    let port =
        node["metadata"]["annotations"][NETWORK_AGENT_PORT].as_str().and_then(|port| port.parse().ok());
    match port {
        _ if !agent.is_kubelet => Ok(agent),
        Some(port) => Ok(Endpoint::of_agent(name, agent.host, port)),
        None => Err(Status::failure(
            502,
            "",
            format!("node {name} has a kubelet without `trireme agent --network-only`"),
        )),
    }
}

/// Returns the agent of a node, or another port of the node if one is given. `path`: that of the request.
pub(crate) async fn node_target(view: &View, name: &ProxyName<'_>, path: &str) -> Result<Endpoint, Status> {
    if name.port.is_empty() && path.starts_with("/localVolumes/") {
        return own_agent_of_node(view, name.name);
    }
    let agent = agent_of_node(view, name.name)?;
    if name.port.is_empty() || name.port == agent.port.to_string() {
        return Ok(agent);
    }
    let port = name.port.parse().map_err(|_| Status::bad_request(format!("invalid port {:?}", name.port)))?;
    let host = address::resolve(&agent.host, port).await?;
    let pod_node = agent.agent_node.filter(|_| agent.host.parse() == Ok(host));
    Ok(Endpoint { pod_node, ..target(host, port.into(), name.https, format!("node {}", name.name))? })
}

/// `[scheme:]name[:port]`, the object name of the proxy subresources.
pub(crate) struct ProxyName<'n> {
    pub https: bool,
    pub name: &'n str,
    pub port: &'n str,
}

impl<'n> ProxyName<'n> {
    pub(crate) fn parse(text: &'n str) -> Result<Self, Status> {
        let parts: Vec<&str> = text.split(':').collect();
        let (scheme, name, port) = match parts.as_slice() {
            [name] => ("", *name, ""),
            [name, port] => ("", *name, *port),
            [scheme, name, port] => (*scheme, *name, *port),
            _ => return Err(Status::bad_request(format!("invalid request {text:?}"))),
        };
        match scheme {
            "" | "http" => Ok(Self { https: false, name, port }),
            "https" => Ok(Self { https: true, name, port }),
            _ => Err(Status::bad_request(format!("invalid scheme {scheme:?}"))),
        }
    }
}

pub(crate) fn pod_target(view: &View, namespace: &str, name: &ProxyName<'_>) -> Result<Endpoint, Status> {
    let key = format!("/core/pods/{namespace}/{}", name.name);
    let pod = view.get(&key).ok_or_else(|| Status::not_found("", "pods", name.name))?;
    let pod: Value = pod.parse_value()?;
    let host = pod["status"]["podIP"].as_str().unwrap_or_default();
    let host: IpAddr =
        host.parse().map_err(|_| Status::bad_request("address not allowed: the pod has no IP yet"))?;
    let ports = pod["spec"]["containers"].as_array().into_iter().flatten();
    let mut ports = ports.flat_map(|c| c["ports"].as_array().into_iter().flatten());
    let port = match name.port {
        "" => ports.next().and_then(|p| p["containerPort"].as_u64()).unwrap_or(80),
        text => match text.parse() {
            Ok(number) => number,
            Err(_) => ports
                .find(|p| p["name"] == text)
                .and_then(|p| p["containerPort"].as_u64())
                .ok_or_else(|| Status::bad_request(format!("pod {} has no port {text:?}", name.name)))?,
        },
    };
    let pod_node = pod["spec"]["nodeName"].as_str().map(str::to_owned);
    Ok(Endpoint { pod_node, ..target(host, port, name.https, format!("pod {}", name.name))? })
}

pub(crate) fn service_target(view: &View, namespace: &str, name: &ProxyName<'_>) -> Result<Endpoint, Status> {
    let (host, port) = service_endpoint(view, namespace, name.name, name.port)?;
    let pod_node = node_of_endpoint(view, namespace, name.name, &host.to_string());
    Ok(Endpoint { pod_node, ..target(host, port.into(), name.https, format!("service {}", name.name))? })
}

fn target(host: IpAddr, port: u64, tls: bool, what: String) -> Result<Endpoint, Status> {
    address::check_allowed(host)?;
    let port = u16::try_from(port).map_err(|_| Status::bad_request(format!("invalid port {port}")))?;
    Ok(Endpoint { host: host.to_string(), port, tls, what, ..Endpoint::default() })
}
