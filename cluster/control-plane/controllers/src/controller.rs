//! Runs a controller: a work queue of keys, filled from the changes of caches and emptied by several workers.

use crate::{
    common::{
        api_errors::{error_message, is_namespace_terminating},
        wall_clock::WallClock,
    },
    context::ControllerContext,
    sabotage::{self, Sabotage},
};
use base::panics;
use client::{Cache, Cacheable, Change, Changes, ObjectKey, Queue};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream::BoxStream};
use k8s_openapi::api::core::v1::Pod;
use std::{sync::Arc, time::Duration};
use tokio::task::JoinSet;
use tracing::Instrument;

/// Stream of keys to reconcile.
pub type Keys = BoxStream<'static, ObjectKey>;

/// Number of keys of one controller that are reconciled concurrently.
pub(crate) const WORKERS: usize = 5;
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Controller that reconciles one object at a time.
pub trait Controller: Send + Sync + 'static {
    /// Returns the name of its queue in the metrics.
    fn name(&self) -> &'static str;

    /// Reconciles one object, which may be deleted. Returns when to reconcile it again even if nothing changes.
    fn reconcile(
        &self,
        key: &ObjectKey,
    ) -> impl Future<Output = Result<Option<Duration>, kube::Error>> + Send;

    /// Returns whether the object is deleted, which cancels its delay. For controllers whose delays can last for days.
    fn is_deleted(&self, _key: &ObjectKey) -> bool {
        false
    }
}

/// A [`Controller`] as a trait object. With `async_trait` instead, the compiler would prove again for each controller that
/// the Kubernetes types are `Send`, which takes it long.
trait AnyController: Send + Sync {
    fn queue_name(&self) -> &'static str;

    fn is_deleted_object(&self, key: &ObjectKey) -> bool;

    fn reconcile_boxed<'a>(
        &'a self,
        key: &'a ObjectKey,
    ) -> BoxFuture<'a, Result<Option<Duration>, kube::Error>>;
}

impl<C: Controller> AnyController for C {
    fn queue_name(&self) -> &'static str {
        self.name()
    }

    fn is_deleted_object(&self, key: &ObjectKey) -> bool {
        self.is_deleted(key)
    }

    fn reconcile_boxed<'a>(
        &'a self,
        key: &'a ObjectKey,
    ) -> BoxFuture<'a, Result<Option<Duration>, kube::Error>> {
        Box::pin(self.reconcile(key))
    }
}

/// Returns the keys that `keys` maps each change of `cache` to, starting with all its objects.
pub fn mapped_keys<K, I>(cache: &Cache<K>, keys: impl FnMut(&Change<K>) -> I + Send + 'static) -> Keys
where
    K: Cacheable,
    I: IntoIterator<Item = ObjectKey>,
{
    keys_of_changes(cache.changes(), keys)
}

/// Returns the keys that `keys` maps each later change of a pod to. Most pods are packed, and reading all of them takes
/// seconds in a large cluster. Their owners, Services and other related objects are reconciled at the start anyway.
pub(crate) fn pod_keys<I>(pods: &Cache<Pod>, keys: impl FnMut(&Change<Pod>) -> I + Send + 'static) -> Keys
where
    I: IntoIterator<Item = ObjectKey>,
{
    keys_of_changes(pods.later_changes(), keys)
}

/// Returns the keys that `keys` maps each of the changes to.
pub fn keys_of_changes<K, I>(
    changes: Changes<K>,
    mut keys: impl FnMut(&Change<K>) -> I + Send + 'static,
) -> Keys
where
    K: Cacheable,
    I: IntoIterator<Item = ObjectKey>,
{
    let mut keys_of_steps = move |change| steps(change).iter().flat_map(&mut keys).collect::<Vec<_>>();
    changes.flat_map(move |change| futures::stream::iter(keys_of_steps(change))).boxed()
}

/// Returns a deletion and a creation if the object was replaced by another one of its name, and else the change itself. A
/// cache merges the two after missed events, and for a slow subscriber.
fn steps<K: Cacheable>(change: Change<K>) -> Vec<Change<K>> {
    match (&change.old, &change.new) {
        (Some(old), Some(new)) if old.meta().uid != new.meta().uid => {
            if sabotage::is(Sabotage::ReplacedObjectsIgnored) {
                return Vec::new();
            }
            let deletion =
                Change { key: change.key.clone(), old: change.old.clone(), new: None, stored: None };
            vec![deletion, Change { old: None, ..change }]
        }
        _ => vec![change],
    }
}

/// Returns the keys of the changed objects of `cache`.
pub fn changed_keys<K: Cacheable>(cache: &Cache<K>) -> Keys {
    cache.changes().map(|change| change.key).boxed()
}

/// Runs `controller` until leadership ends: reconciles the keys that `sources` send.
pub async fn run_controller(context: ControllerContext, controller: impl Controller, sources: Vec<Keys>) {
    run(context, Arc::new(controller), sources).await;
}

/// Does not depend on the type of the controller, so that it is compiled once.
async fn run(context: ControllerContext, controller: Arc<dyn AnyController>, sources: Vec<Keys>) {
    let queue = Queue::named(controller.queue_name(), &context.metrics);
    let mut tasks = JoinSet::new();
    for _ in 0..WORKERS {
        tasks.spawn(run_worker(controller.clone(), queue.clone()).in_current_span());
    }
    let mut keys = futures::stream::select_all(sources);
    let adds = queue.clone();
    tasks.spawn(async move {
        // The sources begin with all existing objects. Later changes must not wait for that first pass.
        while let Some(Some(key)) = keys.next().now_or_never() {
            adds.add_to_backlog(key);
            tokio::task::coop::consume_budget().await;
        }
        while let Some(key) = keys.next().await {
            adds.add(key);
            tokio::task::coop::consume_budget().await;
        }
    });
    let clock = WallClock::from_now();
    while tokio::time::timeout(CLOCK_CHECK_INTERVAL, context.stop.cancelled()).await.is_err() {
        // A delay that was computed with a clock of 1970 lasts for decades.
        if clock.was_set() {
            queue.add_delayed();
        }
    }
    queue.close();
    // Reconciliations in progress end here: their writes would have an expired epoch.
    tasks.shutdown().await;
}

async fn run_worker(controller: Arc<dyn AnyController>, queue: Queue<ObjectKey>) {
    let name = controller.queue_name();
    while let Some(key) = queue.next().await {
        match panics::catch_future(controller.reconcile_boxed(&key)).await {
            Ok(Ok(again)) => {
                queue.forget(&key);
                match again {
                    Some(delay) => queue.add_after(key.clone(), delay),
                    None if controller.is_deleted_object(&key) => queue.cancel_delay(&key),
                    None => {}
                }
            }
            Ok(Err(error)) if is_namespace_terminating(&error) => queue.forget(&key),
            Ok(Err(error)) => {
                log_failure(name, &key, &error);
                queue.retry(key.clone());
            }
            Err(_) => {
                tracing::error!(controller = name, %key, "reconciliation panicked, retrying");
                queue.retry(key.clone());
            }
        }
        queue.done(&key);
        // Most reconciliations of a new leader wait for nothing, and the scheduler needs these threads. Each may decode
        // many pods, so the budget of a task would last too long.
        if queue.has_backlog() {
            tokio::task::yield_now().await;
        } else {
            tokio::task::coop::consume_budget().await;
        }
    }
}

fn log_failure(controller: &'static str, key: &ObjectKey, error: &kube::Error) {
    match error {
        // Another client changed the object: the next reconciliation uses its new state.
        kube::Error::Api(status) if matches!(status.code, 404 | 409) => {
            tracing::debug!(controller, %key, error = error_message(error), "object changed during reconciliation, retrying");
        }
        _ => {
            tracing::warn!(controller, %key, error = error_message(error), "reconciliation failed, retrying")
        }
    }
}
