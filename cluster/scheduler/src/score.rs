//! Node scores: selects the best of the feasible nodes.

use crate::{
    cluster_state::{ClusterState, NodeInfo, controller_uid},
    devices::NodeDevices,
    filter::PodRequirements,
    resources::{CPU, MEMORY},
};
use client::placement::{matches_term, taints, tolerates};
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};
use std::collections::HashMap;

/// Highest score of a criterion; the lowest is 0.
const MAX_SCORE: i64 = 100;
/// Weights of the criteria, as in the default profile of kube-scheduler.
const LEAST_ALLOCATED_WEIGHT: i64 = 1;
const BALANCED_ALLOCATION_WEIGHT: i64 = 1;
const IMAGE_LOCALITY_WEIGHT: i64 = 1;
const TAINT_TOLERATION_WEIGHT: i64 = 3;
const NODE_AFFINITY_WEIGHT: i64 = 2;
const POD_AFFINITY_WEIGHT: i64 = 2;
const DYNAMIC_RESOURCES_WEIGHT: i64 = 2;
const TOPOLOGY_SPREAD_WEIGHT: i64 = 2;
/// Image locality, in bytes: up to the first threshold the score is 0, from the second (per container) on it is
/// [`MAX_SCORE`].
const MIN_IMAGE_BYTES: i64 = 23 << 20;
const MAX_IMAGE_BYTES_PER_CONTAINER: i64 = 1000 << 20;

pub(crate) type Candidate<'a> = (&'a str, &'a Node, &'a NodeInfo);

/// Returns the name of the node with the highest score. A hash of pod and node breaks ties, so that pods do not all go
/// to the first node.
pub(crate) fn select_node<'a>(
    pod: &Pod,
    requirements: &PodRequirements,
    cluster: &ClusterState,
    nodes: &[Candidate<'a>],
    devices: &[NodeDevices<'_>],
) -> Option<&'a str> {
    if let [(name, _, _)] = nodes {
        return Some(name);
    }
    let mut totals = vec![0; nodes.len()];
    let mut add = |weight: i64, scores: Vec<i64>| {
        for (total, score) in totals.iter_mut().zip(scores) {
            *total += weight * score;
        }
    };
    let each = |score: &dyn Fn(&Candidate) -> i64| nodes.iter().map(score).collect::<Vec<i64>>();
    let (least, balanced): (Vec<i64>, Vec<i64>) =
        nodes.iter().map(|(_, _, info)| allocation(requirements, info)).unzip();
    add(LEAST_ALLOCATED_WEIGHT, least);
    add(BALANCED_ALLOCATION_WEIGHT, balanced);
    let images = images(requirements.spec);
    add(IMAGE_LOCALITY_WEIGHT, each(&|(_, _, info)| image_locality(&images, info, cluster)));
    let taints = each(&|(_, node, _)| untolerated_soft_taints(requirements, node));
    add(TAINT_TOLERATION_WEIGHT, normalize_reversed(taints));
    add(NODE_AFFINITY_WEIGHT, normalize(each(&|(_, node, _)| preferred_node_affinity(requirements, node))));
    add(POD_AFFINITY_WEIGHT, normalize(each(&|(_, node, _)| requirements.affinity.preferred_weight(node))));
    add(
        DYNAMIC_RESOURCES_WEIGHT,
        normalize_reversed(devices.iter().map(NodeDevices::skipped_alternatives).collect()),
    );
    // Without soft spread constraints, pods of the same controller are spread over nodes and zones.
    let spread = requirements.spread.scores(nodes.iter().map(|(_, node, _)| *node), MAX_SCORE);
    let by_controller = || normalize_reversed(pods_of_same_controller(pod, cluster, nodes));
    add(TOPOLOGY_SPREAD_WEIGHT, spread.unwrap_or_else(by_controller));
    let uid = pod.metadata.uid.as_deref().unwrap_or("");
    let ranked =
        nodes.iter().zip(totals).max_by_key(|((name, _, _), total)| (*total, tie_breaker(uid, name)));
    ranked.map(|((name, _, _), _)| *name)
}

/// Scores for least allocation and for balanced allocation of CPU and memory, with the pod on the node.
fn allocation(requirements: &PodRequirements, info: &NodeInfo) -> (i64, i64) {
    let (cpu, memory) = requirements.nonzero_requests;
    let allocatable = |name: &str| info.allocatable.get(name).copied().unwrap_or(0);
    let free = |capacity: i64, used: i64| {
        if capacity <= 0 || used > capacity { 0 } else { (capacity - used) * MAX_SCORE / capacity }
    };
    let cpu = free(allocatable(CPU), info.nonzero_requested.0 + cpu);
    let memory = free(allocatable(MEMORY), info.nonzero_requested.1 + memory);
    ((cpu + memory) / 2, MAX_SCORE - (cpu - memory).abs() / 2)
}

/// Images of the pod's containers and volumes, with tags.
fn images(spec: &PodSpec) -> Vec<String> {
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    let volumes =
        spec.volumes.iter().flatten().filter_map(|volume| volume.image.as_ref()?.reference.as_deref());
    containers.filter_map(|container| container.image.as_deref()).chain(volumes).map(with_tag).collect()
}

/// Score for the size of the pod's images that the node has already. An image counts in proportion to the nodes that
/// have it: otherwise a large image would draw all its pods to the first node that pulled it.
fn image_locality(images: &[String], info: &NodeInfo, cluster: &ClusterState) -> i64 {
    let nodes = cluster.registered_nodes().count().max(1) as i64;
    let scaled =
        |image: &String| Some(info.images.get(image)? * cluster.nodes_with_image(image) as i64 / nodes);
    let present: i64 = images.iter().filter_map(scaled).sum();
    let most = MAX_IMAGE_BYTES_PER_CONTAINER * images.len().max(1) as i64;
    (present.clamp(MIN_IMAGE_BYTES, most) - MIN_IMAGE_BYTES) * MAX_SCORE / (most - MIN_IMAGE_BYTES)
}

/// The image reference with its default tag.
fn with_tag(image: &str) -> String {
    let name = image.rsplit('/').next().unwrap_or(image);
    if name.contains([':', '@']) { image.to_owned() } else { format!("{image}:latest") }
}

/// Number of the node's `PreferNoSchedule` taints that the pod does not tolerate.
fn untolerated_soft_taints(requirements: &PodRequirements, node: &Node) -> i64 {
    let tolerations = requirements.spec.tolerations.as_deref().unwrap_or(&[]);
    let soft = taints(node).iter().filter(|taint| taint.effect == "PreferNoSchedule");
    soft.filter(|taint| !tolerations.iter().any(|toleration| tolerates(toleration, taint))).count() as i64
}

/// Sum of the weights of the pod's preferred node affinity terms that match the node.
fn preferred_node_affinity(requirements: &PodRequirements, node: &Node) -> i64 {
    let affinity = requirements.spec.affinity.as_ref().and_then(|a| a.node_affinity.as_ref());
    let terms = affinity.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref());
    let fits = terms.into_iter().flatten().filter(|term| matches_term(&term.preference, node));
    fits.map(|term| i64::from(term.weight)).sum()
}

/// Number of pods with the same controller for each node: those on the node, and those in its zone.
fn pods_of_same_controller(pod: &Pod, cluster: &ClusterState, nodes: &[Candidate]) -> Vec<i64> {
    let uid = controller_uid(pod).unwrap_or("");
    let on_node = |info: &NodeInfo| info.controllers.get(uid).copied().unwrap_or(0) as i64;
    let mut in_zone: HashMap<&str, i64> = HashMap::new();
    for (_, node, info) in cluster.registered_nodes().filter(|(_, _, info)| on_node(info) > 0) {
        if let Some(zone) = zone(node) {
            *in_zone.entry(zone).or_default() += on_node(info);
        }
    }
    let in_zone = |node| zone(node).and_then(|zone| in_zone.get(zone)).copied().unwrap_or(0);
    nodes.iter().map(|(_, node, info)| on_node(info) + in_zone(node)).collect()
}

fn zone(node: &Node) -> Option<&str> {
    node.metadata.labels.as_ref()?.get("topology.kubernetes.io/zone").map(String::as_str)
}

/// Scales values to 0 ..= [`MAX_SCORE`]: the highest value gets the highest score.
fn normalize(raw: Vec<i64>) -> Vec<i64> {
    let (min, max) = (raw.iter().copied().min().unwrap_or(0), raw.iter().copied().max().unwrap_or(0));
    raw.into_iter().map(|n| if max == min { 0 } else { (n - min) * MAX_SCORE / (max - min) }).collect()
}

/// As [`normalize`], but the lowest value gets the highest score.
fn normalize_reversed(raw: Vec<i64>) -> Vec<i64> {
    normalize(raw.into_iter().map(|n| -n).collect())
}

/// FNV-1a hash of the pod's uid and the node's name.
fn tie_breaker(uid: &str, node: &str) -> u32 {
    let bytes = uid.bytes().chain(node.bytes());
    bytes.fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}
