//! Served resources: the resource set, with the discovery and OpenAPI documents generated from it. Built-in kinds are
//! served unless `--runtime-config` disables them, custom resources according to their definitions in the store.

pub mod runtime_config;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use api::json::Value;
use api::resource::Custom;
use api::{Resource, Status};
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::StreamExt;
use kinds::ResourceSet;
use kinds::api_objects::custom_resource_definition::is_served;
use kinds::discovery;
use kinds::openapi::{self, Foreign, Served};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::storage::{Revision, STORE_BACKOFF, Store, View, WatchItem, WatchRequest};
use runtime_config::RuntimeConfig;

/// Key prefix of custom resource definitions.
pub const DEFINITIONS: &str = "/apiextensions.k8s.io/customresourcedefinitions/";
/// Key prefix of APIServices.
pub const API_SERVICES: &str = "/apiregistration.k8s.io/apiservices/";

/// Cause of the error for a request whose definition has changed.
const OUTDATED_DEFINITION: &str = "DefinitionChanged";

/// Returns the store key of a custom resource's definition.
pub fn definition_key(custom: &Custom) -> String {
    [DEFINITIONS, custom.definition.as_str()].concat()
}

/// Returns whether this is the error of [`ServedCell::check_definition`].
pub fn is_outdated_definition(status: &Status) -> bool {
    status.has_cause(OUTDATED_DEFINITION)
}

/// Snapshot of the served resources. Documents are generated on the first request for them.
pub struct ServedResources {
    /// Includes the resources that `runtime_config` disables.
    pub resource_set: ResourceSet,
    pub runtime_config: Arc<RuntimeConfig>,
    aggregated_core: OnceLock<Bytes>,
    v2_json: OnceLock<Bytes>,
    v2_protobuf: OnceLock<Bytes>,
    v3: Mutex<BTreeMap<String, Option<(Bytes, String)>>>,
}

impl ServedResources {
    fn new(resource_set: ResourceSet, runtime_config: Arc<RuntimeConfig>) -> Self {
        Self {
            resource_set,
            runtime_config,
            aggregated_core: OnceLock::new(),
            v2_json: OnceLock::new(),
            v2_protobuf: OnceLock::new(),
            v3: Mutex::default(),
        }
    }

    /// Returns the resources that clients can use, in discovery order.
    pub fn enabled(&self) -> impl Iterator<Item = &Arc<Resource>> {
        self.resource_set.iter().filter(|resource| self.runtime_config.allows(resource))
    }

    /// Returns the aggregated discovery document of `/api`.
    pub fn aggregated_core(&self) -> Bytes {
        let make = || self.runtime_config.filter_aggregated(discovery::aggregated_core(&self.resource_set));
        self.aggregated_core.get_or_init(|| make().to_string().into()).clone()
    }

    pub fn openapi_v2_json(&self) -> Bytes {
        self.v2_json.get_or_init(|| openapi::v2_json(&self.served(), &Foreign::default())).clone()
    }

    pub fn openapi_v2_protobuf(&self) -> Bytes {
        self.v2_protobuf.get_or_init(|| openapi::v2_protobuf(&self.served(), &Foreign::default())).clone()
    }

    /// Returns the document of one group-version (`api/v1`, `apis/apps/v1`) and its ETag.
    pub fn openapi_v3(&self, path: &str) -> Option<(Bytes, String)> {
        let mut documents = self.v3.lock();
        if let Some(known) = documents.get(path) {
            return known.clone();
        }
        if !self.v3_paths().iter().any(|p| p == path) {
            return None;
        }
        let made = openapi::v3_document(&self.served(), path).map(|bytes| {
            let etag = openapi::etag(&bytes);
            (bytes, etag)
        });
        documents.insert(path.to_owned(), made.clone());
        made
    }

    /// Paths of all v3 documents.
    fn v3_paths(&self) -> Vec<String> {
        let mut paths: Vec<String> = self.enabled().map(|r| v3_path(r)).collect();
        paths.dedup();
        paths
    }

    /// Returns `/openapi/v3`. The hash in each URL identifies the content. It is computed from the resources of the
    /// group-version instead of the document, so that the index does not have to generate the documents.
    pub fn openapi_v3_index(&self) -> Bytes {
        openapi::v3_index(&self.served(), |path| self.v3_hash(path))
    }

    pub fn v3_hash(&self, path: &str) -> String {
        use sha2::{Digest, Sha256};
        let mut hash = Sha256::new();
        hash.update(env!("CARGO_PKG_VERSION"));
        for resource in self.enabled().filter(|r| v3_path(r) == path) {
            hash.update(&resource.plural);
            hash.update(&resource.kind);
            if let Some(custom) = &resource.custom {
                hash.update(custom.version.to_string());
            }
        }
        hex::encode_upper(hash.finalize())
    }

    pub fn served(&self) -> Vec<Served> {
        self.enabled().map(|r| served(r)).collect()
    }
}

fn v3_path(resource: &Resource) -> String {
    match resource.group.as_str() {
        "" => format!("api/{}", resource.version),
        group => format!("apis/{group}/{}", resource.version),
    }
}

fn served(resource: &Resource) -> Served {
    let subresource = |s: &api::resource::Subresource| {
        let (group, version) =
            s.group_version.clone().unwrap_or_else(|| (resource.group.clone(), resource.version.clone()));
        openapi::Subresource {
            name: s.name.clone(),
            group,
            version,
            kind: s.kind.clone(),
            verbs: s.verbs.clone(),
        }
    };
    let custom = resource.custom.as_ref().map(|c| published(resource, &c.version));
    Served {
        group: resource.group.clone(),
        version: resource.version.clone(),
        kind: resource.kind.clone(),
        plural: resource.plural.clone(),
        namespaced: resource.namespaced,
        verbs: resource.verbs.clone(),
        subresources: resource.subresources.iter().map(subresource).collect(),
        custom,
    }
}

/// Schema of a custom resource, including its selectable fields.
fn published(resource: &Resource, version: &Value) -> Value {
    let mut schema = version["schema"]["openAPIV3Schema"].detached();
    let fields: Vec<Value> =
        resource.selectable.iter().map(|field| api::json::json!({"fieldPath": field.path})).collect();
    if !fields.is_empty() && schema.is_object() {
        schema[openapi::SELECTABLE] = fields.into();
    }
    schema
}

/// The definitions of the newest view that was read.
#[derive(Default)]
struct Included {
    view_revision: Revision,
    /// Revision of each definition; `None` if it could not be read, so that it is read again.
    definitions: BTreeMap<Arc<str>, Option<Revision>>,
}

/// The current [`ServedResources`] and the definitions that it includes.
pub struct ServedCell {
    current: ArcSwap<ServedResources>,
    included: Mutex<Included>,
    /// Incremented when `current` changes.
    changes: watch::Sender<u64>,
}

impl ServedCell {
    pub fn new(runtime_config: RuntimeConfig) -> Self {
        Self {
            current: ArcSwap::from_pointee(ServedResources::new(
                ResourceSet::builtin(),
                Arc::new(runtime_config),
            )),
            included: Mutex::default(),
            changes: watch::Sender::new(0),
        }
    }

    /// Notifies of changes of the served resources.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub fn get(&self) -> Arc<ServedResources> {
        self.current.load_full()
    }

    /// Fails if `view` has a later form of the definition of `resource`, or if that was deleted. An outdated schema would prune the
    /// new fields of the view's objects. After an error, the served resources include the view.
    pub fn check_definition(&self, resource: &Resource, view: &View) -> Result<(), Status> {
        let Some(custom) = &resource.custom else { return Ok(()) };
        let needed =
            view.get(&definition_key(custom)).map_or(view.revision(), |definition| definition.revision);
        let is_known = || needed <= custom.family.newest_revision.load(Ordering::Acquire);
        if !is_known() {
            self.refresh(view);
        }
        match is_known() {
            true => Ok(()),
            false => {
                let message = "the CustomResourceDefinition has changed during the request; try again";
                let cause = api::status::Cause {
                    reason: OUTDATED_DEFINITION.into(),
                    message: message.into(),
                    field: String::new(),
                };
                Err(Status::service_unavailable(message).with_cause(cause).with_retry_after(1))
            }
        }
    }

    /// Updates the served resources to the definitions in a view. Several tasks may pass views out of order: one that
    /// is older than the last one is ignored.
    pub fn refresh(&self, view: &View) {
        let mut included = self.included.lock();
        if view.revision() < included.view_revision {
            return;
        }
        let found: BTreeMap<Arc<str>, _> =
            view.range(DEFINITIONS, None).map(|o| (o.key.clone(), o)).collect();
        let mut resource_set = None::<ResourceSet>;
        let base = self.get();
        for key in included.definitions.keys().filter(|k| !found.contains_key(*k)) {
            let name = key.strip_prefix(DEFINITIONS).unwrap_or(key);
            resource_set = Some(resource_set.as_ref().unwrap_or(&base.resource_set).without_crd(name));
        }
        let mut definitions = BTreeMap::new();
        for (key, object) in &found {
            definitions.insert(key.clone(), Some(object.revision));
            if included.definitions.get(key) == Some(&Some(object.revision)) {
                continue;
            }
            match object.parse_value() {
                Ok(definition) => {
                    let before = resource_set.as_ref().unwrap_or(&base.resource_set);
                    let name = key.strip_prefix(DEFINITIONS).unwrap_or(key);
                    let after = if is_served(&definition) {
                        before.with_crd(&definition)
                    } else {
                        before.without_crd(name)
                    };
                    if !after.is_same(before) {
                        resource_set = Some(after);
                    }
                }
                Err(error) => {
                    definitions.insert(key.clone(), None);
                    tracing::error!(%key, %error, "cannot parse a CustomResourceDefinition; its resource is not served")
                }
            }
        }
        *included = Included { view_revision: view.revision(), definitions };
        if let Some(resource_set) = resource_set {
            self.current.store(Arc::new(ServedResources::new(resource_set, base.runtime_config.clone())));
            self.changes.send_modify(|count| *count += 1);
        }
    }
}

impl ServedCell {
    /// Keeps the custom resources up to date. Calls `on_load` after each complete read.
    pub async fn follow(&self, store: &Store, on_load: impl Fn()) {
        // A view has few definitions, so reading all of them is simpler than following each.
        let mut backoff = STORE_BACKOFF;
        loop {
            let Ok(view) = store.local_view().await else {
                tokio::time::sleep(backoff.next_delay()).await;
                continue;
            };
            let key_recovered = store.vault().key_recovered();
            self.refresh(&view);
            on_load();
            let request = WatchRequest { prefix: DEFINITIONS.to_owned(), from: view.revision(), field: None };
            let Ok(events) = store.follow(request) else { continue };
            let mut events = events.take_until(key_recovered);
            while let Some(Ok(item)) = events.next().await {
                if matches!(item, WatchItem::Event(_))
                    && let Ok(view) = store.local_view().await
                {
                    self.refresh(&view);
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}
