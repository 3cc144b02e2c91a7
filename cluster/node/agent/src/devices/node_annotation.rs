//! Annotation of the Node with the resources of its device plugins. After a reinstallation, it distinguishes them from
//! extended resources that an administrator has added, which need no devices.

use std::sync::Arc;
use std::time::Duration;

use client::Api;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use tokio::sync::watch;

use super::plugins::Resources;

const ANNOTATION: &str = "trireme.io/device-plugin-resources";
const RETRY: Duration = Duration::from_secs(5);

/// Returns the resources in the annotation.
pub fn resources_of(node: &Node) -> impl Iterator<Item = &str> {
    node.annotations().get(ANNOTATION).into_iter().flat_map(|names| names.split_terminator(','))
}

/// Adds known resources to the annotation, and those of the annotation to the known ones.
pub async fn maintain(
    api: Api<Node>,
    mut node: watch::Receiver<Option<Arc<Node>>>,
    resources: &watch::Sender<Resources>,
) {
    let mut changes = resources.subscribe();
    loop {
        let current = node.borrow_and_update().clone();
        if let Some(current) = current {
            for name in resources_of(&current).filter(|name| !resources.borrow().contains_key(*name)) {
                resources.send_modify(|all| {
                    all.extend([(name.to_owned(), all.get(name).cloned().unwrap_or_default())])
                });
            }
            let names: Vec<String> = changes.borrow_and_update().keys().cloned().collect();
            let patch = Patch::Merge(
                serde_json::json!({ "metadata": { "annotations": { ANNOTATION: names.join(",") } } }),
            );
            if !resources_of(&current).eq(&names)
                && let Err(error) = api.patch(&current.name_any(), &PatchParams::default(), &patch).await
            {
                tracing::debug!(%error, "resources of device plugins not recorded in the Node, retrying");
                tokio::time::sleep(RETRY).await;
                continue;
            }
        }
        tokio::select! {
            Ok(()) = node.changed() => {}
            _ = changes.changed() => {}
        }
    }
}
