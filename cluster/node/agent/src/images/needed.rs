//! Images needed by this node's pods, whatever the state of their containers. They are never removed.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use client::Api;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use parking_lot::Mutex;
use runtime::NeededImages;

use crate::pod::input::Input;
use crate::pod::spec;
use crate::pod::workers::PodWorkers;
use crate::static_pods;

/// Time limit for listing the node's pods.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// Free bytes and inodes below which a disk counts as full.
const FULL_BELOW: (u64, u64) = (32 << 20, 100);

/// The pods of this node are unknown, so that any image may be needed.
#[derive(Debug, thiserror::Error)]
#[error("no image is removed, because the pods of this node are not known yet: {0}")]
pub struct PodsUnknown(String);

/// Images that the pods of this node need. Created before the agent runs, and shared by everything that removes images.
pub struct PodImages {
    api: Api<Pod>,
    node_name: String,
    static_pod_dir: Option<PathBuf>,
    /// Images of the last list from an API server; `None` before the first.
    listed: Mutex<Option<NeededImages>>,
    /// Pods run by the agent, once it has started.
    running: OnceLock<PodWorkers>,
    /// Directory of the images, from then on.
    image_dir: OnceLock<PathBuf>,
}

impl PodImages {
    pub fn new(client: &kube::Client, node_name: &str, static_pod_dir: Option<PathBuf>) -> Arc<PodImages> {
        Arc::new(PodImages {
            api: Api::all(client.clone()),
            node_name: node_name.to_owned(),
            static_pod_dir,
            listed: Mutex::default(),
            running: OnceLock::new(),
            image_dir: OnceLock::new(),
        })
    }

    /// Includes the pods that the agent runs from now on.
    pub(crate) fn follow(&self, workers: PodWorkers, image_dir: PathBuf) {
        // Only one agent runs in a process.
        self.running.get_or_init(|| workers);
        self.image_dir.get_or_init(|| image_dir);
    }

    fn is_disk_full(&self) -> bool {
        let disk = self.image_dir.get().and_then(|dir| rustix::fs::statvfs(dir).ok());
        // File systems without a limit for inodes report none.
        disk.is_some_and(|disk| {
            disk.f_bavail * disk.f_frsize < FULL_BELOW.0 || (disk.f_files > 0 && disk.f_favail < FULL_BELOW.1)
        })
    }

    /// Ends the backoff of the containers that wait for an image.
    pub fn retry_missing(&self) {
        for worker in self.running.get().into_iter().flat_map(PodWorkers::all) {
            worker.send(Input::ImagesLoaded);
        }
    }

    /// Lists the node's pods with the API, so that a pod bound a moment ago is included. If no API server answers,
    /// returns the images of the last list and of the pods that the agent runs.
    ///
    /// # Errors
    /// No API server has listed the node's pods since the agent started, or the manifests of static pods cannot be
    /// read. On a full disk the list is not required, because the server may be waiting for the same space.
    pub async fn needed(&self) -> Result<NeededImages, PodsUnknown> {
        let params = ListParams::default().fields(&format!("spec.nodeName={}", self.node_name));
        let error = match tokio::time::timeout(LIST_TIMEOUT, self.api.list(&params)).await {
            Ok(Ok(list)) => {
                *self.listed.lock() = Some(images_of(&list.items));
                None
            }
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some(format!("no response within {LIST_TIMEOUT:?}")),
        };
        if let Some(error) = error.filter(|_| self.listed.lock().is_none() && !self.is_disk_full()) {
            return Err(PodsUnknown(error));
        }
        let mut needed = self.known();
        needed.extend(self.listed.lock().clone().unwrap_or_default());
        if let Some(dir) = self.static_pod_dir.clone() {
            let path = dir.display().to_string();
            let node = self.node_name.clone();
            let read = tokio::task::spawn_blocking(move || static_pods::read_now(&dir, &node)).await;
            let pods = read.map_err(std::io::Error::other).flatten();
            let pods = pods.map_err(|error| PodsUnknown(format!("{path}: {error}")))?;
            needed.extend(images_of(pods.iter().map(AsRef::as_ref)));
        }
        Ok(needed)
    }

    /// Images needed by the pods that the agent runs. Other pods may be missing.
    pub(crate) fn known(&self) -> NeededImages {
        let mut needed = NeededImages::new();
        if let Some(workers) = self.running.get() {
            needed.extend(images_of(workers.admitted().iter().map(AsRef::as_ref)));
            needed.extend(images_of(workers.views().iter().map(|view| view.state.pod.as_ref())));
        }
        needed
    }
}

/// Images of all containers and volumes of pods that have not ended.
fn images_of<'a>(pods: impl IntoIterator<Item = &'a Pod>) -> NeededImages {
    let mut needed = NeededImages::new();
    for pod in pods.into_iter().filter(|pod| !has_ended(pod)) {
        let volumes = spec::spec(pod).volumes.iter().flatten();
        let volumes = volumes.filter_map(|volume| volume.image.as_ref()?.reference.clone());
        let containers = spec::all_containers(pod).into_iter().filter_map(|(_, container)| container.image);
        let name = format!("{}/{}", spec::namespace(pod), spec::name(pod));
        needed.extend(volumes.chain(containers).map(|image| (image, name.clone())));
    }
    needed
}

fn has_ended(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn images_of_all_containers_and_volumes_of_active_pods_are_needed() {
        let pod = |phase: &str| -> Pod {
            serde_json::from_value(json!({
                "metadata": {"namespace": "ns", "name": "p"}, "status": {"phase": phase},
                "spec": {"initContainers": [{"name": "i", "image": "init"}], "containers": [{"name": "a", "image": "main:1"}],
                    "ephemeralContainers": [{"name": "e", "image": "debug"}],
                    "volumes": [{"name": "v", "image": {"reference": "data"}}, {"name": "e", "emptyDir": {}}]}}))
            .unwrap()
        };
        for (phase, expected) in [
            ("Pending", &["data", "debug", "init", "main:1"][..]),
            ("Running", &["data", "debug", "init", "main:1"]),
            ("Failed", &[]),
            ("Succeeded", &[]),
        ] {
            assert!(images_of([&pod(phase)]).keys().eq(expected), "{phase}");
        }
    }
}
