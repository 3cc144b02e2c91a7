//! Metadata for nodes with a kubelet: a label that marks them, and on all nodes the time for which kubelets may cache Secrets and
//! ConfigMaps, which is longer in larger clusters.

use crate::{
    common::api_errors::ignore_not_found,
    context::ControllerContext,
    controller::{Controller, changed_keys, run_controller},
};
use api::accessors::Annotated;
use client::{Api, ObjectKey};
use k8s_openapi::api::core::v1::Node;
use kube::{
    ResourceExt,
    api::{Patch, PatchParams},
};
use rules::nodes::{KUBELET_LABEL, has_agent, has_kubelet};
use serde_json::json;
use std::time::Duration;

const TTL: &str = "node.alpha.kubernetes.io/ttl";
/// Minimum and maximum number of nodes for each TTL in seconds. The ranges overlap, so that the TTL does not change
/// back and forth.
const TTLS: [(usize, usize, u32); 5] =
    [(0, 100, 0), (90, 500, 15), (450, 1000, 30), (900, 2000, 60), (1800, usize::MAX, 300)];

pub(crate) async fn run(context: ControllerContext) {
    let sources = vec![changed_keys(&context.caches.nodes)];
    run_controller(context.clone(), TtlController { context }, sources).await;
}

struct TtlController {
    context: ControllerContext,
}

impl Controller for TtlController {
    fn name(&self) -> &'static str {
        "ttlcontroller"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let nodes = &self.context.caches.nodes;
        let Some(node) = nodes.get("", &key.name) else { return Ok(None) };
        let current = node.metadata.annotation(TTL).and_then(|ttl| ttl.parse().ok());
        let ttl = ttl(current, nodes.len(), has_agent(&node));
        let has_kubelet = has_kubelet(&node);
        if current != Some(ttl) || has_kubelet != node.labels().contains_key(KUBELET_LABEL) {
            let api: Api<Node> = Api::all(self.context.client.clone());
            let labels = json!({ KUBELET_LABEL: has_kubelet.then_some("true") });
            let patch = json!({ "metadata": { "annotations": { TTL: ttl.to_string() }, "labels": labels } });
            ignore_not_found(api.patch(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await)?;
        }
        Ok(None)
    }
}

/// Returns the TTL in a cluster with this number of nodes: the current one if it is still appropriate.
///
/// The node of an agent keeps its TTL, which only kubelets read. Otherwise the next leader of a cluster that has grown would
/// write up to 2,000 Nodes at once, while the agents of a failed server reconnect.
fn ttl(current: Option<u32>, nodes: usize, has_agent: bool) -> u32 {
    if has_agent && let Some(current) = current {
        return current;
    }
    let kept = TTLS.iter().find(|(min, max, ttl)| Some(*ttl) == current && (*min..=*max).contains(&nodes));
    let first = TTLS.iter().find(|(_, max, _)| nodes <= *max);
    kept.or(first).map_or(0, |(_, _, ttl)| *ttl)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn larger_clusters_have_a_longer_ttl() {
        for (current, nodes, expected) in [
            (None, 3, 0),
            (Some(0), 100, 0),
            (Some(0), 101, 15),
            (Some(15), 90, 15),
            (Some(15), 89, 0),
            (Some(7), 600, 30),
            (None, 5000, 300),
        ] {
            assert_eq!(ttl(current, nodes, false), expected, "{current:?} {nodes}");
        }
    }

    #[test]
    fn the_node_of_an_agent_keeps_its_first_ttl() {
        assert_eq!([None, Some(0)].map(|current| ttl(current, 5000, true)), [300, 0]);
    }
}
