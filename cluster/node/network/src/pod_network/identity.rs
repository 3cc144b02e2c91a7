//! Properties of pods that NetworkPolicies refer to.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use kube::api::ObjectMeta;
use serde::{Deserialize, Serialize};

use crate::addresses::ports::Protocol;

/// Labels of a pod or namespace.
pub type Labels = BTreeMap<String, String>;

/// A container port with a name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NamedPort {
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
}

/// Labels and named ports of a pod of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PodAttributes {
    pub labels: Labels,
    pub ports: Vec<NamedPort>,
    /// Revision of the pod that they were read from; 0 if unknown.
    #[serde(skip)]
    pub revision: u64,
}

impl PodAttributes {
    /// Reads the labels, and the ports of containers and sidecars.
    pub fn from_pod(pod: &Pod) -> Self {
        let init = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
        let sidecars = init.filter(|container| container.restart_policy.as_deref() == Some("Always"));
        let containers = pod.spec.iter().flat_map(|spec| &spec.containers).chain(sidecars);
        Self {
            labels: pod.metadata.labels.clone().unwrap_or_default(),
            ports: containers.flat_map(|c| c.ports.iter().flatten()).filter_map(named_port).collect(),
            revision: revision(&pod.metadata),
        }
    }
}

fn named_port(port: &ContainerPort) -> Option<NamedPort> {
    Some(NamedPort {
        name: port.name.clone().filter(|name| !name.is_empty())?,
        protocol: Protocol::from_api(port.protocol.as_deref())?,
        port: port.container_port.try_into().ok()?,
    })
}

/// Returns the revision of an object; 0 if it has none.
pub fn revision(metadata: &ObjectMeta) -> u64 {
    metadata.resource_version.as_deref().and_then(|revision| revision.parse().ok()).unwrap_or(0)
}

/// The part of any pod that nodes may watch. API servers derive it from the pod.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodIdentity {
    /// Name, namespace, uid, revision and labels.
    pub metadata: ObjectMeta,
    pub node_name: String,
    /// `None` for pods that have no address yet, have ended, or use the host's network.
    pub address: Option<IpAddr>,
    /// Address of the other family.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub second_address: Option<IpAddr>,
    pub ports: Vec<NamedPort>,
}

impl client::FromJson for PodIdentity {
    fn from_json(text: &str) -> serde_json::Result<Self> {
        serde_json::from_str(text)
    }
}

impl client::ToJson for PodIdentity {
    fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }
}

impl PodIdentity {
    pub fn labels(&self) -> &Labels {
        static NONE: Labels = Labels::new();
        self.metadata.labels.as_ref().unwrap_or(&NONE)
    }

    /// Returns whether it has these labels and ports.
    pub fn has(&self, attributes: &PodAttributes) -> bool {
        *self.labels() == attributes.labels && self.ports == attributes.ports
    }

    pub fn attributes(&self) -> PodAttributes {
        let revision = revision(&self.metadata);
        PodAttributes { labels: self.labels().clone(), ports: self.ports.clone(), revision }
    }
}

impl kube::Resource for PodIdentity {
    type DynamicType = ();
    type Scope = NamespaceResourceScope;

    fn kind((): &()) -> Cow<'_, str> {
        "PodIdentity".into()
    }

    fn group((): &()) -> Cow<'_, str> {
        "network.trireme.io".into()
    }

    fn version((): &()) -> Cow<'_, str> {
        "v1".into()
    }

    fn plural((): &()) -> Cow<'_, str> {
        "podidentities".into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn named_ports_of_containers_and_sidecars_count() {
        let container = |name: &str, restart: Option<&str>| {
            json!({"name": name, "restartPolicy": restart,
                "ports": [{"name": name, "containerPort": 80}, {"containerPort": 81}]})
        };
        let pod = json!({"metadata": {"labels": {"a": "b"}, "resourceVersion": "7"}, "spec": {
            "containers": [container("main", None)],
            "initContainers": [container("init", None), container("sidecar", Some("Always"))]}});
        let found = PodAttributes::from_pod(&serde_json::from_value(pod).unwrap());
        let port = |name: &str| NamedPort { name: name.into(), protocol: Protocol::Tcp, port: 80 };
        let labels = Labels::from([("a".into(), "b".into())]);
        assert_eq!(found, PodAttributes { labels, ports: vec![port("main"), port("sidecar")], revision: 7 });
    }
}
