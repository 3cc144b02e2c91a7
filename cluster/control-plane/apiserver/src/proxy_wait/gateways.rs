//! Asks gateway pods whether they still send to a pod. They have no credentials, so they cannot confirm by themselves.
//!
//! Each gateway pod gets one request at a time, for all waits together: connections through its agent are limited.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::json::{flag, items, text};
use api::well_known::{BUILT_IN_GATEWAY, SYSTEM_NAMESPACE};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use registry::storage::View;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::ledger::PATIENCE;
use super::slices::SLICES;
use crate::nodes::{Agents, Endpoint, ProxyName, pod_target};
use crate::reply::BoxError;

const REFERENCE_GRANTS: &str = "/gateway.networking.k8s.io/referencegrants/";
const ADMIN_PORT: &str = "10254";
/// Most gateway pods for one wait, and most namespaces with them.
const MAX_PODS: usize = 256;
const MAX_NAMESPACES: usize = 64;
/// Most backends in one request.
const MAX_BACKENDS: usize = 4096;
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// Pause between two requests to a gateway pod.
const PAUSE: Duration = Duration::from_millis(10);
/// Time for which a pod without a response is remembered.
const SILENCE_MEMORY: Duration = Duration::from_secs(600);

/// `NAMESPACE/NAME` of a Service, and the address of one of its pods.
pub(super) type BackendAddress = (String, IpAddr);

/// Open questions by `NAMESPACE/NAME` of the gateway pod.
#[derive(Default)]
pub(super) struct Gateways(Mutex<HashMap<String, Questions>>);

#[derive(Default)]
struct Questions {
    /// Each sender is dropped when its wait is over.
    open: Vec<(BackendAddress, oneshot::Sender<()>)>,
    has_task: bool,
    /// Time of the last request, if it timed out. Waits then ask, but do not wait for the response.
    silent_at: Option<Instant>,
}

/// Returns the serving gateway pods that may send to the Services of a namespace, by `NAMESPACE/NAME`. The gateways of other
/// tenants cannot delay it.
pub(super) fn gateway_pods(view: &View, namespace: &str) -> Vec<(String, Endpoint)> {
    let mut granted = BTreeSet::new();
    for grant in view.range(&format!("{REFERENCE_GRANTS}{namespace}/"), None) {
        let grant = grant.parse_value().unwrap_or_default();
        granted.extend(items(&grant, "spec.from").iter().map(|from| text(from, "namespace").to_owned()));
    }
    let own = BTreeSet::from([SYSTEM_NAMESPACE, namespace]);
    let others = granted.iter().map(String::as_str).filter(|other| !own.contains(other));
    let namespaces = own.iter().copied().chain(others).take(MAX_NAMESPACES);
    let pods = namespaces.flat_map(|namespace| {
        serving_pods(view, namespace).into_iter().filter_map(move |name| {
            let target =
                pod_target(view, namespace, &ProxyName { https: false, name: &name, port: ADMIN_PORT });
            Some((format!("{namespace}/{name}"), target.ok()?))
        })
    });
    pods.take(MAX_PODS).collect()
}

fn serving_pods(view: &View, namespace: &str) -> BTreeSet<String> {
    let mut pods = BTreeSet::new();
    for slice in view.range(&format!("{SLICES}{namespace}/"), None) {
        if slice.selectable().is_ok_and(|labels| labels.label(BUILT_IN_GATEWAY).is_some()) {
            let slice = slice.parse_value().unwrap_or_default();
            let serving = items(&slice, "endpoints").iter().filter(|e| flag(e, "conditions.serving"));
            pods.extend(serving.map(|endpoint| text(endpoint, "targetRef.name").to_owned()));
        }
    }
    pods
}

impl Gateways {
    /// Waits until a gateway pod does not send to a backend, or cannot be asked.
    pub(super) async fn released(
        self: &Arc<Self>,
        agents: &Arc<Agents>,
        (pod, target): &(String, Endpoint),
        backend: BackendAddress,
    ) {
        let (sender, ended) = oneshot::channel();
        let is_silent = {
            let mut all = self.0.lock();
            let questions = all.entry(pod.clone()).or_default();
            questions.open.push((backend, sender));
            if !std::mem::replace(&mut questions.has_task, true) {
                tokio::spawn(self.clone().ask_all(agents.clone(), pod.clone(), target.clone()));
            }
            questions.silent_at.is_some()
        };
        if !is_silent {
            // Nothing is sent.
            _ = ended.await;
        }
    }

    /// Repeats the open questions to one pod until there are none.
    async fn ask_all(self: Arc<Self>, agents: Arc<Agents>, pod: String, target: Endpoint) {
        while let Some(asked) = self.take_questions(&pod) {
            let backends = Vec::from_iter(asked.iter().map(|(backend, _)| backend));
            let response = timeout(PATIENCE, ask(&agents, &target, &backends)).await;
            let is_silent = response.is_err();
            let in_use = response.unwrap_or_else(|late| Err(late.into())).unwrap_or_else(|error| {
                tracing::debug!(pod, error, "cannot ask a gateway pod for its endpoints");
                Vec::new()
            });
            let unanswered = asked.into_iter().zip(in_use).filter(|(_, is_used)| *is_used);
            {
                let mut all = self.0.lock();
                let questions = all.entry(pod.clone()).or_default();
                if is_silent && questions.silent_at.is_none() {
                    tracing::warn!(
                        pod,
                        "gateway pod does not respond: deleted pods do not wait for it until it does"
                    );
                }
                questions.silent_at = is_silent.then(Instant::now);
                questions.open.extend(unanswered.map(|(question, _)| question));
                questions.open.retain(|(_, sender)| !is_silent && !sender.is_closed());
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns the next questions to a pod. Without any, its task must end.
    fn take_questions(&self, pod: &str) -> Option<Vec<(BackendAddress, oneshot::Sender<()>)>> {
        let mut all = self.0.lock();
        let questions = all.get_mut(pod)?;
        if !questions.open.is_empty() {
            return Some(questions.open.drain(..questions.open.len().min(MAX_BACKENDS)).collect());
        }
        questions.has_task = false;
        all.retain(|_, other| {
            other.has_task || other.silent_at.is_some_and(|at| at.elapsed() < SILENCE_MEMORY)
        });
        None
    }
}

/// Returns for each backend whether the gateway pod sends to it. The pod delays its response a little while it sends to all.
async fn ask(
    agents: &Agents,
    target: &Endpoint,
    backends: &[&BackendAddress],
) -> Result<Vec<bool>, BoxError> {
    let request = http::Request::post("/endpoints-in-use")
        .header(http::header::HOST, https::authority(&target.host, target.port))
        .body(Full::new(Bytes::from(serde_json::to_vec(backends)?)))?;
    let stream = agents.dial(&target.host, target.port, target.pod_node.as_deref()).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // It ends when the response is dropped. Its errors reach the response, too.
    tokio::spawn(connection);
    let response = sender.send_request(request).await?;
    if !response.status().is_success() {
        return Err(format!("it returned {}", response.status()).into());
    }
    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await?;
    Ok(serde_json::from_slice(&body.to_bytes())?)
}
