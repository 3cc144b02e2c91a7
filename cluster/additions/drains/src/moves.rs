//! Local volumes that leave a cordoned node with an eviction.
//!
//! The first eviction requests the moves of the pod's volumes, and of the node's volumes without a pod. `kubectl drain` repeats a
//! refused eviction by the pod's name, so the records of the moves list that name.
//!
//! Invariant: while the node is cordoned, the eviction of that name succeeds only after the data has left, even if the pod is gone.

use api::json::{Value, flag, from_value, items, text};
use api::meta;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::jiff::Timestamp;

use api::annotations::MOVE_ON_DRAIN;
use rules::eviction::objects::{CLAIM, CLASS, NAMESPACE, NODE, Objects, VOLUME};
use rules::volume_transfer::{Phase, Source, Transfer, place_of, request};
use rules::volumes::{claim_ref, class_of_volume};

/// Time for which evictions get the result of a move. `kubectl drain` asks every 5 s.
const RESULT_S: i64 = 20;
/// Number of evictions that one record lists.
const MAX_EVICTIONS: usize = 256;

/// Effect of moves on an eviction. The texts are phrases for its response.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum Hold {
    #[default]
    None,
    /// The pod runs on, and the client asks again.
    Wait(String),
    /// The pod is evicted within its budget, but its object stays, and the client asks again.
    Stop(String),
    Failed(String),
    /// The pod has left with its volumes. The present one of its name is the replacement.
    Replaced,
}

/// Part of local volumes in an eviction.
#[derive(Debug, Default)]
pub struct Moves {
    pub hold: Hold,
    /// Records to write to their volumes.
    pub records: Vec<Transfer>,
}

/// Decides about the eviction of the pod `key`, which is `NAMESPACE/NAME`. `pod` is null if it does not exist.
pub fn decide_moves<O: Objects>(
    objects: &O,
    key: &str,
    pod: &Value,
    now: Timestamp,
) -> Result<Moves, O::Error> {
    let mut volumes: Vec<PersistentVolume> = Vec::new();
    for name in claim_names(pod) {
        let claim = objects.object(CLAIM, meta::namespace(pod), name)?.unwrap_or_default();
        let is_bound = |volume: &Value| text(volume, "spec.claimRef.uid") == text(&claim, "metadata.uid");
        let volume = objects.object(VOLUME, "", text(&claim, "spec.volumeName"))?.filter(is_bound);
        volumes.extend(volume.and_then(typed).filter(|volume| !volumes.contains(volume)));
    }
    let node = text(pod, "spec.nodeName");
    if objects.object(NODE, "", node)?.is_some_and(|node| flag(&node, "spec.unschedulable")) {
        return Drain { objects, key, node, now }.decide(&volumes);
    }
    let awaited = |volume: &PersistentVolume| {
        Transfer::read(volume).filter(|transfer| transfer.evictions.contains(key))
    };
    let awaits_move = volumes.iter().any(|volume| awaited(volume).is_some());
    if !pod.is_null() && !awaits_move {
        return Ok(Moves::default());
    }
    let mut all: Vec<_> =
        objects.volumes(key)?.into_iter().filter_map(|volume| awaited(&typed(volume)?)).collect();
    all.retain(|transfer| {
        let is_from_other_node = transfer.from.as_ref().is_some_and(|from| from.node != node);
        let has_stranded_pod = transfer.phase == Phase::Failed && node.is_empty();
        is_from_other_node && (transfer.is_open() || is_recent(transfer, now) || has_stranded_pod)
    });
    let hold = match wait_for(&all) {
        Hold::None if !all.is_empty() => Hold::Replaced,
        hold => hold,
    };
    Ok(Moves { hold, records: Vec::new() })
}

/// Returns the warning for the cordon of a node with volumes that ask for a move. A drain may send no further request. The text
/// names no claims, which the client may not be allowed to read. The console recognizes it by the name of the annotation.
pub fn cordon_warning<O: Objects>(
    objects: &O,
    node: &str,
    now: Timestamp,
) -> Result<Option<String>, O::Error> {
    let drain = Drain { objects, key: "", node, now };
    let mut count = 0_usize;
    for volume in objects.volumes(node)?.into_iter().filter_map(typed) {
        count += usize::from(drain.transfer(&volume)?.is_some() && drain.asks(&volume)?);
    }
    let plural = if count == 1 { "" } else { "s" };
    let advice = "Only evictions start moves: after a drain, check `trireme volume list -A`, and use `trireme volume move` for the rest";
    Ok((count > 0).then(|| {
        format!("node {node} still has {count} local volume{plural} with {MOVE_ON_DRAIN}. {advice}")
    }))
}

/// The eviction of a pod of a cordoned node.
struct Drain<'a, O> {
    objects: &'a O,
    key: &'a str,
    node: &'a str,
    now: Timestamp,
}

impl<O: Objects> Drain<'_, O> {
    fn decide(&self, of_pod: &[PersistentVolume]) -> Result<Moves, O::Error> {
        let mut all: Vec<Transfer> = Vec::new();
        for volume in of_pod {
            all.extend(self.transfer(volume)?);
        }
        let may_stop = !all.is_empty()
            && all.iter().all(|transfer| transfer.is_open() && transfer.phase >= Phase::Stopping);
        for volume in self.objects.volumes(self.node)?.into_iter().filter_map(typed) {
            if of_pod.contains(&volume) {
                continue;
            }
            let Some(transfer) = self.transfer(&volume)? else { continue };
            // One eviction suffices to hold up the drain.
            if transfer.evictions.contains(self.key)
                || (transfer.evictions.is_empty() && !self.has_pod(&volume)?)
            {
                all.push(transfer);
            }
        }
        let hold = if may_stop { Hold::Stop(progress(&all[0])) } else { wait_for(&all) };
        if matches!(hold, Hold::Failed(_)) {
            all.clear();
        }
        all.retain_mut(|transfer| {
            transfer.evictions.len() < MAX_EVICTIONS && transfer.evictions.insert(self.key.to_owned())
        });
        Ok(Moves { hold, records: all })
    }

    /// Returns the transfer that has to take a volume off the node: an open one, one that has just failed, or a new one.
    fn transfer(&self, volume: &PersistentVolume) -> Result<Option<Transfer>, O::Error> {
        if place_of(volume).is_none_or(|place| place.node != self.node) {
            return Ok(None);
        }
        let last = Transfer::read(volume);
        if last.as_ref().is_some_and(|last| !last.has_ended()) {
            return Ok(last);
        }
        if !self.asks(volume)? {
            return Ok(None);
        }
        let is_reported = |last: &Transfer| !last.evictions.is_empty() && is_recent(last, self.now);
        if last.as_ref().is_some_and(|last| last.phase == Phase::Failed && is_reported(last)) {
            return Ok(last);
        }
        // A volume that is being deleted, or has no data, is left behind.
        let new = request(&mut volume.clone(), Source::Node, None, self.now).ok();
        let pods_return = last.is_some_and(|last| last.pods_return);
        Ok(new.map(|new| Transfer { is_for_drain: true, pods_return, ..new }))
    }

    /// Returns whether the volume's claim asks for a move. Only `false` declines, so that a typing error leaves no data behind.
    fn asks(&self, volume: &PersistentVolume) -> Result<bool, O::Error> {
        let [namespace, name, uid] = claim_of(volume);
        let Some(claim) = self.objects.object(CLAIM, namespace, name)? else { return Ok(false) };
        let owners = items(&claim, "metadata.ownerReferences");
        let is_ephemeral = owners.iter().any(|owner| text(owner, "kind") == "Pod");
        if text(&claim, "metadata.uid") != uid || meta::is_deleting(&claim) || is_ephemeral {
            return Ok(false);
        }
        let namespace = self.objects.object(NAMESPACE, "", namespace)?.unwrap_or_default();
        let class = self.objects.object(CLASS, "", class_of_volume(volume))?.unwrap_or_default();
        let values = [&claim, &namespace, &class]
            .map(|object| object["metadata"]["annotations"][MOVE_ON_DRAIN].as_str());
        Ok(values.into_iter().flatten().next().is_some_and(|value| !api::annotations::is_off(value)))
    }

    fn has_pod(&self, volume: &PersistentVolume) -> Result<bool, O::Error> {
        let [namespace, name, _] = claim_of(volume);
        let uses = |pod: &Value| {
            text(pod, "spec.nodeName") == self.node && claim_names(pod).any(|claim_name| claim_name == name)
        };
        Ok(self.objects.pods(namespace, None)?.iter().any(uses))
    }
}

fn wait_for(transfers: &[Transfer]) -> Hold {
    if let Some(failed) = transfers.iter().find(|transfer| transfer.phase == Phase::Failed) {
        return Hold::Failed(format!("the volume {} was not moved: {}", failed.volume, failed.message));
    }
    transfers
        .iter()
        .find(|transfer| !transfer.has_ended())
        .map_or(Hold::None, |transfer| Hold::Wait(progress(transfer)))
}

fn progress(Transfer { volume, message, bytes, .. }: &Transfer) -> String {
    let amount = if *bytes == 0 { String::new() } else { format!(", {} MiB", bytes >> 20) };
    format!("the volume {volume} is being moved: {message}{amount}")
}

fn is_recent(transfer: &Transfer, now: Timestamp) -> bool {
    (now.as_second() - transfer.since_s).abs() < RESULT_S
}

fn claim_names(pod: &Value) -> impl Iterator<Item = &str> {
    items(pod, "spec.volumes")
        .iter()
        .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

/// Returns the namespace, name and UID of a volume's claim.
fn claim_of(volume: &PersistentVolume) -> [&str; 3] {
    let Some(claim) = claim_ref(volume) else { return [""; 3] };
    [&claim.namespace, &claim.name, &claim.uid].map(|field| field.as_deref().unwrap_or_default())
}

fn typed(volume: Value) -> Option<PersistentVolume> {
    from_value(volume).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::well_known::TRANSFER_ANNOTATION;
    use rules::eviction::objects::Kind;
    use rules::volumes::{LOCAL_PROVISIONER, PROVISIONED_BY};
    use serde_json::json;

    /// The cordoned node `n1` with the volume `v` of the claim `ns/c`, whose class asks for moves.
    #[derive(Default)]
    struct Cluster {
        record: Option<Transfer>,
        of_claim: Option<&'static str>,
    }

    impl Objects for Cluster {
        type Error = ();

        fn object(&self, kind: Kind, _: &str, name: &str) -> Result<Option<Value>, ()> {
            let record = self.record.as_ref().map(Transfer::encode).unwrap_or_default();
            let object = match (kind.name, name) {
                ("Node", "n1") => json!({"spec": {"unschedulable": true}}),
                ("StorageClass", _) => json!({"metadata": {"annotations": {MOVE_ON_DRAIN: "true"}}}),
                (_, "c") => json!({"metadata": {"uid": "u", "annotations": {MOVE_ON_DRAIN: self.of_claim}},
                    "spec": {"volumeName": "v"}}),
                (_, "v") => json!({"metadata": {"name": "v", "annotations":
                    {TRANSFER_ANNOTATION: record, PROVISIONED_BY: LOCAL_PROVISIONER, "trireme.io/node": "n1"}},
                    "spec": {"local": {"path": "/v"}, "claimRef": {"namespace": "ns", "name": "c", "uid": "u"}}}),
                _ => return Ok(None),
            };
            Ok(Some(object.into()))
        }

        fn pods(&self, _: &str, _: Option<(&str, &str)>) -> Result<Vec<Value>, ()> {
            Ok(Vec::new())
        }

        fn budgets(&self, _: &str) -> Result<Vec<Value>, ()> {
            Ok(Vec::new())
        }

        fn volumes(&self, _: &str) -> Result<Vec<Value>, ()> {
            self.object(VOLUME, "", "v").map(Vec::from_iter)
        }
    }

    fn pod(node: &str, claim: &str) -> Value {
        json!({"spec": {"nodeName": node, "volumes": [{"persistentVolumeClaim": {"claimName": claim}}]}})
            .into()
    }

    fn evict(cluster: &Cluster, key: &str, pod: &Value, second: i64) -> Moves {
        decide_moves(cluster, key, pod, Timestamp::from_second(second).unwrap()).unwrap()
    }

    #[test]
    fn an_eviction_succeeds_only_after_the_data_has_left() {
        let requested = evict(&Cluster::default(), "ns/p", &pod("n1", "c"), 0).records.remove(0);
        for (phase, pod, second, expected) in [
            (Phase::Copying, pod("n1", "c"), 0, "Wait"),
            (Phase::Stopping, pod("n1", "c"), 0, "Stop"),
            (Phase::Finishing, Value::Null, 99, "Wait"),
            (Phase::Finishing, pod("", "c"), 99, "Wait"),
            (Phase::Failed, Value::Null, 99, "Failed"),
            (Phase::Failed, pod("n1", "c"), 5, "Failed"),
            (Phase::Failed, pod("n1", "c"), 99, "Wait"),
            (Phase::Done, pod("n2", "c"), 5, "Replaced"),
            (Phase::Done, pod("n2", "c"), 99, "None"),
        ] {
            let cluster = Cluster { record: Some(Transfer { phase, ..requested.clone() }), of_claim: None };
            let hold = format!("{:?}", evict(&cluster, "ns/p", &pod, second).hold);
            assert!(hold.starts_with(expected), "{phase:?} {pod} {second}: {hold}");
        }
    }

    #[test]
    fn a_cordon_warns_only_about_volumes_of_the_node_that_ask() {
        for (node, of_claim, warns) in [("n1", None, true), ("n2", None, false), ("n1", Some("false"), false)]
        {
            let warning = cordon_warning(&Cluster { record: None, of_claim }, node, Timestamp::UNIX_EPOCH);
            assert_eq!(warning.unwrap().is_some(), warns, "{node} {of_claim:?}");
        }
    }

    #[test]
    fn a_volume_without_a_pod_holds_up_one_eviction_if_it_asks() {
        let other = pod("n1", "other");
        let record = evict(&Cluster::default(), "ns/a", &other, 0).records.pop();
        let cluster = Cluster { record, of_claim: None };
        assert!(matches!(evict(&cluster, "ns/a", &other, 0).hold, Hold::Wait(_)));
        assert_eq!(evict(&cluster, "ns/b", &other, 0).hold, Hold::None);
        let declining = Cluster { record: None, of_claim: Some("false") };
        assert_eq!(evict(&declining, "ns/a", &pod("n1", "c"), 0).hold, Hold::None);
    }
}
