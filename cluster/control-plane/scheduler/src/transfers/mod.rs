//! Selects the node for the transfer of a local volume: one on which all volumes of its `group` and their pods fit. Pure.
//! No pod is preempted for it, and extenders are not asked.

mod group;

use crate::{
    config::{Config, Profile},
    decision::Attempt,
    devices::released,
    evaluation::{diagnosis, filter::Filters, score},
    extenders::Answers,
    plugins::volumes::topology_allows,
    state::{ClusterState, columns::NodeId, pod_info::PodInfo},
};
use client::ObjectKey;
use group::{Group, claim_key};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use kube::ResourceExt;
use rules::{
    nodes::has_agent,
    resource_claims::claim_names,
    volume_transfer::{Phase, Source, Transfer, is_ready, place_of, set_node},
    volumes::class_of_volume,
};
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

/// Number of nodes with room for the data on which all pods of a group are tried.
const MAX_CANDIDATES: usize = 32;

/// Reason why no node fits, as a phrase.
pub struct NoTarget(pub String);

/// Returns the volumes of a group with their target node, in the order in which they must be written. `pending`: the pods without a
/// node. `is_pinned` tells the pods whose template has a `nodeName`.
pub fn place(
    cluster: &ClusterState,
    config: &Config,
    pending: &[Arc<PodInfo>],
    is_pinned: &dyn Fn(&PodInfo) -> bool,
    transfer: &Transfer,
    now: Timestamp,
) -> Result<Vec<PersistentVolume>, NoTarget> {
    let Some(volume) = cluster.storage.volume(&transfer.volume) else { return Ok(Vec::new()) };
    let placed = |volume: &PersistentVolume, own: &Transfer, node: &str, group: BTreeMap<String, String>| {
        let mut volume = volume.clone();
        let next = own.enter(Phase::Copying, format!("copying to node {node}"), now);
        Transfer { to_node: Some(node.to_owned()), group, ..next }.write(&mut volume);
        volume
    };
    let neighbours = cluster.storage.volumes_in(&claim_key(volume).namespace);
    // The writes of a group may have been interrupted.
    let mut others = neighbours.iter().filter_map(|own| Transfer::read(own));
    if let Some(first) = others.find(|own| own.group.get(&transfer.volume) == Some(&transfer.id)) {
        return Ok(vec![placed(volume, transfer, &first.to_node.unwrap_or_default(), first.group)]);
    }
    if let Some(node) = node_for_restore(cluster, transfer) {
        return Ok(vec![placed(volume, transfer, node, BTreeMap::new())]);
    }
    let group = Group::new(cluster, pending, volume, transfer, now);
    if let Some(claim) = &group.staying {
        return Err(NoTarget(format!(
            "the pod also uses pvc/{}, which does not move on a drain",
            claim.name
        )));
    }
    if let Some(pod) = group.pods.iter().find(|pod| transfer.source == Source::Node && is_pinned(pod)) {
        return Err(NoTarget(format!("the template of pod {} has a nodeName", pod.key.name)));
    }
    let node = select(cluster.clone(), config, &group, &preferences(volume, transfer, &neighbours))?;
    let ids: BTreeMap<_, _> =
        group.members.iter().map(|(name, (_, own))| (name.clone(), own.id.clone())).collect();
    Ok(group.members.values().map(|(volume, own)| placed(volume, own, &node, ids.clone())).collect())
}

/// Returns the pods for which the target of a transfer keeps room. They have uids of their own.
pub(crate) fn placeholders(
    cluster: &ClusterState,
    pending: &[Arc<PodInfo>],
    transfer: &Transfer,
    now: Timestamp,
) -> Vec<Arc<PodInfo>> {
    let Some(volume) = cluster.storage.volume(&transfer.volume) else { return Vec::new() };
    let rename = |mut pod: Pod| {
        pod.metadata.uid.get_or_insert_default().insert_str(0, "transfer-");
        PodInfo::new(Arc::new(pod))
    };
    Group::new(cluster, pending, volume, transfer, now).replacements().into_iter().map(rename).collect()
}

/// Returns the volume's own node, if the transfer is a restore that can stay there.
fn node_for_restore<'a>(cluster: &ClusterState, transfer: &'a Transfer) -> Option<&'a str> {
    let own = &transfer.from.as_ref()?.node;
    let node = cluster.nodes.object(cluster.nodes.registered_id(own)?);
    let stays = transfer.source != Source::Node && transfer.to_node.as_ref().is_none_or(|to| to == own);
    (stays && is_ready(node) && has_agent(node)).then_some(own.as_str())
}

/// Ranks nodes for a volume without a pod. The claims of a StatefulSet end in an ordinal: those with the same one that come from
/// the same node stay together, and those that differ only in it stay apart.
fn preferences(
    volume: &PersistentVolume,
    transfer: &Transfer,
    neighbours: &[Arc<PersistentVolume>],
) -> BTreeMap<String, (bool, i64)> {
    let split = |volume: &PersistentVolume| {
        let name = claim_key(volume).name.to_string();
        let (stem, ordinal) = name.split_at(name.trim_end_matches(|own: char| own.is_ascii_digit()).len());
        (stem.to_owned(), ordinal.to_owned())
    };
    let origin = |own: &Transfer| own.from.as_ref().map(|from| from.node.clone());
    let (stem, ordinal) = split(volume);
    let mut ranks = BTreeMap::<String, (bool, i64)>::new();
    for other in neighbours {
        let last =
            Transfer::read(other).filter(|own| own.phase != Phase::Failed && own.phase != Phase::Placing);
        let Some(place) = last.as_ref().and_then(Transfer::target).or_else(|| place_of(other)) else {
            continue;
        };
        let (other_stem, other_ordinal) = split(other);
        let rank = ranks.entry(place.node).or_default();
        rank.0 |= other_ordinal == ordinal && last.is_some_and(|last| origin(&last) == origin(transfer));
        rank.1 -= i64::from(other_stem == stem);
    }
    ranks
}

fn select(
    mut cluster: ClusterState,
    config: &Config,
    group: &Group,
    ranks: &BTreeMap<String, (bool, i64)>,
) -> Result<String, NoTarget> {
    group.pods.iter().for_each(|pod| remove(&mut cluster, pod));
    let pods: Vec<_> = group.replacements().into_iter().map(|pod| PodInfo::new(Arc::new(pod))).collect();
    // An empty pod avoids cordoned and tainted nodes.
    let first = pods.first().cloned().unwrap_or_else(|| PodInfo::new(Arc::default()));
    let mut nodes = feasible(&cluster, config, &first)?;
    if pods.is_empty() {
        nodes.sort_by_cached_key(|id| {
            let rank = ranks.get(cluster.node_name(*id)).copied().unwrap_or_default();
            Reverse((rank, cluster.storage.promises.unpromised(cluster.nodes.object(*id))))
        });
    }
    nodes.retain(|id| may_take(&cluster, group, cluster.nodes.object(*id)));
    let mut reason = match group.required.first() {
        Some(node) => {
            format!("node {node} is not ready, is cordoned, has a kubelet, or does not fit the pods")
        }
        None => "no other ready node with Trireme's agent fits the pods".to_owned(),
    };
    let mut attempts = 0;
    for id in nodes {
        let node = cluster.nodes.object(id).clone();
        if let Some(problem) = lack_of_space(&mut cluster, group, &node) {
            reason = format!("node {}: {problem}", node.name_any());
        } else if attempts == MAX_CANDIDATES {
            break;
        } else if all_fit(&mut cluster, config, &pods, id) {
            return Ok(node.name_any());
        } else {
            attempts += 1;
        }
    }
    Err(NoTarget(reason))
}

/// Frees the resources and the devices of a pod, and its placeholder.
fn remove(cluster: &mut ClusterState, pod: &PodInfo) {
    cluster.remove_pod(pod.uid());
    cluster.remove_nomination(&format!("transfer-{}", pod.uid()));
    for key in claim_names(&pod.pod).map(|name| ObjectKey::new(pod.namespace(), name)) {
        if let Some(claim) = cluster.devices.claim(&key).and_then(|claim| released(claim, &pod.pod)) {
            cluster.devices.replace_claim(&key, Some(Arc::new(claim)));
        }
    }
    if let Some(key) = &pod.extended_claim {
        cluster.devices.replace_claim(key, None);
    }
}

fn may_take(cluster: &ClusterState, group: &Group, node: &Node) -> bool {
    let name = node.name_any();
    let allows = |(volume, transfer): &(Arc<PersistentVolume>, Transfer)| {
        transfer.from.as_ref().is_none_or(|from| from.node != name)
            && cluster.storage.class(class_of_volume(volume)).is_none_or(|class| topology_allows(class, node))
    };
    is_ready(node)
        && has_agent(node)
        && group.required.iter().all(|own| *own == name)
        && group.members.values().all(allows)
}

/// Promises the node's space to the volumes, one after the other.
fn lack_of_space(cluster: &mut ClusterState, group: &Group, node: &Node) -> Option<String> {
    group.members.values().find_map(|(volume, _)| {
        let problem = cluster.storage.promises.check_volume(node, volume).err();
        let mut moved = PersistentVolume::clone(volume);
        set_node(&mut moved, node);
        cluster.storage.promises.set_volume(&moved, true);
        problem.map(|problem| problem.to_string())
    })
}

fn all_fit(cluster: &mut ClusterState, config: &Config, pods: &[Arc<PodInfo>], node: NodeId) -> bool {
    let name = cluster.node_name(node).to_owned();
    let fit = pods.iter().all(|pod| {
        let fits = feasible(cluster, config, pod).is_ok_and(|nodes| nodes.contains(&node));
        cluster.put_pod(&name, pod.clone());
        fits
    });
    pods.iter().for_each(|pod| _ = cluster.remove_pod(pod.uid()));
    fit
}

/// Returns the nodes that fit a pod, the best one first. The pods of other schedulers get the default profile.
fn feasible(cluster: &ClusterState, config: &Config, pod: &PodInfo) -> Result<Vec<NodeId>, NoTarget> {
    let default = Arc::new(Profile::default());
    let profile = config.profile(pod.scheduler_name()).unwrap_or(&default);
    let answers = Answers::new(&[], pod);
    let filters = Filters::new(Attempt { cluster, profile, pod, answers: &answers })
        .map_err(|(_, reason)| NoTarget(reason))?;
    let fit = filters.run();
    if fit.feasible.is_empty() {
        return Err(NoTarget(
            diagnosis::explain(&filters, &fit.rejected).message.trim_end_matches('.').to_owned(),
        ));
    }
    let mut scored: Vec<_> =
        score::totals(&filters, &fit).into_iter().zip(fit.feasible.iter().copied()).collect();
    scored.sort_by_key(|(total, _)| Reverse(*total));
    Ok(scored.into_iter().map(|(_, node)| node).collect())
}
