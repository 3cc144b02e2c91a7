//! ServiceCIDRs: reports them as ready, and keeps a deleted one while Services have addresses that no other ServiceCIDR
//! contains.
//!
//! Nodes reject all traffic to a ready range that is not for a Service. So a range does not become ready while it contains
//! addresses that the cluster uses otherwise.

use crate::{
    common::{
        api_errors::ignore_not_found,
        objects::{labels, name, remaining, time},
    },
    context::ControllerContext,
    controller::{Controller, mapped_keys, run_controller},
    services::used_addresses::used_addresses,
};
use client::{Api, ObjectKey};
use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::{
    api::networking::v1::{IPAddress, ServiceCIDR},
    apimachinery::pkg::apis::meta::v1::Condition,
};
use kube::api::{Patch, PatchParams};
use serde_json::json;
use std::{net::IpAddr, sync::Arc, time::Duration};

/// ServiceCIDR with the range of the cluster.
const DEFAULT: &str = "kubernetes";
/// Interval at which a range that cannot be used is checked again.
const RECHECK: Duration = Duration::from_secs(30);
/// Use of the taken networks that also show the families of the cluster.
const POD_NETWORK: &str = "the pod network";
const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// Time between the deletion and the removal of the finalizer, in which all servers stop the allocation of addresses.
const DELETION_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Label of the addresses of Services, and its value.
const MANAGED_BY: (&str, &str) = ("ipaddress.kubernetes.io/managed-by", "ipallocator.k8s.io");

pub(crate) async fn run(context: ControllerContext, cluster_cidrs: Vec<IpNet>) {
    // One ServiceCIDR may contain the addresses of another: each change concerns all. There are few.
    let all = context.caches.service_cidrs.clone();
    let ranges = mapped_keys(&context.caches.service_cidrs, move |_| keys(&all.list()));
    let all = context.caches.service_cidrs.clone();
    let addresses = mapped_keys(&context.caches.ip_addresses, move |change| {
        let mut ranges = all.list();
        ranges.retain(|range| change.new.is_none() && range.metadata.deletion_timestamp.is_some());
        keys(&ranges)
    });
    run_controller(
        context.clone(),
        ServiceCidrController { context, cluster_cidrs },
        vec![ranges, addresses],
    )
    .await;
}

fn keys(ranges: &[Arc<ServiceCIDR>]) -> Vec<ObjectKey> {
    ranges.iter().map(|range| ObjectKey::from_object(&**range)).collect()
}

struct ServiceCidrController {
    context: ControllerContext,
    cluster_cidrs: Vec<IpNet>,
}

impl Controller for ServiceCidrController {
    fn name(&self) -> &'static str {
        "service-cidr-controller"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let Some(range) = caches.service_cidrs.get("", &key.name) else { return Ok(None) };
        let used = used_addresses(caches, None).into_iter().map(|(address, usage)| (address.into(), usage));
        let taken: Vec<_> = self.cluster_cidrs.iter().map(|cidr| (*cidr, POD_NETWORK)).chain(used).collect();
        let steps =
            plan(&range, &caches.service_cidrs.list(), &caches.ip_addresses.list(), &taken, Timestamp::now());
        let api: Api<ServiceCIDR> = Api::all(self.context.client.clone());
        let params = PatchParams::default();
        if let Some(finalizers) = &steps.finalizers {
            let meta = &range.metadata;
            let metadata = json!({ "uid": meta.uid, "resourceVersion": meta.resource_version, "finalizers": finalizers });
            let patch = Patch::Merge(json!({ "metadata": metadata }));
            ignore_not_found(api.patch(&key.name, &params, &patch).await)?;
        }
        if let Some(condition) = &steps.condition {
            let patch =
                json!({ "metadata": { "uid": range.metadata.uid }, "status": { "conditions": [condition] } });
            ignore_not_found(api.patch_status(&key.name, &params, &Patch::Strategic(patch)).await)?;
        }
        Ok(steps.again_after)
    }
}

/// Changes of a ServiceCIDR.
#[derive(Debug, Default, PartialEq)]
struct Steps {
    finalizers: Option<Vec<String>>,
    condition: Option<Condition>,
    again_after: Option<Duration>,
}

fn plan(
    range: &ServiceCIDR,
    all: &[Arc<ServiceCIDR>],
    addresses: &[Arc<IPAddress>],
    taken: &[(IpNet, &str)],
    now: Timestamp,
) -> Steps {
    let mut finalizers = range.metadata.finalizers.clone().unwrap_or_default();
    let is_protected = finalizers.iter().any(|finalizer| finalizer == FINALIZER);
    let Some(deleted_at) = &range.metadata.deletion_timestamp else {
        finalizers.push(FINALIZER.to_owned());
        // A range stays ready: Services may have its addresses.
        let obstacle = if is_in_use(range) { None } else { obstacle(range, taken) };
        return Steps {
            finalizers: (!is_protected).then_some(finalizers),
            condition: match &obstacle {
                None => changed_condition(range, true, "", "Kubernetes Service CIDR is ready", now),
                Some((reason, message)) => changed_condition(range, false, reason, message, now),
            },
            again_after: obstacle.map(|_| RECHECK),
        };
    };
    if is_in_use(range) && is_needed(range, all, addresses) {
        const MESSAGE: &str = "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";
        let condition = changed_condition(range, false, "Terminating", MESSAGE, now);
        return Steps { condition, ..Steps::default() };
    }
    let again_after = remaining(deleted_at.0, DELETION_GRACE_PERIOD, now);
    finalizers.retain(|finalizer| finalizer != FINALIZER);
    Steps {
        finalizers: (is_protected && again_after.is_none()).then_some(finalizers),
        condition: None,
        again_after,
    }
}

/// Returns whether nodes treat an address as a cluster IP of this range.
pub(crate) fn is_served_in(range: &ServiceCIDR, address: IpAddr) -> bool {
    is_in_use(range) && networks(range).iter().any(|network| network.contains(&address))
}

/// Returns whether nodes serve the range.
fn is_in_use(range: &ServiceCIDR) -> bool {
    let mut conditions = range.status.iter().flat_map(|status| status.conditions.iter().flatten());
    name(&range.metadata) == DEFAULT
        || conditions.any(|c| c.type_ == "Ready" && (c.status == "True" || c.reason == "Terminating"))
}

/// Returns the reason and the message why a range cannot become ready.
fn obstacle(range: &ServiceCIDR, taken: &[(IpNet, &str)]) -> Option<(&'static str, String)> {
    let mut own = networks(range);
    own.retain(|own| {
        taken
            .iter()
            .any(|(pods, usage)| *usage == POD_NETWORK && pods.addr().is_ipv4() == own.addr().is_ipv4())
    });
    if own.is_empty() {
        return Some(("NotSupported", "The cluster has no addresses of this family".to_owned()));
    }
    let loopback = ["127.0.0.0/8", "::1/128"]
        .into_iter()
        .flat_map(str::parse)
        .map(|network: IpNet| (network, "the loopback network"));
    let mut pairs =
        taken.iter().copied().chain(loopback).flat_map(|other| own.iter().map(move |own| (own, other)));
    let (own, (other, usage)) =
        pairs.find(|(own, (other, _))| own.contains(other) || other.contains(*own))?;
    Some(("Conflict", format!("{own} overlaps {other}, {usage}: create a ServiceCIDR with another range")))
}

/// Returns whether Services have addresses that only `range` contains.
fn is_needed(range: &ServiceCIDR, all: &[Arc<ServiceCIDR>], addresses: &[Arc<IPAddress>]) -> bool {
    let own = networks(range);
    // Two ranges that are deleted together must not rely on each other.
    let staying = all.iter().filter(|other| other.metadata.deletion_timestamp.is_none());
    let others = staying.filter(|other| other.metadata.uid != range.metadata.uid && is_in_use(other));
    let others: Vec<IpNet> = others.flat_map(|other| networks(other)).collect();
    let is_only_here = |address: &Arc<IPAddress>| {
        let is_of_service = labels(&address.metadata).get(MANAGED_BY.0).is_some_and(|by| by == MANAGED_BY.1);
        let parsed = name(&address.metadata).parse::<IpAddr>().ok().filter(|_| is_of_service);
        parsed.is_some_and(|ip| contains(&own, ip) && !contains(&others, ip))
    };
    addresses.iter().any(is_only_here)
}

fn networks(range: &ServiceCIDR) -> Vec<IpNet> {
    let cidrs = range.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten());
    cidrs.filter_map(|cidr| cidr.parse().ok()).collect()
}

/// Returns whether a Service can have the address in one of the networks: not their first address, nor the last of an
/// IPv4 network.
fn contains(networks: &[IpNet], ip: IpAddr) -> bool {
    networks.iter().any(|network| {
        network.contains(&ip) && ip != network.network() && (ip.is_ipv6() || ip != network.broadcast())
    })
}

/// Returns the condition Ready; `None` if `range` has it already.
fn changed_condition(
    range: &ServiceCIDR,
    is_ready: bool,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> Option<Condition> {
    let status = if is_ready { "True" } else { "False" };
    let conditions = range.status.as_ref().and_then(|status| status.conditions.as_ref());
    let old = conditions.into_iter().flatten().find(|condition| condition.type_ == "Ready");
    if old.is_some_and(|old| (&*old.status, &*old.reason, &*old.message) == (status, reason, message)) {
        return None;
    }
    let since = old.filter(|old| old.status == status).map(|old| old.last_transition_time.clone());
    Some(Condition {
        type_: "Ready".to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        observed_generation: None,
        last_transition_time: since.or_else(|| time(now)).expect("now is a time"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, at, object};

    fn range(name: &str, cidr: &str, deleted: bool) -> Arc<ServiceCIDR> {
        let deleted = deleted.then_some(START);
        let ready = json!({ "type": "Ready", "status": "True", "reason": "", "message": "", "lastTransitionTime": START });
        Arc::new(object(json!({ "spec": { "cidrs": [cidr] }, "status": { "conditions": [ready] },
            "metadata": { "name": name, "uid": name, "finalizers": [FINALIZER], "deletionTimestamp": deleted } })))
    }

    #[test]
    fn a_range_becomes_ready_unless_its_addresses_are_taken() {
        let taken =
            [("10.244.0.0/16".parse().unwrap(), POD_NETWORK), ("192.0.2.1/32".parse().unwrap(), "a node")];
        for (cidr, was_ready, status, reason) in [
            ("10.97.0.0/24", false, "True", ""),
            ("10.244.1.0/24", false, "False", "Conflict"),
            ("10.0.0.0/8", false, "False", "Conflict"),
            ("127.0.0.0/24", false, "False", "Conflict"),
            ("192.0.2.0/24", false, "False", "Conflict"),
            ("192.0.2.0/24", true, "True", ""),
            ("fd00::/112", false, "False", "NotSupported"),
        ] {
            let mut new = (*range("other", cidr, false)).clone();
            new.status = new.status.filter(|_| was_ready);
            let steps = plan(&new, &[], &[], &taken, at(0));
            let condition = steps.condition.unwrap();
            assert_eq!((&*condition.status, &*condition.reason), (status, reason), "{cidr}");
            assert_eq!(steps.again_after.is_some(), status == "False", "{cidr}");
        }
    }

    #[test]
    fn the_range_of_the_cluster_is_protected_and_ready() {
        let mut new = (*range(DEFAULT, "10.0.0.0/24", false)).clone();
        new.metadata.finalizers = None;
        let steps = plan(&new, &[], &[], &[], at(0));
        assert_eq!(steps.finalizers, Some(vec![FINALIZER.to_owned()]));
        let condition = steps.condition.unwrap();
        assert_eq!((&*condition.type_, &*condition.status), ("Ready", "True"));
        new.metadata.finalizers = steps.finalizers;
        new.status.get_or_insert_default().conditions = Some(vec![condition]);
        assert_eq!(plan(&new, &[], &[], &[], at(1)), Steps::default());
    }

    #[test]
    fn a_deleted_range_stays_while_services_need_it() {
        let address: Arc<IPAddress> = Arc::new(object(
            json!({ "metadata": { "name": "10.0.0.9", "labels": { MANAGED_BY.0: MANAGED_BY.1 } } }),
        ));
        let deleted = range("a", "10.0.0.0/24", true);
        let larger = range("b", "10.0.0.0/16", false);
        let other = range("b", "10.1.0.0/16", false);
        let unready = Arc::new(ServiceCIDR { status: None, ..(*larger).clone() });
        // Seconds since the deletion, other range, whether a Service has an address; whether the range is still needed,
        // whether the finalizer is removed.
        for (second, second_range, in_use, is_needed, is_released) in [
            (60, &other, false, false, true),
            (9, &other, false, false, false),
            (60, &other, true, true, false),
            (60, &larger, true, false, true),
            (60, &unready, true, true, false),
        ] {
            let addresses = if in_use { vec![address.clone()] } else { Vec::new() };
            let all = [deleted.clone(), second_range.clone()];
            let steps = plan(&deleted, &all, &addresses, &[], at(second));
            let reason = steps.condition.as_ref().map(|condition| condition.reason.as_str());
            assert_eq!(reason, is_needed.then_some("Terminating"), "{second} {in_use}");
            assert_eq!(steps.finalizers, is_released.then(Vec::new), "{second} {in_use}");
            assert_eq!(steps.again_after.is_some(), second == 9, "{second} {in_use}");
        }
    }
}
