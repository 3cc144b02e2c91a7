//! Stored objects in the version of a request. Custom resources get the defaults of their schema when they are read, once for
//! all readers.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use api::json::{Value, parse_lazily};
use api::{Resource, Status, json};
use bytes::Bytes;
use registry::convert;
use registry::storage::Object;
use registry::webhook::Webhooks;

use super::encoding_cache::{EncodingCache, Form};

/// Returns whether all objects can be served as they are stored. Readers share the check of each revision of a custom resource.
pub(super) async fn are_served_as_stored(
    cache: &EncodingCache,
    resource: &Resource,
    objects: &[Object],
) -> Result<bool, Status> {
    let Some(custom) = resource.custom.as_ref().filter(|_| resource.is_storage_version()) else {
        return Ok(resource.is_storage_version() || objects.is_empty());
    };
    let form = Form::Settled(custom.family.revision);
    for object in objects {
        if cache.get(form, object).is_some() {
            continue;
        }
        if !resource.serves_stored(&object.bytes()?) {
            return Ok(false);
        }
        cache.insert(form, object, &Bytes::new());
        tokio::task::coop::consume_budget().await;
    }
    Ok(true)
}

/// Returns the objects in the version of `resource`, in the same order.
pub(super) async fn served_objects(
    webhooks: &Webhooks,
    cache: &EncodingCache,
    resource: &Resource,
    objects: &[Object],
) -> Result<Vec<Value>, Status> {
    // The results of a conversion webhook may change.
    let family =
        resource.custom.as_ref().map(|custom| &custom.family).filter(|family| family.webhook.is_none());
    let Some(family) = family else {
        return convert::served_objects(webhooks, resource, objects).await;
    };
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let form = Form::Served(hasher.hash_one((family.revision, &resource.version)));
    let mut served = Vec::with_capacity(objects.len());
    for object in objects {
        let value = match cache.get(form, object).and_then(|json| parse_lazily(&json)) {
            Some(value) => value,
            None => {
                let value = convert::served(webhooks, resource, object.parse_value()?).await?;
                let json = json::to_vec(&value).into();
                cache.insert(form, object, &json);
                // As text, a long list takes a fraction of the memory.
                parse_lazily(&json).unwrap_or(value)
            }
        };
        served.push(value);
    }
    Ok(served)
}
