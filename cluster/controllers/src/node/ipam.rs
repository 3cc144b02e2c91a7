//! Node IPAM: assigns a range of pod addresses to every node.

use crate::{
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, run_controller},
    objects::name,
};
use client::{EventType, ObjectKey, Recorder};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, NodeSpec};
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};
use tokio::sync::Mutex;

/// Runs the controller: every node gets a range of each network, with the prefix length beside it.
pub(crate) async fn run(context: ControllerContext, cluster_cidrs: Vec<(IpNet, u8)>) {
    let nodes = context.caches.nodes.clone();
    // A released range is assigned to nodes that wait for one.
    let waiting = nodes.clone();
    let freed = mapped_keys(&nodes, move |change| match change.new {
        Some(_) => Vec::new(),
        None => waiting
            .list()
            .iter()
            .filter(|n| ranges_of(n).is_empty())
            .map(|n| ObjectKey::from_object(&**n))
            .collect(),
    });
    let recorder = context.recorder("cidrAllocator");
    let controller =
        NodeIpamController { context: context.clone(), cluster_cidrs, recorder, attempts: Mutex::default() };
    run_controller(context, controller, vec![changed_keys(&nodes), freed]).await;
}

struct NodeIpamController {
    context: ControllerContext,
    cluster_cidrs: Vec<(IpNet, u8)>,
    recorder: Recorder,
    /// Nodes with the ranges of failed writes, which may have been applied nevertheless. The lock serializes assignments: two
    /// at a time would choose the same range.
    attempts: Mutex<HashMap<ObjectKey, Arc<Node>>>,
}

impl Controller for NodeIpamController {
    fn name(&self) -> &'static str {
        "node-ipam"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let nodes = &self.context.caches.nodes;
        let mut attempts = self.attempts.lock().await;
        let Some(node) = nodes.get("", &key.name).filter(|n| ranges_of(n).is_empty()) else {
            attempts.remove(key);
            return Ok(None);
        };
        let all = [nodes.list(), attempts.values().cloned().collect()].concat();
        let first_free = || self.cluster_cidrs.iter().map(|(cidr, size)| plan(*cidr, *size, &all)).collect();
        let ranges = attempts.get(key).map(|attempt| ranges_of(attempt)).or_else(first_free);
        let Some(ranges) = ranges else {
            let message = format!("Node {} has no pod addresses: all ranges are in use", key.name);
            self.recorder.event_for(&*node, EventType::Warning, "CIDRNotAvailable", message);
            return Ok(None);
        };
        let spec = NodeSpec {
            pod_cidrs: Some(ranges.iter().map(IpNet::to_string).collect()),
            ..NodeSpec::default()
        };
        attempts.insert(key.clone(), Arc::new(Node { spec: Some(spec), ..Node::default() }));
        let patch = serde_json::json!({ "metadata": { "uid": node.metadata.uid },
            "spec": { "podCIDR": ranges[0], "podCIDRs": ranges } });
        let api: Api<Node> = Api::all(self.context.client.clone());
        let patched = api.patch(name(&node.metadata), &PatchParams::default(), &Patch::Merge(patch)).await?;
        tracing::info!(node = %key.name, ?ranges, "pod address range assigned");
        nodes.record_write(patched);
        attempts.remove(key);
        Ok(None)
    }
}

fn ranges_of(node: &Node) -> Vec<IpNet> {
    let texts = node.spec.iter().flat_map(|spec| spec.pod_cidr.iter().chain(spec.pod_cidrs.iter().flatten()));
    texts.filter_map(|text| text.parse().ok()).collect()
}

/// Returns the first range of the cluster that no node has.
fn plan(cluster: IpNet, mask_size: u8, nodes: &[Arc<Node>]) -> Option<IpNet> {
    let length = mask_size.max(cluster.prefix_len());
    // Ranges of another size exist if nodes were created manually.
    let (same_length, other_lengths): (HashSet<IpNet>, HashSet<IpNet>) =
        nodes.iter().flat_map(|node| ranges_of(node)).partition(|range| range.prefix_len() == length);
    let overlaps =
        |range: &IpNet| other_lengths.iter().any(|other| other.contains(range) || range.contains(other));
    cluster.subnets(length).ok()?.find(|range| !same_length.contains(range) && !overlaps(range))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::json;

    #[test]
    fn the_first_free_range() {
        let node = |range: &str| {
            Arc::new(object::<Node>(json!({ "metadata": { "name": "n" }, "spec": { "podCIDR": range } })))
        };
        let cluster: IpNet = "10.244.0.0/16".parse().unwrap();
        let next = |nodes: &[Arc<Node>]| plan(cluster, 24, nodes).map(|r| r.to_string());
        assert_eq!(next(&[]).as_deref(), Some("10.244.0.0/24"));
        assert_eq!(next(&[node("10.244.0.0/24"), node("10.244.2.0/24")]).as_deref(), Some("10.244.1.0/24"));
        let all: Vec<_> = (0..256).map(|n| node(&format!("10.244.{n}.0/24"))).collect();
        assert_eq!(next(&all), None);
        assert_eq!(next(&all[1..]).as_deref(), Some("10.244.0.0/24"));
        let manual = [node("10.244.0.0/22"), node("10.244.4.128/25"), node("10.9.0.0/16")];
        assert_eq!(next(&manual).as_deref(), Some("10.244.5.0/24"));
        let dual =
            Arc::new(object::<Node>(json!({ "spec": { "podCIDRs": ["10.244.0.0/24", "fd00::/64"] } })));
        assert_eq!(plan("fd00::/56".parse().unwrap(), 64, &[dual]), "fd00:0:0:1::/64".parse().ok());
        assert_eq!(plan(cluster, 25, &manual), "10.244.4.0/25".parse().ok());
    }
}
