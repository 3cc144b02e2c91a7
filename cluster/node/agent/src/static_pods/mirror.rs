//! Mirror pods, which represent static pods in the API: created, updated, created again when someone deletes them, and
//! deleted after the static pod.

use std::sync::Arc;
use std::time::Duration;

use client::{Api, Cache};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{DeleteParams, PostParams, Preconditions};
use tokio::sync::{mpsc, watch};

use super::manifest::{manifest_hash, mirror, mirrored_hash};
use crate::pod::spec;
use crate::pod::state::Stage;
use crate::pod::workers::WorkerHandle;
use crate::status_writer::{PendingStatus, StatusWriter};

/// Delay after a failure.
const RETRY: Duration = Duration::from_secs(2);

/// Next action for a mirror pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Create,
    /// The mirror is of another version of the manifest, or is being deleted: it is replaced by a new one.
    Delete,
    WriteStatus,
}

fn plan(pod: &Pod, found: Option<&Pod>) -> Step {
    match found {
        None => Step::Create,
        Some(m) if m.metadata.deletion_timestamp.is_some() || mirrored_hash(m) != manifest_hash(pod) => {
            Step::Delete
        }
        Some(_) => Step::WriteStatus,
    }
}

/// Maintains the mirror pods of this node's static pods.
#[derive(Clone)]
pub struct MirrorPods {
    pub client: kube::Client,
    pub node_name: String,
    /// The Node object, which owns the mirror pods.
    pub node: watch::Receiver<Option<Arc<Node>>>,
    /// The API's pods of this node.
    pub cache: Cache<Pod>,
}

impl MirrorPods {
    /// Maintains the mirror pod of the static pod `worker` while that runs.
    pub async fn maintain(mut self, worker: WorkerHandle) {
        let pod = worker.pod();
        let namespace = spec::namespace(&pod).to_owned();
        let name = spec::name(&pod).to_owned();
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &namespace);
        let mut view = worker.view;
        let mut changes = self.cache.changes();
        // An error means that the agent is ending.
        let _ = self.node.wait_for(Option::is_some).await;
        self.cache.synced().await;
        let mut writer: Option<(String, StatusWriter)> = None;
        loop {
            let found = self.cache.get(&namespace, &name);
            let outcome = match plan(&pod, found.as_deref()) {
                Step::Create => self.create(&api, &pod).await,
                Step::Delete => delete(&api, found.as_deref()).await,
                Step::WriteStatus => {
                    if let Some(found) = found {
                        let status = Some(view.borrow_and_update().status.clone());
                        let running = writer.take().filter(|(uid, _)| uid == spec::uid(&found));
                        let (_, writer) = writer.insert(running.unwrap_or_else(|| self.writer(&found)));
                        writer.update(|pending| {
                            *pending =
                                PendingStatus { status, seen: Some(found), ..PendingStatus::default() };
                        });
                    }
                    Ok(())
                }
            };
            if let Err(error) = &outcome {
                tracing::warn!(pod = %spec::display(&pod), %error, "mirror pod not updated");
            }
            tokio::select! {
                changed = view.changed() => if changed.is_err() {
                    break;
                },
                // Changes of other pods also wake this loop, without effect.
                _ = changes.next() => {}
                () = tokio::time::sleep(RETRY), if outcome.is_err() => {}
            }
        }
        if view.borrow().state.stage != Stage::Gone {
            // The agent ends, not the pod.
            return;
        }
        while let Err(error) = delete(&api, self.cache.get(&namespace, &name).as_deref()).await {
            tracing::warn!(pod = %spec::display(&pod), %error, "mirror pod not deleted");
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Deletes a mirror pod whose static pod no longer exists.
    pub async fn delete(self, mirror: Arc<Pod>) {
        let api: Api<Pod> = Api::namespaced(self.client, spec::namespace(&mirror));
        if let Err(error) = delete(&api, Some(&mirror)).await {
            tracing::warn!(pod = %spec::display(&mirror), %error, "orphaned mirror pod not deleted");
        }
    }

    /// Starts to write the status of a mirror pod. Returns its uid, too.
    fn writer(&self, mirror: &Arc<Pod>) -> (String, StatusWriter) {
        // The deletion of the mirror pod is visible in the cache.
        let (gone, _) = mpsc::unbounded_channel();
        let writer = StatusWriter::start(self.client.clone(), mirror.clone(), gone);
        (spec::uid(mirror).to_owned(), writer)
    }

    async fn create(&self, api: &Api<Pod>, pod: &Pod) -> kube::Result<()> {
        let node_uid = self.node.borrow().as_ref().and_then(|n| n.metadata.uid.clone()).unwrap_or_default();
        match api.create(&PostParams::default(), &mirror(pod, &self.node_name, &node_uid)).await {
            // It exists and will appear in the cache.
            Err(kube::Error::Api(e)) if e.code == 409 => Ok(()),
            other => other.map(drop),
        }
    }
}

/// Deletes a mirror pod, but no other pod with the same name.
async fn delete(api: &Api<Pod>, found: Option<&Pod>) -> kube::Result<()> {
    let Some(found) = found else { return Ok(()) };
    let params = DeleteParams {
        grace_period_seconds: Some(0),
        preconditions: Some(Preconditions { uid: found.metadata.uid.clone(), resource_version: None }),
        ..DeleteParams::default()
    };
    match api.delete(spec::name(found), &params).await {
        Err(kube::Error::Api(e)) if matches!(e.code, 404 | 409) => Ok(()),
        other => other.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn outdated_mirror_pods_are_replaced() {
        let pod = |metadata: Value| -> Pod { serde_json::from_value(json!({"metadata": metadata})).unwrap() };
        let own = pod(json!({"annotations": {"kubernetes.io/config.hash": "1"}}));
        let of = |hash: &str| json!({"annotations": {"kubernetes.io/config.mirror": hash}});
        let mut leaving = of("1");
        leaving["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        let cases = [
            (None, Step::Create),
            (Some(pod(of("1"))), Step::WriteStatus),
            (Some(pod(of("2"))), Step::Delete),
            (Some(pod(leaving)), Step::Delete),
        ];
        for (found, expected) in cases {
            assert_eq!(plan(&own, found.as_ref()), expected);
        }
    }
}
