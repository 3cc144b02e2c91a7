//! Cleanup after pods that were deleted while the agent was down.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base::Backoff;
use runtime::ContainerState;

use crate::common::blocking;
use crate::containers::{container_spec, hooks};
use crate::logs;
use crate::pod_settings::sources::Sources;
use crate::pod_worker::cleanup::PodCleanup;

/// Delay between attempts to remove what remains of a deleted pod.
const BACKOFF: Backoff = Backoff::jittered(Duration::from_secs(1), Duration::from_secs(60));

/// Removes what remains of pods that were deleted while the agent was down.
#[derive(Clone)]
pub struct OrphanCleanup {
    pub pods: Arc<PodCleanup>,
    pub sources: Sources,
    /// Directory of all container logs.
    pub log_dir: PathBuf,
}

impl OrphanCleanup {
    /// Removes the copies of ConfigMaps and Secrets to which no pod refers. All pods of this node must be known.
    pub fn remove_unused_copies(&self) {
        self.sources.remove_unused();
        match self.sources.remove_stale_copies() {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                tracing::warn!(%error, "unused copies of ConfigMaps and Secrets not removed");
            }
            _ => {}
        }
    }

    /// Removes everything that belongs to none of the pods `live`, which must be all pods of this node.
    pub async fn run(&self, live: &HashSet<String>) {
        for sandbox in self.pods.runtime.sandboxes() {
            if !live.contains(&sandbox.id) {
                tokio::spawn(self.clone().remove_pod(sandbox));
            }
        }
        if let Err(error) = self.pods.network.retain(live).await {
            tracing::warn!(%error, "addresses of deleted pods not released");
        }
        self.remove_unused_copies();
        let layout = self.pods.layout.clone();
        let known = blocking::run(move || layout.known_pods()).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list the directories of pods; volumes of deleted pods remain");
            Vec::new()
        });
        let running: HashSet<String> = self.pods.runtime.sandboxes().into_iter().map(|s| s.id).collect();
        let mut deleted: HashSet<String> = known.into_iter().collect();
        deleted.extend(self.pods.devices.pods());
        deleted.retain(|uid| !live.contains(uid) && !running.contains(uid));
        let log_dir = self.log_dir.clone();
        let uids = deleted.clone();
        let history = self.pods.retained_logs.clone();
        let removed = move || {
            logs::files::remove_orphans(
                &log_dir,
                |uid| uids.contains(uid),
                |dir| history.retain(dir, |_| true),
            )
        };
        if let Err(error) = blocking::run(removed).await {
            tracing::warn!(%error, "logs of deleted pods not removed");
        }
        self.pods.retained_logs.set_pods_known();
        for uid in deleted {
            tokio::spawn(self.clone().remove_volumes(uid));
        }
    }

    /// Unmounts volumes of a pod without an object or a sandbox. Retries, because a CSI driver may first have to start.
    async fn remove_volumes(self, uid: String) {
        let mut backoff = BACKOFF;
        while let Err(error) = self.pods.release(&uid).await {
            tracing::warn!(%uid, %error, "volumes or devices of a deleted pod not released");
            tokio::time::sleep(backoff.next_delay()).await;
        }
        let layout = self.pods.layout.clone();
        if let Err(error) = blocking::run_apart(move || layout.remove_pod(&uid)).await.flatten() {
            tracing::warn!(%error, "volumes of a deleted pod not removed");
        }
    }

    /// Removes a pod that still has a sandbox. Its containers get their grace period first.
    async fn remove_pod(self, sandbox: runtime::Sandbox) {
        tracing::info!(pod = %sandbox.name, namespace = %sandbox.namespace, uid = %sandbox.id,
            "removing a pod that was deleted while the agent was down");
        let grace = sandbox
            .annotations
            .get(container_spec::ANNOTATION_GRACE)
            .and_then(|g| g.parse().ok())
            .unwrap_or(30);
        let running: Vec<_> = self
            .pods
            .runtime
            .containers_of(&sandbox.id)
            .into_iter()
            .filter(|c| c.state == ContainerState::Running)
            .collect();
        let stops = running.iter().map(|container| {
            let signal =
                container.annotations.get(container_spec::ANNOTATION_STOP_SIGNAL).map_or("", String::as_str);
            self.pods.runtime.stop_container(
                &container.id,
                hooks::signal_number(signal),
                Duration::from_secs(grace),
            )
        });
        for result in futures::future::join_all(stops).await {
            if let Err(error) = result {
                tracing::warn!(%error, "container of a deleted pod not stopped");
            }
        }
        // Retried, because a CSI driver with volumes of this pod may first have to start.
        let mut backoff = BACKOFF;
        while let Err(error) = self.pods.remove_sandbox(&sandbox.id).await {
            tracing::warn!(uid = %sandbox.id, %error, "sandbox of a deleted pod not removed");
            tokio::time::sleep(backoff.next_delay()).await;
        }
        let name = sandbox.log_dir.file_name().unwrap_or_default();
        self.pods.purge(&sandbox.id, &self.log_dir.join(name)).await;
    }
}
