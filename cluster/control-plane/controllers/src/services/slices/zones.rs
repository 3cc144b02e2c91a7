//! Topology aware routing (`service.kubernetes.io/topology-mode: Auto`): assigns the ready endpoints of a Service to
//! zones in proportion to their allocatable CPU.

use crate::{common::objects::labels, node::is_ready};
use api::accessors::Annotated;
use api::formats::quantity::Quantity;
use api::well_known::ZONE_LABEL;
use k8s_openapi::api::{
    core::v1::{Node, Service},
    discovery::v1::{Endpoint, EndpointHints, ForZone},
};
use std::{collections::BTreeMap, sync::Arc};

/// Annotations with the mode. The deprecated first one takes precedence.
const ANNOTATIONS: [&str; 2] =
    ["service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode"];
/// Nodes with one of these labels are not expected to run clients.
const CONTROL_PLANE_LABELS: [&str; 2] =
    ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
/// Highest expected load of an endpoint, in percent of the average.
const MAX_LOAD_PERCENT: u128 = 120;

/// Allocatable CPU of each zone, in millicores.
pub(super) type ZoneSizes = BTreeMap<String, u128>;

/// Returns whether the Service requests this routing.
pub(super) fn is_automatic(service: &Service) -> bool {
    matches!(ANNOTATIONS.iter().find_map(|key| service.metadata.annotation(key)), Some("Auto" | "auto"))
}

/// Returns the zone and the CPU that a node adds to it, either of which may be missing; `None` if it does not count.
pub(super) fn contribution(node: &Node) -> Option<(Option<&str>, Option<u128>)> {
    let labels = labels(&node.metadata);
    if !is_ready(node) || CONTROL_PLANE_LABELS.iter().any(|label| labels.contains_key(*label)) {
        return None;
    }
    let cpu = node.status.as_ref().and_then(|status| status.allocatable.as_ref()?.get("cpu"));
    let cpu = cpu.and_then(|cpu| u128::try_from(Quantity::parse(&cpu.0).ok()?.milli_value()).ok());
    Some((
        labels.get(ZONE_LABEL).map(String::as_str).filter(|zone| !zone.is_empty()),
        cpu.filter(|cpu| *cpu > 0),
    ))
}

/// Returns the sizes of all zones; none if a node that counts lacks its zone or its CPU.
pub(super) fn zone_sizes(nodes: &[Arc<Node>]) -> ZoneSizes {
    let mut sizes = ZoneSizes::new();
    for found in nodes.iter().filter_map(|node| contribution(node)) {
        let (Some(zone), Some(cpu)) = found else { return ZoneSizes::new() };
        *sizes.entry(zone.to_owned()).or_default() += cpu;
    }
    sizes
}

/// Sets the hints of the ready endpoints of one address family. They get none if one of them has no zone, or if a zone
/// would overload its endpoints. An endpoint serves its own zone unless another one needs it.
pub(super) fn assign<'a>(endpoints: impl Iterator<Item = &'a mut Endpoint>, sizes: &ZoneSizes) {
    let is_ready =
        |endpoint: &&mut Endpoint| endpoint.conditions.as_ref().and_then(|c| c.ready) == Some(true);
    let ready: Vec<&mut Endpoint> = endpoints.filter(is_ready).collect();
    let own_zones: Option<Vec<String>> =
        ready.iter().map(|e| e.zone.clone().filter(|z| !z.is_empty())).collect();
    let Some(own_zones) = own_zones else { return };
    let Some(mut wanted) = shares(&own_zones, sizes) else { return };
    let mut take =
        |zone: &str| wanted.get_mut(zone).filter(|count| **count > 0).map(|count| *count -= 1).is_some();
    let stays: Vec<bool> = own_zones.iter().map(|zone| take(zone)).collect();
    let mut vacancies = wanted.iter().flat_map(|(zone, count)| std::iter::repeat_n(*zone, *count));
    for ((endpoint, own), stays) in ready.into_iter().zip(&own_zones).zip(stays) {
        let name = if stays { own } else { vacancies.next().unwrap_or(own) }.to_owned();
        endpoint.hints = Some(EndpointHints { for_zones: Some(vec![ForZone { name }]), for_nodes: None });
    }
}

/// Returns the number of endpoints for each zone; `None` if there are too few endpoints or zones.
fn shares<'a>(own_zones: &[String], sizes: &'a ZoneSizes) -> Option<BTreeMap<&'a str, usize>> {
    let count = own_zones.len();
    let total = sizes.values().sum::<u128>();
    let minimum = |size: u128| (size * count as u128 * 100).div_ceil(total * MAX_LOAD_PERCENT) as usize;
    let mut shares: BTreeMap<&str, usize> =
        sizes.iter().map(|(zone, size)| (&**zone, minimum(*size))).collect();
    let spare = count.checked_sub(shares.values().sum()).filter(|_| sizes.len() >= 2)?;
    let mut present: BTreeMap<&str, usize> = BTreeMap::new();
    own_zones.iter().for_each(|zone| *present.entry(zone).or_default() += 1);
    for _ in 0..spare {
        // The zone that is furthest below its proportion; among equal ones, one that has such an endpoint itself.
        let (_, share) = shares.iter_mut().max_by_key(|(zone, share)| {
            let deficit = (sizes[**zone] * count as u128) as i128 - (**share as u128 * total) as i128;
            (deficit, present.get(**zone).is_some_and(|own| *own > **share))
        })?;
        *share += 1;
    }
    Some(shares)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::json;

    #[test]
    fn endpoints_are_assigned_in_proportion_to_cpu() {
        // Cores of the zones a, b and c; zones of the endpoints (`?`: none, `!`: not ready); their hints.
        for (cores, zones, expected) in [
            (&[4, 4][..], "ab", "ab"),
            (&[4, 4], "aabb!", "aabb-"),
            (&[4, 4], "aaaa", "aabb"),
            (&[4, 4], "aaaabbb", "aaaabbb"),
            (&[4, 4], "aaabbbb", "aaabbbb"),
            (&[12, 4], "aabb", "aaba"),
            (&[4, 4, 4], "abd", "abc"),
            (&[4, 4], "aab", "---"),
            (&[4, 4, 4], "ab", "--"),
            (&[4, 4], "aab?", "----"),
            (&[4], "aa", "--"),
            (&[], "ab", "--"),
            (&[4, 4], "", ""),
        ] {
            let sizes =
                "abc".chars().zip(cores).map(|(zone, cores)| (zone.to_string(), cores * 1000)).collect();
            let endpoint = |zone: char| {
                object(
                    json!({ "addresses": [], "zone": (zone != '?').then_some(zone), "conditions": { "ready": zone != '!' } }),
                )
            };
            let mut endpoints: Vec<Endpoint> = zones.chars().map(endpoint).collect();
            assign(endpoints.iter_mut(), &sizes);
            let hint =
                |e: Endpoint| e.hints.map_or("-".to_owned(), |hints| hints.for_zones.unwrap().remove(0).name);
            assert_eq!(endpoints.into_iter().map(hint).collect::<String>(), expected, "{cores:?} {zones}");
        }
    }

    #[test]
    fn zones_consist_of_ready_workers() {
        let node = |labels, ready: &str| -> Arc<Node> {
            Arc::new(object(json!({ "metadata": { "labels": labels }, "status": {
                "allocatable": { "cpu": "1500m" }, "conditions": [{ "type": "Ready", "status": ready }] } })))
        };
        let mut nodes = vec![
            node(json!({ ZONE_LABEL: "a" }), "True"),
            node(json!({ ZONE_LABEL: "a" }), "True"),
            node(json!({ ZONE_LABEL: "b" }), "False"),
            node(json!({ CONTROL_PLANE_LABELS[0]: "" }), "True"),
        ];
        assert_eq!(zone_sizes(&nodes), ZoneSizes::from([("a".to_owned(), 3000)]));
        nodes.push(node(json!({}), "True"));
        assert_eq!(zone_sizes(&nodes), ZoneSizes::new());
    }
}
