//! Collects the input for the admission of each pod, and preempts other pods where necessary.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::Api;
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{AdmittedPod, Amounts, Decision, NodeState, Rejection, decide, depends_on_node_object};
use crate::common::events::EventRecorder;
use crate::common::metrics::Metrics;
use crate::pod::input::Input;
use crate::pod::spec;
use crate::pod::state::{FailureCause, PodFailure, Stage};
use crate::pod::workers::{PodView, PodWorkers};
use crate::pod_settings::security::{self, SecurityConfig};
use crate::resources::pressure::Pressures;

/// Time limit for reading the Node again before a pod is rejected because of it. After that the cached Node counts.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Resources held by a pod, with the version of the pod from which they were computed.
type CachedPod = (Arc<Pod>, Arc<AdmittedPod>);

/// Admits pods to this node.
pub struct AdmissionHandler {
    pub client: kube::Client,
    pub node_name: String,
    /// The Node object of this node.
    pub node: watch::Receiver<Option<Arc<Node>>>,
    pub allocatable: Amounts,
    pub pressures: watch::Receiver<Pressures>,
    pub shutting_down: watch::Receiver<bool>,
    pub security: SecurityConfig,
    pub workers: PodWorkers,
    pub events: EventRecorder,
    pub metrics: Metrics,
    /// By uid.
    pub cache: Mutex<HashMap<String, CachedPod>>,
}

impl AdmissionHandler {
    /// Decides whether the node admits `pod`.
    pub async fn admit(&self, pod: &Pod) -> Decision {
        let others = self.other_pods(spec::uid(pod));
        let known = self.node.borrow().clone();
        let first = self.decide(pod, known.as_deref(), &others);
        if !matches!(&first, Decision::Reject(rejection) if depends_on_node_object(rejection)) {
            return first;
        }
        let api: Api<Node> = Api::all(self.client.clone());
        match timeout(NODE_TIMEOUT, api.get(&self.node_name)).await {
            Ok(Ok(node)) => self.decide(pod, Some(&node), &others),
            Ok(Err(_)) | Err(_) => first,
        }
    }

    fn decide(&self, pod: &Pod, node: Option<&Node>, pods: &[Arc<AdmittedPod>]) -> Decision {
        let state = NodeState {
            node,
            allocatable: &self.allocatable,
            pods,
            pressures: *self.pressures.borrow(),
            security: security::check_on_node(pod, &self.security),
            shutting_down: *self.shutting_down.borrow(),
        };
        decide(pod, state)
    }

    /// Resources held by all pods except `uid`, those included that have not started yet.
    fn other_pods(&self, uid: &str) -> Vec<Arc<AdmittedPod>> {
        let views = self.workers.views();
        let admitted = self.workers.admitted();
        let running = views.iter().filter(|v| holds_resources(v)).map(|v| &v.state.pod);
        let mut cache = self.cache.lock();
        let mut current = HashMap::new();
        for pod in running.chain(&admitted).filter(|p| spec::uid(p) != uid) {
            let known = cache.remove(spec::uid(pod)).filter(|(version, _)| Arc::ptr_eq(version, pod));
            let resources = known.map_or_else(|| Arc::new(AdmittedPod::new(pod)), |(_, resources)| resources);
            current.insert(spec::uid(pod).to_owned(), (pod.clone(), resources));
        }
        *cache = current;
        cache.values().map(|(_, resources)| resources.clone()).collect()
    }

    /// Preempts the pods `victims` for a critical pod. Resolves when none of their containers runs any more.
    pub fn preempt(&self, victims: &[String], shortage: &str) -> impl Future<Output = ()> + Send + use<> {
        const MESSAGE: &str = "Preempted in order to admit critical pod";
        let mut views = Vec::new();
        for worker in victims.iter().filter_map(|uid| self.workers.get(uid)) {
            self.events.pod(&worker.pod(), None, true, "Preempting", MESSAGE.to_owned());
            self.metrics.preemptions.with_label_values(&[shortage]).inc();
            let disruption = "Pod was preempted by Kubelet to accommodate a critical pod.".to_owned();
            let failure = PodFailure {
                reason: "Preempting".to_owned(),
                message: MESSAGE.to_owned(),
                cause: FailureCause::Disrupted(disruption),
            };
            worker.send(Input::Terminate { failure, grace_s: None });
            views.push(worker.view);
        }
        async move {
            for mut view in views {
                // A worker that has ended holds no resources either.
                let _ = view.wait_for(|v| !holds_resources(v)).await;
            }
        }
    }

    /// Records the rejection of a pod and returns the failure for its status.
    pub fn reject(&self, pod: &Pod, rejection: Rejection) -> PodFailure {
        let Rejection { reason, message } = rejection;
        tracing::info!(pod = %spec::display(pod), reason, message, "pod rejected");
        self.metrics.rejections.with_label_values(&[&reason]).inc();
        self.events.pod(pod, None, true, &reason, message.clone());
        let message = format!("Pod was rejected: {message}");
        PodFailure { reason, message, cause: FailureCause::Rejected }
    }
}

/// Returns whether the pod holds its resource reservation. Force-deleted pods do not: others may use it already.
fn holds_resources(view: &PodView) -> bool {
    !view.has_ended() && view.state.stage != Stage::Cleaning && !view.state.removed
}
