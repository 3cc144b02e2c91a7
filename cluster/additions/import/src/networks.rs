//! Address ranges of the old cluster, as its objects show them.

use api::json::Value;
use ipnet::IpNet;

use super::rules::{common_range, one_per_family};

/// Ranges of a cluster, with the same order of families. Those of which it has no record are missing.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Networks {
    pub services: Vec<IpNet>,
    pub pods: Vec<IpNet>,
    /// Pod CIDRs of one node.
    pub node: Vec<IpNet>,
}

impl Networks {
    /// `allocated`: the ranges from which kube-apiserver allocates the addresses of Services.
    pub(crate) fn of<'o>(objects: impl Iterator<Item = &'o Value> + Clone, allocated: &[String]) -> Networks {
        let of_kind = |kind: &'static str| objects.clone().filter(move |object| object["kind"] == kind);
        let named = |kind, name: &str| of_kind(kind).find(|object| object["metadata"]["name"] == name);
        let texts = |list: &'o Value| list.as_array().into_iter().flatten().filter_map(Value::as_str);
        let stored =
            named("ServiceCIDR", "kubernetes").into_iter().flat_map(|object| texts(&object["spec"]["cidrs"]));
        let services =
            one_per_family(stored.map(|text| -> &str { text }).chain(allocated.iter().map(String::as_str)));
        let of_node = |node: &'o Value| {
            one_per_family(texts(&node["spec"]["podCIDRs"]).chain(node["spec"]["podCIDR"].as_str()))
        };
        let nodes: Vec<Vec<IpNet>> = of_kind("Node").map(of_node).collect();
        let kubeadm =
            named("ConfigMap", "kubeadm-config").and_then(|map| map["data"]["ClusterConfiguration"].as_str());
        let kubeadm: Value = kubeadm.and_then(|text| base::config_file::read(text).ok()).unwrap_or_default();
        let mut pods = one_per_family(kubeadm["networking"]["podSubnet"].as_str());
        if pods.is_empty() {
            let of_family = |is_ipv4| {
                nodes.iter().flatten().copied().filter(move |cidr| cidr.addr().is_ipv4() == is_ipv4)
            };
            pods.extend([true, false].into_iter().filter_map(|is_ipv4| common_range(of_family(is_ipv4))));
        }
        let is_first = |range: &IpNet| {
            services.first().is_none_or(|first| first.addr().is_ipv4() == range.addr().is_ipv4())
        };
        pods.sort_by_key(|range| !is_first(range));
        Networks { services, pods, node: nodes.into_iter().max_by_key(Vec::len).unwrap_or_default() }
    }

    /// Returns the flags that servers and agents need, and those that only servers have. Each begins with a space.
    pub fn flags(&self) -> (String, String) {
        let list = |(name, ranges): (&str, &Vec<IpNet>)| {
            let ranges: Vec<String> = ranges.iter().map(ToString::to_string).collect();
            (!ranges.is_empty()).then(|| format!(" --{name} {}", ranges.join(",")))
        };
        let size = |cidr: &IpNet| match (cidr, cidr.prefix_len()) {
            (IpNet::V4(_), 24) | (IpNet::V6(_), 64) => String::new(),
            (IpNet::V4(_), bits) => format!(" --node-cidr-mask-size {bits}"),
            (IpNet::V6(_), bits) => format!(" --node-cidr-mask-size-ipv6 {bits}"),
        };
        let ranges = [("service-cidr", &self.services), ("cluster-cidr", &self.pods)];
        (ranges.into_iter().filter_map(list).collect(), self.node.iter().map(size).collect())
    }
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn both_families_are_found_in_the_order_of_the_services() {
        let node =
            |cidrs: [&str; 2]| json!({"kind": "Node", "spec": {"podCIDR": cidrs[0], "podCIDRs": cidrs}});
        let nodes = [node(["fd01:0:0:1::/80", "10.42.1.0/24"]), node(["fd01:0:0:2::/80", "10.42.2.0/24"])];
        let stored = json!({"kind": "ServiceCIDR", "metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["fd02::/112", "10.43.0.0/16"]}});
        let expected = " --service-cidr fd02::/112,10.43.0.0/16 --cluster-cidr fd01::/56,10.42.0.0/16";
        let expected = (expected.to_owned(), " --node-cidr-mask-size-ipv6 80".to_owned());
        assert_eq!(Networks::of(nodes.iter().chain([&stored]), &[]).flags(), expected);
        assert_eq!(
            Networks::of(nodes.iter(), &["fd02::/112".into(), "10.43.0.0/16".into()]).flags(),
            expected
        );
    }
}
