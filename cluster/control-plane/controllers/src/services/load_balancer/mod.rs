//! LoadBalancer Services: assigns addresses from the servers' pool. Nodes announce them with ARP or neighbour discovery.
//!
//! The statuses of the Services are the only record of assigned addresses.
//!
//! - `pool`: ranges of addresses; `plan`: the address of one Service; `sharing`: Services with the same address

mod plan;
mod pool;
mod sharing;

pub use pool::AddressRange;

use crate::{
    common::objects::{api_in, time},
    context::ControllerContext,
    controller::{Controller, mapped_keys, run_controller},
    services::{service_cidr::is_served_in, used_addresses::used_addresses},
};
use api::well_known::ADDRESS_ASSIGNED_CONDITION;
use client::{EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{LoadBalancerIngress, LoadBalancerStatus, Service, ServiceStatus},
    apimachinery::pkg::apis::meta::v1::Condition,
};
use kube::api::{ListParams, Patch, PatchParams};
use plan::{Outcome, assigned_message, condition, plan};
use serde_json::json;
use std::{cell::LazyCell, collections::HashMap, net::IpAddr, time::Duration};
use tokio::sync::Mutex;

/// Interval at which a Service without an address is checked again.
const RECHECK: Duration = Duration::from_secs(30);
/// Time for the cache to receive an assignment that it lacks.
const CACHE_DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn run(context: ControllerContext, pool: Vec<AddressRange>) {
    let services = context.caches.services.clone();
    let keys = mapped_keys(&context.caches.services, move |change| {
        let mut keys = Vec::new();
        if change.both().any(|service| is_balancer(service) || condition(service).is_some()) {
            keys.push(change.key.clone());
        }
        // Other Services may wait for a released address.
        let [old, new] =
            [&change.old, &change.new].map(|service| service.as_deref().and_then(balancer_status));
        if old.is_some_and(|old| old.ingress.is_some()) && old != new {
            let all = services.list();
            keys.extend(all.iter().filter(|s| condition(s).is_some()).map(|s| ObjectKey::from_object(&**s)));
        }
        keys
    });
    let recorder = context.recorder("load-balancer-controller");
    let controller =
        LoadBalancerController { context: context.clone(), pool, recorder, attempts: Mutex::default() };
    run_controller(context, controller, vec![keys]).await;
}

struct LoadBalancerController {
    context: ControllerContext,
    pool: Vec<AddressRange>,
    recorder: Recorder,
    /// Addresses of failed writes, which may have been applied nevertheless. The lock serializes assignments.
    attempts: Mutex<HashMap<ObjectKey, Vec<IpAddr>>>,
}

impl Controller for LoadBalancerController {
    fn name(&self) -> &'static str {
        "load-balancer"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let mut attempts = self.attempts.lock().await;
        attempts.remove(key);
        let Some(service) = caches.services.get(&key.namespace, &key.name) else { return Ok(None) };
        let outcome = {
            let used = LazyCell::new(|| {
                let mut used = used_addresses(caches, Some(key));
                used.extend(
                    attempts
                        .values()
                        .flatten()
                        .map(|address| (*address, "being assigned to another Service")),
                );
                used
            });
            let ranges = caches.service_cidrs.list();
            let shared = sharing::shared_addresses(&service, || caches.services.list());
            let pool: Vec<_> =
                shared.iter().copied().map(AddressRange::from).chain(self.pool.iter().copied()).collect();
            plan(&service, &pool, &|address| {
                if shared.contains(&address) && !attempts.values().flatten().any(|other| *other == address) {
                    return None;
                }
                let is_cluster_ip = ranges.iter().any(|range| is_served_in(range, address));
                used.get(&address).copied().or(is_cluster_ip.then_some("in the range of a ServiceCIDR"))
            })
        };
        let status = desired_status(&service, &outcome, Timestamp::now());
        if service.status.as_ref() != Some(&status) {
            if let Outcome::Assigned(addresses) = &outcome {
                for &address in addresses {
                    if !has_address(&service, address) && self.is_stored(address, &service).await? {
                        return Ok(Some(CACHE_DELAY));
                    }
                }
                attempts.insert(key.clone(), addresses.clone());
            }
            let patch = json!({ "metadata": { "resourceVersion": service.metadata.resource_version },
                "status": { "loadBalancer": status.load_balancer, "conditions": status.conditions } });
            let api = api_in::<Service>(&self.context.client, &key.namespace);
            caches.services.record_write(
                api.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await?,
            );
            attempts.remove(key);
            self.record_event(&service, &outcome);
        }
        Ok(matches!(outcome, Outcome::Pending(..)).then_some(RECHECK))
    }
}

impl LoadBalancerController {
    /// Returns whether a Service that cannot share it has the address, according to a consistent read. The cache of a new
    /// leader may lack the last assignments of its predecessor.
    async fn is_stored(&self, address: IpAddr, wanting: &Service) -> Result<bool, kube::Error> {
        let balancers = ListParams::default().fields("spec.type=LoadBalancer");
        let stored = client::Api::<Service>::all(self.context.client.clone()).list(&balancers).await?;
        Ok(stored
            .iter()
            .any(|service| has_address(service, address) && !sharing::can_share(wanting, service)))
    }

    fn record_event(&self, service: &Service, outcome: &Outcome) {
        match outcome {
            Outcome::Assigned(addresses) => {
                self.recorder.event_for(service, EventType::Normal, "Assigned", assigned_message(addresses));
            }
            Outcome::Pending(reason, message) => {
                self.recorder.event_for(service, EventType::Warning, reason, message)
            }
            Outcome::Foreign => {}
        }
    }
}

fn desired_status(service: &Service, outcome: &Outcome, now: Timestamp) -> ServiceStatus {
    let mut status = service.status.clone().unwrap_or_default();
    let (value, reason, message) = match outcome {
        Outcome::Foreign => {
            if condition(service).is_some() {
                status
                    .conditions
                    .get_or_insert_default()
                    .retain(|condition| condition.type_ != ADDRESS_ASSIGNED_CONDITION);
            }
            return status;
        }
        Outcome::Pending(reason, message) => ("False", *reason, message.clone()),
        Outcome::Assigned(addresses) => {
            let entry = |ip: &IpAddr| LoadBalancerIngress {
                ip: Some(ip.to_string()),
                ip_mode: Some("VIP".to_owned()),
                ..Default::default()
            };
            let ingress = Some(addresses.iter().map(entry).collect());
            status.load_balancer = Some(LoadBalancerStatus { ingress });
            ("True", "Assigned", assigned_message(addresses))
        }
    };
    let since =
        condition(service).filter(|old| old.status == value).map(|old| old.last_transition_time.clone());
    let new = Condition {
        type_: ADDRESS_ASSIGNED_CONDITION.to_owned(),
        status: value.to_owned(),
        reason: reason.to_owned(),
        message,
        observed_generation: None,
        last_transition_time: since.or_else(|| time(now)).expect("now is a time"),
    };
    let conditions = status.conditions.get_or_insert_default();
    match conditions.iter_mut().find(|condition| condition.type_ == ADDRESS_ASSIGNED_CONDITION) {
        Some(old) => *old = new,
        None => conditions.push(new),
    }
    status
}

fn is_balancer(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer"))
}

fn has_address(service: &Service, address: IpAddr) -> bool {
    let mut ingress = balancer_status(service).into_iter().flat_map(|status| status.ingress.iter().flatten());
    ingress.any(|ingress| ingress.ip == Some(address.to_string()))
}

fn balancer_status(service: &Service) -> Option<&LoadBalancerStatus> {
    service.status.as_ref()?.load_balancer.as_ref()
}
