//! Waits for a state of one object.

use crate::resource_api::Api;
use crate::{cache::Cache, object::Cacheable};
use futures::StreamExt;
use std::sync::Arc;

/// Watches the object `name` until it exists and `read` returns a value for it. Starts with a quorum read, so that `read`
/// never gets a state from before the call. Has no time limit.
///
/// # Errors
/// The watch was refused or interrupted.
pub async fn wait_for_object<K: Cacheable, T>(
    api: impl Into<Api<K>>,
    name: &str,
    read: impl Fn(&K) -> Option<T>,
) -> Result<T, Arc<kube::Error>> {
    let cache = Cache::builder(api).named(name).consistent().start();
    let mut changes = cache.changes();
    loop {
        let change = tokio::select! {
            biased;
            Some(change) = changes.next() => change,
            error = cache.failure() => return Err(error),
        };
        if let Some(value) = change.new.as_deref().and_then(&read) {
            return Ok(value);
        }
    }
}
