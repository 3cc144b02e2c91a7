//! Initial contents of every namespace: the ServiceAccount `default`, and the ConfigMap with the CA certificates
//! with which pods verify the API servers.

use crate::{
    common::{
        api_errors::{has_status_code, is_namespace_terminating},
        objects::{api_in, name},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, run_controller},
    key_changes::on_key_change,
};
use api::accessors::Annotated;
use api::well_known::{ROOT_CA_CONFIG_MAP, SIGNING_KEY_ANNOTATION};
use client::{Api, Cache, Cacheable, ObjectKey};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, ServiceAccount};
use kube::api::{ObjectMeta, PostParams};
use pki::{Pki, rotation::Kind};
use std::{collections::BTreeMap, time::Duration};

const DEFAULT: &str = "default";
/// Time for a cache to receive an object that it lacks.
const CACHE_DELAY: Duration = Duration::from_secs(1);
const DESCRIPTION_KEY: &str = "kubernetes.io/description";
const DESCRIPTION: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal \
    endpoints such as the internal service IP or kubernetes.default.svc. No other usage is guaranteed across \
    distributions of Kubernetes clusters.";

pub(crate) async fn run_accounts(context: ControllerContext) {
    let deleted = mapped_keys(&context.caches.service_accounts, |change| {
        let is_deleted = change.new.is_none() && &*change.key.name == DEFAULT;
        is_deleted.then(|| ObjectKey::new("", change.key.namespace.clone()))
    });
    let sources = vec![changed_keys(&context.caches.namespaces), deleted];
    run_controller(context.clone(), ServiceAccountController { context }, sources).await;
}

/// Runs the publisher of the ConfigMaps with the cluster's CA certificates.
pub(crate) async fn run_root_ca(context: ControllerContext, pki: Pki) {
    let changed =
        mapped_keys(&context.caches.root_ca, |change| Some(ObjectKey::new("", change.key.namespace.clone())));
    let namespaces = context.caches.namespaces.clone();
    let rotations = on_key_change(&pki, move || {
        namespaces.list().iter().map(|namespace| ObjectKey::from_object(&**namespace)).collect()
    });
    let sources = vec![changed_keys(&context.caches.namespaces), changed, rotations];
    run_controller(context.clone(), RootCaPublisher { context, pki }, sources).await;
}

/// Returns whether objects can be created in the namespace.
fn is_active(namespace: &Namespace) -> bool {
    let terminating = namespace.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Terminating");
    namespace.metadata.deletion_timestamp.is_none() && !terminating
}

/// Ignores errors because the object exists already or the namespace is being deleted.
fn ignore_expected_errors<T>(result: Result<T, kube::Error>) -> Result<Option<T>, kube::Error> {
    match result {
        Ok(created) => Ok(Some(created)),
        Err(error) if has_status_code(&error, 409) || has_status_code(&error, 404) => Ok(None),
        Err(error) if is_namespace_terminating(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Stores a created object in its cache, so that its deletion is noticed even if the watch misses both. Returns when to check
/// again for one that exists, but is not in the cache.
fn record_creation<K: Cacheable>(
    cache: &Cache<K>,
    result: Result<K, kube::Error>,
) -> Result<Option<Duration>, kube::Error> {
    if result.as_ref().is_err_and(|error| has_status_code(error, 409)) {
        return Ok(Some(CACHE_DELAY));
    }
    if let Some(created) = ignore_expected_errors(result)? {
        cache.record_write(created);
    }
    Ok(None)
}

struct ServiceAccountController {
    context: ControllerContext,
}

impl Controller for ServiceAccountController {
    fn name(&self) -> &'static str {
        "serviceaccount"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let active = caches.namespaces.get("", &key.name).is_some_and(|n| is_active(&n));
        if !active || caches.service_accounts.get(&key.name, DEFAULT).is_some() {
            return Ok(None);
        }
        let api: Api<ServiceAccount> = api_in(&self.context.client, &key.name);
        let account = ServiceAccount { metadata: meta(DEFAULT, &key.name), ..ServiceAccount::default() };
        record_creation(&caches.service_accounts, api.create(&PostParams::default(), &account).await)
    }
}

struct RootCaPublisher {
    context: ControllerContext,
    pki: Pki,
}

impl Controller for RootCaPublisher {
    fn name(&self) -> &'static str {
        "root-ca-certificate-publisher"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        if !caches.namespaces.get("", &key.name).is_some_and(|n| is_active(&n)) {
            return Ok(None);
        }
        let api: Api<ConfigMap> = api_in(&self.context.client, &key.name);
        let mut desired = bundle(&self.pki.ca_pem(), &key.name);
        if &*key.name == "kube-system" {
            let id =
                self.pki.fingerprints().remove(&Kind::ServiceAccount).and_then(|ids| ids.into_iter().next());
            desired
                .metadata
                .annotations
                .get_or_insert_default()
                .extend(id.map(|id| (SIGNING_KEY_ANNOTATION.to_owned(), id)));
        }
        let has_key = |map: &ConfigMap| {
            map.metadata.annotation(SIGNING_KEY_ANNOTATION)
                == desired.metadata.annotation(SIGNING_KEY_ANNOTATION)
        };
        match caches.root_ca.get(&key.name, ROOT_CA_CONFIG_MAP) {
            None => {
                let created = api.create(&PostParams::default(), &desired).await;
                return record_creation(&caches.root_ca, created);
            }
            Some(found)
                if found.data != desired.data
                    || found.metadata.annotation(DESCRIPTION_KEY).is_none_or(str::is_empty)
                    || (&*key.name == "kube-system" && !has_key(&found)) =>
            {
                let mut repaired = (*found).clone();
                repaired.data = desired.data;
                repaired
                    .metadata
                    .annotations
                    .get_or_insert_default()
                    .extend(desired.metadata.annotations.into_iter().flatten());
                ignore_expected_errors(
                    api.replace(name(&repaired.metadata), &PostParams::default(), &repaired).await,
                )?;
            }
            Some(_) => {}
        }
        Ok(None)
    }
}

fn meta(name: &str, namespace: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.into()), namespace: Some(namespace.into()), ..ObjectMeta::default() }
}

fn bundle(ca_pem: &str, namespace: &str) -> ConfigMap {
    let mut metadata = meta(ROOT_CA_CONFIG_MAP, namespace);
    metadata.annotations = Some(BTreeMap::from([(DESCRIPTION_KEY.to_owned(), DESCRIPTION.to_owned())]));
    ConfigMap {
        metadata,
        data: Some(BTreeMap::from([("ca.crt".to_owned(), ca_pem.to_owned())])),
        ..ConfigMap::default()
    }
}
