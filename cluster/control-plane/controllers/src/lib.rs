//! Controllers of Kubernetes' built-in resources.
//!
//! Invariants
//! - Only the holder of the Lease `kube-system/kube-controller-manager` is active, and all its writes carry its
//!   epoch: a deposed leader cannot write. Standbys keep their caches up to date, except that of pods.
//! - Each controller consists of a pure `plan(snapshot, now)` and a thin runner that receives a *key*, reads the
//!   caches, plans, and acts through the API. The same path serves start, failover and changes.
//! - A controller stores the results of its writes in its caches at once, so that it never acts on a state older
//!   than its own last write; there are no expectations to track.
//! - No polling: every loop wakes on a change or at a time that a plan returned. Only the autoscaler polls, because
//!   metrics cannot be watched. The wall clock is checked for steps once a minute.
//!
//! Controllers:
//! - `workloads`: Deployments, ReplicaSets, StatefulSets, DaemonSets, Jobs, CronJobs, autoscalers and disruption budgets
//! - `services`: endpoints, ServiceCIDRs, load balancers and DNS pods; `node`: health of nodes, evictions, pod CIDRs and fencing
//! - `volumes`: storage; `resource_claims`: devices; `namespaces`: their deletion and quotas; `gc`: owner references
//! - `identity`: certificates, service accounts, tokens and roles; `api_objects`: definitions, policies, flow control and migrations
//!
//! Their parts: [`controller`] runs a controller, [`context`] has the handles that it gets, [`caches`] its input, and [`common`] helpers.
//! [`key_changes`] follows the cluster's keys, and `external` runs the controllers of additions. `selection` has the names for
//! `--controllers`, `accounts` those that admission sees, and [`sabotage`] deliberate bugs for the simulator.

mod accounts;
mod api_objects;
pub mod caches;
pub mod common;
pub mod context;
pub mod controller;
mod external;
mod gc;
mod identity;
pub mod key_changes;
mod namespaces;
pub mod node;
mod resource_claims;
pub mod sabotage;
mod selection;
mod services;
#[cfg(test)]
mod testing;
mod volumes;
mod workloads;

use base::tasks::named;
use bytes::Bytes;
use caches::Caches;
pub use caches::SharedCaches;
use client::{Elector, ElectorConfig, FailedHolder, Leadership, QueueMetrics, run_while_leading, with_epoch};
pub use context::ControllerContext;
pub use controller::{Controller, Keys, changed_keys, keys_of_changes, mapped_keys};
pub use external::ExternalController;
use futures::future::{BoxFuture, OptionFuture};
pub use identity::servers::ServerNames;
use node::heartbeats::Heartbeats;
pub use node::heartbeats::PromiseClock;
pub use node::machine::MachineProbe;
pub use node::options::NodeMonitoring;
use pki::Pki;
use sabotage::Sabotage;
pub use selection::Selection;
pub use services::load_balancer::AddressRange;
use std::sync::Arc;
use tokio::{
    sync::{broadcast, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;
pub use volumes::keep_data::keeps_data;
pub use volumes::local::unfilled_volume;

/// Settings and dependencies of the controllers.
#[derive(Clone)]
pub struct Options {
    /// Identity in the Lease: unique for each start of a server, for example `server-1_UUID`.
    pub identity: String,
    /// Address range of all pods in each family, with the prefix length of the part of it that a new node gets.
    pub cluster_cidrs: Vec<(ipnet::IpNet, u8)>,
    /// Addresses for Services of type LoadBalancer.
    pub load_balancer_addresses: Vec<AddressRange>,
    /// CAs and signing keys of the cluster.
    pub pki: Pki,
    pub server_names: ServerNames,
    /// Registry for the metrics.
    pub registry: prometheus::Registry,
    /// Reports servers that have died, so that their leases are taken over at once.
    pub failed_holder: Option<FailedHolder>,
    /// Renews the Lease without writes. Needs `quiescent`.
    pub lease_heartbeats: Option<Arc<dyn client::LeaseHeartbeats>>,
    /// Quiescence state of the store. The Lease is renewed less often during quiescence.
    pub quiescent: Option<tokio::sync::watch::Receiver<bool>>,
    /// Heartbeats that are not written to Leases: names of nodes, one on each line.
    pub heartbeats: Option<Arc<broadcast::Receiver<Bytes>>>,
    /// Caches shared with other components.
    pub shared: SharedCaches,
    /// Settings for the detection of unreachable nodes and for the eviction rate of their pods.
    pub node_monitoring: NodeMonitoring,
    /// Number of terminated pods above which the oldest are deleted; 0 keeps all.
    pub terminated_pod_gc_threshold: usize,
    /// Value of [`api::annotations::CRON_TIME_ZONE`] in a cluster without that annotation.
    pub cron_time_zone: &'static str,
    /// Controllers of other crates.
    pub external: Vec<ExternalController>,
    /// Enabled controllers.
    pub selection: Selection,
}

/// Parts of the controllers that a simulation replaces.
#[derive(Clone)]
pub struct Environment {
    /// Names of the controllers that run, of [`names`]; `None`: all.
    pub only: Option<Vec<String>>,
    pub machine_answers: MachineProbe,
    pub promise_clock: PromiseClock,
}

/// Inputs of controllers besides their context.
#[derive(Clone)]
struct Inputs {
    options: Arc<Options>,
    environment: Environment,
    /// Leadership, while the Lease is renewed in time.
    confirmed: watch::Receiver<Option<Leadership>>,
    heartbeats: Heartbeats,
    dependents: gc::Dependents,
}

impl Inputs {
    /// Returns whether the controller of this name runs.
    fn runs(&self, name: &str) -> bool {
        self.is_chosen(name) && self.options.selection.runs(name)
    }

    fn is_chosen(&self, name: &str) -> bool {
        self.environment.only.as_ref().is_none_or(|only| only.iter().any(|chosen| chosen == name))
    }
}

/// Starts a controller. Boxed: the code that runs a task is compiled once and not for each controller.
type Start = fn(ControllerContext, &Inputs) -> BoxFuture<'static, ()>;

/// All controllers by name. Each needs a scenario in `chaos-tests/chaos-controllers/scenarios`, and a row in `selection.rs`.
const CONTROLLERS: &[(&str, Start)] = &[
    ("deployment", |context, _| Box::pin(workloads::deployment::run(context))),
    ("replicaset", |context, _| Box::pin(workloads::replicas::run_replica_sets(context))),
    ("replicationcontroller", |context, _| {
        Box::pin(workloads::replicas::run_replication_controllers(context))
    }),
    ("endpoint-slices", |context, _| Box::pin(services::slices::run(context))),
    ("endpoint-slice-mirroring", |context, _| Box::pin(services::slices::run_mirror(context))),
    ("endpoints", |context, _| Box::pin(services::endpoints::run(context))),
    ("service-cidr", |context, inputs| {
        Box::pin(services::service_cidr::run(
            context,
            inputs.options.cluster_cidrs.iter().map(|(cidr, _)| *cidr).collect(),
        ))
    }),
    ("load-balancer", |context, inputs| {
        Box::pin(services::load_balancer::run(context, inputs.options.load_balancer_addresses.clone()))
    }),
    ("dns-pods", |context, _| Box::pin(services::dns_pods::run(context))),
    ("namespace", |context, _| Box::pin(namespaces::deletion::run(context))),
    ("garbage-collector", |context, inputs| Box::pin(gc::run(context, inputs.dependents.clone()))),
    ("service-account", |context, _| Box::pin(identity::service_account::run_accounts(context))),
    ("root-ca", |context, inputs| {
        Box::pin(identity::service_account::run_root_ca(context, inputs.options.pki.clone()))
    }),
    ("node-lifecycle", |context, inputs| Box::pin(monitor_nodes(context, inputs.clone()))),
    ("taint-eviction", |context, _| Box::pin(node::eviction::run(context))),
    ("pod-gc", |context, inputs| {
        Box::pin(node::pod_gc::run(context, inputs.options.terminated_pod_gc_threshold))
    }),
    ("node-ipam", |context, inputs| Box::pin(node::ipam::run(context, inputs.options.cluster_cidrs.clone()))),
    ("node-secret-ttl", |context, _| Box::pin(node::kubelets::run(context))),
    ("daemonset", |context, _| Box::pin(workloads::daemon_set::run(context))),
    ("statefulset", |context, _| Box::pin(workloads::stateful_set::run(context))),
    ("job", |context, _| Box::pin(workloads::job::run(context))),
    ("cronjob", |context, inputs| Box::pin(workloads::cron_job::run(context, inputs.options.cron_time_zone))),
    ("ttl-after-finished", |context, _| Box::pin(workloads::ttl::run(context))),
    ("autoscaler", |context, _| Box::pin(workloads::autoscaler::run(context))),
    ("disruption", |context, _| Box::pin(workloads::disruption::run(context))),
    ("stale-pod-disruption", |context, _| Box::pin(workloads::disruption::stale_condition::run(context))),
    ("resource-quota", |context, _| Box::pin(namespaces::resource_quota::run(context))),
    ("resource-claims", |context, inputs| {
        Box::pin(resource_claims::run(context, inputs.options.selection.clone()))
    }),
    ("cluster-role", |context, _| Box::pin(identity::cluster_role::run(context))),
    ("certificates", |context, inputs| {
        let Options { pki, server_names, selection, .. } = &*inputs.options;
        Box::pin(identity::certificates::run(context, pki.clone(), server_names.clone(), selection.clone()))
    }),
    ("pod-certificate-cleaner", |context, _| Box::pin(identity::pod_certificate_cleaner::run(context))),
    ("trust-bundle", |context, inputs| {
        Box::pin(identity::trust_bundle::run(context, inputs.options.pki.clone()))
    }),
    ("certificate-authorities", |context, inputs| {
        Box::pin(identity::certificate_authorities::run(context, inputs.options.pki.clone()))
    }),
    ("service-account-tokens", |context, inputs| {
        Box::pin(identity::service_account_tokens::run(context, inputs.options.pki.clone()))
    }),
    ("bootstrap-signer", |context, inputs| {
        Box::pin(identity::bootstrap_signer::run(
            context,
            inputs.options.pki.clone(),
            inputs.options.server_names.advertised.clone(),
        ))
    }),
    ("token-cleaner", |context, _| Box::pin(identity::token_cleaner::run(context))),
    ("legacy-token-cleaner", |context, _| Box::pin(identity::legacy_token_cleaner::run(context))),
    ("custom-resources", |context, inputs| {
        let dependents = inputs.runs("garbage-collector").then(|| inputs.dependents.clone());
        Box::pin(api_objects::custom_resources::run(context, dependents))
    }),
    ("admission-policies", |context, _| Box::pin(api_objects::admission_policies::run(context))),
    ("flow-control", |context, _| Box::pin(api_objects::flow_control::run(context))),
    ("storage-migration", |context, _| Box::pin(api_objects::storage_migration::run(context))),
    ("storage-version-migrator", |context, _| Box::pin(api_objects::storage_version_migrator::run(context))),
    ("attach-detach", |context, _| Box::pin(volumes::attach::run(context))),
    ("volume-binder", |context, _| Box::pin(volumes::binder::run(context))),
    ("local-volumes", |context, _| Box::pin(volumes::local::run(context))),
    ("ephemeral-volumes", |context, _| Box::pin(volumes::ephemeral::run(context))),
    ("volume-protection", |context, inputs| {
        Box::pin(volumes::protection::run(context, inputs.options.selection.clone()))
    }),
    ("class-protection", |context, _| Box::pin(volumes::class_protection::run(context))),
];

/// Returns the names of all controllers.
pub fn names() -> impl Iterator<Item = &'static str> {
    CONTROLLERS.iter().map(|(name, _)| *name)
}

/// Runs the controllers while this server leads, until `shutdown`; then releases the lease.
///
/// Boxed, so that its code is generated in this crate and not in each caller's.
pub fn run(client: kube::Client, options: Options, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
    let machine_answers: MachineProbe =
        Arc::new(|address| Box::pin(client::machine_probe::machine_answers(address)));
    let promise_clock = Arc::new(base::clock::raw_time);
    run_in(Environment { only: None, machine_answers, promise_clock }, client, options, shutdown)
}

/// Runs only the controllers whose work kube-apiserver does itself, without a Lease: for a server that has no peers.
pub fn run_for_api(
    client: kube::Client,
    registry: &prometheus::Registry,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let metrics = QueueMetrics::new(registry);
    Box::pin(async move {
        let caches = Arc::new(Caches::start(&client, SharedCaches::start(&client)));
        let synced = futures::future::join(caches.flow_schemas.synced(), caches.priority_levels.synced());
        if stop.run_until_cancelled(synced).await.is_some() {
            let context = ControllerContext { client, caches, metrics, stop };
            let definitions = api_objects::custom_resources::run(context.clone(), None);
            tokio::join!(
                definitions,
                api_objects::flow_control::run(context.clone()),
                api_objects::storage_migration::run(context)
            );
        }
    })
}

/// Like [`run`], in another environment.
pub fn run_in(
    environment: Environment,
    client: kube::Client,
    options: Options,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(work(environment, client, options, shutdown))
}

async fn work(environment: Environment, client: kube::Client, options: Options, shutdown: CancellationToken) {
    let mut config = ElectorConfig::new("kube-controller-manager", &options.identity);
    config.registry = Some(options.registry.clone());
    config.failed_holder.clone_from(&options.failed_holder);
    config.heartbeats.clone_from(&options.lease_heartbeats);
    config.quiescent.clone_from(&options.quiescent);
    let metrics = QueueMetrics::new(&options.registry);
    // Before the Leases are listed, which stands for all earlier heartbeats.
    let relayed = options.heartbeats.as_ref().map(|heartbeats| heartbeats.resubscribe());
    let caches = Arc::new(Caches::start(&client, options.shared.clone()));
    let grace = options.node_monitoring.silent_grace();
    let heartbeats =
        Heartbeats::start(&caches, relayed, grace, environment.promise_clock.clone(), shutdown.clone());
    let elector = Elector::start(client.clone(), config, shutdown.clone());
    let inputs = Inputs {
        options: Arc::new(options),
        environment,
        confirmed: elector.confirmed(),
        heartbeats,
        dependents: gc::Dependents::default(),
    };
    run_while_leading(elector.leadership(), shutdown, |held, stop| {
        let client = with_epoch(&client, &held);
        let context = ControllerContext { client, caches: caches.clone(), metrics: metrics.clone(), stop };
        run_term(context, held, &inputs)
    })
    .await;
    elector.stopped().await;
}

/// Runs fencing, and the node lifecycle controller and fast failover while the Lease is renewed in time. When this server cannot write, nodes
/// may be unable to send heartbeats, too: that time does not count against them.
async fn monitor_nodes(term: ControllerContext, inputs: Inputs) {
    let Inputs { options, environment, confirmed, heartbeats, .. } = inputs;
    let monitoring = &options.node_monitoring;
    let zones = Arc::default();
    let write_limit = node::late_agents::WriteLimit::default();
    let stalled_at = Arc::new(parking_lot::Mutex::new(None));
    let lifecycle = run_while_leading(confirmed, term.stop.clone(), |_, stop| {
        match stalled_at.lock().take() {
            _ if sabotage::is(Sabotage::NoFreshStart) => {}
            Some(noticed) => heartbeats.subtract_stall(noticed, tokio::time::Instant::now()),
            None => heartbeats.begin_term(tokio::time::Instant::now()),
        }
        let context = ControllerContext { stop, ..term.clone() };
        let probe = environment.machine_answers.clone();
        let (lifecycle, prober) = node::lifecycle::start(
            context.clone(),
            heartbeats.clone(),
            monitoring.clone(),
            probe,
            Arc::clone(&zones),
            write_limit.clone(),
        );
        // Another program's ReplicaSet controller would delete the extra replicas as surplus.
        let failover = (options.selection.has("replicaset"))
            .then(|| node::failover::run(context, heartbeats.clone(), prober, monitoring.clone()));
        let run = async move { _ = tokio::join!(lifecycle, OptionFuture::from(failover)) };
        let stalled_at = stalled_at.clone();
        let heartbeats = heartbeats.clone();
        async move {
            let noticed = heartbeats.subtract_pauses_during(run).await;
            *stalled_at.lock() = Some(noticed);
        }
    });
    let requests = node::fencing::requests::run(term.clone(), monitoring.clone());
    tokio::join!(lifecycle, requests, node::fencing::release::run(term.clone(), heartbeats.clone()));
}

/// Runs the controllers for one term of leadership.
async fn run_term(context: ControllerContext, held: Leadership, inputs: &Inputs) {
    if context.stop.run_until_cancelled(context.caches.caught_up(held.since_revision)).await.is_none() {
        return;
    }
    let chosen = CONTROLLERS.iter().filter(|(name, _)| inputs.runs(name));
    let context_of =
        |name| accounts::account_of(name).map_or(context.clone(), |account| context.acting_as(account));
    let mut tasks: JoinSet<()> =
        chosen.map(|(name, start)| named(name, start(context_of(*name), inputs))).collect();
    let external = inputs.options.external.iter().filter(|controller| inputs.is_chosen(controller.name));
    tasks.extend(external.map(|controller| named(controller.name, (controller.run)(context.clone()))));
    while let Some(ended) = tasks.join_next().await {
        if let Err(error) = ended {
            tracing::error!(%error, "controller ended abnormally");
        }
    }
}
