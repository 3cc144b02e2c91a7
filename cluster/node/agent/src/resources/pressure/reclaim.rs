//! Frees disk space before any pod is evicted: removes retained logs, dead containers of ended pods, and unused images.

use std::path::Path;

use observe::logs::retention::Retention;
use runtime::Runtime;

use crate::containers::container_spec;
use crate::images::{self, ImageManager};
use crate::logs::{self, LogLinks, RetainedLogs};
use crate::pod::spec;
use crate::pod::state::Stage;
use crate::pod::workers::{PodView, PodWorkers};

/// Removes unused data. Returns whether there was any. Errors are only logged: the next check shows whether it was
/// enough.
pub async fn remove_unused(
    runtime: &Runtime,
    workers: &PodWorkers,
    images: &ImageManager,
    (logs, links): (&RetainedLogs, &LogLinks),
) -> bool {
    // Retained logs do not count as removed data: on a busy node there are new ones at each check, and no pod would be evicted.
    logs.trim(Retention::NONE).await;
    let count = || (runtime.containers().len(), runtime.images().len());
    let before = count();
    for view in workers.views().iter().filter(|view| view.state.stage == Stage::Finished) {
        remove_dead_containers(runtime, &logs.log_dir, view).await;
    }
    if let Err(error) = links.remove_dead() {
        tracing::warn!(%error, "links to removed logs not removed");
    }
    images::gc::remove_unused(images).await;
    // Data that is still being deleted would look like a reason to evict a pod.
    if let Err(error) = runtime.free_removed().await {
        tracing::warn!(%error, "files of removed containers and images not deleted");
    }
    count() < before
}

/// Removes an ended pod's containers and logs. Its status remains.
async fn remove_dead_containers(runtime: &Runtime, log_dir: &Path, view: &PodView) {
    let pod = &view.state.pod;
    for container in runtime.containers_of(spec::uid(pod)) {
        if let Err(error) = runtime.remove_container(&container.id).await {
            tracing::warn!(pod = %spec::display(pod), %error, "dead container not removed");
        }
    }
    let dir = container_spec::log_dir(log_dir, pod);
    // A cancelled task means that the agent is ending.
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || logs::files::remove_pod(&dir)).await {
        tracing::warn!(pod = %spec::display(pod), %error, "logs of an ended pod not removed");
    }
}
