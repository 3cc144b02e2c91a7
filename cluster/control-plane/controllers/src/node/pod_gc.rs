//! Pod garbage collection: pods of deleted nodes, terminating pods whose end no agent will confirm, and terminated
//! pods beyond a limit.

use crate::{
    caches::{BY_ENDING, BY_NODE, Caches, TERMINATED},
    common::{
        api_errors::{has_status_code, ignore_not_found},
        objects::{api_in, creation_time, force_delete, name, namespace},
        pods::{is_deleting, is_terminal, node_name},
    },
    context::ControllerContext,
    controller::{Controller, keys_of_changes, mapped_keys, run_controller},
    node::eviction::add_disruption_target,
    sabotage::{self, Sabotage},
};
use api::well_known::OUT_OF_SERVICE_TAINT;
use client::{Api, ObjectKey};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use rules::placement::taints;
use serde_json::json;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Time that pods of a deleted Node are kept: it may only be re-registered.
const QUARANTINE: Duration = Duration::from_secs(40);

/// Reading all terminated pods is followed by a pause that is this many times as long.
const PAUSE_FACTOR: u32 = 20;

/// Runs the controller: at most `terminated_pod_threshold` terminated pods are kept, all if it is 0.
pub(crate) async fn run(context: ControllerContext, terminated_pod_threshold: usize) {
    let pods = keys_of_changes(context.caches.pods.changes_from_index(BY_ENDING), |change| {
        let mut keys = vec![change.key.clone()];
        let is_ended = |pod: &Option<Arc<Pod>>| pod.as_deref().is_some_and(is_terminal);
        if is_ended(&change.new) && !is_ended(&change.old) {
            keys.push(all_terminated());
        }
        keys
    });
    let all = context.caches.pods.clone();
    let missing = MissingNodes::default();
    let controller =
        PodGcController { context: context.clone(), terminated_pod_threshold, missing: missing.clone() };
    let nodes = mapped_keys(&context.caches.nodes, move |change| {
        let relevant = change.new.as_deref().is_none_or(is_out_of_service);
        let pods = if relevant { all.by_index(BY_NODE, &change.key.name) } else { Vec::new() };
        if change.new.is_none() {
            missing.0.lock().retain(|node, _| all.count_by_index(BY_NODE, node) > 0);
        }
        match &change.new {
            None if !pods.is_empty() => _ = missing.since(&change.key.name, Instant::now()),
            _ => missing.forget(&change.key.name),
        }
        pods.iter().map(|pod| ObjectKey::from_object(&**pod)).collect::<Vec<_>>()
    });
    let orphans = futures::stream::iter(on_missing_nodes(&context.caches)).boxed();
    run_controller(context, controller, vec![pods, nodes, orphans]).await;
}

/// Returns the pods whose node is not in the cache.
fn on_missing_nodes(caches: &Caches) -> Vec<ObjectKey> {
    let mut nodes = caches.pods.index_values(BY_NODE);
    nodes.retain(|node| caches.nodes.get("", node).is_none());
    let pods = nodes.iter().flat_map(|node| caches.pods.by_index(BY_NODE, node));
    pods.map(|pod| ObjectKey::from_object(&*pod)).collect()
}

/// Missing nodes to which pods refer, with the time when each was first missed. Clones share it.
#[derive(Clone, Default)]
struct MissingNodes(Arc<Mutex<HashMap<String, Instant>>>);

impl MissingNodes {
    /// Returns since when the node is missing; `now` if it was not recorded before.
    fn since(&self, node: &str, now: Instant) -> Instant {
        *self.0.lock().entry(node.to_owned()).or_insert(now)
    }

    fn forget(&self, node: &str) {
        self.0.lock().remove(node);
    }

    /// Returns how much longer the pods of the missing node are kept.
    fn quarantine(&self, node: &str, now: Instant) -> Option<Duration> {
        let passed = now.saturating_duration_since(self.since(node, now));
        QUARANTINE.checked_sub(passed).filter(|left| !left.is_zero())
    }
}

/// Returns the key that represents all terminated pods.
fn all_terminated() -> ObjectKey {
    ObjectKey::new("", "")
}

fn is_out_of_service(node: &Node) -> bool {
    let ready = crate::node::is_ready(node);
    let is_declared = taints(node).iter().any(|taint| taint.key == OUT_OF_SERVICE_TAINT);
    !ready && (is_declared || sabotage::is(Sabotage::UnreadyNodesOutOfService))
}

/// Decision about a pod, with the reason for its deletion.
#[derive(Debug, PartialEq)]
enum Decision {
    Keep,
    /// Its node does not exist, according to the cache.
    Orphaned,
    /// It was deleted before it had a node, or its node is shut down: no agent will confirm its end.
    Unconfirmed,
}

fn plan(pod: &Pod, node: Option<&Node>) -> Decision {
    match (node_name(pod), node) {
        (Some(_), None) => Decision::Orphaned,
        (Some(_), Some(node)) if is_deleting(pod) && is_out_of_service(node) => Decision::Unconfirmed,
        (None, _) if is_deleting(pod) => Decision::Unconfirmed,
        _ => Decision::Keep,
    }
}

struct PodGcController {
    context: ControllerContext,
    terminated_pod_threshold: usize,
    missing: MissingNodes,
}

impl Controller for PodGcController {
    fn name(&self) -> &'static str {
        "pod_gc"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        if *key == all_terminated() {
            return self.delete_terminated().await;
        }
        let Some(pod) = caches.pods.get(&key.namespace, &key.name) else { return Ok(None) };
        let node_name = node_name(&pod).unwrap_or("");
        let node = caches.nodes.get("", node_name);
        match plan(&pod, node.as_deref()) {
            Decision::Keep => {}
            Decision::Unconfirmed => self.delete_unconfirmed(&pod).await?,
            Decision::Orphaned => match self.missing.quarantine(node_name, Instant::now()) {
                Some(left) => return Ok(Some(left)),
                None => self.delete_orphaned(&pod).await?,
            },
        }
        Ok(None)
    }
}

impl PodGcController {
    /// Deletes a pod whose node was deleted, after verifying that with the API.
    async fn delete_orphaned(&self, pod: &Pod) -> Result<(), kube::Error> {
        let nodes: Api<Node> = Api::all(self.context.client.clone());
        match nodes.get_metadata(node_name(pod).unwrap_or("")).await {
            Ok(_) => return Ok(()),
            Err(error) if has_status_code(&error, 404) => {}
            Err(error) => return Err(error),
        }
        if !is_terminal(pod) {
            let api: Api<Pod> = api_in(&self.context.client, namespace(&pod.metadata));
            add_disruption_target(
                &api,
                pod,
                "DeletionByPodGC",
                "PodGC: node no longer exists",
                Some("Failed"),
            )
            .await?;
        }
        force_delete(&self.context.client, pod).await
    }

    /// Deletes a pod whose end no agent will confirm. It is marked as failed first, for controllers that count
    /// pods.
    async fn delete_unconfirmed(&self, pod: &Pod) -> Result<(), kube::Error> {
        // The cache may be outdated: the machine may be back, and run the pod.
        if let Some(node) = node_name(pod)
            && !is_out_of_service(&Api::<Node>::all(self.context.client.clone()).get(node).await?)
        {
            return Ok(());
        }
        if !is_terminal(pod) {
            let api: Api<Pod> = api_in(&self.context.client, namespace(&pod.metadata));
            let failed = json!({ "metadata": { "uid": pod.metadata.uid },
                "status": { "phase": "Failed", "observedGeneration": pod.metadata.generation } });
            let patch = Patch::Strategic(failed);
            ignore_not_found(api.patch_status(name(&pod.metadata), &PatchParams::default(), &patch).await)?;
        }
        force_delete(&self.context.client, pod).await
    }

    /// Deletes the oldest terminated pods beyond the limit.
    async fn delete_terminated(&self) -> Result<Option<Duration>, kube::Error> {
        let pods = &self.context.caches.pods;
        let limit = self.terminated_pod_threshold;
        if limit == 0 || pods.count_by_index(BY_ENDING, TERMINATED) <= limit {
            return Ok(None);
        }
        let began = Instant::now();
        let surplus = beyond_limit(pods.by_index(BY_ENDING, TERMINATED), limit);
        let pause = began.elapsed() * PAUSE_FACTOR;
        for pod in surplus {
            force_delete(&self.context.client, &pod).await?;
        }
        tokio::time::sleep(pause).await;
        Ok(None)
    }
}

/// Returns the terminated pods beyond `limit` (0: none), evicted ones first, then the oldest.
fn beyond_limit(mut pods: Vec<Arc<Pod>>, limit: usize) -> Vec<Arc<Pod>> {
    if limit == 0 {
        return Vec::new();
    }
    pods.retain(|pod| is_terminal(pod) && !is_deleting(pod));
    let evicted = |pod: &Pod| pod.status.as_ref().and_then(|s| s.reason.as_deref()) == Some("Evicted");
    pods.sort_by_key(|pod| (!evicted(pod), creation_time(&pod.metadata)));
    pods.truncate(pods.len().saturating_sub(limit));
    pods
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{object, pod};

    #[test]
    fn which_pods_are_deleted() {
        let node = |ready: &str, taint: &str| -> Node {
            object(
                json!({ "metadata": { "name": "n1" }, "spec": { "taints": [{ "key": taint, "effect": "NoExecute" }] },
                "status": { "conditions": [{ "type": "Ready", "status": ready }] } }),
            )
        };
        let healthy = node("True", "a");
        let shut_down = node("Unknown", OUT_OF_SERVICE_TAINT);
        for (has, node, expected) in [
            (json!({ "node": "n1" }), Some(&healthy), Decision::Keep),
            (json!({ "node": "n1" }), None, Decision::Orphaned),
            (json!({}), None, Decision::Keep),
            (json!({ "deleting": true }), None, Decision::Unconfirmed),
            (json!({ "deleting": true, "node": "n1" }), Some(&healthy), Decision::Keep),
            (json!({ "deleting": true, "node": "n1" }), Some(&shut_down), Decision::Unconfirmed),
            (json!({ "node": "n1" }), Some(&shut_down), Decision::Keep),
        ] {
            assert_eq!(plan(&pod("a", has.clone()), node), expected, "{has}");
        }
    }

    #[test]
    fn pods_of_a_deleted_node_are_quarantined() {
        let missing = MissingNodes::default();
        let start = Instant::now();
        let left = |second| {
            let left = missing.quarantine("n1", start + Duration::from_secs(second));
            left.map(|left| left.as_secs())
        };
        assert_eq!([left(0), left(39), left(40)], [Some(40), Some(1), None]);
        missing.forget("n1");
        assert_eq!(left(50), Some(40), "the node returned and was deleted again");
    }

    #[test]
    fn evicted_and_old_pods_are_deleted_first() {
        let ended = |name: &str, second: i64, reason: &str| {
            let mut pod = (*pod(name, json!({ "phase": "Failed" }))).clone();
            pod.metadata.creation_timestamp = crate::common::objects::time(crate::testing::at(second));
            pod.status.get_or_insert_default().reason = Some(reason.to_owned());
            Arc::new(pod)
        };
        let pods = vec![
            ended("new", 9, ""),
            ended("old", 1, ""),
            ended("evicted", 5, "Evicted"),
            pod("b", json!({})),
        ];
        for (limit, expected) in [(0, vec![]), (1, vec!["evicted", "old"]), (2, vec!["evicted"]), (3, vec![])]
        {
            let surplus = beyond_limit(pods.clone(), limit);
            let names: Vec<&str> = surplus.iter().map(|pod| name(&pod.metadata)).collect();
            assert_eq!(names, expected, "{limit}");
        }
    }
}
