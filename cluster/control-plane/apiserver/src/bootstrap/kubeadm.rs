//! The ConfigMaps that `kubeadm join` reads. Users may change them, and an imported cluster keeps its own.

use api::json::{Value, json};
use ipnet::IpNet;

use crate::config::Config;

pub(super) fn config_maps(cfg: &Config) -> Vec<(&'static str, Value)> {
    if cfg.is_standalone {
        return Vec::new();
    }
    let list = |ranges: &[IpNet]| ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let version = api::kubernetes_version(&cfg.release);
    let cluster = json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "ClusterConfiguration",
        "kubernetesVersion": version.split('+').next(),
        "networking": {
            "dnsDomain": cfg.cluster_domain, "serviceSubnet": list(&cfg.service_cidrs), "podSubnet": list(&cfg.pod_cidrs),
        },
    });
    let kubelet = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "clusterDNS": [cfg.dns_ip], "clusterDomain": cfg.cluster_domain,
        "cgroupDriver": "systemd", "serverTLSBootstrap": cfg.verifies_kubelets,
    });
    [("kubeadm-config", "ClusterConfiguration", cluster), ("kubelet-config", "kubelet", kubelet)]
        .map(|(name, key, content)| {
            let text = serde_saphyr::to_string(&content).expect("strings and booleans can be encoded");
            let metadata = json!({"name": name, "namespace": "kube-system"});
            (
                "configmaps",
                json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {key: text}}),
            )
        })
        .into()
}
