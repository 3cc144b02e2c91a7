//! The wait of a deleted pod until nodes and gateways send new connections to the other pods of its Services.
//!
//! | request | sender | meaning |
//! |---|---|---|
//! | `POST /trireme/v1/proxies/wait` | the agent of the pod | responds when the pod can be stopped |
//! | `POST /trireme/v1/proxies/confirm` | each node, after changes | its rules match the EndpointSlices through a revision |
//!
//! Nothing is stored: after a failover the agent repeats its request at another server.
//!
//! - `slices`: the revision that withdraws the pod; `gateways`: requests to gateway pods
//! - `confirmations`: waits for the nodes of all servers; `ledger`: its decisions

mod confirmations;
mod gateways;
mod ledger;
mod slices;

pub(crate) use confirmations::NodeWatch;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::json::{json, text};
use api::well_known::PROXY_WAIT_PATH;
use api::{Status, User};
use futures::FutureExt;
use futures::future::{join_all, try_join_all};
use http::StatusCode;
use registry::storage::{Revision, Store};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::authz::AuthorizedRequest;
use crate::nodes::Agents;
use crate::reply::{self, Reply};
use crate::request::Request;
use confirmations::Confirmations;
use gateways::{Gateways, gateway_pods};
use ledger::PATIENCE;
use slices::{Backend, Listing, Withdrawal};

const LONGEST_WAIT: Duration = Duration::from_secs(10);
const MAX_SERVICES: usize = 32;
/// Interval at which a wait checks that its Service still has a ready endpoint.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WaitRequest {
    namespace: String,
    name: String,
    uid: String,
    /// Those that select the pod.
    services: Vec<String>,
    timeout_ms: u64,
}

#[derive(Deserialize)]
struct Confirmation {
    revision: Revision,
}

/// Result of the wait for one Service.
#[derive(Default)]
struct Outcome {
    is_withdrawn: bool,
    ports: BTreeSet<u16>,
    /// Proxies that have not confirmed in time.
    missing: Vec<String>,
}

/// The waits of one server.
pub(crate) struct ProxyWaits {
    store: Arc<Store>,
    agents: Arc<Agents>,
    confirmations: Arc<Confirmations>,
    gateways: Arc<Gateways>,
}

/// Returns whether a request is such a wait, which takes time but no work.
pub(crate) fn is_wait(request: &Request) -> bool {
    request.info.path == PROXY_WAIT_PATH
}

impl ProxyWaits {
    pub(crate) fn new(store: Arc<Store>, agents: Arc<Agents>) -> Self {
        Self { store, agents, confirmations: Arc::default(), gateways: Arc::default() }
    }

    /// Exchanges confirmations with the other servers. Never returns while the store runs.
    pub(crate) async fn run(&self) {
        self.confirmations.run(&self.store).await;
    }

    /// Records a watch of all EndpointSlices after `from`, if the user is a node.
    pub(crate) fn open_watch(&self, user: &User, from: Revision) -> Option<NodeWatch> {
        Some(self.confirmations.open_watch(user.node()?, from))
    }

    /// Handles a confirmation. A node confirms only for itself.
    pub(crate) async fn confirm(&self, permitted: &AuthorizedRequest) -> Result<Reply, Status> {
        let (node, Confirmation { revision }) = read_from_node(permitted).await?;
        self.confirmations.confirm(node, revision);
        Ok(reply::bytes(StatusCode::OK, "application/json", "{}"))
    }

    /// Handles a wait. The response has `withdrawn` (a Service has moved to other pods), the pod's TCP `ports` in such
    /// Services, and the proxies that are `missing`.
    pub(crate) async fn wait(
        &self,
        permitted: &AuthorizedRequest,
        stop: &CancellationToken,
    ) -> Result<Reply, Status> {
        let (node, request) = read_from_node::<WaitRequest>(permitted).await?;
        let WaitRequest { namespace, name, uid, services, timeout_ms } = &request;
        let deadline = Instant::now() + Duration::from_millis(*timeout_ms).min(LONGEST_WAIT);
        if services.len() > MAX_SERVICES {
            return Err(Status::bad_request(format!("too many services: at most {MAX_SERVICES}")));
        }
        self.store.check_contact()?;
        let pod = self.store.local_view().await?.get(&format!("/core/pods/{namespace}/{name}"));
        let pod = pod.map(|pod| pod.parse_value()).transpose()?;
        if pod.is_none_or(|pod| (text(&pod, "metadata.uid"), text(&pod, "spec.nodeName")) != (uid, node)) {
            return Err(Status::not_found("", "pods", name));
        }
        let backends = services.iter().map(|service| Backend { namespace, service, pod_uid: uid });
        let waits = try_join_all(backends.map(|backend| self.wait_for_service(backend, deadline)));
        let outcomes = stop.run_until_cancelled(waits).await;
        let outcomes = outcomes.ok_or_else(|| Status::service_unavailable("the server is stopping"))??;
        let body = json!({
            "withdrawn": outcomes.iter().any(|outcome| outcome.is_withdrawn),
            "ports": BTreeSet::from_iter(outcomes.iter().flat_map(|outcome| &outcome.ports)),
            "missing": BTreeSet::from_iter(outcomes.iter().flat_map(|outcome| &outcome.missing)),
        });
        Ok(reply::bytes(StatusCode::OK, "application/json", body.to_string()))
    }

    async fn wait_for_service(&self, backend: Backend<'_>, deadline: Instant) -> Result<Outcome, Status> {
        let start = Instant::now();
        let Ok(withdrawal) = timeout_at(deadline, backend.withdrawal(&self.store)).await else {
            return Ok(Outcome {
                missing: vec!["EndpointSlice controller".to_owned()],
                ..Outcome::default()
            });
        };
        let Some(withdrawal) = withdrawal? else { return Ok(Outcome::default()) };
        let record = |step: &str| tracing::debug!(pod = backend.pod_uid, step, after = ?start.elapsed(), "wait for proxies");
        record("EndpointSlices");
        let proxies = async {
            let nodes = self
                .confirmations
                .wait(&self.store, withdrawal.revision, deadline)
                .inspect(|_| record("nodes"));
            let (nodes, gateways) = tokio::join!(
                nodes,
                self.wait_for_gateways(&backend, &withdrawal, deadline).inspect(|_| record("gateways"))
            );
            let missing = [nodes, gateways?].concat();
            Ok(Outcome { is_withdrawn: true, ports: withdrawal.ports.clone(), missing })
        };
        // If the other pods are deleted too, gateways return to this one.
        let until_unaffected = async {
            loop {
                sleep(RECHECK_INTERVAL).await;
                if backend.listing(&self.store.local_view().await?)? == Listing::Unaffected {
                    return Ok(Outcome::default());
                }
            }
        };
        tokio::select! {
            outcome = proxies => outcome,
            outcome = until_unaffected => outcome,
        }
    }

    /// Returns the gateway pods that have not released the pod in time.
    async fn wait_for_gateways(
        &self,
        backend: &Backend<'_>,
        withdrawal: &Withdrawal,
        deadline: Instant,
    ) -> Result<Vec<String>, Status> {
        let pods = gateway_pods(&self.store.local_view().await?, backend.namespace);
        let service = &format!("{}/{}", backend.namespace, backend.service);
        let deadline = deadline.min(Instant::now() + PATIENCE);
        let waits = pods.iter().map(|pod| async move {
            let release =
                |address: &_| self.gateways.released(&self.agents, pod, (service.clone(), *address));
            let released = timeout_at(deadline, join_all(withdrawal.addresses.iter().map(release))).await;
            released.is_err().then(|| format!("gateway pod {}", pod.0))
        });
        Ok(join_all(waits).await.into_iter().flatten().collect())
    }
}

/// Returns the name of the requesting node, and the body.
async fn read_from_node<T: DeserializeOwned>(permitted: &AuthorizedRequest) -> Result<(&str, T), Status> {
    let node = permitted.user.node().ok_or_else(|| Status::bad_request("this path serves only nodes"))?;
    let body = permitted.request.body.read().await?;
    let body = serde_json::from_slice(&body)
        .map_err(|error| Status::bad_request(format!("invalid body: {error}")))?;
    Ok((node, body))
}
