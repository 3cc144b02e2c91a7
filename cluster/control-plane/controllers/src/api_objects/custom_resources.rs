//! CustomResourceDefinitions: deletes the custom resources of a deleted definition before its finalizer, and accepts
//! names once no other definition uses them.

use crate::{
    common::{
        api_errors::ignore_not_found,
        builtin::BUILTIN,
        definitions::{definitions, has_rejected_names},
        discovered::Meta,
        objects::{namespace, uid_precondition},
    },
    context::ControllerContext,
    controller::{Controller, mapped_keys, run_controller},
    gc::Dependents,
};
use client::{Api, ObjectKey};
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use kinds::api_objects::custom_resource_definition::{FINALIZER, is_served};
use kube::{
    api::{ApiResource, DynamicObject, ListParams},
    core::GroupVersionKind,
};
use serde_json::{Value, json};
use std::time::Duration;

const JSON_PATCH: &str = "application/json-patch+json";
const MERGE_PATCH: &str = "application/merge-patch+json";

/// Page size of lists: there may be any number of custom resources.
const PAGE: u32 = 500;
/// Maximum number of concurrent deletions.
const CONCURRENT_DELETIONS: usize = 16;
/// Delays before the next attempt while custom resources with finalizers remain.
const RETRY: Duration = Duration::from_millis(250);
const LONGEST_RETRY: Duration = Duration::from_secs(15);

/// `dependents` is `None` if no garbage collector runs.
pub(crate) async fn run(context: ControllerContext, dependents: Option<Dependents>) {
    let definitions = context.caches.definitions.clone();
    // A deleted or changed definition may have had the names of another one.
    let keys = mapped_keys(&context.caches.definitions, move |change| {
        let rejected = definitions.list().into_iter().filter(|other| has_rejected_names(&other.data));
        let rejected = rejected.map(|other| ObjectKey::from_object(&*other));
        rejected.chain([change.key.clone()]).collect::<Vec<_>>()
    });
    run_controller(context.clone(), DefinitionController { context, dependents }, vec![keys]).await;
}

struct DefinitionController {
    context: ControllerContext,
    dependents: Option<Dependents>,
}

impl Controller for DefinitionController {
    fn name(&self) -> &'static str {
        "crd_finalizer"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let Some(definition) = self.context.caches.definitions.get("", &key.name) else { return Ok(None) };
        match plan(&definition) {
            Task::Nothing => {}
            // The admission of every write decides on the names.
            Task::CheckNames => self.patch(&key.name, MERGE_PATCH, json!({})).await?,
            Task::Serve { version } => {
                let path = format!("/spec/versions/{version}/served");
                let patch = json!([{"op": "replace", "path": path, "value": true}]);
                self.patch(&key.name, JSON_PATCH, patch).await?;
            }
            Task::Delete(resource) => {
                // The cache may be outdated: a new definition of this name may have new objects.
                if !self.is_still_terminating(&definition).await? {
                    return Ok(None);
                }
                if !self.delete_all(&resource).await? {
                    return Ok(Some(retry_delay(&definition, Timestamp::now())));
                }
                if let Some(dependents) = &self.dependents {
                    dependents.collected(&resource.group, &resource.kind).await;
                }
                self.remove_finalizer(&definition).await?;
            }
            Task::RemoveFinalizer => self.remove_finalizer(&definition).await?,
        }
        Ok(None)
    }
}

impl DefinitionController {
    async fn is_still_terminating(&self, definition: &DynamicObject) -> Result<bool, kube::Error> {
        let api: Api<DynamicObject> = Api::all_with(self.context.client.clone(), &definitions());
        let current = api.get_metadata_opt(crate::common::objects::name(&definition.metadata)).await?;
        Ok(current.is_some_and(|current| {
            current.metadata.uid == definition.metadata.uid && current.metadata.deletion_timestamp.is_some()
        }))
    }

    async fn patch(&self, name: &str, content_type: &str, patch: Value) -> Result<(), kube::Error> {
        let request =
            http::Request::patch(format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}"))
                .header(http::header::CONTENT_TYPE, content_type)
                .body(patch.to_string().into_bytes())
                .map_err(kube::Error::HttpError)?;
        if let Some(written) = ignore_not_found(self.context.client.request::<DynamicObject>(request).await)?
        {
            self.context.caches.definitions.record_write(written);
        }
        Ok(())
    }

    async fn remove_finalizer(&self, definition: &DynamicObject) -> Result<(), kube::Error> {
        let metadata = &definition.metadata;
        let others: Vec<_> = metadata.finalizers.iter().flatten().filter(|f| *f != FINALIZER).collect();
        let patch = json!({"metadata": {"finalizers": others, "resourceVersion": metadata.resource_version}});
        self.patch(crate::common::objects::name(metadata), MERGE_PATCH, patch).await
    }

    /// Deletes all objects of a custom resource. Returns whether none remains.
    async fn delete_all(&self, resource: &ApiResource) -> Result<bool, kube::Error> {
        let client = &client::without_aggregation(&self.context.client);
        let api: Api<Meta> = Api::all_with(client.clone(), resource);
        let page = ListParams::default().limit(PAGE);
        let mut after = None;
        loop {
            let found = api.list_metadata(&ListParams { continue_token: after, ..page.clone() }).await?;
            let undeleted = found.items.iter().filter(|o| o.metadata.deletion_timestamp.is_none());
            let deletions = undeleted.map(|object| {
                let metadata = &object.metadata;
                let api: Api<DynamicObject> = match namespace(metadata) {
                    "" => Api::all_with(client.clone(), resource),
                    namespace => Api::namespaced_with(client.clone(), namespace, resource),
                };
                async move {
                    let name = crate::common::objects::name(metadata);
                    ignore_not_found(api.delete(name, &uid_precondition(metadata)).await)
                }
            });
            let deletions: Vec<_> = deletions.collect();
            stream::iter(deletions)
                .buffer_unordered(CONCURRENT_DELETIONS)
                .try_for_each(|_| async { Ok(()) })
                .await?;
            after = found.metadata.continue_.filter(|token| !token.is_empty());
            if after.is_none() {
                break;
            }
        }
        Ok(api.list_metadata(&page.limit(1)).await?.items.is_empty())
    }
}

/// Pending work for a definition.
#[derive(Debug, PartialEq)]
enum Task {
    Nothing,
    /// Its names were rejected and may be free now.
    CheckNames,
    /// It is being deleted, but none of its versions is served: the storage version (by its index) has to be, so that
    /// its objects can be deleted.
    Serve {
        version: usize,
    },
    /// It is being deleted: first its objects.
    Delete(ApiResource),
    /// It is being deleted, and has no objects.
    RemoveFinalizer,
}

fn plan(definition: &DynamicObject) -> Task {
    let metadata = &definition.metadata;
    if metadata.deletion_timestamp.is_none() {
        return if has_rejected_names(&definition.data) { Task::CheckNames } else { Task::Nothing };
    }
    if !metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER) {
        return Task::Nothing;
    }
    let spec = &definition.data["spec"];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let group = text(&spec["group"]);
    let plural = text(&spec["names"]["plural"]);
    // The objects of this name belong to a built-in resource.
    let is_builtin = BUILTIN.preferred(&group, &plural).is_some();
    if is_builtin || !is_served(&definition.data.clone().into()) {
        return Task::RemoveFinalizer;
    }
    let versions = spec["versions"].as_array().map(Vec::as_slice).unwrap_or_default();
    let stored = versions.iter().position(|version| version["storage"] == true);
    // Objects of the storage version need no conversion.
    let served = versions.iter().filter(|version| version["served"] == true);
    match (served.max_by_key(|version| version["storage"] == true), stored) {
        (Some(version), _) => {
            let kind = GroupVersionKind::gvk(&group, &text(&version["name"]), &text(&spec["names"]["kind"]));
            Task::Delete(ApiResource::from_gvk_with_plural(&kind, &plural))
        }
        (None, Some(version)) => Task::Serve { version },
        (None, None) => Task::RemoveFinalizer,
    }
}

/// Returns the delay before the next attempt. It grows with the time since the deletion, as a finalizer may never be
/// removed.
fn retry_delay(definition: &DynamicObject, now: Timestamp) -> Duration {
    let since = definition.metadata.deletion_timestamp.as_ref().map_or(now, |time| time.0);
    let passed = Duration::try_from(now.duration_since(since)).unwrap_or_default();
    (passed / 10).clamp(RETRY, LONGEST_RETRY)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, at, object};

    fn definition(group: &str, plural: &str, established: &str, served: bool) -> DynamicObject {
        object(json!({
            "metadata": {
                "name": format!("{plural}.{group}"), "deletionTimestamp": START,
                "finalizers": ["other", FINALIZER],
            },
            "spec": {
                "group": group, "names": {"plural": plural, "kind": "Thing"},
                "versions": [
                    {"name": "v2", "served": served, "storage": false},
                    {"name": "v1", "served": served, "storage": true},
                ],
            },
            "status": {"conditions": [
                {"type": "NamesAccepted", "status": established}, {"type": "Established", "status": established},
            ]},
        }))
    }

    #[test]
    fn a_definition_is_deleted_after_its_objects() {
        let Task::Delete(resource) = plan(&definition("example.com", "things", "True", true)) else {
            panic!()
        };
        assert_eq!((resource.api_version.as_str(), resource.plural.as_str()), ("example.com/v1", "things"));
        assert_eq!(plan(&definition("example.com", "things", "True", false)), Task::Serve { version: 1 });
        for (group, plural, established) in
            [("example.com", "things", "False"), ("apps", "deployments", "True")]
        {
            let found = plan(&definition(group, plural, established, true));
            assert_eq!(found, Task::RemoveFinalizer, "{plural}: the objects are not its own");
        }
        let mut cleaned = definition("example.com", "things", "True", true);
        cleaned.metadata.finalizers = Some(vec!["other".to_owned()]);
        assert_eq!(plan(&cleaned), Task::Nothing);
    }

    #[test]
    fn only_rejected_names_are_checked_again() {
        for (accepted, expected) in [("True", Task::Nothing), ("False", Task::CheckNames)] {
            let mut definition = definition("example.com", "things", accepted, true);
            definition.metadata.deletion_timestamp = None;
            assert_eq!(plan(&definition), expected);
        }
    }

    #[test]
    fn a_finalizer_that_stays_is_checked_less_and_less_often() {
        let definition = definition("example.com", "things", "True", true);
        for (seconds, expected) in [(0, RETRY), (50, Duration::from_secs(5)), (9999, LONGEST_RETRY)] {
            assert_eq!(retry_delay(&definition, at(seconds)), expected);
        }
    }
}
