//! Scheduler: assigns pods to nodes.
//!
//! Owns the scheduling queue and a view of the cluster's nodes, pods and volumes. For each pod it filters the nodes,
//! scores the feasible ones, and binds the pod to the best.
//!
//! Guarantees
//! - Only the holder of the Lease `kube-system/kube-scheduler` binds pods. Every Binding carries the Lease's epoch, so
//!   that a deposed leader cannot bind. Standbys keep warm caches, except that of pods.
//! - A decision is a pure function of the cluster state and the pod. Its result is assumed at once, before the watch
//!   shows the binding, so that no resource is allocated twice.
//! - An unschedulable pod waits for a cluster event that may make it schedulable, at most 5 minutes. The reason is in its PodScheduled
//!   condition and in a FailedScheduling event.
//! - A pod with unbound claims reserves its resources on the selected node until its volumes are provisioned and bound.
//! - A pod is bound only after its ResourceClaims are allocated and reserved for it.
//! - No pod of a gang is bound before enough of its pods have a node, their volumes and their devices.
//! - Only pods of a lower priority are preempted, and only if the pod then fits. Their room is kept for it.
//!
//! | file | content |
//! |---|---|
//! | `scheduling_loop/` | the loop: applies watch events, schedules pods, executes decisions |
//! | `config/` | KubeSchedulerConfiguration: profiles, plugins, their arguments; `plugin_set.rs` has the plugins' names |
//! | `queue/` | scheduling queue: active, backoff and unschedulable pods |
//! | `state/` | nodes as columns, pods in counters |
//! | `plan/` | the decision for one pod (`decision.rs`): `evaluation/` filters and scores the nodes; `preemption/` if no node fits |
//! | `plugins/` | each filter and score |
//! | `devices/` | allocation of devices to ResourceClaims; claims for extended resources |
//! | `gang/` | pods of a PodGroup: all or none |
//! | `transfers/` | target nodes for moves and restores of local volumes |
//! | `extenders/` | filters, scores and bindings over HTTP |
//! | `reason.rs` | why a node does not fit |
//! | `simulator.rs` | decisions without an API server |
//! | `metrics.rs`, `trace.rs` | `scheduler_*` metrics; the work of one decision |

pub mod config;
pub mod decision;
pub mod devices;
mod evaluation;
mod extenders;
pub mod gang;
mod metrics;
mod plan;
mod plugin_set;
mod plugins;
mod preemption;
mod queue;
mod reason;
mod scheduling_loop;
pub mod simulator;
pub mod state;
#[cfg(test)]
mod testing;
mod trace;
pub mod transfers;

use client::{Elector, ElectorConfig, FailedHolder, Leadership, with_epoch};
use futures::future::BoxFuture;
use metrics::Metrics;
use scheduling_loop::SchedulingLoop;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use config::{Config, ConfigError};
pub use scheduling_loop::caches::Caches;
pub use simulator::{Placement, Simulator};

/// Longest time that a new leader waits for its caches to reach the revision at which it was elected. An idle watch
/// reports its revision only with the next bookmark; the predecessor's writes arrive long before.
const CATCH_UP_LIMIT: Duration = Duration::from_millis(150);

/// Configuration of the scheduler.
#[derive(Clone)]
pub struct Options {
    /// Holder identity in the Lease, unique for each start of a server, for example `server-1_UUID`.
    pub identity: String,
    /// Profiles and extenders.
    pub config: Config,
    /// Registry of the scheduler's metrics.
    pub registry: prometheus::Registry,
    /// Reports failed servers, so that their Leases are acquired before they expire.
    pub failed_holder: Option<FailedHolder>,
    /// Renews the Lease without writes. Needs `quiescent`.
    pub lease_heartbeats: Option<std::sync::Arc<dyn client::LeaseHeartbeats>>,
    /// Quiescence state of the store. The Lease is renewed less often during quiescence.
    pub quiescent: Option<watch::Receiver<bool>>,
    /// Caches shared with other components of this process; `None` starts new ones.
    pub caches: Option<Caches>,
}

impl Options {
    /// Options for the pods of `default-scheduler`.
    pub fn new(identity: &str, registry: prometheus::Registry) -> Self {
        Self {
            identity: identity.into(),
            config: Config::default(),
            registry,
            failed_holder: None,
            lease_heartbeats: None,
            quiescent: None,
            caches: None,
        }
    }
}

/// Schedules pods while this server is the leader. Ends and releases the Lease on `shutdown`.
///
/// Boxed, so that its code is generated in this crate and not in each caller's.
pub fn run(client: kube::Client, options: Options, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(run_elector(client, options, shutdown))
}

async fn run_elector(client: kube::Client, options: Options, shutdown: CancellationToken) {
    let mut config = ElectorConfig::new("kube-scheduler", &options.identity);
    config.registry = Some(options.registry.clone());
    config.failed_holder.clone_from(&options.failed_holder);
    config.heartbeats.clone_from(&options.lease_heartbeats);
    config.quiescent.clone_from(&options.quiescent);
    let metrics = Metrics::new(&options.registry);
    let caches = options.caches.clone().unwrap_or_else(|| Caches::start(&client));
    let elector = Elector::start(client.clone(), config, shutdown.clone());
    let (reloaded, config) = watch::channel(Arc::new(options.config));
    let reloading = config::reload::follow(reloaded, metrics.is_config_valid.clone());
    let leading = async {
        loop {
            let mut scheduling =
                SchedulingLoop::new(client.clone(), config.borrow().clone(), metrics.clone());
            let mut sources = None;
            let mut leadership = elector.leadership();
            let elected = async {
                let held = leadership.wait_for(Option::is_some).await.ok()?.clone()?;
                tokio::select! {
                    () = catch_up(&caches, &held) => Some(Some(held)),
                    _ = leadership.wait_for(|now| now.as_ref() != Some(&held)) => Some(None),
                }
            };
            let held = tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                // `None`: the elector has ended.
                held = elected => match held { Some(Some(held)) => held, Some(None) => continue, None => return },
                never = scheduling.stand_by(&caches, &mut sources) => match never {},
            };
            let end = async {
                drop(
                    shutdown
                        .run_until_cancelled(leadership.wait_for(|now| now.as_ref() != Some(&held)))
                        .await,
                );
            };
            scheduling.run(with_epoch(&client, &held), &caches, sources, config.clone(), end).await;
        }
    };
    tokio::select! {
        () = leading => {}
        () = reloading => {}
    }
    elector.stopped().await;
}

/// Returns when the caches are synced. PodGroups are not waited for: until they are listed, only their own pods wait.
async fn catch_up(caches: &Caches, held: &Leadership) {
    tokio::join!(caches.pods.synced(), caches.nodes.synced(), caches.namespaces.synced());
    tokio::join!(caches.claims.synced(), caches.volumes.synced(), caches.classes.synced());
    tokio::join!(caches.csi_nodes.synced(), caches.attachments.synced());
    tokio::join!(caches.drivers.synced(), caches.capacities.synced(), caches.budgets.synced());
    tokio::join!(
        caches.device_classes.synced(),
        caches.device_taint_rules.synced(),
        caches.resource_claims.synced(),
        caches.resource_slices.synced()
    );
    tokio::join!(caches.services.synced(), caches.replication_controllers.synced());
    tokio::join!(caches.replica_sets.synced(), caches.stateful_sets.synced());
    let revision = held.since_revision;
    let reached = async {
        tokio::join!(
            caches.pods.reached(revision),
            caches.nodes.reached(revision),
            caches.resource_claims.reached(revision)
        )
    };
    if tokio::time::timeout(CATCH_UP_LIMIT, reached).await.is_err() {
        tracing::debug!(revision, "caches have not confirmed the revision, starting anyway");
    }
}
