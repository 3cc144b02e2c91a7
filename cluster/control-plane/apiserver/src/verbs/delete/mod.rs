//! The verbs `delete` and `deletecollection`.

mod unreadable;

use api::Status;
use api::json::{Value, json};
use api::writes::codec::parse_body;
use api::writes::delete::DeleteOptions;
use futures::{StreamExt, TryStreamExt, stream};
use http::StatusCode;

use super::call::Call;
use super::list::page::requested_limit;
use super::select::Selection;
use crate::authz::Authorizers;
use crate::reply::{self, Reply};
use registry::served::is_outdated_definition;
use registry::storage::Object;

/// Number of objects of a collection that are deleted concurrently.
const MAX_CONCURRENT_DELETES: usize = 16;

const INTERRUPTED: &str = "the CustomResourceDefinition has changed; some objects may already be deleted";

/// Kinds whose deletion returns the object itself instead of a Status (Kubernetes' ReturnDeletedObject): (group,
/// plural).
const RETURNS_DELETED_OBJECT: [(&str, &str); 17] = [
    ("", "namespaces"),
    ("", "pods"),
    ("", "services"),
    ("", "serviceaccounts"),
    ("", "persistentvolumes"),
    ("", "persistentvolumeclaims"),
    ("", "podtemplates"),
    ("", "resourcequotas"),
    ("resource.k8s.io", "deviceclasses"),
    ("resource.k8s.io", "resourceclaims"),
    ("resource.k8s.io", "resourceclaimtemplates"),
    ("resource.k8s.io", "resourceslices"),
    ("storage.k8s.io", "csidrivers"),
    ("storage.k8s.io", "csinodes"),
    ("storage.k8s.io", "storageclasses"),
    ("storage.k8s.io", "volumeattachments"),
    ("storage.k8s.io", "volumeattributesclasses"),
];

pub(crate) async fn delete(call: &Call, authorizers: &Authorizers) -> Result<Reply, Status> {
    let options = options(call).await?;
    if options.ignore_read_error {
        return unreadable::delete(call, authorizers).await;
    }
    let manager = call.field_manager();
    let mut write = call.write(&manager, None)?;
    write.dry_run |= options.dry_run;
    let deleted = call.writer().delete(&write, call.name(), &options).await?;
    let key = (call.resource.group.as_str(), call.resource.plural.as_str());
    if !deleted.gone || RETURNS_DELETED_OBJECT.contains(&key) {
        let waits = !deleted.gone && options.orphan_dependents == Some(false);
        let code = if waits { StatusCode::ACCEPTED } else { StatusCode::OK };
        return call.object_reply(code, deleted.object).await;
    }
    let object: Value = serde_json::from_slice(&deleted.object).unwrap_or_default();
    let uid = object["metadata"]["uid"].as_str().unwrap_or_default();
    let status = Status::success(key.0, key.1, call.name(), uid);
    Ok(reply::value(StatusCode::OK, call.accept.without_table(), &status.to_json(), call.pretty()))
}

pub(crate) async fn delete_collection(call: &Call) -> Result<Reply, Status> {
    let options = options(call).await?;
    let selection = Selection::from_request(call)?;
    let view = call.store().fresh_view().await?;
    call.check_definition(&view)?;
    let manager = call.field_manager();
    let objects: Vec<Object> = selection.objects(call.store(), &view).await?;
    let mut objects = selection.filter_converted(call, objects).await?;
    if let Some(limit) = requested_limit(call)? {
        objects.truncate(limit);
    }
    let admission = &call.writer().admission;
    admission.validate_collection_deletion(&call.write(&manager, None)?, &view, &objects, &options).await?;
    let names: Vec<(String, String)> = objects
        .iter()
        .filter_map(|o| {
            let rest = o.key.strip_prefix(&call.storage.key_prefix())?.to_owned();
            Some(match rest.split_once('/') {
                Some((namespace, name)) if call.storage.namespaced => (namespace.to_owned(), name.to_owned()),
                _ => (String::new(), rest),
            })
        })
        .collect();
    // A second pass would exceed the limit and delete newer objects. A deletion in progress can succeed after another fails.
    call.forbid_repetition();
    let manager = &manager;
    let options = &options;
    let objects: Vec<Option<Value>> = stream::iter(names)
        .map(|(namespace, name)| async move {
            let mut write = call.write(manager, None)?;
            write.namespace = &namespace;
            write.dry_run |= options.dry_run;
            match call.writer().delete(&write, &name, options).await {
                Ok(deleted) => call.to_requested_version(&deleted.object).await.map(Some),
                // Deleted concurrently.
                Err(status) if status.code == 404 => Ok(None),
                // Without Retry-After, on which clients repeat the request.
                Err(status) if is_outdated_definition(&status) => {
                    Err(Status::service_unavailable(INTERRUPTED))
                }
                Err(status) => Err(status),
            }
        })
        .buffered(MAX_CONCURRENT_DELETES)
        .try_collect()
        .await?;
    let items: Vec<Value> = objects.into_iter().flatten().collect();
    call.list_reply(json!({"resourceVersion": view.revision().to_string()}), items)
}

const PODS_PRESERVED: &str = "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them or set propagationPolicy=Orphan to suppress this warning";

/// Returns the options of the request. Warns if the client may not expect their defaults.
async fn options(call: &Call) -> Result<DeleteOptions, Status> {
    let options = read_options(call).await?;
    let is_default = options.propagation_policy.is_none() && options.orphan_dependents.is_none();
    if is_default && (&*call.resource.group, &*call.resource.plural) == ("batch", "jobs") {
        call.request.stage_results.context.notes.warn(PODS_PRESERVED);
    }
    Ok(options)
}

/// Returns the DeleteOptions of the body, or of the query if there is no body.
async fn read_options(call: &Call) -> Result<DeleteOptions, Status> {
    let (body, content_type) = call.request.read_body().await?;
    let query = &call.request.query;
    let mut options = if body.is_empty() {
        let mut value = json!({});
        if let Some(seconds) = query.number("gracePeriodSeconds")? {
            value["gracePeriodSeconds"] = seconds.into();
        }
        if !query.get("propagationPolicy").is_empty() {
            value["propagationPolicy"] = query.get("propagationPolicy").into();
        }
        if let Some(orphan) = query.optional_flag("orphanDependents") {
            value["orphanDependents"] = orphan.into();
        }
        if query.flag("ignoreStoreReadErrorWithClusterBreakingPotential") {
            value["ignoreStoreReadErrorWithClusterBreakingPotential"] = true.into();
        }
        DeleteOptions::parse(&value)?
    } else {
        let content_type = if content_type.is_empty() { "application/json" } else { content_type };
        DeleteOptions::parse(&parse_body(&body, content_type)?)?
    };
    options.dry_run |= query.dry_run()?;
    Ok(options)
}
