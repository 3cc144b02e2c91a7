//! Keeps aggregated APIs and conversion webhooks that hang from occupying all workers.

use crate::common::discovered::Discovered;
use kube::core::Status;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// Time after which work on a resource counts as slow.
const SLOW: Duration = Duration::from_secs(2);

/// Resources that are slow. Only one worker at a time waits for each.
#[derive(Clone, Default)]
pub(crate) struct SlowResources(Arc<Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>>);

impl SlowResources {
    /// Runs requests for a resource. Fails at once if it is slow and another worker is waiting for it.
    pub async fn limit<T>(
        &self,
        resource: &Discovered,
        work: impl Future<Output = Result<T, kube::Error>>,
    ) -> Result<T, kube::Error> {
        if resource.is_built_in() {
            return work.await;
        }
        let name = resource.name();
        let started = Instant::now();
        let mut work = std::pin::pin!(work);
        if !self.0.lock().contains_key(&name)
            && let Ok(result) = timeout(SLOW, &mut work).await
        {
            return result;
        }
        let turn = self.0.lock().entry(name.clone()).or_default().clone();
        let Ok(_turn) = turn.try_lock() else {
            let status = Status::failure(&format!("the API of {name} is slow"), "Timeout");
            return Err(kube::Error::Api(status.with_code(504).boxed()));
        };
        let result = work.await;
        if started.elapsed() < SLOW {
            self.0.lock().remove(&name);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt, future::pending};
    use kube::core::{ApiResource, GroupVersionKind};

    #[tokio::test(start_paused = true)]
    async fn a_resource_that_hangs_occupies_one_worker() {
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("example.com", "v1", "Tide"));
        let tides = Discovered { resource, namespaced: true, watchable: true, deletes_collections: true };
        let slow = SlowResources::default();
        let hang = || slow.limit(&tides, pending::<Result<(), _>>());
        let (result, _, mut waiting) = futures::future::select_all([hang().boxed(), hang().boxed()]).await;
        assert!(result.is_err() && (&mut waiting[0]).now_or_never().is_none());
        assert!(hang().now_or_never().is_some_and(|result| result.is_err()));
        drop(waiting);
        slow.limit(&tides, async { Ok(()) }).await.unwrap();
        assert!(slow.0.lock().is_empty(), "it has recovered");
    }
}
