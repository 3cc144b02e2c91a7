//! The objects of a new cluster, except for RBAC.

use api::json::{Value, json};

use crate::config::Config;

/// Plural resource name and object.
type Batch = Vec<(&'static str, Value)>;

/// Existing namespaces are never updated, so a cluster of an earlier release lacks the settings of a new one.
pub(super) fn namespaces(cfg: &Config) -> Batch {
    let namespace = |name: &str| {
        let mut object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        if !cfg.is_standalone {
            registry::admission::initialize_cluster_settings(&mut object);
        }
        if !cfg.is_standalone && name == api::well_known::SYSTEM_NAMESPACE {
            registry::admission::initialize_time_zone(&mut object, &registry::admission::machine_time_zone());
        }
        ("namespaces", object)
    };
    ["default", "kube-system", "kube-public", "kube-node-lease"].map(namespace).to_vec()
}

/// Objects that are created again whenever they are missing.
pub(super) fn required(cfg: &Config) -> Batch {
    let mut batch = priority_classes();
    batch.push((
        "servicecidrs",
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
            "metadata": {"name": "kubernetes"},
            "spec": {"cidrs": cfg.service_cidrs},
        }),
    ));
    batch.push(("services", kubernetes_service(cfg)));
    batch
}

/// Objects that are created again only when a server starts, so that users can replace them.
pub(super) fn optional(cfg: &Config) -> Batch {
    let class = cfg.has_gateway_controller.then(|| ("ingressclasses", ingress_class(false)));
    (!cfg.is_standalone).then(|| ("services", dns_service(cfg))).into_iter().chain(class).collect()
}

/// Objects created only in a new cluster, so that users can delete them.
pub(super) fn only_in_new_cluster(cfg: &Config) -> Batch {
    let class = cfg.has_gateway_controller.then(|| ("ingressclasses", ingress_class(true)));
    cfg.has_default_storage_class
        .then(|| ("storageclasses", storage_class()))
        .into_iter()
        .chain(class)
        .collect()
}

/// The class of the built-in Ingress controller. It is the default only in a new cluster: in an upgraded or imported
/// one, another controller may serve the Ingresses without a class.
fn ingress_class(is_default: bool) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
        "metadata": {
            "name": "trireme",
            "annotations": {"ingressclass.kubernetes.io/is-default-class": is_default.to_string()},
        },
        "spec": {"controller": api::well_known::BUILT_IN_GATEWAY},
    })
}

fn priority_classes() -> Batch {
    let class = |name: &str, value: i64, what: &str| {
        let object = json!({
            "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
            "value": value, "preemptionPolicy": "PreemptLowerPriority",
            "description": format!("For system pods that {what}."),
        });
        ("priorityclasses", object)
    };
    vec![
        class("system-cluster-critical", 2_000_000_000, "the cluster needs, on any node"),
        class("system-node-critical", 2_000_001_000, "their node cannot do without"),
    ]
}

/// Local volumes on the nodes' disks. Users may change this class or remove its default annotation.
fn storage_class() -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {
            "name": "local-path", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
        },
        "provisioner": "trireme.io/local-path",
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    })
}

fn kubernetes_service(cfg: &Config) -> Value {
    let first = cfg.api_service_ip();
    let port = cfg.advertise.rsplit_once(':').and_then(|(_, p)| p.parse::<u16>().ok()).unwrap_or(6443);
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": "kubernetes", "namespace": "default",
            "labels": {"component": "apiserver", "provider": "kubernetes"},
        },
        "spec": {
            "type": "ClusterIP",
            "clusterIP": first,
            "ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": port}],
            "sessionAffinity": "None",
        },
    })
}

fn dns_service(cfg: &Config) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": "kube-dns", "namespace": "kube-system",
            "labels": {
                "k8s-app": "kube-dns", "kubernetes.io/cluster-service": "true", "kubernetes.io/name": "CoreDNS",
            },
        },
        "spec": {
            "type": "ClusterIP",
            "clusterIP": cfg.dns_ip.to_string(),
            "ports": [
                {"name": "dns", "protocol": "UDP", "port": 53, "targetPort": 53},
                {"name": "dns-tcp", "protocol": "TCP", "port": 53, "targetPort": 53},
            ],
        },
    })
}
