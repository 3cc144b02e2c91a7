//! Reads the caches for a plan, and records which objects it has read.

use crate::{certificates::KeyPair, plan::Lookup};
use client::{Cache, Cacheable, ObjectKey};
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{ConfigMap, Namespace, Secret, Service},
    discovery::v1::EndpointSlice,
};
use std::{
    any::TypeId,
    cell::RefCell,
    collections::{HashMap, HashSet},
    sync::Arc,
};

/// The type and key of an object; for EndpointSlices, the key of their Service.
pub type Dependency = (TypeId, ObjectKey);
pub type CheckedPairs = HashMap<KeyPair, Result<(), String>>;

pub struct CacheLookup {
    pub namespaces: Cache<Namespace>,
    pub services: Cache<Service>,
    pub slices: (Cache<EndpointSlice>, &'static str),
    pub deployments: Cache<Deployment>,
    pub secrets: Option<Cache<Secret>>,
    pub config_maps: Option<Cache<ConfigMap>>,
    /// Objects that were requested, whether they exist or not.
    pub read: RefCell<HashSet<Dependency>>,
    /// Results of the previous plan, and of this one.
    pub checked_before: CheckedPairs,
    pub checked: RefCell<CheckedPairs>,
}

impl CacheLookup {
    fn get<K: Cacheable>(&self, cache: Option<&Cache<K>>, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.read.borrow_mut().insert((TypeId::of::<K>(), ObjectKey::new(namespace, name)));
        cache?.get(namespace, name)
    }
}

impl Lookup for CacheLookup {
    fn namespace(&self, name: &str) -> Option<Arc<Namespace>> {
        self.get(Some(&self.namespaces), "", name)
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.get(Some(&self.services), namespace, name)
    }

    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>> {
        self.read.borrow_mut().insert((TypeId::of::<EndpointSlice>(), ObjectKey::new(namespace, service)));
        self.slices.0.by_index(self.slices.1, &format!("{namespace}/{service}"))
    }

    fn deployment(&self, namespace: &str, name: &str) -> Option<Arc<Deployment>> {
        self.get(Some(&self.deployments), namespace, name)
    }

    fn secret(&self, namespace: &str, name: &str) -> Option<Arc<Secret>> {
        self.get(self.secrets.as_ref(), namespace, name)
    }

    fn config_map(&self, namespace: &str, name: &str) -> Option<Arc<ConfigMap>> {
        self.get(self.config_maps.as_ref(), namespace, name)
    }

    fn check(&self, pair: &KeyPair) -> Result<(), String> {
        let check = || self.checked_before.get(pair).cloned().unwrap_or_else(|| pair.load().map(drop));
        self.checked.borrow_mut().entry(pair.clone()).or_insert_with(check).clone()
    }
}
