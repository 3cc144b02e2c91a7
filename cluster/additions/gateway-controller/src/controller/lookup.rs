//! Reads the caches for a plan, and records which objects it has read.

use crate::plan::{Lookup, parse_certificate};
use client::{Cache, Cacheable, Change, ObjectKey};
use gateway::certificates::Certificate;
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{ConfigMap, Namespace, Node, Secret, Service},
    discovery::v1::EndpointSlice,
};
use kube::api::DynamicObject;
use std::{
    any::TypeId,
    cell::RefCell,
    collections::{HashMap, HashSet},
    sync::Arc,
};

/// Caches of other controllers. They must be complete.
#[derive(Clone)]
pub struct SharedCaches {
    pub nodes: Cache<Node>,
    pub namespaces: Cache<Namespace>,
    pub services: Cache<Service>,
    pub deployments: Cache<Deployment>,
    pub slices: Cache<EndpointSlice>,
    /// Name of the index of `slices` by `NAMESPACE/SERVICE`.
    pub slices_by_service: &'static str,
    pub definitions: Cache<DynamicObject>,
}

pub type Dependency = (TypeId, ObjectKey);
/// By the UID and the version of their Secrets.
pub type Certificates = HashMap<[Option<String>; 2], Result<Arc<Certificate>, String>>;

pub struct CacheLookup {
    shared: SharedCaches,
    pub secrets: Option<Cache<Secret>>,
    pub config_maps: Option<Cache<ConfigMap>>,
    /// Objects that were requested, whether they exist or not. EndpointSlices need no new plan.
    pub read: RefCell<HashSet<Dependency>>,
    /// Results of the previous plan, and of this one.
    pub checked_before: Certificates,
    pub checked: RefCell<Certificates>,
}

/// Returns the Services that a slice belongs or belonged to.
pub fn services_of(change: &Change<EndpointSlice>) -> Vec<ObjectKey> {
    let services =
        change.both().filter_map(|slice| slice.metadata.labels.as_ref()?.get("kubernetes.io/service-name"));
    services.map(|service| ObjectKey::new(change.key.namespace.clone(), service.as_str())).collect()
}

impl CacheLookup {
    pub fn new(shared: SharedCaches) -> Self {
        let (read, checked_before, checked) = Default::default();
        Self { shared, secrets: None, config_maps: None, read, checked_before, checked }
    }

    fn get<K: Cacheable>(&self, cache: Option<&Cache<K>>, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.read.borrow_mut().insert((TypeId::of::<K>(), ObjectKey::new(namespace, name)));
        cache?.get(namespace, name)
    }
}

impl Lookup for CacheLookup {
    fn namespace(&self, name: &str) -> Option<Arc<Namespace>> {
        self.get(Some(&self.shared.namespaces), "", name)
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.get(Some(&self.shared.services), namespace, name)
    }

    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>> {
        self.shared.slices.by_index(self.shared.slices_by_service, &format!("{namespace}/{service}"))
    }

    fn deployment(&self, namespace: &str, name: &str) -> Option<Arc<Deployment>> {
        self.get(Some(&self.shared.deployments), namespace, name)
    }

    fn secret(&self, namespace: &str, name: &str) -> Option<Arc<Secret>> {
        self.get(self.secrets.as_ref(), namespace, name)
    }

    fn config_map(&self, namespace: &str, name: &str) -> Option<Arc<ConfigMap>> {
        self.get(self.config_maps.as_ref(), namespace, name)
    }

    fn certificate(&self, secret: &Secret) -> Result<Arc<Certificate>, String> {
        let key = [secret.metadata.uid.clone(), secret.metadata.resource_version.clone()];
        let check =
            |key: &_| self.checked_before.get(key).cloned().unwrap_or_else(|| parse_certificate(secret));
        self.checked.borrow_mut().entry(key).or_insert_with_key(check).clone()
    }
}
