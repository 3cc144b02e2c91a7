//! Metrics of namespaces, nodes, storage, quotas, Services and disruption budgets.

use api::json::{Value, get, items, members, text, texts};

use super::samples::Source::{Conditions, Custom, Info, Number, OneOf, Optional};
use super::samples::{CREATED, Kind, Samples, family, label_suffixes, number};

#[rustfmt::skip]
pub(super) const NAMESPACES: Kind = Kind {
    group: "",
    resource: "namespaces",
    labels: &[("namespace", "metadata.name")],
    families: &[
        family("kube_namespace_created", "Time of the creation.", CREATED),
        family("kube_namespace_status_phase", "Phase of a namespace.", OneOf("status.phase", &["Active", "Terminating"])),
    ],
};

#[rustfmt::skip]
pub(super) const NODES: Kind = Kind {
    group: "",
    resource: "nodes",
    labels: &[("node", "metadata.name")],
    families: &[
        family("kube_node_created", "Time of the creation.", CREATED),
        family("kube_node_info", "Versions and addresses of a node.", Custom(node_info)),
        family("kube_node_role", "Roles in the labels of a node.", Custom(roles)),
        family("kube_node_spec_taint", "Taints of a node.", Custom(taints)),
        family("kube_node_spec_unschedulable", "1 if a node is cordoned.", Number("spec.unschedulable")),
        family("kube_node_status_condition", "Status of each condition.", Conditions),
        family("kube_node_status_capacity", "Resources of a node.", Custom(|node, out| out.add_amounts(&[], get(node, "status.capacity")))),
        family("kube_node_status_allocatable", "Resources of a node that pods can request.", Custom(|node, out| out.add_amounts(&[], get(node, "status.allocatable")))),
    ],
};

#[rustfmt::skip]
pub(super) const VOLUMES: Kind = Kind {
    group: "",
    resource: "persistentvolumes",
    labels: &[("persistentvolume", "metadata.name")],
    families: &[
        family("kube_persistentvolume_info", "Class and CSI driver of a volume.", Info(&[("storageclass", "spec.storageClassName"), ("csi_driver", "spec.csi.driver"), ("csi_volume_handle", "spec.csi.volumeHandle"), ("reclaim_policy", "spec.persistentVolumeReclaimPolicy")])),
        family("kube_persistentvolume_capacity_bytes", "Size of a volume.", Optional("spec.capacity.storage")),
        family("kube_persistentvolume_status_phase", "Phase of a volume.", OneOf("status.phase", &["Pending", "Available", "Bound", "Released", "Failed"])),
    ],
};

#[rustfmt::skip]
pub(super) const CLAIMS: Kind = Kind {
    group: "",
    resource: "persistentvolumeclaims",
    labels: &[("namespace", "metadata.namespace"), ("persistentvolumeclaim", "metadata.name")],
    families: &[
        family("kube_persistentvolumeclaim_info", "Class and volume of a claim.", Info(&[("storageclass", "spec.storageClassName"), ("volumename", "spec.volumeName"), ("volumemode", "spec.volumeMode")])),
        family("kube_persistentvolumeclaim_labels", "The label `excluded_from_alerts` of a claim.", Info(&[("label_excluded_from_alerts", "metadata.labels.excluded_from_alerts")])),
        family("kube_persistentvolumeclaim_access_mode", "Access modes of a claim.", Custom(access_modes)),
        family("kube_persistentvolumeclaim_resource_requests_storage_bytes", "Requested size.", Optional("spec.resources.requests.storage")),
        family("kube_persistentvolumeclaim_status_phase", "Phase of a claim.", OneOf("status.phase", &["Lost", "Bound", "Pending"])),
    ],
};

#[rustfmt::skip]
pub(super) const QUOTAS: Kind = Kind {
    group: "",
    resource: "resourcequotas",
    labels: &[("namespace", "metadata.namespace"), ("resourcequota", "metadata.name")],
    families: &[
        family("kube_resourcequota", "Limits and usage of a quota.", Custom(quota)),
    ],
};

#[rustfmt::skip]
pub(super) const SERVICES: Kind = Kind {
    group: "",
    resource: "services",
    labels: &[("namespace", "metadata.namespace"), ("service", "metadata.name")],
    families: &[
        family("kube_service_created", "Time of the creation.", CREATED),
        family("kube_service_info", "Addresses of a Service.", Info(&[("cluster_ip", "spec.clusterIP"), ("external_name", "spec.externalName"), ("load_balancer_ip", "spec.loadBalancerIP")])),
        family("kube_service_spec_type", "Type of a Service.", Info(&[("type", "spec.type")])),
    ],
};

#[rustfmt::skip]
pub(super) const BUDGETS: Kind = Kind {
    group: "policy",
    resource: "poddisruptionbudgets",
    labels: &[("namespace", "metadata.namespace"), ("poddisruptionbudget", "metadata.name")],
    families: &[
        family("kube_poddisruptionbudget_status_current_healthy", "Healthy pods.", Number("status.currentHealthy")),
        family("kube_poddisruptionbudget_status_desired_healthy", "Pods that have to stay healthy.", Number("status.desiredHealthy")),
        family("kube_poddisruptionbudget_status_expected_pods", "Pods that the budget counts.", Number("status.expectedPods")),
        family("kube_poddisruptionbudget_status_pod_disruptions_allowed", "Pods that can be evicted.", Number("status.disruptionsAllowed")),
    ],
};

fn node_info(node: &Value, out: &mut Samples<'_>) {
    let internal = items(node, "status.addresses").iter().find(|address| address["type"] == "InternalIP");
    let info = get(node, "status.nodeInfo");
    let labels = [
        ("kernel_version", text(info, "kernelVersion")),
        ("os_image", text(info, "osImage")),
        ("container_runtime_version", text(info, "containerRuntimeVersion")),
        ("kubelet_version", text(info, "kubeletVersion")),
        ("provider_id", text(node, "spec.providerID")),
        ("pod_cidr", text(node, "spec.podCIDR")),
        ("system_uuid", text(info, "systemUUID")),
        ("internal_ip", internal.map_or("", |address| text(address, "address"))),
    ];
    out.add(&labels, 1);
}

fn roles(node: &Value, out: &mut Samples<'_>) {
    label_suffixes(node, "node-role.kubernetes.io/").for_each(|role| out.add(&[("role", role)], 1));
}

fn taints(node: &Value, out: &mut Samples<'_>) {
    for taint in items(node, "spec.taints") {
        out.add(&["key", "value", "effect"].map(|field| (field, text(taint, field))), 1);
    }
}

fn access_modes(claim: &Value, out: &mut Samples<'_>) {
    texts(claim, "spec.accessModes").for_each(|mode| out.add(&[("access_mode", mode)], 1));
}

fn quota(quota: &Value, out: &mut Samples<'_>) {
    for (kind, path) in [("hard", "status.hard"), ("used", "status.used")] {
        for (resource, amount) in
            members(quota, path).filter_map(|(name, amount)| Some((name, number(amount)?)))
        {
            out.add(&[("resource", resource), ("type", kind)], amount);
        }
    }
}
