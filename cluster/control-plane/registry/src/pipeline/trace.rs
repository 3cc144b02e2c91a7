//! Passes the trace of a request on to the work that its write causes, from a workload down to its pods.

use api::accessors::Annotated;
use api::json::{Value, flag, items, members, text};
use observe::trace::ANNOTATION;

use crate::storage::View;
use crate::write::Write;

/// Kinds that own pods, with the prefixes of their keys.
const WORKLOADS: [(&str, &str); 5] = [
    ("Deployment", "/apps/deployments/"),
    ("ReplicaSet", "/apps/replicasets/"),
    ("StatefulSet", "/apps/statefulsets/"),
    ("DaemonSet", "/apps/daemonsets/"),
    ("Job", "/batch/jobs/"),
];

/// In bytes. With more, the annotation could exceed the limit of 256 KiB.
const MAX_OTHER_ANNOTATIONS: usize = 255 << 10;

/// Makes the request a part of the trace of a stored object, if that has one.
pub fn join_trace(write: &Write<'_>, object: &Value) -> bool {
    write
        .request
        .and_then(|request| request.span.as_ref())
        .is_some_and(|span| span.join(object.annotation(ANNOTATION).unwrap_or_default()))
}

/// A new object inherits the trace of its owner. Without an owner, a change of the spec begins one.
pub(super) fn propagate(write: &Write<'_>, view: &View, object: &mut Value, old: Option<&Value>) {
    let Some(span) = write.request.and_then(|request| request.span.as_ref()).filter(|_| !write.dry_run)
    else {
        return;
    };
    let prefix = write.storage.key_prefix();
    if prefix != "/core/pods/" && WORKLOADS.iter().all(|(_, own)| *own != prefix) {
        return;
    }
    let owner = items(object, "metadata.ownerReferences")
        .iter()
        .filter(|owner| flag(owner, "controller"))
        .find_map(|owner| {
            let (_, prefix) = WORKLOADS.iter().find(|(kind, _)| *kind == text(owner, "kind"))?;
            Some(format!("{prefix}{}/{}", write.namespace, text(owner, "name")))
        });
    let value = match (old, owner) {
        (Some(old), owner) if owner.is_some() || old["spec"] == object["spec"] => {
            join_trace(write, old);
            None
        }
        (_, Some(key)) => {
            let owner = view.get(&key).and_then(|owner| owner.parse_value().ok());
            owner
                .filter(|owner| join_trace(write, owner))
                .map(|owner| owner.annotation(ANNOTATION).unwrap_or_default().to_owned())
        }
        (_, None) => span.annotation(),
    };
    let size: usize = members(object, "metadata.annotations")
        .map(|(key, text)| key.len() + text.as_str().map_or(0, str::len))
        .sum();
    if let Some(value) = value.filter(|_| size <= MAX_OTHER_ANNOTATIONS) {
        api::json::ensure(object, "metadata.annotations").insert(ANNOTATION.to_owned(), value.into());
    }
}
