//! Control loops that keep the overlay in sync with the Nodes, and publish this node's WireGuard key.

use std::collections::BTreeSet;
use std::time::Duration;

use client::{Api, Cache, Changes};
use futures::{FutureExt, StreamExt};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use prometheus::IntGauge;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::keys::KEY_ANNOTATION;
use super::link::Overlay;
use super::plan::{LocalNode, Plan, plan};
use crate::backoff::BACKOFF;
use crate::kernel::KernelError;
use crate::kernel::drift::{Alert, DriftWatch, RETRY_DELAY};
use crate::pod_network::Encryption;

/// Time for the other end of a new tunnel to configure it, before routes move there. WireGuard repeats a lost handshake only
/// after 5 s.
const TUNNEL_DELAY: Duration = Duration::from_secs(2);

/// Interval at which sysctls and WireGuard are read, which have no events.
const POLL_INTERVAL: Duration = Duration::from_millis(800);

/// Keeps the overlay in sync with the Nodes.
pub struct OverlayController {
    pub local: LocalNode,
    pub nodes: Cache<Node>,
    pub api: Api<Node>,
    /// Empty until the overlay has them.
    pub pod_cidrs: watch::Sender<Vec<IpNet>>,
    pub nodes_without_key: IntGauge,
}

impl OverlayController {
    /// Runs until `shutdown` is cancelled.
    pub async fn run(self, overlay: Overlay, drift_watch: DriftWatch, shutdown: CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = self.sync(overlay, drift_watch) => tracing::error!("overlay controller ended: the node cache has stopped"),
            () = self.publish_key() => {}
        }
    }

    async fn sync(&self, mut overlay: Overlay, mut drift_watch: DriftWatch) {
        let mut changes = self.nodes.changes();
        let mut desired = Plan::default();
        let mut applied = None;
        let mut is_damaged = false;
        let mut polls = tokio::time::interval(POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.nodes.synced().await;
        loop {
            while let Some(Some(_)) = changes.next().now_or_never() {}
            let nodes = self.nodes.list();
            let latest = plan(&self.local, &nodes.iter().map(|node| &**node).collect::<Vec<_>>());
            drop(nodes);
            // A deleted Node object is created again by the agent: the configuration stays until then.
            if !latest.own.is_empty() {
                desired = latest;
            }
            if !desired.own.is_empty() && (is_damaged || applied.as_ref() != Some(&desired)) {
                let before = applied.take().filter(|_| !is_damaged);
                let result = async {
                    if is_damaged {
                        overlay.reopen().await?;
                    }
                    self.apply(&mut overlay, &desired, before).await
                };
                let result = result.await;
                is_damaged = result.is_err();
                drift_watch.finish(result);
                if is_damaged {
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                applied = Some(desired.clone());
            }
            match wait(&mut changes, (&overlay, applied.as_ref()), (&mut drift_watch, &mut polls)).await {
                Wake::NodesChanged => {}
                Wake::Damaged => is_damaged = true,
                Wake::CacheStopped => return,
            }
        }
    }

    async fn apply(
        &self,
        overlay: &mut Overlay,
        plan: &Plan,
        before: Option<Plan>,
    ) -> Result<(), KernelError> {
        let has_changed = *self.pod_cidrs.borrow() != plan.own;
        if has_changed || before.is_none() {
            overlay.set_pod_cidrs(&plan.own).await?;
        }
        overlay.accept_peers(plan).await?;
        if before.is_some_and(|before| moves_to_tunnel(&before, plan))
            && self.local.encryption == Encryption::Preferred
        {
            tokio::time::sleep(TUNNEL_DELAY).await;
        }
        overlay.set_routes(plan).await?;
        if has_changed {
            self.pod_cidrs.send_replace(plan.own.clone());
            if let Some(family) = self.local.families.get(plan.own.len()) {
                let family = family.name();
                tracing::warn!(
                    "pods get no {family} address: this node has no such pod CIDR. Check --cluster-cidr of the servers"
                );
            }
        }
        self.report_nodes_without_key(plan.without_key);
        tracing::debug!(own = ?plan.own, vxlan = plan.vxlan.len(), tunnels = plan.tunnels.len(), "overlay updated");
        Ok(())
    }

    fn report_nodes_without_key(&self, nodes: usize) {
        if nodes as i64 > self.nodes_without_key.get() {
            let effect =
                if self.local.encryption == Encryption::Required { "dropped" } else { "not encrypted" };
            tracing::warn!(
                nodes,
                "other nodes have no WireGuard key of their own: traffic to their pods is {effect}"
            );
        }
        self.nodes_without_key.set(nodes as i64);
    }

    /// Keeps the annotation of this node equal to its key; removes it without encryption. Never returns.
    async fn publish_key(&self) {
        let name = &self.local.name;
        let key = self.local.key.map(|key| key.to_string());
        let patch = Patch::Merge(json!({"metadata": {"annotations": {KEY_ANNOTATION: key}}}));
        let differs = |node: &Node| node.annotations().get(KEY_ANNOTATION) != key.as_ref();
        let mut changes = self.nodes.changes().filter(|change| std::future::ready(&*change.key.name == name));
        while changes.next().await.is_some() {
            let mut backoff = BACKOFF;
            while self.nodes.get("", name).is_some_and(|node| differs(&node)) {
                let Err(error) = self.api.patch(name, &PatchParams::default(), &patch).await else { break };
                tracing::warn!(%error, "cannot publish the node's WireGuard key, retrying");
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
        std::future::pending().await
    }
}

enum Wake {
    NodesChanged,
    Damaged,
    CacheStopped,
}

/// Waits until a Node changes, or the kernel differs from the applied plan.
async fn wait(
    changes: &mut Changes<Node>,
    (overlay, applied): (&Overlay, Option<&Plan>),
    (drift_watch, polls): (&mut DriftWatch, &mut Interval),
) -> Wake {
    loop {
        let alert = tokio::select! {
            change = changes.next() => return change.map_or(Wake::CacheStopped, |_| Wake::NodesChanged),
            alert = drift_watch.alert() => Some(alert),
            _ = polls.tick() => None,
        };
        let drift = match (alert, applied) {
            (Some(Alert::Table), _) => return Wake::Damaged,
            (_, None) => continue,
            (Some(Alert::Compare), Some(plan)) => match overlay.drift(plan).await {
                // A list of the kernel may lack an entry if others change while it is read.
                Ok(Some(_)) => overlay.drift(plan).await,
                intact => intact,
            },
            (None, Some(_)) => overlay.silent_drift(),
        };
        if let Ok(Some(drift)) = &drift {
            drift_watch.damaged(drift);
            return Wake::Damaged;
        }
        drift_watch.finish(drift.map(drop));
    }
}

/// Returns whether a pod CIDR that was reached with VXLAN gets a tunnel.
fn moves_to_tunnel(before: &Plan, now: &Plan) -> bool {
    let added: BTreeSet<&IpNet> = now.encrypted.difference(&before.encrypted).collect();
    before.vxlan.iter().any(|peer| added.contains(&peer.pod_cidr))
}
