//! Score for the images of a pod that a node has already.

use super::MAX_SCORE;
use crate::state::{columns::NodeId, nodes::NodeTable};
use k8s_openapi::api::core::v1::PodSpec;

/// Up to the first size the score is 0, from the second (per container) on it is [`MAX_SCORE`].
const MIN_BYTES: i64 = 23 << 20;
const MAX_BYTES_PER_CONTAINER: i64 = 1000 << 20;

/// Returns the score of each of the `feasible` nodes; `None` if no node has an image. An image counts in proportion to the
/// nodes that have it: otherwise a large image would draw all its pods to the first node that pulled it.
pub(crate) fn scores(spec: &PodSpec, nodes: &NodeTable, feasible: &[NodeId]) -> Option<Vec<i64>> {
    let containers = || spec.init_containers.iter().flatten().chain(&spec.containers);
    let volumes =
        spec.volumes.iter().flatten().filter_map(|volume| volume.image.as_ref()?.reference.as_deref());
    let images = containers().filter_map(|container| container.image.as_deref()).chain(volumes);
    let mut present = Vec::new();
    for sizes in images.filter_map(|image| nodes.images.get(&with_tag(image))) {
        present.resize(nodes.infos.len(), 0);
        let share = sizes.len() as f64 / nodes.registered.len() as f64;
        sizes.iter().for_each(|(node, size)| present[node] += (size as f64 * share) as i64);
    }
    let most = MAX_BYTES_PER_CONTAINER * containers().count().max(1) as i64;
    let score =
        |node: &NodeId| (present[*node].clamp(MIN_BYTES, most) - MIN_BYTES) * MAX_SCORE / (most - MIN_BYTES);
    (!present.is_empty()).then(|| feasible.iter().map(score).collect())
}

/// Returns the image reference with its default tag.
fn with_tag(image: &str) -> String {
    let name = image.rsplit('/').next().unwrap_or(image);
    if name.contains([':', '@']) { image.to_owned() } else { format!("{image}:latest") }
}
