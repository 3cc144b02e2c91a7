//! Background tasks that keep this server's indexes and configuration up to date. All other controllers run in
//! `kube-controller-manager`.

use std::sync::Arc;

use futures::future::BoxFuture;
use registry::keys::KeyManager;
use registry::pipeline::Writer;
use registry::storage::STORE_BACKOFF;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::bootstrap;
use crate::config::Config;
use crate::health::{Startup, Step};

/// Tasks that have not started yet. They are collected first, so that a failed start leaves none running.
#[derive(Default)]
pub(super) struct Tasks(Vec<BoxFuture<'static, ()>>);

impl Tasks {
    pub(super) fn add(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.0.push(Box::pin(base::tasks::named(name, task)));
    }

    /// Adds a task that owns a clone of `part`.
    pub(super) fn add_for<T, F>(&mut self, name: &'static str, part: &Arc<T>, task: impl FnOnce(Arc<T>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.add(name, task(part.clone()));
    }

    /// Runs the tasks until `stop` is cancelled.
    pub(super) fn spawn(self, tracker: &TaskTracker, stop: &CancellationToken) {
        for task in self.0 {
            tracker.spawn(stop.clone().run_until_cancelled_owned(task));
        }
    }
}

/// Creates the bootstrap objects, and then repairs them.
pub(super) async fn create_bootstrap_objects(
    cfg: Arc<Config>,
    writer: Arc<Writer>,
    keys: Arc<KeyManager>,
    startup: Startup,
) {
    let mut backoff = STORE_BACKOFF;
    loop {
        match bootstrap::run(&cfg, &writer, &startup).await {
            Ok(()) => break,
            // Expected while the cluster is being formed.
            Err(status) if status.code == 503 => {
                tracing::debug!("bootstrap is waiting for the store: {status}")
            }
            Err(status) => tracing::warn!("cannot create the bootstrap objects: {status}"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
    keys.wait_until_ready().await;
    startup.finish(Step::Bootstrap);
    tracing::info!("bootstrap objects exist");
    bootstrap::repair(&cfg, &writer).await;
}
