//! Attach/detach controller: attaches CSI volumes to the nodes whose pods use them, and detaches unused ones. The
//! driver's own controller does the work, as requested by a VolumeAttachment. See `plan` for the decisions.

mod plan;

use super::EventDetails;
use crate::{
    caches::{BY_CLAIM, BY_DISK, BY_NODE, claim_key, disk_of_volume},
    common::{
        api_errors::{has_status_code, ignore_not_found},
        objects::{name, namespace, uid, uid_precondition},
        pods::{is_terminal, node_name},
    },
    context::ControllerContext,
    controller::{Controller, Keys, keys_of_changes, mapped_keys, pod_keys, run_controller},
};
use client::{Api, Cache, ObjectKey, Recorder};
use futures::{StreamExt, future::ready, stream};
use k8s_openapi::api::{
    core::v1::{CSIPersistentVolumeSource, Node, PersistentVolume, Pod},
    storage::v1::{VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec},
};
use kube::api::{ObjectMeta, Patch, PatchParams, PostParams};
use parking_lot::Mutex;
use plan::{
    Consumer, Plan, Snapshot, is_out_of_service, is_ready, plan, update_volumes_attached, volumes_attached,
    volumes_in_use,
};
use rules::fencing::conditions::requested;
use rules::volumes::{attachment_name, claim_ref, claims_of, driver_volume, volume_name};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// Interval of checks while the attachment of a deleted PersistentVolume exists, whose changes name no disk.
const ORPHAN_POLL: Duration = Duration::from_secs(2);

/// Keys are disks, so that one plan covers all PersistentVolumes with the same driver and handle.
pub(crate) async fn run(context: ControllerContext) {
    let caches = &context.caches;
    let volumes = caches.volumes.clone();
    let drivers = mapped_keys(&caches.drivers, move |_| {
        volumes.list().iter().map(|volume| ObjectKey::from_object(&**volume)).collect::<Vec<_>>()
    });
    let claims = mapped_keys(&caches.claims, |change| {
        change.both().map(|claim| ObjectKey::new("", volume_name(claim))).collect::<Vec<_>>()
    });
    let attachments = mapped_keys(&caches.attachments, |change| {
        change.latest().spec.source.persistent_volume_name.as_deref().map(|name| ObjectKey::new("", name))
    });
    let of_volumes =
        [claims, on_pods(&context), on_nodes(&context), on_new_nodes(&context), attachments, drivers];
    let volumes = caches.volumes.clone();
    let related = stream::select_all(of_volumes)
        .filter_map(move |key| ready(volumes.get("", &key.name).and_then(|volume| disk_key(&volume))));
    let changed = mapped_keys(&caches.volumes, |change| {
        change.both().filter_map(|volume| disk_key(volume)).collect::<Vec<_>>()
    });
    let recorder = context.recorder("attachdetach-controller");
    let controller =
        AttachDetachController { context: context.clone(), recorder, unused_since: Mutex::default() };
    run_controller(context, controller, vec![changed, related.boxed()]).await;
}

fn disk_key(volume: &PersistentVolume) -> Option<ObjectKey> {
    Some(ObjectKey::new("", disk_of_volume(volume)?.as_str()))
}

/// Returns the volumes of a pod that is assigned to a node, asks for fencing, terminates or is deleted. They are found through
/// their claim references, as the claim may be deleted before the deletion of the pod is received.
fn on_pods(context: &ControllerContext) -> Keys {
    let volumes = context.caches.volumes.clone();
    pod_keys(&context.caches.pods, move |change| {
        let state = |pod: &Option<Arc<Pod>>| {
            pod.as_ref().map(|pod| (node_name(pod).is_some(), is_terminal(pod), requested(pod).is_some()))
        };
        if state(&change.old) == state(&change.new) {
            return Vec::new();
        }
        volumes_of(change.latest(), &volumes)
    })
}

/// Returns the volumes of a node that has changed, or whose list of volumes has.
fn on_nodes(context: &ControllerContext) -> Keys {
    let attachments = context.caches.attachments.clone();
    mapped_keys(&context.caches.nodes, move |change| {
        let state = |node: &Option<Arc<Node>>| {
            let relevant = |node: &Arc<Node>| {
                let used = volumes_in_use(node).to_vec();
                let attached = volumes_attached(node).to_vec();
                (uid(&node.metadata).to_owned(), used, attached, is_ready(node), is_out_of_service(node))
            };
            node.as_ref().map(relevant)
        };
        if state(&change.old) == state(&change.new) {
            return Vec::new();
        }
        let here = attachments.by_index(BY_NODE, &change.key.name);
        let names = here.iter().filter_map(|a| a.spec.source.persistent_volume_name.clone());
        names.map(|name| ObjectKey::new("", name)).collect()
    })
}

/// Returns the volumes of pods whose node arrives in the cache after them.
fn on_new_nodes(context: &ControllerContext) -> Keys {
    let pods = context.caches.pods.clone();
    let volumes = context.caches.volumes.clone();
    keys_of_changes(context.caches.nodes.later_changes(), move |change| {
        let pods = if change.old.is_none() { pods.by_index(BY_NODE, &change.key.name) } else { Vec::new() };
        pods.iter().flat_map(|pod| volumes_of(pod, &volumes)).collect::<Vec<_>>()
    })
}

fn volumes_of(pod: &Pod, volumes: &Cache<PersistentVolume>) -> Vec<ObjectKey> {
    let keys = claims_of(pod).map(|claim| claim_key(namespace(&pod.metadata), &claim));
    let reserved = keys.flat_map(|key| volumes.by_index(BY_CLAIM, &key));
    reserved.map(|volume| ObjectKey::from_object(&*volume)).collect()
}

struct AttachDetachController {
    context: ControllerContext,
    recorder: Recorder,
    /// Since when volumes are unused on nodes to which they are still attached. As in Kubernetes, a new leader
    /// restarts the count.
    unused_since: Mutex<HashMap<ObjectKey, BTreeMap<String, Instant>>>,
}

impl Controller for AttachDetachController {
    fn name(&self) -> &'static str {
        "attachdetach"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let unused_since = self.unused_since.lock().remove(key).unwrap_or_default();
        let volumes = caches.volumes.by_index(BY_DISK, &key.name);
        let Some(source) = volumes.iter().find_map(|volume| volume.spec.as_ref()?.csi.as_ref()) else {
            return Ok(None);
        };
        let driver = caches.drivers.get("", &source.driver);
        if driver.is_some_and(|driver| driver.spec.attach_required == Some(false)) {
            return Ok(None);
        }
        let consumers: Vec<_> = volumes.iter().flat_map(|volume| self.consumers(volume)).collect();
        let of_volume =
            |volume: &Arc<PersistentVolume>| caches.attachments.by_index(BY_CLAIM, name(&volume.metadata));
        let mut attachments: Vec<_> = volumes.iter().flat_map(of_volume).collect();
        let has_attachment = |node: &str| attachments.iter().any(|one| one.spec.node_name == node);
        let mut needed =
            consumers.iter().filter(|one| !is_terminal(&one.pod)).filter_map(|one| node_name(&one.pod));
        let orphans = if needed.all(has_attachment) { Vec::new() } else { self.orphans(source, &volumes) };
        let poll = (!orphans.is_empty()).then_some(ORPHAN_POLL);
        attachments.extend(orphans);
        let named = attachments.iter().map(|a| a.spec.node_name.as_str());
        let named = named.chain(consumers.iter().filter_map(|one| node_name(&one.pod)));
        let nodes = named.filter_map(|name| Some((name.to_owned(), caches.nodes.get("", name)?))).collect();
        let plan = plan(&Snapshot {
            source,
            consumers: &consumers,
            attachments: &attachments,
            nodes: &nodes,
            unused_since: &unused_since,
            now: Instant::now(),
        });
        if !plan.unused_since.is_empty() {
            self.unused_since.lock().insert(key.clone(), plan.unused_since.clone());
        }
        self.execute(&plan, source, &attachments).await?;
        for consumer in &consumers {
            if let Some(event) = attach_event(&plan, &consumers, consumer) {
                self.recorder.event_for(&*consumer.pod, event.kind, event.reason, event.message);
            }
        }
        Ok(poll.or(plan.again_after))
    }
}

impl AttachDetachController {
    /// Returns the pods whose claim is bound to this volume: a claim of the same name may have another volume by
    /// now.
    fn consumers(&self, volume: &Arc<PersistentVolume>) -> Vec<Consumer> {
        let caches = &self.context.caches;
        let key = claim_ref(volume).and_then(|r| Some((r.namespace.as_deref()?, r.name.as_deref()?)));
        let claim = key.and_then(|(namespace, name)| caches.claims.get(namespace, name));
        match (key, claim) {
            (Some((namespace, claim_name)), Some(claim)) if volume_name(&claim) == name(&volume.metadata) => {
                let pods = caches.pods.by_index(BY_CLAIM, &claim_key(namespace, claim_name));
                pods.into_iter().map(|pod| Consumer { pod, volume: volume.clone() }).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the attachments of the disk whose PersistentVolume is deleted. This reads all attachments.
    fn orphans(
        &self,
        source: &CSIPersistentVolumeSource,
        volumes: &[Arc<PersistentVolume>],
    ) -> Vec<Arc<VolumeAttachment>> {
        let caches = &self.context.caches;
        let is_orphan = |one: &Arc<VolumeAttachment>| {
            let Some(volume) = one.spec.source.persistent_volume_name.as_deref() else { return false };
            caches.volumes.get("", volume).is_none()
                && volumes.iter().all(|own| name(&own.metadata) != volume)
                && name(&one.metadata)
                    == attachment_name(&source.driver, &source.volume_handle, &one.spec.node_name)
        };
        caches.attachments.list().into_iter().filter(is_orphan).collect()
    }

    async fn execute(
        &self,
        plan: &Plan,
        source: &CSIPersistentVolumeSource,
        attachments: &[Arc<VolumeAttachment>],
    ) -> Result<(), kube::Error> {
        let api: Api<VolumeAttachment> = Api::all(self.context.client.clone());
        let id = driver_volume(&source.driver, &source.volume_handle);
        for detach in &plan.detach {
            if !self.set_attached(&detach.node, &id, false, detach.forced).await? {
                continue;
            }
            if detach.forced {
                tracing::warn!(volume = id, node = detach.node, "detaching volume by force: node failed");
            }
            for old in attachments.iter().filter(|a| a.spec.node_name == detach.node) {
                if name(&old.metadata) == attachment_name(&source.driver, &source.volume_handle, &detach.node)
                {
                    ignore_not_found(
                        api.delete(name(&old.metadata), &uid_precondition(&old.metadata)).await,
                    )?;
                }
            }
        }
        for (node, volume) in &plan.attach {
            match api.create(&PostParams::default(), &attachment(volume, source, node)).await {
                Ok(created) => self.context.caches.attachments.record_write(created),
                Err(error) if has_status_code(&error, 409) => {}
                Err(error) => return Err(error),
            }
        }
        for node in &plan.attached {
            self.set_attached(node, &id, true, false).await?;
        }
        Ok(())
    }

    /// Adds the volume to, or removes it from, the node's `volumesAttached`, the volumes that pods may mount.
    /// Returns `false` if it cannot be removed because the node uses it.
    async fn set_attached(
        &self,
        node: &str,
        id: &str,
        is_attached: bool,
        forced: bool,
    ) -> Result<bool, kube::Error> {
        let api: Api<Node> = Api::all(self.context.client.clone());
        let mut known = match is_attached {
            true => self.context.caches.nodes.get("", node).map(|node| (*node).clone()),
            // A cached Node may lack the volume in both lists. No write would then reveal that it is outdated.
            false => api.get_opt(node).await?,
        };
        loop {
            let Some(now) = known else { return Ok(true) };
            if !is_attached && !forced && volumes_in_use(&now).iter().any(|used| used == id) {
                return Ok(false);
            }
            let Some(all) = update_volumes_attached(&now, id, is_attached) else { return Ok(true) };
            // Patches exactly this revision: the node may start to use the volume at any moment.
            let revision = &now.metadata.resource_version;
            let patch = serde_json::json!({ "metadata": { "resourceVersion": revision },
                "status": { "volumesAttached": all } });
            match api.patch_status(node, &PatchParams::default(), &Patch::Merge(patch)).await {
                Ok(written) => {
                    self.context.caches.nodes.record_write(written);
                    return Ok(true);
                }
                Err(error) if has_status_code(&error, 409) => known = api.get_opt(node).await?,
                Err(error) => return ignore_not_found(Err(error)).map(|_: Option<()>| true),
            }
        }
    }
}

/// Returns the event for a pod about its volume, in the wording of Kubernetes. `consumers`: all that use the disk.
fn attach_event(
    plan: &Plan,
    consumers: &[Consumer],
    Consumer { pod, volume }: &Consumer,
) -> Option<EventDetails> {
    const FAILED: &str = "FailedAttachVolume";
    let volume = name(&volume.metadata);
    let is_blocked = |pod: &Pod| plan.blocked.iter().any(|blocked| blocked == uid(&pod.metadata));
    if is_blocked(pod) {
        let uses = |other: &&Pod| node_name(other).is_some() && !is_terminal(other) && !is_blocked(other);
        let (near, far): (Vec<_>, Vec<_>) = consumers
            .iter()
            .map(|other| &*other.pod)
            .filter(uses)
            .partition(|other| other.metadata.namespace == pod.metadata.namespace);
        let names = Vec::from_iter(near.iter().map(|other| name(&other.metadata))).join(", ");
        let reason = match (near.len(), far.len()) {
            (0, 0) => "exclusively attached to one node and can't be attached to another".to_owned(),
            (_, 0) => format!("used by pod(s) {names}"),
            (0, others) => format!("used by {others} pod(s) in different namespaces"),
            (_, others) => format!("used by pod(s) {names} and {others} pod(s) in different namespaces"),
        };
        let message = format!("Multi-Attach error for volume \"{volume}\" Volume is already {reason}");
        return Some(EventDetails::warning(FAILED, message));
    }
    let node = node_name(pod).filter(|_| !is_terminal(pod))?;
    if plan.newly_attached.iter().any(|attached| attached == node) {
        let message = format!("AttachVolume.Attach succeeded for volume \"{volume}\" ");
        return Some(EventDetails::normal("SuccessfulAttachVolume", message));
    }
    let (_, why) = plan.failed.iter().find(|(failed, _)| failed == node)?;
    Some(EventDetails::warning(FAILED, format!("AttachVolume.Attach failed for volume \"{volume}\" : {why}")))
}

fn attachment(volume: &str, source: &CSIPersistentVolumeSource, node: &str) -> VolumeAttachment {
    VolumeAttachment {
        metadata: ObjectMeta {
            name: Some(attachment_name(&source.driver, &source.volume_handle, node)),
            ..ObjectMeta::default()
        },
        spec: VolumeAttachmentSpec {
            attacher: source.driver.clone(),
            node_name: node.to_owned(),
            source: VolumeAttachmentSource {
                persistent_volume_name: Some(volume.to_owned()),
                inline_volume_spec: None,
            },
        },
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{object, pod};
    use serde_json::json;

    #[test]
    fn an_exclusive_volume_is_in_use() {
        let volume: Arc<PersistentVolume> = Arc::new(object(json!({ "metadata": { "name": "v" } })));
        let consumer = |pod: &Arc<Pod>| Consumer { pod: pod.clone(), volume: volume.clone() };
        let plan = Plan { blocked: vec!["waits-uid".to_owned()], ..Plan::default() };
        let waits = pod("waits", json!({ "node": "n2" }));
        let others = [
            pod("ended", json!({ "node": "n1", "phase": "Failed" })),
            pod("a", json!({ "node": "n1" })),
            Arc::new(object(json!({ "metadata": { "namespace": "bank" }, "spec": { "nodeName": "n1" } }))),
        ];
        for (pods, reason) in [
            (&others[..1], "exclusively attached to one node and can't be attached to another"),
            (&others[..2], "used by pod(s) a"),
            (&others[2..], "used by 1 pod(s) in different namespaces"),
            (&others[..], "used by pod(s) a and 1 pod(s) in different namespaces"),
        ] {
            let consumers = Vec::from_iter(pods.iter().chain([&waits]).map(consumer));
            let event = attach_event(&plan, &consumers, &consumer(&waits)).unwrap();
            let expected = format!("Multi-Attach error for volume \"v\" Volume is already {reason}");
            assert_eq!((event.reason, event.message), ("FailedAttachVolume", expected));
        }
    }
}
