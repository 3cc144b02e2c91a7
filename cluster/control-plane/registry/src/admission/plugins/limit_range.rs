//! LimitRanger: sets the default requests and limits of containers from the LimitRanges of the namespace, and rejects
//! objects outside of their bounds.

use api::Status;
use api::json::Value;

use crate::storage::View;
use crate::write::{Stored, Write};

pub(crate) fn mutate(write: &Write<'_>, view: &View, pod: &mut Value) -> Result<(), Status> {
    for range in ranges(write, view)? {
        kinds::admission::limit_range::fill(&range.value, pod);
    }
    Ok(())
}

pub(crate) fn check(
    write: &Write<'_>,
    view: &View,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let plural = write.storage.plural.as_str();
    let limited = match (plural, write.subresource) {
        ("pods", None) => old.is_none(),
        // A resize changes the requests and limits of containers.
        ("pods", Some("resize")) => true,
        ("persistentvolumeclaims", None) => {
            old.is_none_or(|old| old["metadata"]["deletionTimestamp"].is_null())
        }
        _ => false,
    };
    if !limited || !write.storage.group.is_empty() {
        return Ok(());
    }
    for range in ranges(write, view)? {
        kinds::admission::limit_range::check(&range.value, plural, object).map_err(|why| {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            Status::forbidden("", plural, name, why)
        })?;
    }
    Ok(())
}

fn ranges(write: &Write<'_>, view: &View) -> Result<Vec<Stored>, Status> {
    view.range(&format!("/core/limitranges/{}/", write.namespace), None).map(Stored::parse).collect()
}
