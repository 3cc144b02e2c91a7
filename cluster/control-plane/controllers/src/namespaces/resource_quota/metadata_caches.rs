//! Caches of the resources of which quotas limit only the number. Each runs while a quota needs it, and until its definition changes.

use super::{FIRST_LIST_TIMEOUT, in_namespace};
use crate::{
    common::discovered::{DISCOVERY_DELAY, Meta, definitions, discover},
    context::ControllerContext,
    controller::Keys,
};
use client::{Api, Cache, Change, ObjectKey};
use futures::{StreamExt, stream};
use kinds::admission::quota::GroupResource;
use kube::ResourceExt;
use parking_lot::Mutex;
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};
use tokio::sync::{OnceCell, mpsc};

/// Marks the APIServices of built-in and custom resources.
const AUTOMANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";

/// Group and plural.
type ResourceName = (String, String);

#[derive(Default)]
struct Running {
    /// Empty until the cache has started, and while the resource is not served.
    cache: Arc<OnceCell<Cache<Meta>>>,
    quotas: HashSet<ObjectKey>,
}

pub(super) struct MetadataCaches {
    context: ControllerContext,
    running: Mutex<HashMap<ResourceName, Running>>,
    definitions: [Cache<Meta>; 2],
    /// Receives the quotas whose objects were created or deleted.
    wake: mpsc::Sender<ObjectKey>,
}

impl MetadataCaches {
    pub(super) fn new(context: ControllerContext, wake: mpsc::Sender<ObjectKey>) -> Self {
        Self { definitions: definitions(&context.client), context, running: Mutex::default(), wake }
    }

    /// Returns the cache of a resource that a quota limits; `None` if the resource is not served.
    pub(super) async fn cache(
        &self,
        of: GroupResource<'_>,
        quota: ObjectKey,
    ) -> Result<Option<Cache<Meta>>, kube::Error> {
        let cell = {
            let mut running = self.running.lock();
            let running = running.entry((of.group.to_owned(), of.plural.to_owned())).or_default();
            running.quotas.insert(quota);
            running.cache.clone()
        };
        match cell.get_or_try_init(|| self.start(of)).await {
            Ok(cache) => Ok(Some(cache.clone())),
            Err(None) => Ok(None),
            Err(Some(error)) => Err(error),
        }
    }

    /// Returns whether a resource may have stored objects although it is not served: it has a definition, or its group is aggregated.
    pub(super) fn may_have_objects(&self, of: GroupResource<'_>) -> bool {
        let [custom_resources, api_services] = &self.definitions;
        let is_aggregated = |service: &Arc<Meta>| {
            service.name_any().split_once('.').is_some_and(|(_, group)| group == of.group)
                && !service.labels().contains_key(AUTOMANAGED_LABEL)
        };
        !self.definitions.iter().all(Cache::is_synced)
            || custom_resources.get("", &format!("{}.{}", of.plural, of.group)).is_some()
            || api_services.list().iter().any(is_aggregated)
    }

    /// Records that a quota needs no other resources than `limited`, and stops the caches that no quota needs.
    pub(super) fn release(&self, quota: &ObjectKey, limited: &BTreeSet<ResourceName>) {
        self.running.lock().retain(|resource, running| {
            if !limited.contains(resource) {
                running.quotas.remove(quota);
            }
            !running.quotas.is_empty()
        });
    }

    /// Stops the caches of a group when one of its definitions is changed or deleted, because their version may no longer be served. Returns their quotas.
    pub(super) fn follow_definitions(self: &Arc<Self>) -> Keys {
        let generation = |object: &Option<Arc<Meta>>| {
            object.as_ref().map(|object| (object.metadata.uid.clone(), object.metadata.generation))
        };
        let changes = stream::select_all(self.definitions.iter().map(|cache| cache.later_changes().boxed()));
        let changes = changes.filter(move |change| {
            std::future::ready(change.old.is_some() && generation(&change.old) != generation(&change.new))
        });
        let caches = self.clone();
        changes.then(move |change| caches.clone().stop_group_of(change.key)).flat_map(stream::iter).boxed()
    }

    async fn stop_group_of(self: Arc<Self>, definition: ObjectKey) -> Vec<ObjectKey> {
        // The name is `PLURAL.GROUP` or `VERSION.GROUP`.
        let Some((_, group)) = definition.name.split_once('.') else { return Vec::new() };
        if self.running.lock().keys().any(|resource| resource.0 == group) {
            tokio::time::sleep(DISCOVERY_DELAY).await;
        }
        self.running
            .lock()
            .extract_if(|resource, _| resource.0 == group)
            .flat_map(|(_, running)| running.quotas)
            .collect()
    }

    /// Starts the cache of a resource. The error is `None` if the resource is not served.
    async fn start(&self, of: GroupResource<'_>) -> Result<Cache<Meta>, Option<kube::Error>> {
        let found = discover(&self.context.client).await?.into_iter().find(|r| {
            r.namespaced && r.watchable && r.resource.group == of.group && r.resource.plural == of.plural
        });
        let api: Api<Meta> = Api::all_with(self.context.client.clone(), &found.ok_or(None)?.resource);
        let cache = Cache::builder(api).trim(trim).start();
        if tokio::time::timeout(FIRST_LIST_TIMEOUT, cache.synced()).await.is_err() {
            tracing::warn!(
                group = of.group,
                resource = of.plural,
                "quotas keep their usage of a resource until it can be listed"
            );
        }
        let mut changed = in_namespace(&self.context.caches.quotas, cache.changes(), is_created_or_deleted);
        let wake = self.wake.clone();
        let stop = self.context.stop.clone();
        tokio::spawn(async move {
            let forward = async {
                while let Some(key) = changed.next().await {
                    if wake.send(key).await.is_err() {
                        break;
                    }
                }
            };
            stop.run_until_cancelled(forward).await;
        });
        Ok(cache)
    }
}

fn is_created_or_deleted(change: &Change<Meta>) -> bool {
    change.old.is_some() != change.new.is_some()
}

/// Removes the metadata that is not needed for counting.
fn trim(object: &mut Meta) {
    object.metadata.labels = None;
    object.metadata.annotations = None;
    object.metadata.owner_references = None;
}
