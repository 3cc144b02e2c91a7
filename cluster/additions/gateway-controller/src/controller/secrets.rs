//! Writes the Secrets that a proxy has besides that of its table.

use super::reports::message;
use crate::plan::{secrets::Data, workload::is_managed};
use client::Api;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{DeleteParams, ObjectMeta, PostParams};

/// Replaces the data of a Secret, or deletes it if there is none. A missing one is created if it `is_needed`.
pub async fn put(
    client: &kube::Client,
    metadata: &ObjectMeta,
    name: &str,
    data: Data,
    is_needed: bool,
) -> Result<Option<Secret>, String> {
    let namespace = metadata.namespace.as_deref().unwrap_or_default();
    let api = Api::<Secret>::namespaced(client.clone(), namespace);
    let failed = |why: String| format!("Cannot write Secret {namespace}/{name}: {why}");
    let stored = api.get_opt(name).await.map_err(|error| failed(message(&error)))?;
    let resource_version = stored.as_ref().and_then(|stored| stored.metadata.resource_version.clone());
    let metadata = ObjectMeta { name: Some(name.into()), resource_version, ..metadata.clone() };
    let is_empty = data.is_empty();
    let secret = Secret { metadata, data: Some(data), ..Secret::default() };
    let result = match stored {
        Some(stored) if !is_managed(&stored.metadata) => {
            return Err(failed("it exists and belongs to someone else. Delete it".into()));
        }
        Some(_) if is_empty => api.delete(name, &DeleteParams::background()).await.map(|_| None),
        Some(_) => api.replace(name, &PostParams::default(), &secret).await.map(Some),
        None if is_needed && !is_empty => api.create(&PostParams::default(), &secret).await.map(Some),
        None => Ok(None),
    };
    result.map_err(|error| failed(message(&error)))
}
