//! The containers of a pod spec, of all three lists.

use api::json::{Value, items};

/// Fields of a pod spec with containers.
pub const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

/// Returns all containers of the pod spec at `path` with their paths, in Kubernetes' order.
pub fn with_paths<'s>(spec: &'s Value, path: &str) -> impl Iterator<Item = (&'s Value, String)> {
    let of = move |list| {
        items(spec, list).iter().enumerate().map(move |(i, c)| (c, format!("{path}.{list}[{i}]")))
    };
    CONTAINER_LISTS.into_iter().flat_map(of)
}
