//! Claim of the node's name: only one machine may use it, or both would run its pods.
//!
//! The node's Lease names the address of that machine. A machine with another address takes the name over only if the
//! Lease is not being renewed, and a new one only if no pod that must not run twice may still run on the old one. A machine
//! that has got the data directory of another one is a new one, too.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use api::well_known::NODE_LEASE_NAMESPACE;
use client::Api;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::ResourceExt;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use rules::fencing::must_run_once;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::pod::spec;

/// Annotation of the Lease: address of the machine that holds the name.
const ADDRESS: &str = "trireme.io/address";
/// Field manager of the Lease, as on Kubernetes.
const FIELD_MANAGER: &str = "kubelet";
/// Duration given in the Lease, as by a kubelet.
pub(super) const LEASE_S: i32 = 40;
/// Bounds of the time for which a Lease is watched for one renewal. These are 10 or 11 s apart.
const OBSERVATION_S: (i32, i32) = (5, 15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time after which an agent that has run before starts without an answer of a server.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit of a claim: two observations, and 15 s for its requests.
const TIMEOUT: Duration = Duration::from_secs(45);
const RETRY: Duration = Duration::from_secs(1);

pub(super) fn patch_params() -> PatchParams {
    PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() }
}

/// Reason why this machine may not use its node name.
#[derive(Debug, thiserror::Error)]
pub enum NameConflict {
    #[error(
        "node name {name:?} is in use by the machine at {address}, which is sending heartbeats. Give this machine \
         another --name, or stop the other one. Behind NAT, both may have the same address"
    )]
    InUse { name: String, address: IpAddr },
    #[error(
        "node name {name:?} belongs to the machine at {address}, which sends no heartbeats but may still run the pod \
         {pod}. Give this machine another --name, or make sure that the other one is off and run `kubectl delete node \
         {name}`"
    )]
    HasPod { name: String, address: IpAddr, pod: String },
}

#[derive(Debug, thiserror::Error)]
enum ClaimError {
    #[error(transparent)]
    Conflict(#[from] NameConflict),
    #[error(transparent)]
    Api(#[from] kube::Error),
}

/// Claims a node name for one machine.
pub struct NameClaim {
    pub client: kube::Client,
    pub node_name: String,
    pub address: IpAddr,
}

impl NameClaim {
    /// Claims the name before the agent changes anything in the cluster. A machine that has not run the agent before
    /// (`is_new`) waits for a server. Any other must be able to start without one: its heartbeats repeat the claim.
    ///
    /// # Errors
    /// Another machine has the name.
    pub async fn at_start(&self, is_new: bool) -> Result<(), NameConflict> {
        if is_new {
            while !self.attempt(true).await? {
                sleep(RETRY).await;
            }
        } else if let Ok(Ok(lease)) = timeout(START_TIMEOUT, self.leases().get_opt(&self.node_name)).await
            && !lease.is_some_and(|lease| self.holds(&lease))
        {
            self.attempt(false).await?;
        }
        Ok(())
    }

    /// Tries to claim the name. Returns `false` if the servers failed.
    pub(super) async fn attempt(&self, is_new: bool) -> Result<bool, NameConflict> {
        match timeout(TIMEOUT, self.claim(is_new)).await {
            Ok(Ok(())) => return Ok(true),
            Ok(Err(ClaimError::Conflict(conflict))) => return Err(conflict),
            Ok(Err(ClaimError::Api(error))) => tracing::warn!(%error, "node name not claimed yet"),
            Err(_) => tracing::warn!("node name not claimed yet: no server answers"),
        }
        Ok(false)
    }

    pub(super) fn leases(&self) -> Api<Lease> {
        Api::namespaced(self.client.clone(), NODE_LEASE_NAMESPACE)
    }

    /// Returns whether the Lease names this machine.
    pub(super) fn holds(&self, lease: &Lease) -> bool {
        holder(lease) == Some(self.address)
    }

    async fn claim(&self, is_new: bool) -> Result<(), ClaimError> {
        let leases = self.leases();
        let name = self.node_name.clone();
        let mut lease = leases.get_opt(&name).await?;
        let node = Api::<Node>::all(self.client.clone()).get_opt(&name).await?;
        // Kubelets do not annotate the Lease.
        let registered = || rules::nodes::agent_address(node.as_ref()?).map(|agent| agent.ip());
        let other = lease.as_ref().and_then(holder).or_else(registered);
        // Behind another NAT, another machine can have the same address.
        let may_share_address = is_new && node.as_ref().is_some_and(rules::nodes::is_behind_nat);
        if let Some(address) = other.filter(|other| *other != self.address || may_share_address) {
            if let Some(lease) = &mut lease
                && self.is_renewed(lease).await?
            {
                return Err(NameConflict::InUse { name, address }.into());
            }
            if node.is_some_and(|node| is_new || is_other_machine(&node, &runtime::system_uuid()))
                && let Some(pod) = self.pod_that_runs_once().await?
            {
                return Err(NameConflict::HasPod { name, address, pod }.into());
            }
            tracing::warn!(node = name, previous = %address, "taking over the node name from another address");
        }
        let Some(lease) = lease else {
            let params =
                PostParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PostParams::default() };
            leases.create(&params, &self.new_lease()).await?;
            return Ok(());
        };
        let metadata =
            json!({"resourceVersion": lease.resource_version(), "annotations": {ADDRESS: self.address}});
        leases.patch(&name, &patch_params(), &Patch::Merge(json!({"metadata": metadata}))).await?;
        Ok(())
    }

    /// Returns whether the holder of the Lease is alive. Updates `lease` after a late renewal, which would fail the takeover.
    async fn is_renewed(&self, lease: &mut Lease) -> kube::Result<bool> {
        let Some(renewed) = self.next_renewal(lease).await? else { return Ok(false) };
        // The servers can show the last heartbeat of a holder after its death, but only once.
        let may_be_late = renewed.annotations().contains_key(api::meta::RENEWED_BY_HEARTBEATS);
        if !may_be_late || holder(&renewed) != holder(lease) {
            return Ok(true);
        }
        *lease = renewed;
        Ok(self.next_renewal(lease).await?.is_some())
    }

    /// Returns the Lease if it is renewed within its duration. Clocks are not compared.
    async fn next_renewal(&self, lease: &Lease) -> kube::Result<Option<Lease>> {
        let renewal = |lease: &Lease| lease.spec.as_ref().and_then(|spec| spec.renew_time.clone());
        let duration = lease.spec.as_ref().and_then(|spec| spec.lease_duration_seconds).unwrap_or(LEASE_S);
        let until = Instant::now() + spec::seconds(duration.clamp(OBSERVATION_S.0, OBSERVATION_S.1).into());
        while Instant::now() < until {
            sleep(POLL_INTERVAL).await;
            let now = self.leases().get_opt(&self.node_name).await?;
            if now.as_ref().is_some_and(|now| renewal(now) != renewal(lease)) {
                return Ok(now);
            }
        }
        Ok(None)
    }

    /// Returns a pod of the node that must not run twice.
    async fn pod_that_runs_once(&self) -> kube::Result<Option<String>> {
        let params = ListParams::default().fields(&format!("spec.nodeName={}", self.node_name));
        let pods = Api::<Pod>::all(self.client.clone()).list(&params).await?;
        let has_ended = |pod: &Pod| {
            matches!(
                pod.status.as_ref().and_then(|status| status.phase.as_deref()),
                Some("Succeeded" | "Failed")
            )
        };
        Ok(pods
            .iter()
            .find(|pod| !has_ended(pod) && must_run_once(pod, |_| None))
            .map(|pod| format!("{}/{}", spec::namespace(pod), spec::name(pod))))
    }

    fn new_lease(&self) -> Lease {
        Lease {
            metadata: ObjectMeta {
                name: Some(self.node_name.clone()),
                namespace: Some(NODE_LEASE_NAMESPACE.to_owned()),
                annotations: Some(BTreeMap::from([(ADDRESS.to_owned(), self.address.to_string())])),
                ..ObjectMeta::default()
            },
            spec: Some(LeaseSpec {
                holder_identity: Some(self.node_name.clone()),
                lease_duration_seconds: Some(LEASE_S),
                renew_time: Some(MicroTime(jiff::Timestamp::now())),
                ..LeaseSpec::default()
            }),
        }
    }
}

fn holder(lease: &Lease) -> Option<IpAddr> {
    lease.annotations().get(ADDRESS)?.parse().ok()
}

/// Returns whether the Node was registered by a machine that is known to differ from the one with this UUID.
fn is_other_machine(node: &Node, system_uuid: &str) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    !system_uuid.is_empty()
        && info.is_some_and(|info| !["", system_uuid].contains(&info.system_uuid.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_differ_only_if_both_have_a_uuid() {
        for (registered, current, expected) in
            [("a", "a", false), ("a", "b", true), ("", "b", false), ("a", "", false)]
        {
            let node = serde_json::from_value(json!({"status": {"nodeInfo": {"systemUUID": registered}}}));
            assert_eq!(is_other_machine(&node.unwrap(), current), expected, "{registered:?} {current:?}");
        }
    }
}
