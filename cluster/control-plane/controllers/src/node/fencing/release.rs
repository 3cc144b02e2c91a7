//! Releases fenced pods whose promises have run out: deletes them without their agent's confirmation, so that they are replaced.
//!
//! The crate `fencing` decides. Zones, eviction rates and other nodes play no part, because such a pod has been killed already.

use crate::node::heartbeats::{Heartbeats, lease_version};
use crate::node::taints::is_about_readiness;
use crate::{
    caches::DECLARED_BY_NODE,
    common::{
        objects::{api_in, name, namespace},
        pods::{fenced_by, is_deleting, is_terminal},
    },
    context::ControllerContext,
    controller::{Controller, keys_of_changes, run_controller},
};
use api::well_known::NODE_LEASE_NAMESPACE;
use client::{Api, EventType, ObjectKey, Recorder};
use fencing::{Answers, Silence, Statement, Terms, may_release, release_delay};
use futures::{StreamExt, stream::FuturesUnordered};
use k8s_openapi::{
    api::{
        coordination::v1::Lease,
        core::v1::{Node, Pod},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use kube::{
    Resource,
    api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions},
};
use rules::{fencing::conditions, nodes::has_agent, placement::taints};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, timeout};

const WITNESS_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before the witnesses are asked again: a tenth of the time for which a release is overdue, within these limits.
const SHORTEST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// Time for which a release is overdue before it is reported. The promises of witnesses may be a little newer than the last heartbeat.
const REPORT_AFTER: Duration = Duration::from_secs(5);

pub(crate) async fn run(context: ControllerContext, heartbeats: Heartbeats) {
    let nodes = keys_of_changes(context.caches.pods.changes_from_index(DECLARED_BY_NODE), |change| {
        Some(ObjectKey::new("", fenced_by(change.new.as_deref()?)?))
    });
    let controller =
        Releases { recorder: context.recorder("node-controller"), context: context.clone(), heartbeats };
    run_controller(context, controller, vec![nodes]).await;
}

/// Returns the time until the first release of a pod of the node is due; `None` if there is none to wait for.
pub(crate) fn time_until_release(
    context: &ControllerContext,
    heartbeats: &Heartbeats,
    node: &str,
) -> Option<Duration> {
    let pods = context.caches.pods.by_index(DECLARED_BY_NODE, node);
    let delay = pods.into_iter().filter_map(DeclaredPod::new).map(|pod| pod.delay()).min()?;
    Some(delay.saturating_sub(heartbeats.silence(node, Instant::now())?.duration))
}

struct Releases {
    context: ControllerContext,
    recorder: Recorder,
    heartbeats: Heartbeats,
}

struct DeclaredPod {
    pod: Arc<Pod>,
    terms: Terms,
}

impl DeclaredPod {
    /// Returns `None` if a release would change nothing.
    fn new(pod: Arc<Pod>) -> Option<DeclaredPod> {
        let has_ended = is_terminal(&pod)
            && (!is_deleting(&pod) || pod.metadata.deletion_grace_period_seconds == Some(0));
        let terms = conditions::declared(&pod).filter(|_| !has_ended)?;
        Some(DeclaredPod { pod, terms })
    }

    fn delay(&self) -> Duration {
        release_delay(self.terms.limits)
    }
}

impl Controller for Releases {
    fn name(&self) -> &'static str {
        "fencing_releases"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let pods = self.context.caches.pods.by_index(DECLARED_BY_NODE, &key.name);
        let pods: Vec<DeclaredPod> = pods.into_iter().filter_map(DeclaredPod::new).collect();
        if pods.is_empty() {
            return Ok(None);
        }
        let Some(servers) = self.heartbeats.silence(&key.name, Instant::now()) else {
            self.create_lease(&key.name).await?;
            return Ok(Some(LONGEST_PAUSE));
        };
        let pause = |pod: &DeclaredPod| match servers.duration.checked_sub(pod.delay()) {
            Some(overdue) => (overdue / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE),
            None => pod.delay() - servers.duration,
        };
        let next = pods.iter().map(pause).min();
        let due: Vec<DeclaredPod> = pods.into_iter().filter(|pod| servers.duration >= pod.delay()).collect();
        // The backoff of the queue would grow during an outage, and delay the failover after it.
        if !due.is_empty()
            && self.tainted_node(&key.name).is_some_and(|node| has_agent(&node))
            && let Err(error) = self.release_due(&key.name, &due, servers).await
        {
            tracing::warn!(node = %key.name, %error, "fenced pods not released, retrying");
        }
        Ok(next)
    }
}

impl Releases {
    async fn release_due(
        &self,
        node: &str,
        due: &[DeclaredPod],
        servers: Silence,
    ) -> Result<(), kube::Error> {
        let first = self.ask_witnesses(node, due, servers, None).await;
        let mut second = None;
        if due.iter().any(|pod| may_release(&pod.terms, &first, &first)) {
            let Some(servers) = self.ask_servers(node).await? else { return Ok(()) };
            second = Some(self.ask_witnesses(node, due, servers, Some(&first)).await);
        }
        let mut result = Ok(());
        for pod in due {
            if second.as_ref().is_some_and(|second| may_release(&pod.terms, &first, second)) {
                result = result.and(self.release(node, &pod.pod).await);
            } else if servers.duration >= pod.delay() + REPORT_AFTER {
                self.recorder.event_for(
                    &*pod.pod,
                    EventType::Warning,
                    "FailoverBlocked",
                    obstacles(node, pod, &first),
                );
            }
        }
        result
    }

    /// Returns the Node if it has lost its readiness for new pods. Until then, it could get the replacement.
    fn tainted_node(&self, node: &str) -> Option<Arc<Node>> {
        self.context.caches.nodes.get("", node).filter(|node| taints(node).iter().any(is_about_readiness))
    }

    /// Reads the node's last promise from the quorum; `None` if its pods cannot be released.
    async fn ask_servers(&self, node: &str) -> Result<Option<Silence>, kube::Error> {
        let client = &self.context.client;
        let lease = api_in::<Lease>(client, NODE_LEASE_NAMESPACE).get_opt(node).await?;
        let is_binding =
            Api::<Node>::all(client.clone()).get_opt(node).await?.as_ref().is_some_and(has_agent);
        let version = lease.as_ref().and_then(lease_version).filter(|_| is_binding);
        Ok(version.map(|version| Silence { version, duration: Duration::ZERO }))
    }

    /// Asks the witnesses of the pods in parallel. Does not wait for more answers than all pods need.
    async fn ask_witnesses(
        &self,
        node: &str,
        due: &[DeclaredPod],
        servers: Silence,
        first: Option<&Answers>,
    ) -> Answers {
        let names: BTreeSet<&String> =
            due.iter().flat_map(|pod| &pod.terms.witnesses).map(|witness| &witness.node).collect();
        let mut requests: FuturesUnordered<_> =
            names.into_iter().map(|witness| self.ask_witness(witness, node)).collect();
        let mut answers = Answers { servers, witnesses: BTreeMap::new() };
        while !due.iter().all(|pod| may_release(&pod.terms, first.unwrap_or(&answers), &answers))
            && let Some(statement) = requests.next().await
        {
            answers.witnesses.extend(statement.map(|statement| (statement.witness, statement.silence)));
        }
        answers
    }

    async fn ask_witness(&self, witness: &str, node: &str) -> Option<Statement> {
        // A node has written the name, so only that of an existing Node may become part of a path.
        self.context.caches.nodes.get("", witness)?;
        let request = http::Request::put(format!("/api/v1/nodes/{witness}/proxy/silences/{node}"))
            .body(Vec::new())
            .ok()?;
        match timeout(WITNESS_TIMEOUT, self.context.client.request(request)).await {
            Ok(Ok(statement)) => Some(statement),
            failed => {
                tracing::debug!(node, witness, ?failed, "witness did not respond");
                None
            }
        }
    }

    /// Fails if the pod has changed since it was read: its node may have declared it again.
    async fn release(&self, node: &str, pod: &Pod) -> Result<(), kube::Error> {
        let api = api_in::<Pod>(&self.context.client, namespace(&pod.metadata));
        let pod_name = name(&pod.metadata);
        let message = format!("The promises of node {node} have run out, so the pod has been stopped there");
        let disruption =
            conditions::condition("DisruptionTarget", "True", "DeletionByTaintManager", message.clone());
        let patch = Patch::Strategic(conditions::patch(pod, disruption, Time(jiff::Timestamp::now())));
        let ObjectMeta { uid, resource_version, .. } =
            api.patch_status(pod_name, &PatchParams::default(), &patch).await?.metadata;
        let params =
            DeleteParams::default().grace_period(0).preconditions(Preconditions { uid, resource_version });
        api.delete(pod_name, &params).await?;
        tracing::info!(pod = pod_name, node, "fenced pod released");
        self.recorder.event_for(pod, EventType::Normal, "Released", message);
        if pod.metadata.finalizers.as_ref().is_some_and(|finalizers| !finalizers.is_empty())
            && !is_terminal(pod)
        {
            // A Job may wait for the final phase before it removes its finalizer.
            let patch = serde_json::json!({ "metadata": { "uid": pod.metadata.uid }, "status": { "phase": "Failed" } });
            crate::common::api_errors::ignore_not_found(
                api.patch_status(pod_name, &PatchParams::default(), &Patch::Merge(patch)).await,
            )?;
        }
        Ok(())
    }

    /// Creates the missing Lease of an unreachable node. Only an object that stays the same proves that no heartbeat was stored.
    async fn create_lease(&self, node: &str) -> Result<(), kube::Error> {
        let Some(owner) = self.tainted_node(node) else {
            return Ok(());
        };
        let owner_references = owner.owner_ref(&()).map(|reference| vec![reference]);
        let metadata = ObjectMeta { name: Some(node.to_owned()), owner_references, ..ObjectMeta::default() };
        let leases = api_in::<Lease>(&self.context.client, NODE_LEASE_NAMESPACE);
        leases.create(&PostParams::default(), &Lease { metadata, spec: None }).await.map(drop)
    }
}

/// Describes why a pod is not released.
fn obstacles(node: &str, pod: &DeclaredPod, answers: &Answers) -> String {
    let states = pod.terms.witnesses.iter().map(|witness| match answers.witnesses.get(&witness.address) {
        None => format!("{} does not respond", witness.node),
        Some(silence) if silence.duration < pod.delay() => {
            format!("{} has had contact with it or has restarted", witness.node)
        }
        Some(_) => format!("{} consents", witness.node),
    });
    format!(
        "The pod may still run on node {node}. Its replacement needs the consent of {} of the node's witnesses: {}",
        pod.terms.consents_needed(),
        states.collect::<Vec<_>>().join(", ")
    )
}
