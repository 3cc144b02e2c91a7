//! Storage capacity for dynamic provisioning, as CSI drivers publish it (CSIStorageCapacity).

use crate::state::{selector::label_selector, storage::StorageObjects};
use api::selector::{LabelSelector, Operator};
use k8s_openapi::api::{
    core::v1::{Node, PersistentVolumeClaim},
    storage::v1::{CSIStorageCapacity, StorageClass},
};
use kube::ResourceExt;
use rules::volumes::{bytes, requested};
use std::collections::HashMap;

/// Topology segments in which a volume of a claim's size can be provisioned. Drivers of local storage publish one for each
/// node, so they are filed by a label that they require.
#[derive(Default)]
pub struct Segments {
    by_label: HashMap<String, HashMap<String, Vec<Segment>>>,
    others: Vec<Segment>,
}

struct Segment {
    nodes: LabelSelector,
    free_bytes: i64,
}

impl Segments {
    /// Returns `None` if the driver of `class` does not track capacity, or the claim requests none.
    pub fn new(
        storage: &StorageObjects,
        class: &StorageClass,
        claim: &PersistentVolumeClaim,
    ) -> Option<Self> {
        let size = requested(claim);
        storage
            .drivers
            .get(&class.provisioner)?
            .spec
            .storage_capacity
            .filter(|tracked| *tracked && size > 0)?;
        let mut segments = Self::default();
        let of_class = storage
            .capacities
            .values()
            .filter(|own| Some(&own.storage_class_name) == class.metadata.name.as_ref());
        for capacity in of_class.filter(|capacity| max_volume_size(capacity) >= Some(size)) {
            let selector = label_selector(capacity.node_topology.as_ref());
            let list = match selector
                .requirements
                .iter()
                .find(|own| own.operator == Operator::In && own.values.len() == 1)
            {
                Some(own) => segments
                    .by_label
                    .entry(own.key.clone())
                    .or_default()
                    .entry(own.values[0].clone())
                    .or_default(),
                None => &mut segments.others,
            };
            let free_bytes = capacity.capacity.as_ref().and_then(bytes).unwrap_or(0);
            list.push(Segment { nodes: selector, free_bytes });
        }
        Some(segments)
    }

    /// Returns the free space of the node's largest segment; `None` if none has room for the volume.
    pub fn free_bytes(&self, node: &Node) -> Option<i64> {
        let filed = self.by_label.iter().filter_map(|(key, by_value)| by_value.get(node.labels().get(key)?));
        let segments = filed.flatten().chain(&self.others);
        segments
            .filter(|segment| segment.nodes.matches_labels(node.labels()))
            .map(|segment| segment.free_bytes)
            .max()
    }
}

/// Size in bytes of the largest volume that can be provisioned; `None` if the driver publishes none.
fn max_volume_size(capacity: &CSIStorageCapacity) -> Option<i64> {
    capacity.maximum_volume_size.as_ref().or(capacity.capacity.as_ref()).and_then(bytes)
}
