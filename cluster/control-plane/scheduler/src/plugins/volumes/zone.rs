//! Zone and region labels of PersistentVolumes.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::ResourceExt;

/// Each deprecated label is two places before its successor.
const LABELS: [&str; 4] = [
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
];

/// Returns the volume's labels: the position in [`LABELS`], and the values, separated by `__`.
pub(super) fn labels(volume: &PersistentVolume) -> Vec<(usize, &String)> {
    LABELS.iter().enumerate().filter_map(|(index, key)| Some((index, volume.labels().get(*key)?))).collect()
}

/// Returns whether the node is in the zones and regions. A node without any such label is in all.
pub(super) fn contain(zones: &[(usize, &String)], node: &Node) -> bool {
    let label = |index: usize| node.labels().get(*LABELS.get(index)?);
    let contains = |(index, values): &(usize, &String)| {
        label(*index)
            .or_else(|| label(index + 2))
            .is_some_and(|own| values.split("__").any(|value| value == own))
    };
    zones.iter().all(contains) || (0..LABELS.len()).all(|index| label(index).is_none())
}
