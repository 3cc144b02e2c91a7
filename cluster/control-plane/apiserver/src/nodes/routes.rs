//! Routes into the pod network: the agents of nodes, by the node of a pod or by pod CIDR. Updated from the Node objects.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use api::json::Value;
use arc_swap::ArcSwap;
use ipnet::IpNet;
use store::EventKind;

use registry::storage::{Object, Store};

use super::endpoint::Endpoint;
use super::target::own_agent;

const NODE_PREFIX: &str = "/core/nodes/";

/// Pod CIDRs and addresses of a node, and its agent.
#[derive(Clone, Debug, PartialEq)]
struct Route {
    networks: Vec<IpNet>,
    addresses: Vec<IpAddr>,
    agent: Endpoint,
    /// The Node has the label.
    is_tunneled: bool,
}

/// Routes by node name.
#[derive(Default)]
pub(super) struct Routes(ArcSwap<BTreeMap<String, Route>>);

impl Routes {
    /// Returns the agent through which `address` is reached; none for those outside of the pod network, such as those of nodes.
    /// `node`: that of its pod, if it is known. CNI plugins may assign addresses regardless of pod CIDRs.
    pub(super) fn agent_for(&self, address: IpAddr, node: Option<&str>) -> Option<Endpoint> {
        let routes = self.0.load();
        let found = match node {
            Some(node) => routes.get(node).filter(|route| !route.addresses.contains(&address)),
            None => {
                routes.values().find(|route| route.networks.iter().any(|network| network.contains(&address)))
            }
        };
        found.map(|route| route.agent.clone())
    }

    /// Returns Trireme's agent on a node.
    pub(super) fn agent(&self, node: &str) -> Option<Endpoint> {
        Some(self.0.load().get(node)?.agent.clone())
    }

    pub(super) fn is_tunneled(&self, node: &str) -> bool {
        self.0.load().get(node).is_some_and(|route| route.is_tunneled)
    }

    pub(super) fn len(&self) -> usize {
        self.0.load().len()
    }

    /// Updates the route of a node, or removes it if the node was deleted.
    pub(super) fn set(&self, name: &str, node: Option<&Value>) {
        let route = node.and_then(|node| route(name, node));
        if self.0.load().get(name) == route.as_ref() {
            return;
        }
        let mut routes = (**self.0.load()).clone();
        match route {
            Some(route) => drop(routes.insert(name.to_owned(), route)),
            None => drop(routes.remove(name)),
        }
        self.0.store(Arc::new(routes));
    }
}

fn route(name: &str, node: &Value) -> Option<Route> {
    let list = node["spec"]["podCIDRs"].as_array().into_iter().flatten().chain([&node["spec"]["podCIDR"]]);
    let networks: Vec<IpNet> = list.filter_map(|cidr| cidr.as_str()?.parse().ok()).collect();
    let addresses = node["status"]["addresses"].as_array().into_iter().flatten();
    let addresses = addresses.filter_map(|entry| entry["address"].as_str()?.parse().ok()).collect();
    let is_tunneled = node["metadata"]["labels"][rules::nodes::TUNNELED_LABEL] == "true";
    // A node without an address or an agent is added by the event that sets them.
    Some(Route { networks, addresses, agent: own_agent(name, node).ok()?, is_tunneled })
}

impl Routes {
    /// Watches the nodes and updates the routes.
    pub(super) async fn follow(&self, store: &Store) {
        let name = |object: &Object| object.key.strip_prefix(NODE_PREFIX).unwrap_or_default().to_owned();
        let update = |object: &Object| match object.parse_value() {
            Ok(node) => self.set(&name(object), Some(&node)),
            Err(error) => tracing::error!(key = %object.key, %error, "cannot parse a Node"),
        };
        store
            .follow_prefix(
                NODE_PREFIX,
                |view| {
                    let found: Vec<Object> = view.range(NODE_PREFIX, None).collect();
                    let names: Vec<String> = found.iter().map(name).collect();
                    let known: Vec<String> = self.0.load().keys().cloned().collect();
                    known.iter().filter(|known| !names.contains(known)).for_each(|gone| self.set(gone, None));
                    found.iter().for_each(update);
                },
                |event| match event.kind {
                    EventKind::Put => update(&event.object),
                    EventKind::Delete => self.set(&name(&event.object), None),
                },
            )
            .await;
    }
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn routes_are_selected_by_node_or_by_pod_cidr() {
        let routes = Routes::default();
        let node = |cidr: &str, address: &str| {
            json!({"spec": {"podCIDR": cidr, "podCIDRs": [cidr]},
                "status": {"addresses": [{"type": "InternalIP", "address": address}]}})
        };
        routes.set("a", Some(&node("10.244.0.0/24", "192.0.2.1")));
        routes.set("b", Some(&node("10.244.1.0/24", "192.0.2.2")));
        routes.set("c", Some(&json!({"spec": {"podCIDR": "10.244.2.0/24"}})));
        let to = |address: &str| routes.agent_for(address.parse().unwrap(), None).map(|agent| agent.host);
        assert_eq!(to("10.244.0.9").as_deref(), Some("192.0.2.1"));
        assert_eq!(to("10.244.1.9").as_deref(), Some("192.0.2.2"));
        assert_eq!(to("10.244.2.9"), None, "a node that has no address yet");
        assert_eq!(to("192.0.2.1"), None, "a node's own address");
        let of = |node, address: &str| {
            routes.agent_for(address.parse().unwrap(), Some(node)).map(|agent| (agent.host, agent.port))
        };
        assert_eq!(
            of("b", "10.244.0.9"),
            Some(("192.0.2.2".to_owned(), 10250)),
            "the node of the pod decides"
        );
        assert_eq!(of("b", "192.0.2.2"), None, "a pod in the node's network");
        let mut kubelet = node("10.244.3.0/24", "192.0.2.3");
        kubelet["status"]["nodeInfo"] = json!({"containerRuntimeVersion": "containerd://2.0"});
        routes.set("d", Some(&kubelet));
        assert_eq!(
            (of("d", "10.244.3.9"), to("10.244.3.9")),
            (None, None),
            "a kubelet cannot connect to pods for us"
        );
        kubelet["metadata"] = json!({"annotations": {api::NETWORK_AGENT_PORT: "10251"}});
        routes.set("d", Some(&kubelet));
        assert_eq!(of("d", "10.244.3.9"), Some(("192.0.2.3".to_owned(), 10251)));
        routes.set("b", None);
        assert_eq!(to("10.244.1.9"), None);
    }
}
