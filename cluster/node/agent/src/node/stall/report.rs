//! Writes the condition Ready of the Node and of its pods during a stall, when their usual writers may be stuck.

use std::collections::HashSet;
use std::time::Duration;

use api::accessors::Conditions;
use client::{Api, Servers};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, PodCondition};
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::sync::watch;

use super::containers::FailedContainers;
use super::decide::{Stall, TICK};
use crate::pod::spec;
use crate::pod::workers::PodWorkers;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub struct StallReporter {
    pub client: kube::Client,
    /// Servers of `client`, if it has its own connection.
    pub servers: Option<Servers>,
    pub node_name: String,
    pub workers: PodWorkers,
    pub failed: FailedContainers,
}

impl StallReporter {
    /// Writes pods during a `delay`, and the Node if that is also a `stall`. Repeats failed writes in the next round.
    pub async fn run(self, mut delay: watch::Receiver<Option<Stall>>, stall: watch::Receiver<Option<Stall>>) {
        let mut unready = HashSet::new();
        loop {
            let current = stall.borrow().clone();
            if let Some(current) = current {
                self.send(self.write_node(&current)).await;
            }
            let is_delayed = delay.borrow_and_update().is_some();
            if is_delayed {
                self.write_pods(&mut unready).await;
                tokio::time::sleep(TICK).await;
            } else {
                unready.clear();
                if delay.changed().await.is_err() {
                    return;
                }
            }
        }
    }

    /// Returns whether the write is done, or its object is gone. Leaves a server that does not work.
    async fn send(&self, write: impl Future<Output = kube::Result<()>>) -> bool {
        match tokio::time::timeout(REQUEST_TIMEOUT, write).await {
            Ok(Ok(())) => true,
            Ok(Err(kube::Error::Api(status))) if status.code < 500 => status.code == 404,
            Ok(Err(_)) | Err(_) => {
                self.servers.iter().for_each(Servers::switch);
                false
            }
        }
    }

    async fn write_node(&self, stall: &Stall) -> kube::Result<()> {
        let api: Api<Node> = Api::all(self.client.clone());
        let node = api.get(&self.node_name).await?;
        let ready = node.condition("Ready").and_then(|ready| stall.correct(ready, Timestamp::now()));
        let Some(ready) = ready else { return Ok(()) };
        let version = node.metadata.resource_version;
        let patch = json!({"metadata": {"resourceVersion": version}, "status": {"conditions": [ready]}});
        api.patch_status(&self.node_name, &PatchParams::default(), &Patch::Strategic(patch)).await.map(drop)
    }

    /// `unready` has the uids of the pods that were last written as not ready. No others are written as ready.
    async fn write_pods(&self, unready: &mut HashSet<String>) {
        for worker in self.workers.all() {
            let view = worker.view.borrow().clone();
            let Some(mut ready) = view.status.condition("Ready").cloned() else { continue };
            self.failed.apply(&view.state, &mut ready);
            let uid = view.state.uid();
            let is_unready = ready.status != "True";
            if is_unready == unready.contains(uid)
                || !self.send(self.write_pod(&view.state.pod, &ready)).await
            {
                continue;
            }
            if is_unready {
                unready.insert(uid.to_owned());
            } else {
                unready.remove(uid);
            }
        }
    }

    async fn write_pod(&self, pod: &Pod, ready: &PodCondition) -> kube::Result<()> {
        let mut condition = json!(ready);
        // Only a null removes the earlier value.
        condition["reason"] = json!(ready.reason);
        condition["message"] = json!(ready.message);
        let mut patch = json!({"status": {"conditions": [condition]}});
        // The mirror of a static pod has another uid.
        if !spec::is_static(pod) {
            patch["metadata"] = json!({"uid": spec::uid(pod)});
        }
        let api: Api<Pod> = Api::namespaced(self.client.clone(), spec::namespace(pod));
        api.patch_status(spec::name(pod), &PatchParams::default(), &Patch::Strategic(patch)).await.map(drop)
    }
}
