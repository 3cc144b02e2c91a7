//! Deletes the contents of terminating namespaces, and reports what blocks their deletion.

use crate::{
    common::{
        api_errors::{error_message, has_status_code, ignore_not_found},
        discovered::{Discovered, Meta, discover},
        objects::{name, time},
        slow_resources::SlowResources,
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, pod_keys, run_controller},
};
use client::{Api, ObjectKey};
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition, NamespaceStatus};
use kube::api::{DeleteParams, DynamicObject, ListParams, PostParams};
use std::{collections::BTreeMap, time::Duration};

/// Finalizer that represents the contents of a namespace.
const FINALIZER: &str = "kubernetes";
/// Delays before the next attempt while objects remain. The deletion of a pod triggers it earlier.
const RETRY: Duration = Duration::from_millis(250);
const RETRY_FOR_PODS: Duration = Duration::from_secs(2);
const LONGEST_RETRY: Duration = Duration::from_secs(15);
/// Page size of lists: a namespace may have any number of objects.
const PAGE: u32 = 500;
/// Maximum number of concurrent deletions.
const CONCURRENT_DELETIONS: usize = 16;

pub(crate) async fn run(context: ControllerContext) {
    let namespaces = context.caches.namespaces.clone();
    let pods = pod_keys(&context.caches.pods, move |change| {
        let is_deleted = change.new.is_none();
        let namespace = namespaces.get("", &change.key.namespace).filter(|_| is_deleted)?;
        namespace
            .metadata
            .deletion_timestamp
            .as_ref()
            .map(|_| ObjectKey::new("", change.key.namespace.clone()))
    });
    let sources = vec![changed_keys(&context.caches.namespaces), pods];
    run_controller(context.clone(), NamespaceController { context, slow: SlowResources::default() }, sources)
        .await;
}

struct NamespaceController {
    context: ControllerContext,
    slow: SlowResources,
}

/// Remaining contents of a namespace, and errors.
#[derive(Debug, Default, PartialEq)]
struct Content {
    /// Number of objects by resource.
    remaining: BTreeMap<String, usize>,
    /// Number of objects by finalizer.
    finalizers: BTreeMap<String, usize>,
    /// Error of the discovery of resources.
    discovery_error: Option<String>,
    /// Errors of deletions.
    failures: Vec<String>,
}

/// Remaining objects of one resource.
#[derive(Default)]
struct RemainingObjects {
    objects: usize,
    /// Number of objects by finalizer.
    finalizers: BTreeMap<String, usize>,
}

impl RemainingObjects {
    fn count(&mut self, objects: &[Meta]) {
        self.objects += objects.len();
        for finalizer in objects.iter().flat_map(|object| object.metadata.finalizers.iter().flatten()) {
            *self.finalizers.entry(finalizer.clone()).or_default() += 1;
        }
    }
}

impl Content {
    fn add(&mut self, resource: &Discovered, left: RemainingObjects) {
        if left.objects > 0 {
            self.remaining.insert(resource.name(), left.objects);
        }
        for (finalizer, count) in left.finalizers {
            *self.finalizers.entry(finalizer).or_default() += count;
        }
    }

    fn is_empty(&self) -> bool {
        self.remaining.is_empty() && self.discovery_error.is_none() && self.failures.is_empty()
    }
}

impl Controller for NamespaceController {
    fn name(&self) -> &'static str {
        "namespace"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let Some(namespace) = self.context.caches.namespaces.get("", &key.name) else { return Ok(None) };
        let finalizers = namespace.spec.as_ref().and_then(|spec| spec.finalizers.clone()).unwrap_or_default();
        if namespace.metadata.deletion_timestamp.is_none() || !finalizers.iter().any(|f| f == FINALIZER) {
            return Ok(None);
        }
        // The cache may be outdated: a new namespace of this name has new contents.
        let api: Api<Namespace> = Api::all(self.context.client.clone());
        let current =
            api.get_opt(&key.name).await?.filter(|current| current.metadata.uid == namespace.metadata.uid);
        let Some(mut namespace) = current else { return Ok(None) };
        let content = self.delete_contents(&key.name).await;
        if let Some(status) = plan(&namespace, &content, Timestamp::now()) {
            namespace.status = Some(status);
            let Some(written) =
                ignore_not_found(api.replace_status(&key.name, &PostParams::default(), &namespace).await)?
            else {
                return Ok(None);
            };
            self.context.caches.namespaces.record_write(written.clone());
            namespace = written;
        }
        if !content.is_empty() {
            let only_pods = content.remaining.keys().all(|resource| resource == "pods");
            let again = if only_pods { RETRY_FOR_PODS } else { RETRY };
            return Ok(Some(again.max(backoff(&namespace, Timestamp::now()))));
        }
        self.finalize(namespace).await?;
        Ok(None)
    }
}

/// Returns the minimum delay before the next attempt. It grows with the time since the deletion, as a finalizer
/// may never be removed.
fn backoff(namespace: &Namespace, now: Timestamp) -> Duration {
    let since = namespace.metadata.deletion_timestamp.as_ref().map_or(now, |time| time.0);
    Duration::try_from(now.duration_since(since)).unwrap_or_default().min(10 * LONGEST_RETRY) / 10
}

impl NamespaceController {
    /// Deletes all contents: pods first, so that nothing they use is deleted before them.
    async fn delete_contents(&self, namespace: &str) -> Content {
        let mut content = Content::default();
        let mut resources = match discover(&self.context.client).await {
            Ok(resources) => resources,
            Err(error) => {
                content.discovery_error = Some(error_message(&error));
                return content;
            }
        };
        resources.retain(|resource| resource.namespaced);
        let (pods, others): (Vec<_>, Vec<_>) = resources.into_iter().partition(|r| r.name() == "pods");
        for stage in [pods, others] {
            let deletions =
                stage.iter().map(|resource| self.slow.limit(resource, self.delete_all(resource, namespace)));
            for (resource, result) in stage.iter().zip(futures::future::join_all(deletions).await) {
                match result {
                    Ok(left) => content.add(resource, left),
                    // A resource that is no longer served has no objects.
                    Err(error) if has_status_code(&error, 404) || has_status_code(&error, 405) => {}
                    Err(error) => {
                        content.failures.push(format!("{}: {}", resource.name(), error_message(&error)))
                    }
                }
            }
            if !content.is_empty() {
                break;
            }
        }
        content
    }

    /// Deletes all objects of one resource, and returns what remains.
    async fn delete_all(
        &self,
        resource: &Discovered,
        namespace: &str,
    ) -> Result<RemainingObjects, kube::Error> {
        let client = self.context.client.clone();
        let api: Api<Meta> = Api::namespaced_with(client.clone(), namespace, &resource.resource);
        let every: Api<DynamicObject> = Api::namespaced_with(client, namespace, &resource.resource);
        let page = ListParams::default().limit(PAGE);
        let delete = DeleteParams::background();
        let mut left = RemainingObjects::default();
        let mut after = None;
        loop {
            let found = api.list(&ListParams { continue_token: after.clone(), ..page.clone() }).await?;
            let undeleted = |object: &Meta| object.metadata.deletion_timestamp.is_none();
            if found.items.iter().any(undeleted) {
                // The first page is deleted as a collection; later pages follow objects that remain, so theirs
                // are deleted one by one.
                if resource.deletes_collections && after.is_none() {
                    every.delete_collection(&delete, &page).await?;
                } else {
                    let names: Vec<String> = found
                        .items
                        .iter()
                        .filter(|object| undeleted(object))
                        .map(|object| name(&object.metadata).to_owned())
                        .collect();
                    let every = &every;
                    let delete = &delete;
                    let deleted = stream::iter(names)
                        .map(|name| async move { ignore_not_found(every.delete(&name, delete).await) });
                    deleted.buffer_unordered(CONCURRENT_DELETIONS).try_collect::<Vec<_>>().await?;
                }
                // Remaining objects are counted once no undeleted ones are among them.
                if after.is_none() {
                    continue;
                }
            }
            left.count(&found.items);
            after = found.metadata.continue_.filter(|token| !token.is_empty());
            if after.is_none() {
                return Ok(left);
            }
        }
    }

    async fn finalize(&self, mut namespace: Namespace) -> Result<(), kube::Error> {
        if let Some(finalizers) = namespace.spec.as_mut().and_then(|spec| spec.finalizers.as_mut()) {
            finalizers.retain(|f| f != FINALIZER);
        }
        let path = format!("/api/v1/namespaces/{}/finalize", name(&namespace.metadata));
        let body = serde_json::to_vec(&namespace).map_err(kube::Error::SerdeError)?;
        let request = http::Request::put(path).header("content-type", "application/json").body(body);
        let request = request.map_err(kube::Error::HttpError)?;
        ignore_not_found(self.context.client.request::<serde_json::Value>(request).await)?;
        Ok(())
    }
}

/// Returns the status that describes the remaining contents; `None` if it is up to date.
fn plan(namespace: &Namespace, content: &Content, now: Timestamp) -> Option<NamespaceStatus> {
    let mut status = namespace.status.clone().unwrap_or_default();
    status.phase = Some("Terminating".into());
    let list = |of: &BTreeMap<String, usize>, text: &dyn Fn(&String, &usize) -> String| {
        of.iter().map(|(name, count)| text(name, count)).collect::<Vec<_>>().join(", ")
    };
    let remain = list(&content.remaining, &|resource, count| {
        // Kubernetes also writes the dot before the empty name of the core group.
        let dot = if resource.contains('.') { "" } else { "." };
        format!("{resource}{dot} has {count} resource instances")
    });
    let held =
        list(&content.finalizers, &|finalizer, count| format!("{finalizer} in {count} resource instances"));
    let failures = content.failures.join(", ");
    let problem = |text: String, prefix: &str| (!text.is_empty()).then(|| format!("{prefix}{text}"));
    let conditions = [
        (
            "NamespaceDeletionDiscoveryFailure",
            content.discovery_error.clone(),
            ("DiscoveryFailed", "ResourcesDiscovered", "All resources successfully discovered"),
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            None,
            ("GroupVersionParsingFailed", "ParsedGroupVersions", "All legacy kube types successfully parsed"),
        ),
        (
            "NamespaceDeletionContentFailure",
            problem(
                failures,
                &format!("Failed to delete all resource types, {} remaining: ", content.failures.len()),
            ),
            (
                "ContentDeletionFailed",
                "ContentDeleted",
                "All content successfully deleted, may be waiting on finalization",
            ),
        ),
        (
            "NamespaceContentRemaining",
            problem(remain, "Some resources are remaining: "),
            ("SomeResourcesRemain", "ContentRemoved", "All content successfully removed"),
        ),
        (
            "NamespaceFinalizersRemaining",
            problem(held, "Some content in the namespace has finalizers remaining: "),
            ("SomeFinalizersRemain", "ContentHasNoFinalizers", "All content-preserving finalizers finished"),
        ),
    ];
    for (kind, problem, (bad, good, default_message)) in conditions {
        let value = if problem.is_some() { "True" } else { "False" };
        let reason = if problem.is_some() { bad } else { good };
        set(&mut status, kind, value, reason, problem.unwrap_or_else(|| default_message.to_owned()), now);
    }
    (namespace.status.as_ref() != Some(&status)).then_some(status)
}

fn set(status: &mut NamespaceStatus, kind: &str, value: &str, reason: &str, message: String, now: Timestamp) {
    let conditions = status.conditions.get_or_insert_default();
    let found = conditions.iter_mut().find(|c| c.type_ == kind);
    match found {
        Some(c) if c.status == value && c.message.as_deref() == Some(&message) => {}
        Some(c) => {
            if c.status != value {
                c.last_transition_time = time(now);
            }
            c.status = value.into();
            c.reason = Some(reason.into());
            c.message = Some(message);
        }
        None => conditions.push(NamespaceCondition {
            type_: kind.into(),
            status: value.into(),
            reason: Some(reason.into()),
            message: Some(message),
            last_transition_time: time(now),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object};
    use serde_json::json;

    #[test]
    fn retries_slow_down_with_the_age_of_the_deletion() {
        let namespace: Namespace =
            object(json!({ "metadata": { "name": "ns", "deletionTimestamp": crate::testing::START } }));
        let seconds = [0, 1, 60, 100_000].map(|age| backoff(&namespace, at(age)).as_secs_f32());
        assert_eq!(seconds, [0.0, 0.1, 6.0, 15.0]);
    }

    #[test]
    fn the_status_lists_remaining_contents() {
        let namespace: Namespace =
            object(json!({ "metadata": { "name": "ns" }, "status": { "phase": "Terminating" } }));
        let content = Content {
            remaining: BTreeMap::from([("pods".into(), 2), ("widgets.example.com".into(), 1)]),
            finalizers: BTreeMap::from([("example.com/hold".into(), 1)]),
            ..Content::default()
        };
        let status = plan(&namespace, &content, at(0)).unwrap();
        let bad: Vec<_> = status.conditions.iter().flatten().filter(|c| c.status == "True").collect();
        let reported: Vec<_> =
            bad.iter().map(|c| (c.type_.as_str(), c.message.as_deref().unwrap())).collect();
        assert_eq!(
            reported,
            [
                (
                    "NamespaceContentRemaining",
                    "Some resources are remaining: pods. has 2 resource instances, widgets.example.com has 1 resource instances"
                ),
                (
                    "NamespaceFinalizersRemaining",
                    "Some content in the namespace has finalizers remaining: example.com/hold in 1 resource instances"
                ),
            ]
        );
        let updated = Namespace { status: Some(status), ..namespace };
        assert!(plan(&updated, &content, at(9)).is_none(), "up to date");
        let status = plan(&updated, &Content::default(), at(9)).unwrap();
        assert!(status.conditions.iter().flatten().all(|c| c.status == "False"));
    }
}
