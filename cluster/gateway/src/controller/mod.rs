//! The controller of Ingresses and Gateways: after each relevant change it plans everything, and writes what differs.
//!
//! - `watches`: the caches and their changes; `lookup`: reads them for a plan
//! - `workloads`: writes the objects of proxies; `reports`: writes statuses and events; `orders`: gets certificates

mod lookup;
mod orders;
mod reports;
mod watches;
mod workloads;

pub use watches::SharedCaches;

use crate::plan::{self, Plan};
use futures::{StreamExt, future::BoxFuture, stream};
use lookup::CacheLookup;
use orders::Orders;
use reports::Reporter;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use watches::Watches;

/// Least pause after a round: changes arrive in bursts.
const PAUSE: Duration = Duration::from_millis(50);
/// Delay of the round after a failed write: the first, doubled up to the longest.
const FIRST_RETRY: Duration = Duration::from_millis(200);
const LONGEST_RETRY: Duration = Duration::from_secs(20);
/// Delay of the round after a provisional plan.
const RECHECK: Duration = Duration::from_secs(3);
/// Number of proxies that are written concurrently.
const CONCURRENT_PROXIES: usize = 8;

/// Runs the controller until `stop`. `client` must be that of the leader.
pub fn run(client: kube::Client, caches: SharedCaches, stop: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let watches = Watches::start(client.clone(), caches);
        let recorder = client::Recorder::new(client.clone(), "gateway-controller", "");
        let reporter = Reporter::new(client.clone(), recorder.clone());
        let orders = Orders::new(client.clone(), recorder);
        let controller = Controller { client, watches, reporter, orders, failures: BTreeMap::new() };
        stop.run_until_cancelled(controller.run()).await;
    })
}

struct Controller {
    client: kube::Client,
    watches: Watches,
    reporter: Reporter,
    orders: Orders,
    /// Reasons why proxies could not be written in the last round.
    failures: BTreeMap<(String, String), String>,
}

impl Controller {
    async fn run(mut self) {
        let mut retry = FIRST_RETRY;
        loop {
            let (plan, planning) = self.plan().await;
            let is_complete = match &plan {
                Some(plan) => self.execute(plan).await,
                None => false,
            };
            let delay = match plan {
                _ if !is_complete => retry,
                Some(plan) if plan.is_provisional => RECHECK,
                _ => reports::EVENT_INTERVAL,
            };
            retry = if is_complete { FIRST_RETRY } else { (retry * 2).min(LONGEST_RETRY) };
            _ = timeout(delay, self.watches.changed()).await;
            // Planning takes at most a third of one CPU.
            sleep(PAUSE.max(planning * 2)).await;
        }
    }

    /// Returns the plan, unless planning panicked, and the time that it took.
    async fn plan(&mut self) -> (Option<Plan>, Duration) {
        let (mut snapshot, lookup) = self.watches.snapshot().await;
        snapshot.failures.clone_from(&self.failures);
        let started = Instant::now();
        let work = move || (api::panics::catch(|| plan::plan(&snapshot, &lookup)).ok(), lookup);
        let Ok((plan, lookup)): Result<(_, CacheLookup), _> = tokio::task::spawn_blocking(work).await else {
            return (None, Duration::ZERO);
        };
        if plan.is_none() {
            tracing::error!("planning of Ingresses and Gateways panicked, retrying");
        }
        self.watches.follow(lookup);
        (plan, started.elapsed())
    }

    /// Returns whether all writes succeeded.
    async fn execute(&mut self, plan: &Plan) -> bool {
        let writer = workloads::Writer { client: &self.client, watches: &self.watches };
        let writes = plan.workloads.iter().map(|workload| writer.write(workload));
        let results: Vec<_> =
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
        self.failures = failures;
        self.orders.update(&plan.orders);
        self.reporter.report(plan, &self.watches).await && is_complete
    }
}
