//! Removes the claims that have the names of restored ones, with their pods.
//!
//! No workload is changed, so an interrupted swap leaves none scaled down. A Lease reserves the names of the claims instead:
//! until it expires, neither a StatefulSet nor a GitOps tool can create them again.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use api::annotations::{RESERVED_CLAIMS, SWAP_LEASE};
use api::formats::quantity::Quantity;
use api::json::{Value, get, int, json, members, text};
use api::{Status, meta};

use super::snapshot::uses_claim;
use super::step::{Action, Step};
use crate::cluster::{Cluster, DRY_RUN, Polling};
use crate::managers::{SWAP, UNDO};
use crate::object::{ObjectName, uid};

const LEASE_VERSION: &str = "coordination.k8s.io/v1";
/// It allows for a client whose clock is behind that of the servers.
const LEASE_SECONDS: u64 = 120;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time to wait for a pod to start, or to stop after its grace period.
const POD_WAIT: Duration = Duration::from_secs(90);

/// The names of claims, by namespace.
pub(super) struct Reservation<'s>(BTreeMap<&'s str, Vec<&'s str>>);

fn lease(namespace: &str) -> ObjectName {
    ObjectName {
        group: "coordination.k8s.io".to_owned(),
        ..ObjectName::core("leases", namespace, SWAP_LEASE)
    }
}

impl<'s> Reservation<'s> {
    pub(super) fn new(steps: &'s [Step]) -> Self {
        let mut claims = BTreeMap::<_, Vec<_>>::new();
        for step in steps.iter().filter(|step| step.name.is_claim()) {
            claims.entry(step.name.namespace.as_str()).or_default().push(step.name.name.as_str());
        }
        Self(claims)
    }

    /// Creates or renews the Leases. It takes over those of an interrupted swap.
    pub(super) async fn write(&self, cluster: &Cluster, options: &str) -> Result<(), Status> {
        for (namespace, claims) in &self.0 {
            let now = meta::micro_time(jiff::Timestamp::now());
            let object = json!({
                "apiVersion": LEASE_VERSION, "kind": "Lease",
                "metadata": { "name": SWAP_LEASE, "annotations": { RESERVED_CLAIMS: claims.join(" ") } },
                "spec": { "holderIdentity": UNDO, "leaseDurationSeconds": LEASE_SECONDS, "renewTime": now },
            });
            let name = lease(namespace);
            let query = format!("?fieldManager={UNDO}{options}");
            match cluster.send("POST", &(name.collection_path(LEASE_VERSION) + &query), Some(&object)).await {
                Err(status) if status.code == 409 => {
                    cluster.send("PATCH", &(name.path(LEASE_VERSION) + &query), Some(&object)).await?
                }
                created => created?,
            };
        }
        Ok(())
    }

    /// Renews the Leases. If that fails for too long, another client may create a claim, and the step of that claim reports it.
    pub(super) async fn renew(&self, cluster: &Cluster) -> Infallible {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            self.write(cluster, "").await.ok();
        }
    }

    pub(super) async fn release(&self, cluster: &Cluster) -> Result<(), Status> {
        for namespace in self.0.keys() {
            cluster.delete(&lease(namespace).path(LEASE_VERSION), None, SWAP, "").await?;
        }
        Ok(())
    }
}

fn pod_path(step: &Step, pod: &str) -> String {
    ObjectName::core("pods", &step.name.namespace, pod).path("v1")
}

/// Makes the dry runs of a swap.
pub(super) async fn check(cluster: &Cluster, step: &Step) -> Result<(), Status> {
    if matches!(step.action, Action::Swap { .. }) {
        Reservation::new(std::slice::from_ref(step)).write(cluster, DRY_RUN).await?;
    }
    for pod in step.stopped_pods() {
        cluster.delete(&pod_path(step, pod), None, UNDO, DRY_RUN).await?;
    }
    delete_claim(cluster, step, DRY_RUN).await
}

/// Returns whether the quotas have room for the claim of a swap once the present claim is gone. A dry run counts both.
pub(super) async fn fits_quotas(cluster: &Cluster, step: &Step) -> Result<bool, Status> {
    if !matches!(step.action, Action::Swap { .. }) {
        return Ok(true);
    }
    let present = cluster.send("GET", &step.path(), None).await?;
    let quotas = cluster.list("resourcequotas", &step.name.namespace).await?;
    Ok(quotas.iter().all(|quota| has_room(quota, &present, &step.object)))
}

fn has_room(quota: &Value, removed: &Value, added: &Value) -> bool {
    let amount =
        |value: &Value| i128::from(Quantity::from_json(value).map_or(0, |quantity| quantity.value()));
    let usage = |claim: &Value, resource: &str| {
        let of_class = format!("{}.storageclass.storage.k8s.io/", text(claim, "spec.storageClassName"));
        match resource.strip_prefix(&of_class).unwrap_or(resource) {
            "requests.storage" => amount(get(claim, "spec.resources.requests.storage")),
            "persistentvolumeclaims" | "count/persistentvolumeclaims" => 1,
            _ => 0,
        }
    };
    members(quota, "status.hard").filter(|(resource, _)| usage(added, resource) > 0).all(
        |(resource, limit)| {
            amount(&quota["status"]["used"][resource.as_str()]) - usage(removed, resource)
                + usage(added, resource)
                <= amount(limit)
        },
    )
}

/// Starts the deletion of the present claim. From then on, no new pod starts with it.
pub(super) async fn delete_claim(cluster: &Cluster, step: &Step, options: &str) -> Result<(), Status> {
    let Action::Swap { uid, retained, .. } = &step.action else { return Ok(()) };
    if let Some(volume) = retained {
        let path = format!("{}?fieldManager={SWAP}{options}", ObjectName::volume(volume).path("v1"));
        cluster
            .send("PATCH", &path, Some(&json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } })))
            .await?;
    }
    cluster.delete(&step.path(), Some(uid), SWAP, options).await
}

/// Deletes the pods of the present claim, and waits until they and the claim are gone.
pub(super) async fn stop_pods(cluster: &Cluster, step: &Step) -> Result<(), Status> {
    let Action::Swap { uid: claim_uid, pods: planned, .. } = &step.action else { return Ok(()) };
    let mut pods = cluster.pods(&step.name.namespace).await?;
    pods.retain(|pod| uses_claim(pod, &step.name) && planned.iter().any(|name| name == meta::name(pod)));
    let grace =
        pods.iter().filter_map(|pod| int(pod, "spec.terminationGracePeriodSeconds")).max().unwrap_or(0);
    let polling = Polling::new(POD_WAIT.saturating_add(Duration::from_secs(grace.unsigned_abs())));
    loop {
        for pod in &pods {
            cluster.delete(&pod_path(step, meta::name(pod)), Some(uid(pod)), UNDO, "").await?;
        }
        polling
            .pause_or(|| {
                "its deletion has not ended: the node of a pod may be down, or it has a finalizer".to_owned()
            })
            .await?;
        pods = cluster.pods(&step.name.namespace).await?;
        if cluster.find(&step.name).await?.is_none_or(|claim| uid(&claim) != claim_uid) {
            return Ok(());
        }
        // A controller's pod may have got its node just before the deletion of the claim.
        pods.retain(|pod| {
            let holds_claim = uses_claim(pod, &step.name) && !text(pod, "spec.nodeName").is_empty();
            holds_claim && !meta::is_deleting(pod) && super::prepare::controller(pod).is_some()
        });
    }
}

/// Waits until each swapped claim that had pods has one that has started. Returns warnings about the others.
pub(super) async fn await_pods(cluster: &Cluster, steps: Vec<&Step>) -> Vec<String> {
    let polling = Polling::new(POD_WAIT);
    let mut warnings = Vec::new();
    for step in steps {
        if let Err(status) = await_pod(cluster, step, &polling).await {
            warnings.push(format!("{} has its data, but {status}.", step.label));
        }
    }
    warnings
}

async fn await_pod(cluster: &Cluster, step: &Step, polling: &Polling) -> Result<(), Status> {
    while !step.stopped_pods().is_empty() {
        let pods = cluster.pods(&step.name.namespace).await?;
        if pods.iter().any(|pod| uses_claim(pod, &step.name) && text(pod, "status.phase") != "Pending") {
            break;
        }
        polling.pause_or(|| "no pod has started with it yet: see trireme why".to_owned()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_present_claim_makes_room_in_a_quota() {
        let claim = |size: &str| json!({ "spec": { "storageClassName": "a", "resources": { "requests": { "storage": size } } } });
        for (resource, size, expected) in [
            ("requests.storage", "10Gi", true),
            ("requests.storage", "11Gi", false),
            ("a.storageclass.storage.k8s.io/requests.storage", "11Gi", false),
            ("b.storageclass.storage.k8s.io/requests.storage", "11Gi", true),
        ] {
            let quota = json!({ "status": { "hard": { resource: "20Gi" }, "used": { resource: "20Gi" } } });
            assert_eq!(has_room(&quota, &claim("10Gi"), &claim(size)), expected, "{resource} {size}");
        }
    }
}
