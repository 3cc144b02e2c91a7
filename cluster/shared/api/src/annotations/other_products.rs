//! Kinds and annotations that users of k3s and MetalLB bring along, and that have no effect here. Each has advice that names
//! the equivalent.

use crate::json::Value;

/// Kinds that only a controller of another product acts on.
pub struct ForeignKinds {
    pub group: &'static str,
    /// Part of the name of that controller's Deployment.
    pub controller: &'static str,
    pub advice: &'static str,
}

const KINDS: &[ForeignKinds] = &[
    ForeignKinds {
        group: "helm.cattle.io",
        controller: "helm-controller",
        advice: "Trireme does not install HelmCharts of k3s: run `helm upgrade --install`, or write the output of `helm template` \
                 to the manifests directory",
    },
    ForeignKinds {
        group: "k3s.cattle.io",
        controller: "k3s",
        advice: "Trireme does not use the objects of k3s: see its manifests directory, and `trireme admin snapshot list`",
    },
    ForeignKinds {
        group: "metallb.io",
        controller: "metallb",
        advice: "the built-in load balancer does not read the objects of MetalLB: set --load-balancer-addresses on the servers, \
                 and for BGP --bgp-peer on the agents",
    },
];

/// Beginnings of annotations and labels, and the advice for them.
const KEYS: &[(&[&str], &str)] = &[
    (
        &["metallb.io/address-pool", "metallb.universe.tf/address-pool"],
        "the built-in load balancer has one pool: request an address with the annotation metallb.io/loadBalancerIPs",
    ),
    (
        &["svccontroller.k3s.cattle.io/"],
        "there is no ServiceLB: addresses come from --load-balancer-addresses of the servers, and the node label \
         node.kubernetes.io/exclude-from-external-load-balancers keeps them off a node",
    ),
];

/// Returns the entry for the group of an object.
pub fn foreign_kinds(object: &Value) -> Option<&'static ForeignKinds> {
    let (group, _) = object["apiVersion"].as_str()?.split_once('/')?;
    KINDS.iter().find(|kinds| kinds.group == group)
}

/// Returns the annotations and labels of an object that the built-in load balancer ignores, with advice.
pub fn foreign_keys(object: &Value) -> impl Iterator<Item = (&str, &'static str)> {
    let maps =
        ["annotations", "labels"].into_iter().filter_map(|field| object["metadata"][field].as_object());
    maps.flat_map(|map| map.keys()).filter_map(|key| {
        let (_, advice) =
            KEYS.iter().find(|(starts, _)| starts.iter().any(|start| key.starts_with(start)))?;
        Some((key.as_str(), *advice))
    })
}
