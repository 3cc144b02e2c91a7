//! Networks of pods outside of the cluster's range. Network add-ons may choose their own, as Cilium and Calico do by default,
//! and an Ingress must not reach the pods of other namespaces by such an address either. The DNS pods show where they are.

use crate::plan::Cluster;
use ipnet::IpNet;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use std::{net::IpAddr, sync::Arc};

/// The Service of the DNS pods.
pub const DNS_SERVICE: &str = "kube-system/kube-dns";

/// Adds a network of the default size of a pod network for each DNS pod that is in none yet.
pub fn with_dns_pods(mut cluster: Cluster, slices: &[Arc<EndpointSlice>]) -> Cluster {
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let mut addresses: Vec<IpAddr> = Vec::from_iter(endpoints.filter_map(|endpoint| {
        // The pods of another DNS may have the address of their node.
        endpoint.target_ref.as_ref()?.name.as_ref()?.strip_prefix(rules::nodes::DNS_DAEMON_SET)?;
        endpoint.addresses.first()?.parse().ok()
    }));
    addresses.sort();
    for address in addresses {
        if !cluster.networks.iter().any(|network| network.contains(&address)) {
            cluster
                .networks
                .push(IpNet::new_assert(address, if address.is_ipv4() { 16 } else { 56 }).trunc());
        }
    }
    cluster
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_networks_of_dns_pods_count_as_inside() {
        let pods = [
            ("trireme-dns-a", "10.244.0.5"),
            ("trireme-dns-b", "10.0.1.7"),
            ("trireme-dns-c", "10.0.0.9"),
            ("coredns-a", "192.168.1.2"),
        ];
        let endpoints = pods.map(|(name, ip)| json!({"addresses": [ip], "targetRef": {"name": name}}));
        let slice = serde_json::from_value(json!({"addressType": "IPv4", "endpoints": endpoints})).unwrap();
        let cluster = Cluster { networks: vec!["10.244.0.0/16".parse().unwrap()], ..Cluster::default() };
        let networks = with_dns_pods(cluster, &[Arc::new(slice)]).networks;
        assert_eq!(json!(networks), json!(["10.244.0.0/16", "10.0.0.0/16"]));
    }
}
