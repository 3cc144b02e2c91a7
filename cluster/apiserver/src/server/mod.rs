//! A running server: listener, request handling, background tasks, shutdown.

mod accept;
mod build;
mod endpoints;
mod handle;
mod identity_lease;
mod key_rotation;
mod tls_files;

pub(crate) use handle::{handle, service_for};

pub use build::check_files;

use std::sync::Arc;

use registry::stages::Stages;
use registry::storage::Backoff;
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use crate::aggregate::Aggregation;
use crate::audit::Audit;
use crate::bootstrap;
use crate::config::Config;
use crate::services::Services;
use crate::start_error::StartError;

/// Components of a running API server.
pub(crate) struct Server {
    pub services: Arc<Services>,
    pub aggregation: Aggregation,
    pub audit: Option<Arc<Audit>>,
    pub stages: Stages,
    /// See [`registry::offload`].
    pub heavy: Arc<Semaphore>,
}

/// A running server with its tasks.
pub(crate) struct Running {
    pub server: Arc<Server>,
    pub address: std::net::SocketAddr,
    tasks: TaskTracker,
}

impl Running {
    /// Opens the listener and starts the tasks.
    pub(crate) async fn start(cfg: Config, store: store::Store) -> Result<Running, StartError> {
        let listen = cfg.listen;
        let tls = cfg.pki.api_tls(&format!("kube-apiserver:{}", cfg.name), bootstrap::serving_names(&cfg))?;
        tls_files::load(&cfg)?;
        let trust = cfg.pki.client_trust();
        let server = Arc::new(build::server(cfg, store)?);
        let listener =
            accept::listen(listen).map_err(|source| StartError::Listen { addr: listen, source })?;
        let address = listener.local_addr().map_err(|source| StartError::Listen { addr: listen, source })?;
        let tasks = TaskTracker::new();
        tasks.spawn(accept::accept_loop(server.clone(), listener, Arc::new(tls), trust, tasks.clone()));
        spawn_tasks(&server, &tasks);
        tracing::info!(%address, name = server.services.cfg.name, "serving the Kubernetes API");
        Ok(Running { server, address, tasks })
    }

    /// Refuses new connections, ends long-running responses, and waits for the others within the grace period.
    pub(crate) async fn stop(self) {
        let services = &self.server.services;
        services.stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(services.cfg.shutdown_grace, self.tasks.wait()).await.is_err() {
            tracing::warn!("requests were still running at the end of the grace period");
        }
        if let Some(audit) = &self.server.audit
            && tokio::time::timeout(services.cfg.shutdown_grace, audit.close()).await.is_err()
        {
            tracing::warn!("audit events were still being written at the end of the grace period");
        }
    }
}

/// Starts the tasks that keep this server's indexes and configuration up to date. All other controllers run in
/// `kube-controller-manager`.
fn spawn_tasks(server: &Arc<Server>, tasks: &TaskTracker) {
    let services = &server.services;
    let spawn = |task: futures::future::BoxFuture<'static, ()>| {
        let stop = services.stop.clone();
        tasks.spawn(async move {
            stop.run_until_cancelled(task).await;
        });
    };
    macro_rules! follow {
        ($($service:ident . $($task:ident).+;)*) => {$({
            let services = services.clone();
            spawn(Box::pin(async move { services.$service.$($task).+().await }));
        })*};
    }
    follow! {
        authorizers.follow_roles;
        authorizers.follow_pods;
        authorizers.follow_volumes;
        authorizers.reload;
        authn.reload;
        fairness.follow;
        fairness.adjust_periodically;
        keys.follow;
        proxy_waits.run;
        stall_monitor.run;
        writer.admission.follow;
    }
    let follower = services.clone();
    spawn(Box::pin(async move { follower.served.follow(&follower.store).await }));
    let follower = services.clone();
    spawn(Box::pin(async move { follower.agents.follow_nodes(&follower.store).await }));
    let writer = services.writer.clone();
    spawn(Box::pin(async move { writer.history.run(&writer.store).await }));
    let relay = services.clone();
    spawn(Box::pin(async move { relay.heartbeats.run(&relay.store).await }));
    spawn(Box::pin(create_bootstrap_objects(services.clone())));
    let follower = services.clone();
    spawn(Box::pin(async move { tls_files::reload(&follower.cfg).await }));
    if !services.cfg.is_standalone {
        spawn(Box::pin(key_rotation::follow(services.clone())));
    }
    spawn(Box::pin(identity_lease::run(services.clone())));
    server.aggregation.tasks().into_iter().for_each(spawn);
    // Removes its registration when the server stops.
    tasks.spawn(endpoints::run(services.clone()));
    // Not cancelled on shutdown: the last audit events follow the last requests.
    if let Some(audit) = server.audit.clone() {
        let stop = services.stop.clone();
        tokio::spawn(async move { audit.run(stop).await });
    }
}

async fn create_bootstrap_objects(services: Arc<Services>) {
    let mut backoff = Backoff::new();
    loop {
        match bootstrap::run(&services).await {
            Ok(()) => break,
            // Expected while the cluster is being formed.
            Err(status) if status.code == 503 => {
                tracing::debug!("bootstrap is waiting for the store: {status}")
            }
            Err(status) => tracing::warn!("cannot create the bootstrap objects: {status}"),
        }
        backoff.pause().await;
    }
    services.keys.wait_until_ready().await;
    services.bootstrapped.send_replace(true);
    tracing::info!("bootstrap objects exist");
    bootstrap::repair(&services).await;
}
