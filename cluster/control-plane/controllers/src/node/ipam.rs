//! Node IPAM: assigns a range of pod addresses to every node.

use crate::{
    common::objects::name,
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, run_controller},
};
use client::{Api, Changes, EventType, ObjectKey, Recorder};
use futures::{FutureExt, StreamExt};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use std::{
    collections::{BTreeSet, HashMap},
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
    let state =
        Mutex::new(State { changes: nodes.changes(), used: UsedRanges::default(), attempts: HashMap::new() });
    let controller = NodeIpamController { context: context.clone(), cluster_cidrs, recorder, state };
    run_controller(context, controller, vec![changed_keys(&nodes), freed]).await;
}

struct NodeIpamController {
    context: ControllerContext,
    cluster_cidrs: Vec<(IpNet, u8)>,
    recorder: Recorder,
    /// The lock serializes assignments: two at a time would choose the same range.
    state: Mutex<State>,
}

struct State {
    /// Changes of the cache that `used` lacks.
    changes: Changes<Node>,
    used: UsedRanges,
    /// Ranges of failed writes, which may have been applied nevertheless.
    attempts: HashMap<ObjectKey, Vec<IpNet>>,
}

impl Controller for NodeIpamController {
    fn name(&self) -> &'static str {
        "node-ipam"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let nodes = &self.context.caches.nodes;
        let mut state = self.state.lock().await;
        let State { changes, used, attempts } = &mut *state;
        while let Some(Some(change)) = changes.next().now_or_never() {
            used.update(&change.key.name, change.old.as_deref(), change.new.as_deref());
        }
        let Some(node) = nodes.get("", &key.name).filter(|n| ranges_of(n).is_empty()) else {
            attempts.remove(key);
            return Ok(None);
        };
        let attempted: Vec<IpNet> = attempts.values().flatten().copied().collect();
        let first_free = || {
            self.cluster_cidrs.iter().map(|(cidr, size)| used.first_free(*cidr, *size, &attempted)).collect()
        };
        let ranges = attempts.get(key).cloned().or_else(first_free);
        let Some(ranges) = ranges else {
            let message = format!("Node {} has no pod addresses: all ranges are in use", key.name);
            self.recorder.event_for(&*node, EventType::Warning, "CIDRNotAvailable", message);
            return Ok(None);
        };
        attempts.insert(key.clone(), ranges.clone());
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

/// Ranges with the names of their nodes, by first address. Those of manually created nodes may have any size, and overlap.
#[derive(Default)]
struct UsedRanges(BTreeSet<(IpNet, String)>);

impl UsedRanges {
    fn update(&mut self, node: &str, old: Option<&Node>, new: Option<&Node>) {
        let entry = |range: IpNet| (range.trunc(), node.to_owned());
        for range in old.into_iter().flat_map(ranges_of) {
            self.0.remove(&entry(range));
        }
        self.0.extend(new.into_iter().flat_map(ranges_of).map(entry));
    }

    /// Returns the first range of the cluster that is neither used nor attempted.
    fn first_free(&self, cluster: IpNet, mask_size: u8, attempted: &[IpNet]) -> Option<IpNet> {
        let mut used = self.0.iter().map(|(range, _)| range).peekable();
        cluster.subnets(mask_size.max(cluster.prefix_len())).ok()?.find(|range| {
            while used.next_if(|other| other.broadcast() < range.network()).is_some() {}
            used.peek().is_none_or(|other| other.network() > range.broadcast()) && !attempted.contains(range)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::json;
    use std::sync::Arc;

    fn plan(cluster: IpNet, mask_size: u8, nodes: &[Arc<Node>]) -> Option<IpNet> {
        let mut used = UsedRanges::default();
        nodes.iter().for_each(|node| used.update("n", None, Some(&**node)));
        used.first_free(cluster, mask_size, &[])
    }

    #[test]
    fn a_range_is_free_without_nodes_and_attempts() {
        let range: IpNet = "10.244.0.0/24".parse().unwrap();
        let node = object::<Node>(json!({ "spec": { "podCIDR": "10.244.0.7/24" } }));
        let mut used = UsedRanges::default();
        used.update("a", None, Some(&node));
        used.update("b", None, Some(&node));
        used.update("a", Some(&node), None);
        assert_eq!(used.first_free(range, 24, &[]), None);
        used.update("b", Some(&node), None);
        assert_eq!(used.first_free(range, 24, &[]), Some(range));
        assert_eq!(used.first_free(range, 24, &[range]), None);
    }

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
