//! Removal of everything that a pod has on the node.

use std::path::Path;
use std::sync::Arc;

use network::PodNetwork;
use runtime::{Runtime, Trash};

use crate::common::blocking;
use crate::common::metrics::Metrics;
use crate::devices::DeviceManager;
use crate::logs::{self, LogLinks, RetainedLogs};
use crate::volumes::Layout;
use crate::volumes::persistent::csi::Csi;
use crate::volumes::persistent::iscsi::Iscsi;

/// Removes sandboxes, networks, volumes and files of pods.
pub struct PodCleanup {
    pub runtime: Arc<Runtime>,
    pub network: Arc<dyn PodNetwork>,
    pub csi: Arc<Csi>,
    pub iscsi: Arc<Iscsi>,
    pub devices: Arc<DeviceManager>,
    pub layout: Layout,
    pub trash: Arc<Trash>,
    pub metrics: Metrics,
    pub log_links: LogLinks,
    pub retained_logs: RetainedLogs,
}

impl PodCleanup {
    /// Removes sandbox, network and volumes. Logs and ended containers remain.
    pub async fn remove_sandbox(&self, uid: &str) -> Result<(), String> {
        let stopped = self.metrics.operation("stop_podsandbox", self.runtime.stop_sandbox(uid)).await;
        stopped.map_err(|e| e.to_string())?;
        self.network.detach(uid).await.map_err(|e| e.to_string())?;
        self.release(uid).await?;
        let layout = self.layout.clone();
        let uid = uid.to_owned();
        let trash = self.trash.clone();
        let remove =
            move || layout.discard_empty_dirs(&uid, &trash).and_then(|()| layout.remove_volumes(&uid));
        // The last unmount of a file system waits for its storage.
        blocking::run_apart(remove).await.flatten().map_err(|e| e.to_string())
    }

    /// Returns a pod's volumes and devices to their drivers. The failure of one driver does not delay the others.
    pub async fn release(&self, uid: &str) -> Result<(), String> {
        let layout = self.layout.clone();
        let id = uid.to_owned();
        blocking::run_apart(move || layout.hide_by_claim(&id)).await.flatten().map_err(|e| e.to_string())?;
        let (csi, iscsi, devices) =
            tokio::join!(self.csi.unmount_all(uid), self.iscsi.unmount_all(uid), self.devices.release(uid));
        csi.map_err(|e| e.to_string()).and(iscsi.map_err(|e| e.to_string())).and(devices)
    }

    /// Removes an ended container with its logs and its termination message.
    pub async fn remove_container(&self, id: &str) -> Result<(), String> {
        let status = self.runtime.container(id);
        let message = status.as_ref().map(|c| self.layout.termination_log(&c.sandbox_id, &c.name, c.attempt));
        let log_path = status.as_ref().map(|c| c.log_path.clone());
        self.runtime.remove_container(id).await.map_err(|e| e.to_string())?;
        let links = self.log_links.clone();
        let history = self.retained_logs.clone();
        blocking::run(move || {
            if let Some((path, pod_dir)) =
                log_path.as_deref().and_then(|path| Some((path, path.ancestors().nth(2)?)))
            {
                history.retain(pod_dir, |file| logs::files::belongs_to(file, path));
                logs::files::remove_container(path)?;
            }
            match message.map(std::fs::remove_file) {
                Some(Err(error)) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
                _ => status.iter().try_for_each(|container| links.remove(container)),
            }
        })
        .await
    }

    /// Removes everything that remains after [`Self::remove_sandbox`]: containers, directory and logs.
    pub async fn purge(&self, uid: &str, log_dir: &Path) {
        let containers = self.runtime.containers_of(uid);
        if let Err(error) = self.runtime.remove_sandbox(uid).await {
            tracing::warn!(uid, %error, "sandbox not removed");
        }
        let layout = self.layout.clone();
        let log_dir = log_dir.to_owned();
        let id = uid.to_owned();
        let links = self.log_links.clone();
        let history = self.retained_logs.clone();
        let removed = blocking::run(move || {
            history.retain(&log_dir, |_| true);
            // The logs first: those of pods without a directory are never removed.
            logs::files::remove_pod(&log_dir)?;
            containers.iter().try_for_each(|container| links.remove(container))?;
            layout.remove_pod(&id)
        });
        if let Err(error) = removed.await {
            tracing::warn!(uid, %error, "pod directory or logs not removed");
        }
    }
}
