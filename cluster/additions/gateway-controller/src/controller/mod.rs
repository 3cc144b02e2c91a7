//! The controller of Ingresses and Gateways: after each relevant change it plans everything, and writes what differs.
//!
//! - `watches`: the caches and their changes; `lookup`: reads them for a plan; `pod_networks`: those of network add-ons
//! - `workloads` and `secrets`: write the objects of proxies; `reports`: writes statuses and events
//! - before the first plan: `upgrade`
//! - beside the plans: `endpoints` sends changed endpoints; `acme/` gets certificates

mod acme;
mod endpoints;
mod lookup;
mod pod_networks;
mod reports;
mod secrets;
mod upgrade;
mod watches;
mod workloads;

pub use crate::plan::Cluster;
pub use lookup::SharedCaches;

use crate::plan::{
    self, Owners, Plan,
    secrets::{ROUTES_KEY, data},
    workload,
};
use acme::Orders;
use base::Backoff;
use endpoints::{Endpoints, Table};
use futures::{StreamExt, future::BoxFuture, stream};
use gateway::config::{Upstream, files};
use k8s_openapi::api::core::v1::Secret;
use kube::{ResourceExt, api::ObjectMeta};
use reports::Reporter;
use std::{collections::BTreeMap, io, sync::Arc, time::Duration};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;
use watches::Watches;

/// Least pause before a round: changes arrive in bursts.
const PAUSE: Duration = Duration::from_millis(50);
/// Longest pause after a slow plan. The first one is slow because it checks all keys.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// Delay of the round after a failed write: the first, doubled up to the longest.
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(200), Duration::from_secs(20));
/// Delay of the round after a provisional plan.
const RECHECK: Duration = Duration::from_secs(3);
/// Number of proxies that are written concurrently.
const CONCURRENT_PROXIES: usize = 8;

/// Runs the controller until `stop`. `client` must be that of the leader.
pub fn run(
    client: kube::Client,
    caches: SharedCaches,
    cluster: Cluster,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let endpoints = Endpoints::start(client.clone(), caches.clone());
        let watches = Watches::start(client.clone(), caches);
        let recorder = client::Recorder::new(client.clone(), reports::COMPONENT, "");
        let reporter = Reporter::new(client.clone(), recorder.clone());
        let orders = Orders::new(client.clone(), recorder);
        let controller = Controller {
            client,
            cluster,
            watches,
            reporter,
            orders,
            endpoints,
            owners: None,
            failures: BTreeMap::new(),
        };
        stop.run_until_cancelled(controller.run()).await;
    })
}

struct Controller {
    client: kube::Client,
    watches: Watches,
    reporter: Reporter,
    orders: Orders,
    endpoints: Endpoints,
    cluster: Cluster,
    /// Those of the last plan; `None` until the stored tables have been read.
    owners: Option<Owners>,
    /// Reasons why proxies could not be written in the last round.
    failures: BTreeMap<(String, String), String>,
}

/// A plan, and the endpoints in the table of each of its workloads.
type Planned = (Plan, Vec<Option<Arc<Table>>>);

/// Fields of a stored table that a new leader reads.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Stored {
    owners: BTreeMap<String, String>,
    upstreams: Vec<Upstream>,
}

impl Controller {
    async fn run(mut self) {
        let mut backoff = BACKOFF;
        loop {
            let (planned, planning) = self.plan().await;
            // Planning takes at most a third of one CPU.
            let next_plan = Instant::now() + (planning * 2).min(LONGEST_PAUSE);
            let is_complete = match &planned {
                Some(planned) => self.execute(planned, next_plan).await,
                None => false,
            };
            let delay = match &planned {
                _ if !is_complete => backoff.next_delay(),
                Some((plan, _)) if plan.is_provisional => RECHECK,
                _ => reports::EVENT_INTERVAL,
            };
            // Freeing a large plan takes a while, too.
            spawn_blocking(move || drop(planned));
            if is_complete {
                backoff.reset();
            }
            tokio::select! {
                () = sleep(delay) => {}
                () = self.watches.changed() => {}
                () = self.endpoints.needs_plan.notified() => {}
            }
            tokio::join!(sleep_until(next_plan), sleep(PAUSE));
        }
    }

    /// Returns the plan, unless planning panicked, and the time that it took.
    async fn plan(&mut self) -> (Option<Planned>, Duration) {
        if self.owners.is_none() {
            let (snapshot, lookup) = self.watches.snapshot().await;
            let owners = self.adopt_tables().await;
            let snapshot = plan::Snapshot { owners, cluster: self.cluster(), ..snapshot };
            self.owners = Some(upgrade::run(&self.client, &self.watches, snapshot, lookup).await);
        }
        let (mut snapshot, lookup) = self.watches.snapshot().await;
        (snapshot.failures, snapshot.cluster) = (self.failures.clone(), self.cluster());
        snapshot.owners = self.owners.clone().unwrap_or_default();
        let started = Instant::now();
        let work = move || (base::panics::catch(|| with_tables(plan::plan(&snapshot, &lookup))).ok(), lookup);
        let Ok((planned, lookup)) = spawn_blocking(work).await else { return (None, Duration::ZERO) };
        match &planned {
            Some((plan, _)) => self.owners = Some(plan.owners.clone()),
            None => tracing::error!("planning of Ingresses and Gateways panicked, retrying"),
        }
        self.watches.follow(lookup);
        (planned, started.elapsed())
    }

    fn cluster(&self) -> Cluster {
        let SharedCaches { slices, slices_by_service, .. } = &self.watches.shared;
        let of_dns = slices.by_index(slices_by_service, pod_networks::DNS_SERVICE);
        pod_networks::with_dns_pods(self.cluster.clone(), &of_dns)
    }

    /// Reads the stored tables of IngressClasses, and follows their endpoints: the first plan may take a while.
    async fn adopt_tables(&self) -> Owners {
        let secrets =
            self.watches.secrets.iter().flat_map(|cache| cache.list_in(api::well_known::SYSTEM_NAMESPACE));
        let secrets: Vec<_> = secrets.filter(|secret| workload::is_managed(&secret.metadata)).collect();
        let tables = spawn_blocking(move || {
            Vec::from_iter(secrets.iter().filter_map(|secret| read_table(secret, &secrets)))
        })
        .await;
        let mut all = Owners::new();
        for (name, owners, table) in tables.unwrap_or_default() {
            self.endpoints.follow(&name, table);
            all.insert(name, owners.into());
        }
        all
    }

    /// Returns whether all writes succeeded.
    async fn execute(&mut self, (plan, tables): &Planned, next_plan: Instant) -> bool {
        self.endpoints
            .retain(&plan.workloads.iter().map(|w| (w.namespace.clone(), w.name.clone())).collect());
        let writer = &workloads::Writer { client: &self.client, watches: &self.watches };
        let endpoints = &self.endpoints;
        let writes =
            plan.workloads.iter().zip(&plan.files).zip(tables).map(|((workload, files), table)| async move {
                let files = files.as_ref()?;
                if writer.write_table(workload, files).await? {
                    table.iter().for_each(|table| endpoints.follow(&workload.name, table.clone()));
                }
                writer.write_others(workload, files.needs_parts_volume).await
            });
        let results: Vec<Result<(), String>> =
            stream::iter(Vec::from_iter(writes)).buffered(CONCURRENT_PROXIES).collect().await;
        let mut failures = BTreeMap::new();
        for (workload, result) in plan.workloads.iter().zip(results) {
            let key = (workload.namespace.clone(), workload.name.clone());
            let Err(error) = result else { continue };
            if self.failures.get(&key) != Some(&error) {
                tracing::warn!(
                    namespace = key.0,
                    proxy = key.1,
                    error,
                    "cannot update the proxy's objects, retrying"
                );
            }
            failures.insert(key, error);
        }
        let mut is_complete = failures.is_empty() && self.failures.is_empty();
        for removal in &plan.removals {
            is_complete &= reports::succeeded(writer.remove(removal).await, "remove a proxy");
        }
        is_complete &= upgrade::record_refusals(&self.client, &self.watches, plan).await;
        self.failures = failures;
        self.orders.update(&plan.orders);
        self.reporter.report(plan, &self.watches, next_plan).await && is_complete
    }
}

fn with_tables(plan: Plan) -> Planned {
    let tables = plan.workloads.iter().zip(&plan.files).map(|(workload, files)| {
        let files = files.as_ref().ok()?;
        Some(Table::new(&files.routes, workload.secret_metadata(), &workload.config.upstreams))
    });
    let tables = tables.collect();
    (plan, tables)
}

/// Returns the name of the proxy, the owners of its hosts and its endpoints, if this Secret has a table.
fn read_table(
    secret: &Secret,
    all: &[Arc<Secret>],
) -> Option<(String, BTreeMap<String, String>, Arc<Table>)> {
    let file = &data(Some(secret)).get(ROUTES_KEY)?.0;
    let name = secret.name_any();
    let part =
        |name: &str| all.iter().find_map(|secret| data(Some(secret)).get(name)).map(|part| part.0.clone());
    let stored = files::assemble::<Stored>(file, |name| part(name).ok_or(io::ErrorKind::NotFound.into()));
    let stored = stored
        .inspect_err(|error| tracing::warn!(proxy = name, %error, "cannot read the stored routing table"))
        .ok()?;
    let ObjectMeta { namespace, labels, owner_references, .. } = secret.metadata.clone();
    let metadata = ObjectMeta { namespace, labels, owner_references, ..ObjectMeta::default() };
    let table = Table::new(file, metadata, &stored.upstreams);
    Some((name, stored.owners, table))
}
