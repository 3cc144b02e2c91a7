//! Estimates the work of a list or of the start of a watch.

use registry::served::ServedCell;
use registry::storage::Store;

use super::work::{self, WorkEstimate};
use crate::request::{Query, RequestInfo};

pub(super) fn is_resumed_watch(info: &RequestInfo, query: &Query) -> bool {
    info.verb == "watch"
        && !query.flag("sendInitialEvents")
        && !matches!(query.get("resourceVersion"), "" | "0")
}

/// Estimates the work of a list from the size of the stored objects.
pub(super) async fn estimate_list(
    (store, served): (&Store, &ServedCell),
    info: &RequestInfo,
    query: &Query,
    max_seats: u32,
) -> WorkEstimate {
    let one_object = !info.name.is_empty();
    if one_object || is_resumed_watch(info, query) {
        return WorkEstimate::ONE;
    }
    let served = served.get();
    let Some(resource) = served.resource_set.get(&info.group, &info.version, &info.resource) else {
        return WorkEstimate::ONE;
    };
    let Ok(view) = store.local_view().await else { return WorkEstimate::ONE };
    let mut prefix = resource.key_prefix();
    if resource.namespaced && !info.namespace.is_empty() {
        prefix.push_str(&info.namespace);
        prefix.push('/');
    }
    let limit = query.number("limit").ok().flatten().filter(|n| *n > 0);
    let limit = limit.and_then(|n| usize::try_from(n).ok()).unwrap_or(usize::MAX);
    let max_bytes = work::MAX_LIST_BYTES.min((max_seats as usize).saturating_mul(work::BYTES_PER_SEAT));
    let mut bytes = 0;
    for object in view.range(&prefix, None).take(limit) {
        bytes += object.size();
        if bytes >= max_bytes {
            break;
        }
    }
    work::list(bytes, max_seats)
}
