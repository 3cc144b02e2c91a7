//! Writes that the controllers of namespaced objects share. Their keys are the names of namespaces.

use std::fmt::Debug;
use std::sync::Arc;

use client::{Api, Cache, Cacheable, ObjectKey};
use controllers::common::api_errors::{has_status_code, ignore_not_found};
use controllers::{Keys, mapped_keys};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{DeleteParams, PostParams};
use kube::{Resource, ResourceExt};
use rules::volume_transfer::is_local;
use rules::volumes::{claim_ref, is_reserved_for, volume_name};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backups::Caches;
use crate::kinds::is_generated;

/// The objects of one kind.
pub(super) struct Objects<K> {
    pub client: kube::Client,
    pub cache: Cache<K>,
}

impl<K> Objects<K>
where
    K: Cacheable
        + Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Serialize
        + DeserializeOwned
        + Debug
        + PartialEq,
{
    /// Returns `None` if the term ends before the objects have arrived.
    pub async fn start(context: &controllers::ControllerContext) -> Option<Objects<K>> {
        let cache = Cache::builder(Api::<K>::all(context.client.clone())).consistent().start();
        context.stop.run_until_cancelled(cache.synced()).await?;
        Some(Objects { client: context.client.clone(), cache })
    }

    pub fn namespaces(&self) -> Keys {
        mapped_keys(&self.cache, |change| [ObjectKey::new("", &*change.key.namespace)])
    }

    fn api(&self, namespace: &str) -> Api<K> {
        Api::namespaced(self.client.clone(), namespace)
    }

    /// Writes the status of `new`, unless it equals `old`. Fails if the object has changed since.
    pub async fn write_status(&self, old: &K, new: &K) -> kube::Result<K> {
        if old == new {
            return Ok(new.clone());
        }
        let api = self.api(&old.namespace().unwrap_or_default());
        let written = api.replace_status(&old.name_any(), &PostParams::default(), new).await?;
        self.cache.record_write(written.clone());
        Ok(written)
    }

    /// Creates the wanted objects that are missing, and deletes the other generated ones. Returns those that exist.
    pub async fn generate(&self, namespace: &str, wanted: Vec<K>) -> kube::Result<Vec<Arc<K>>> {
        let api = self.api(namespace);
        for old in self.cache.list_in(namespace).iter().filter(|old| is_generated(old.meta())) {
            if wanted.iter().all(|new| new.meta().name != old.meta().name) {
                ignore_not_found(api.delete(&old.name_any(), &DeleteParams::default()).await)?;
            }
        }
        let mut existing = Vec::new();
        for new in wanted {
            if let Some(old) = self.cache.get(namespace, &new.name_any()) {
                existing.extend(is_generated(old.meta()).then_some(old));
                continue;
            }
            match api.create(&PostParams::default(), &new).await {
                Ok(created) => {
                    self.cache.record_write(created.clone());
                    existing.push(Arc::new(created));
                }
                // The cache is behind, or the namespace is being deleted.
                Err(error) if [403, 404, 409].iter().any(|code| has_status_code(&error, *code)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(existing)
    }
}

/// Returns the namespaces whose claims or volumes change.
pub(super) fn tenants(caches: &Caches) -> [Keys; 2] {
    let of_volumes = mapped_keys(&caches.volumes, |change| {
        let states = change.old.iter().chain(&change.new).filter(|volume| is_local(volume));
        Vec::from_iter(
            states.filter_map(|volume| Some(ObjectKey::new("", claim_ref(volume)?.namespace.clone()?))),
        )
    });
    [of_volumes, mapped_keys(&caches.claims, |change| [ObjectKey::new("", &*change.key.namespace)])]
}

/// Returns a claim and its volume, once it is bound.
pub(super) fn bound_claim(
    caches: &Caches,
    namespace: &str,
    name: &str,
) -> Option<(Arc<PersistentVolumeClaim>, Arc<PersistentVolume>)> {
    let claim = caches.claims.get(namespace, name)?;
    let volume =
        caches.volumes.get("", volume_name(&claim)).filter(|volume| is_reserved_for(volume, &claim))?;
    Some((claim, volume))
}
