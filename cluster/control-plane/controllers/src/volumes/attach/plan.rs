//! Decides to which nodes a CSI volume should be attached, and from which it may be detached.
//!
//! A node's `volumesAttached` and `volumesInUse` are fields of one object: pods mount only volumes in both lists,
//! and a volume is removed from the first only while it is not in the second. It is therefore never detached while
//! a pod uses it, except by force from a failed node.
//!
//! Fencing ends the processes of a pod, but not the writes that they have left in the kernel. So it shortens the wait for a
//! failed node only if the storage itself keeps those writes away from the next node ([`excludes_old_node`]).

use crate::common::{
    objects::{name, uid},
    pods::{is_deleting, is_terminal, node_name},
};
use api::well_known::OUT_OF_SERVICE_TAINT;
use k8s_openapi::api::{
    core::v1::{AttachedVolume, CSIPersistentVolumeSource, Node, PersistentVolume, Pod},
    storage::v1::VolumeAttachment,
};
use rules::fencing::conditions::requested;
pub(super) use rules::nodes::is_ready;
use rules::volumes::{attachment_name, driver_volume};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Time that an unreachable node keeps volumes that no pod needs there; then they are detached by force.
const MAX_WAIT_FOR_UNMOUNT: Duration = Duration::from_secs(360);

/// Planned actions for a disk.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    /// Nodes to attach it to, each with the name of a PersistentVolume that it needs.
    pub attach: Vec<(String, String)>,
    /// Nodes to which it is attached, and whose pods may mount it.
    pub attached: Vec<String>,
    /// Those of them whose `volumesAttached` does not contain it yet.
    pub newly_attached: Vec<String>,
    /// Nodes for which attaching failed, with the driver's error.
    pub failed: Vec<(String, String)>,
    /// Nodes to detach it from.
    pub detach: Vec<Detach>,
    /// UIDs of the pods that wait until it is detached from another node.
    pub blocked: Vec<String>,
    /// Since when it is unused on nodes to which it is still attached.
    pub unused_since: BTreeMap<String, Instant>,
    /// Time until the next check if nothing changes.
    pub again_after: Option<Duration>,
}

#[derive(Debug, PartialEq)]
pub(super) struct Detach {
    pub node: String,
    /// Detach it even if the node still reports it as in use.
    pub forced: bool,
}

/// A pod, and the PersistentVolume through which it uses the disk.
#[derive(Clone)]
pub(super) struct Consumer {
    pub pod: Arc<Pod>,
    pub volume: Arc<PersistentVolume>,
}

/// Input of the plan for one disk. Several PersistentVolumes can have its driver and handle.
pub(super) struct Snapshot<'a> {
    pub source: &'a CSIPersistentVolumeSource,
    pub consumers: &'a [Consumer],
    pub attachments: &'a [Arc<VolumeAttachment>],
    /// Existing nodes of the pods and attachments.
    pub nodes: &'a BTreeMap<String, Arc<Node>>,
    /// Result of the previous plan.
    pub unused_since: &'a BTreeMap<String, Instant>,
    pub now: Instant,
}

pub(super) fn plan(snapshot: &Snapshot<'_>) -> Plan {
    let Snapshot { source, .. } = snapshot;
    let mut plan = Plan::default();
    let mut held = Vec::new();
    for attachment in snapshot.attachments {
        let node = attachment.spec.node_name.as_str();
        // Attachments of other components are ignored.
        if name(&attachment.metadata) != attachment_name(&source.driver, &source.volume_handle, node) {
            continue;
        }
        held.push(node);
        let is_deleting = attachment.metadata.deletion_timestamp.is_some();
        if is_deleting && is_listed_on_failed_node(snapshot, node) {
            // Another program has deleted the attachment, as Longhorn can. The node must not rely on it when it returns.
            plan.detach.push(Detach { node: node.to_owned(), forced: true });
        } else if snapshot
            .consumers
            .iter()
            .any(|Consumer { pod, .. }| node_name(pod) == Some(node) && !is_terminal(pod))
        {
            let status = attachment.status.as_ref().filter(|_| !is_deleting);
            if status.is_some_and(|status| status.attached) {
                let id = driver_volume(&source.driver, &source.volume_handle);
                let is_new = snapshot
                    .nodes
                    .get(node)
                    .is_some_and(|node| update_volumes_attached(node, &id, true).is_some());
                plan.newly_attached.extend(is_new.then(|| node.to_owned()));
                plan.attached.push(node.to_owned());
            } else if let Some(error) = status.and_then(|status| status.attach_error.as_ref()) {
                plan.failed.push((node.to_owned(), error.message.clone().unwrap_or_default()));
            }
        } else if !is_deleting {
            plan_detach(snapshot, node, &mut plan);
        }
    }
    for Consumer { pod, volume } in snapshot.consumers.iter().filter(|one| !is_terminal(&one.pod)) {
        let Some(node) = node_name(pod) else { continue };
        // A deleted pod on a failed node does not start again, and must not take the volume back from its replacement.
        let may_start = snapshot.nodes.get(node).is_some_and(|node| is_ready(node) || !is_deleting(pod));
        if held.contains(&node) || !may_start {
            continue;
        }
        if !can_attach_to_several_nodes(volume) && !held.is_empty() {
            plan.blocked.push(uid(&pod.metadata).to_owned());
        } else {
            plan.attach.push((node.to_owned(), name(&volume.metadata).to_owned()));
            held.push(node);
        }
    }
    plan
}

/// Plans to detach the volume from `node`, where no pod needs it, as soon as it is not mounted there.
fn plan_detach(snapshot: &Snapshot<'_>, node: &str, plan: &mut Plan) {
    let since = snapshot.unused_since.get(node).copied().unwrap_or(snapshot.now);
    plan.unused_since.insert(node.to_owned(), since);
    let known = snapshot.nodes.get(node);
    let id = driver_volume(&snapshot.source.driver, &snapshot.source.volume_handle);
    // Without a Node object the state is unknown: the machine may be running.
    let mounted = known.is_none_or(|node| volumes_in_use(node).contains(&id));
    let left = MAX_WAIT_FOR_UNMOUNT.checked_sub(snapshot.now - since).filter(|left| !left.is_zero());
    let is_unreachable = !known.is_some_and(|node| is_ready(node));
    let is_due = left.is_none() || (excludes_old_node(snapshot.source) && has_fenced_successor(snapshot));
    let forced = known.is_some_and(|node| is_out_of_service(node)) || (is_unreachable && is_due);
    if forced || !mounted {
        plan.detach.push(Detach { node: node.to_owned(), forced });
    } else if is_unreachable {
        plan.again_after = plan.again_after.into_iter().chain(left).min();
    }
}

/// Returns whether no write of the previous node reaches the volume once it is attached to another one. CSI has no capability
/// for that. Longhorn's first data engine restarts the remaining replicas for each attachment, and an engine never reconnects.
fn excludes_old_node(source: &CSIPersistentVolumeSource) -> bool {
    let engine = source.volume_attributes.as_ref().and_then(|all| all.get("dataEngine"));
    source.driver == "driver.longhorn.io" && engine.is_none_or(|engine| engine == "v1")
}

/// Returns whether a pod that asks for fencing waits for the volume. Its predecessor is gone only if its processes are.
fn has_fenced_successor(snapshot: &Snapshot<'_>) -> bool {
    snapshot.consumers.iter().any(|Consumer { pod, volume }| {
        let waits = node_name(pod).is_some() && !is_terminal(pod) && !can_attach_to_several_nodes(volume);
        waits && requested(pod).is_some()
    })
}

fn is_listed_on_failed_node(snapshot: &Snapshot<'_>, node: &str) -> bool {
    let id = driver_volume(&snapshot.source.driver, &snapshot.source.volume_handle);
    let is_listed = |node: &Node| volumes_attached(node).iter().any(|volume| volume.name == id);
    snapshot.nodes.get(node).is_some_and(|node| !is_ready(node) && is_listed(node))
}

/// Returns the volumes that the node has mounted, or is about to mount.
pub(super) fn volumes_in_use(node: &Node) -> &[String] {
    node.status.as_ref().and_then(|s| s.volumes_in_use.as_deref()).unwrap_or_default()
}

/// Returns the volumes that pods of the node may mount.
pub(super) fn volumes_attached(node: &Node) -> &[AttachedVolume] {
    node.status.as_ref().and_then(|s| s.volumes_attached.as_deref()).unwrap_or_default()
}

/// Returns that list with or without the volume; `None` if it is unchanged.
pub(super) fn update_volumes_attached(
    node: &Node,
    id: &str,
    is_attached: bool,
) -> Option<Vec<AttachedVolume>> {
    let mut all = volumes_attached(node).to_vec();
    let before = all.len();
    all.retain(|volume| volume.name != id);
    if (all.len() < before) == is_attached {
        return None;
    }
    if is_attached {
        all.push(AttachedVolume { name: id.to_owned(), device_path: String::new() });
    }
    Some(all)
}

pub(super) fn is_out_of_service(node: &Node) -> bool {
    let taints = node.spec.iter().flat_map(|s| s.taints.iter().flatten());
    taints.into_iter().any(|taint| taint.key == OUT_OF_SERVICE_TAINT)
}

/// Returns whether the volume may be attached to several nodes. Without access modes its driver decides.
fn can_attach_to_several_nodes(volume: &PersistentVolume) -> bool {
    let modes = volume.spec.as_ref().and_then(|s| s.access_modes.as_deref()).unwrap_or_default();
    modes.is_empty() || modes.iter().any(|mode| matches!(mode.as_str(), "ReadWriteMany" | "ReadOnlyMany"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{object, pod};
    use serde_json::{Value, json};

    const ID: &str = "kubernetes.io/csi/d^h";

    struct Case {
        modes: &'static [&'static str],
        pods: Vec<Arc<Pod>>,
        attached: &'static [&'static str],
        nodes: Vec<(&'static str, Arc<Node>)>,
        /// Seconds for which the volume has been unused on `n1`.
        idle_s: u64,
    }

    fn node(ready: bool, used: bool, taint: &str) -> Arc<Node> {
        let used = if used { vec![ID] } else { Vec::new() };
        let ready = if ready { "True" } else { "Unknown" };
        let taints =
            if taint.is_empty() { json!([]) } else { json!([{ "key": taint, "effect": "NoExecute" }]) };
        Arc::new(object(json!({ "spec": { "taints": taints }, "status": { "volumesInUse": used,
            "conditions": [{ "type": "Ready", "status": ready }] } })))
    }

    fn on(node: &str, phase: &str) -> Arc<Pod> {
        pod(node, json!({ "node": node, "phase": phase }))
    }

    fn planned(case: &Case) -> String {
        planned_for(case, json!({ "driver": "d" }), json!(null))
    }

    /// Returns the plan as text. `deleted_at` is that of the attachments.
    fn planned_for(case: &Case, mut source: Value, deleted_at: Value) -> String {
        let volume: PersistentVolume =
            object(json!({ "metadata": { "name": "v" }, "spec": { "accessModes": case.modes } }));
        source["volumeHandle"] = "h".into();
        let source: CSIPersistentVolumeSource = object(source);
        let attachment = |node: &&str| -> Arc<VolumeAttachment> {
            Arc::new(object(json!({
                "metadata": { "name": attachment_name(&source.driver, "h", node), "deletionTimestamp": deleted_at },
                "spec": { "attacher": "d", "nodeName": node, "source": {} }, "status": { "attached": true } })))
        };
        let attachments: Vec<_> = case.attached.iter().map(attachment).collect();
        let nodes = case.nodes.iter().map(|(name, node)| ((*name).to_owned(), node.clone())).collect();
        let start = Instant::now();
        let volume = Arc::new(volume);
        let consumer = |pod: &Arc<Pod>| Consumer { pod: pod.clone(), volume: volume.clone() };
        let created = plan(&Snapshot {
            source: &source,
            consumers: &Vec::from_iter(case.pods.iter().map(consumer)),
            attachments: &attachments,
            nodes: &nodes,
            unused_since: &BTreeMap::from([("n1".to_owned(), start)]),
            now: start + Duration::from_secs(case.idle_s),
        });
        let mut words: Vec<String> = created.attached.iter().map(|node| format!("attached {node}")).collect();
        let detach = |d: &Detach| format!("{} {}", if d.forced { "force" } else { "detach" }, d.node);
        words.extend(created.detach.iter().map(detach));
        words.extend(created.attach.iter().map(|(node, _)| format!("attach {node}")));
        words.extend(created.blocked.iter().map(|pod| format!("block {pod}")));
        words.extend(created.again_after.map(|again| format!("again {}", again.as_secs())));
        words.join(", ")
    }

    #[test]
    fn a_volume_is_attached_where_its_pods_are() {
        let two = |used| vec![("n1", node(true, used, "")), ("n2", node(true, false, ""))];
        for (modes, pods, attached, used, expected) in [
            (&["ReadWriteOnce"], vec![on("n1", "Pending")], &[][..], false, "attach n1"),
            (&["ReadWriteOnce"], vec![on("n1", "Running")], &["n1"], true, "attached n1"),
            (&["ReadWriteOnce"], vec![on("n1", "Succeeded")], &["n1"], true, ""),
            (&["ReadWriteOnce"], vec![on("n1", "Succeeded")], &["n1"], false, "detach n1"),
            (&["ReadWriteOnce"], vec![], &["n1"], true, ""),
            (&["ReadWriteOnce"], vec![on("n2", "Pending")], &["n1"], true, "block n2-uid"),
            (&["ReadWriteOnce"], vec![on("n2", "Pending")], &["n1"], false, "detach n1, block n2-uid"),
            (
                &["ReadWriteOnce"],
                vec![on("n1", "Pending"), on("n2", "Pending")],
                &[],
                false,
                "attach n1, block n2-uid",
            ),
            (&["ReadWriteMany"], vec![on("n2", "Pending")], &["n1"], true, "attach n2"),
            (&["ReadWriteMany"], vec![on("n9", "Pending")], &[], true, ""),
        ] {
            // A ready node has unlimited time.
            let case = Case { modes, pods, attached, nodes: two(used), idle_s: 9999 };
            assert_eq!(planned(&case), expected, "{modes:?} {used} {attached:?}");
        }
    }

    #[test]
    fn events_report_the_result_to_the_pod() {
        let volume = Arc::new(object(json!({ "metadata": { "name": "v" } })));
        let consumers = [Consumer { pod: on("n1", "Pending"), volume }];
        let source: CSIPersistentVolumeSource = object(json!({ "driver": "d", "volumeHandle": "h" }));
        let attached: Node =
            object(json!({ "status": { "volumesAttached": [{ "name": ID, "devicePath": "" }] } }));
        for (status, node, expected) in [
            (
                json!({ "attached": true }),
                Node::default(),
                Some("AttachVolume.Attach succeeded for volume \"v\" "),
            ),
            (json!({ "attached": true }), attached, None),
            (json!({ "attached": false }), Node::default(), None),
            (
                json!({ "attached": false, "attachError": { "message": "no room" } }),
                Node::default(),
                Some("AttachVolume.Attach failed for volume \"v\" : no room"),
            ),
        ] {
            let attachment = object(json!({ "metadata": { "name": attachment_name("d", "h", "n1") },
                "spec": { "attacher": "d", "nodeName": "n1", "source": {} }, "status": status }));
            let created = plan(&Snapshot {
                source: &source,
                consumers: &consumers,
                attachments: &[Arc::new(attachment)],
                nodes: &BTreeMap::from([("n1".to_owned(), Arc::new(node))]),
                unused_since: &BTreeMap::new(),
                now: Instant::now(),
            });
            let event = super::super::attach_event(&created, &consumers, &consumers[0]);
            assert_eq!(event.map(|event| event.message).as_deref(), expected, "{status}");
        }
    }

    #[test]
    fn volumes_are_detached_from_unreachable_nodes_by_force() {
        let unreachable = || Some(node(false, true, ""));
        for (known, idle_s, expected) in [
            (unreachable(), 0, "again 360"),
            (unreachable(), 100, "again 260"),
            (unreachable(), 360, "force n1"),
            (None, 0, "again 360"),
            (None, 360, "force n1"),
            (Some(node(false, false, "")), 0, "detach n1"),
            (Some(node(false, true, OUT_OF_SERVICE_TAINT)), 0, "force n1"),
            (Some(node(false, true, "other")), 0, "again 360"),
        ] {
            let nodes = known.into_iter().map(|node| ("n1", node)).collect();
            let case = Case { modes: &["ReadWriteOnce"], pods: vec![], attached: &["n1"], nodes, idle_s };
            assert_eq!(planned(&case), expected, "{idle_s}");
        }
    }

    #[test]
    fn fencing_shortens_the_wait_only_if_the_storage_excludes_the_old_node() {
        let longhorn =
            |engine| json!({ "driver": "driver.longhorn.io", "volumeAttributes": { "dataEngine": engine } });
        let limits = json!(fencing::Limits { stop_after_seconds: 7, kill_after_seconds: 9 }).to_string();
        let fenced: Arc<Pod> = Arc::new(object(
            json!({ "metadata": { "uid": "new" }, "spec": { "nodeName": "n2" },
            "status": { "conditions": [{ "type": rules::fencing::conditions::REQUESTED, "status": "True", "message": limits }] } }),
        ));
        let (new, old) = (|| fenced.clone(), on("n1", "Running"));
        for (source, ready, pods, expected) in [
            (longhorn("v1"), "Unknown", vec![new()], "force n1, block new"),
            (json!({ "driver": "driver.longhorn.io" }), "Unknown", vec![new()], "force n1, block new"),
            (longhorn("v2"), "Unknown", vec![new()], "block new, again 360"),
            (json!({ "driver": "d" }), "Unknown", vec![new()], "block new, again 360"),
            (longhorn("v1"), "True", vec![new()], "block new"),
            (longhorn("v1"), "Unknown", vec![on("n2", "Pending")], "block n2-uid, again 360"),
            (longhorn("v1"), "Unknown", vec![], "again 360"),
            (longhorn("v1"), "Unknown", vec![old, new()], "attached n1, block new"),
        ] {
            let id = driver_volume(source["driver"].as_str().unwrap(), "h");
            let status =
                json!({ "volumesInUse": [id], "conditions": [{ "type": "Ready", "status": ready }] });
            let nodes =
                vec![("n1", Arc::new(object(json!({ "status": status })))), ("n2", node(true, false, ""))];
            let case = Case { modes: &["ReadWriteOnce"], pods, attached: &["n1"], nodes, idle_s: 0 };
            assert_eq!(planned_for(&case, source.clone(), json!(null)), expected, "{source} {ready}");
        }
    }

    #[test]
    fn a_driver_can_take_its_volume_from_a_deleted_pod_on_a_failed_node() {
        let time = json!("2027-01-01T00:00:00Z");
        let old: Arc<Pod> = Arc::new(object(
            json!({ "metadata": { "deletionTimestamp": time }, "spec": { "nodeName": "n1" } }),
        ));
        for (ready, attached, expected) in [
            ("Unknown", &["n1"][..], "force n1, block n2-uid"),
            ("Unknown", &[], "attach n2"),
            ("True", &["n1"], "block n2-uid"),
            ("True", &[], "attach n1, block n2-uid"),
        ] {
            let status = json!({ "volumesInUse": [ID], "volumesAttached": [{ "name": ID, "devicePath": "" }],
                "conditions": [{ "type": "Ready", "status": ready }] });
            let nodes =
                vec![("n1", Arc::new(object(json!({ "status": status })))), ("n2", node(true, false, ""))];
            let pods = vec![old.clone(), on("n2", "Pending")];
            let case = Case { modes: &["ReadWriteOnce"], pods, attached, nodes, idle_s: 0 };
            assert_eq!(
                planned_for(&case, json!({ "driver": "d" }), time.clone()),
                expected,
                "{ready} {attached:?}"
            );
        }
    }

    #[test]
    fn volumes_attached_changes_only_once() {
        let node = node(true, false, "");
        assert_eq!(update_volumes_attached(&node, ID, false), None);
        let all = update_volumes_attached(&node, ID, true).unwrap();
        let with: Node = object(json!({ "status": { "volumesAttached": all } }));
        assert_eq!(
            (update_volumes_attached(&with, ID, true), update_volumes_attached(&with, ID, false)),
            (None, Some(Vec::new()))
        );
    }
}
