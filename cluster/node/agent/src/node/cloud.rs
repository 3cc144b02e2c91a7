//! External cloud providers: a cloud controller manager initializes the Node and owns its addresses.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{NodeStatus, Taint};

/// Annotation with the address that the cloud controller has to keep, and to list first.
pub const PROVIDED_NODE_IP: &str = "alpha.kubernetes.io/provided-node-ip";
/// Taint that the cloud controller removes when it has initialized the Node.
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";

/// Settings of the node's cloud provider.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CloudProvider {
    /// Set if a cloud controller manager runs in the cluster.
    pub is_external: bool,
    /// ID of the machine at its provider: `spec.providerID`.
    pub provider_id: Option<String>,
}

impl CloudProvider {
    /// Returns the taints of a new Node: the configured ones, and that for the cloud controller.
    pub(super) fn taints(&self, configured: &[Taint]) -> Vec<Taint> {
        let mut taints = configured.to_vec();
        let is_same = |taint: &Taint| taint.key == UNINITIALIZED && taint.effect == "NoSchedule";
        if self.is_external && !taints.iter().any(is_same) {
            taints.push(Taint {
                key: UNINITIALIZED.to_owned(),
                value: Some("true".to_owned()),
                effect: "NoSchedule".to_owned(),
                ..Taint::default()
            });
        }
        taints
    }

    /// Returns whether the addresses in `known`, the API's status, are left to the cloud controller. The agent still
    /// writes the first ones: the cloud controller may run in a pod of this node.
    pub(super) fn owns_addresses(&self, known: &NodeStatus) -> bool {
        self.is_external && known.addresses.as_ref().is_some_and(|addresses| !addresses.is_empty())
    }

    /// Returns a warning if the cloud controller has not made `ip` the first `InternalIP`, at which servers and other
    /// nodes connect to this one.
    pub(super) fn address_warning(&self, ip: IpAddr, known: &NodeStatus) -> Option<String> {
        let mut internal = known.addresses.iter().flatten().filter(|address| address.type_ == "InternalIP");
        let first = internal.find_map(|address| address.address.parse::<IpAddr>().ok());
        (self.owns_addresses(known) && first != Some(ip)).then(|| {
            let found = first.map_or("no InternalIP".to_owned(), |first| format!("the InternalIP {first}"));
            format!(
                "The cloud provider reports {found}, but the agent uses {ip}: the node is unreachable for servers and \
                 pods of other nodes. Set --node-ip to an internal address of the machine"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_first_internal_address_must_be_that_of_the_agent() {
        let address = |kind: &str, ip: &str| json!({"type": kind, "address": ip});
        for (is_external, addresses, expected) in [
            (true, json!([]), None),
            (true, json!([address("ExternalIP", "192.0.2.1"), address("InternalIP", "10.0.0.1")]), None),
            (true, json!([address("ExternalIP", "10.0.0.1")]), Some("no InternalIP")),
            (true, json!([address("InternalIP", "10.0.0.2")]), Some("the InternalIP 10.0.0.2")),
            (false, json!([address("InternalIP", "10.0.0.2")]), None),
        ] {
            let known = serde_json::from_value(json!({"addresses": addresses})).unwrap();
            let cloud = CloudProvider { is_external, provider_id: None };
            let warning = cloud.address_warning([10, 0, 0, 1].into(), &known);
            let found = warning.as_ref().and_then(|text| text.split_once("reports ")?.1.split(',').next());
            assert_eq!(found, expected, "{addresses}");
        }
    }

    #[test]
    fn the_taint_is_added_once() {
        let cloud = CloudProvider { is_external: true, provider_id: None };
        let taints = cloud.taints(&[]);
        assert_eq!((taints.len(), cloud.taints(&taints)), (1, taints));
        assert_eq!(CloudProvider::default().taints(&[]), []);
    }
}
