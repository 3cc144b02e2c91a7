//! Ingresses: their classes and statuses, and one proxy for each class that has any.

use super::{
    class::Class,
    owners,
    settings::read_class,
    sharing,
    table::{self, Input, Outcome},
};
use crate::plan::acme;
use crate::plan::objects::{Lookup, Snapshot, name, precedence};
use crate::plan::output::{Plan, WARNINGS, Warning};
use crate::plan::references::values;
use crate::plan::workload::{Workload, is_managed, name_for};
use api::accessors::Annotated;
use api::well_known::{BUILT_IN_GATEWAY, INGRESS_CLASS_ANNOTATION, SYSTEM_NAMESPACE};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, IngressTLS};
use kube::Resource;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

/// A Service without an address is reported when it is older than this.
const ADDRESS_SECONDS: i64 = 5;
/// The same for a Deployment without an available pod.
const START_SECONDS: i64 = 30;
const REFUSALS_OF_NAMESPACE: usize = 20;
const DEFAULT_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";

pub(super) fn own_classes(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<IngressClass>> {
    snapshot.ingress_classes.iter().filter(|class| {
        class.spec.as_ref().is_some_and(|spec| spec.controller.as_deref() == Some(BUILT_IN_GATEWAY))
            && class.metadata.deletion_timestamp.is_none()
    })
}

/// Returns the Ingresses of a class. Those without a class belong to it only if it is the only default.
fn of_class<'a>(snapshot: &'a Snapshot, class: &'a IngressClass) -> impl Iterator<Item = &'a Arc<Ingress>> {
    let default = default_class(&snapshot.ingress_classes);
    snapshot
        .ingresses
        .iter()
        .filter(move |ingress| class_name(ingress).or(default) == Some(name(&class.metadata)))
}

pub fn default_class(classes: &[Arc<IngressClass>]) -> Option<&str> {
    let classes = classes.iter().map(|class| &class.metadata);
    let defaults: Vec<_> =
        classes.filter(|class| class.annotation(DEFAULT_ANNOTATION) == Some("true")).collect();
    if let [only] = defaults[..] { Some(name(only)) } else { None }
}

pub fn class_name(ingress: &Ingress) -> Option<&str> {
    let field = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref());
    field.or(ingress.metadata.annotation(INGRESS_CLASS_ANNOTATION))
}

pub fn served(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Ingress>> {
    own_classes(snapshot).flat_map(|class| of_class(snapshot, class))
}

pub fn has_parameters(snapshot: &Snapshot) -> bool {
    own_classes(snapshot).any(|class| class.spec.as_ref().is_some_and(|spec| spec.parameters.is_some()))
}

pub(super) fn settings(class: &IngressClass, lookup: &dyn Lookup, warnings: &mut Vec<Warning>) -> Class {
    let mut settings = parameters(class, lookup, warnings);
    settings.read_permissions(&class.metadata);
    settings
}

pub(super) fn proxy_name(class: &IngressClass) -> String {
    name_for(name(&class.metadata), "ingress")
}

/// Returns the Ingresses of a class, the oldest first.
pub(super) fn oldest_first<'a>(snapshot: &'a Snapshot, class: &'a IngressClass) -> Vec<&'a Arc<Ingress>> {
    let mut ingresses: Vec<_> = of_class(snapshot, class).collect();
    ingresses.sort_by_key(|ingress| precedence(&ingress.metadata));
    ingresses
}

/// Reads the ConfigMap that `spec.parameters` names.
fn parameters(class: &IngressClass, lookup: &dyn Lookup, warnings: &mut Vec<Warning>) -> Class {
    let mut warn =
        |reason, message| warnings.push(Warning { object: class.object_ref(&()), reason, message });
    let defaults = || read_class(&BTreeMap::new(), SYSTEM_NAMESPACE, lookup).0;
    let Some(given) = class.spec.as_ref().and_then(|spec| spec.parameters.as_ref()) else {
        return defaults();
    };
    if given.kind != "ConfigMap" || given.api_group.as_ref().is_some_and(|group| !group.is_empty()) {
        warn("FieldIgnored", "spec.parameters has no effect: it must name a ConfigMap".into());
        return defaults();
    }
    let namespace = given.namespace.as_deref().unwrap_or(SYSTEM_NAMESPACE);
    let name = &given.name;
    let map = lookup.config_map(namespace, name);
    match map.as_deref().ok_or("it does not exist".to_owned()).and_then(values) {
        Ok(data) => {
            let (class, verdicts) = read_class(data, namespace, lookup);
            verdicts
                .iter()
                .filter_map(|verdict| verdict.event("setting"))
                .for_each(|(reason, message)| warn(reason, message));
            class
        }
        Err(error) => {
            warn(
                "RequestsRefused",
                format!(
                    "ConfigMap {namespace}/{name}: {error}. It may restrict access, so all requests get 503"
                ),
            );
            Class { is_closed: true, ..defaults() }
        }
    }
}

fn warning(ingress: &Ingress, reason: &'static str, message: impl Into<String>) -> Warning {
    Warning { object: ingress.object_ref(&()), reason, message: message.into() }
}

fn warnings(ingress: &Ingress, outcome: &Outcome, class: &Class) -> Vec<Warning> {
    let of_class = ("RequestsRefused", "All requests get 503: see the events of the IngressClass".to_owned());
    let mut all: Vec<_> = outcome.verdicts.iter().filter_map(|verdict| verdict.event("annotation")).collect();
    all.extend(outcome.warnings.iter().cloned().chain(class.is_closed.then_some(of_class)));
    all.sort_by_key(|(reason, _)| !["RequestsRefused", "HostReserved"].contains(reason));
    all.dedup();
    all.into_iter().take(WARNINGS).map(|(reason, message)| warning(ingress, reason, message)).collect()
}

/// Returns the entries that the Ingresses lack. A namespace with many of them stands for all.
fn refusals(outcomes: &[Outcome], class: &Class) -> Option<String> {
    let servers = outcomes.iter().flat_map(|outcome| &outcome.auth_servers);
    let hosts = outcomes.iter().flat_map(|outcome| &outcome.refused_hosts);
    let mut by_namespace = BTreeMap::<_, BTreeSet<_>>::new();
    for entry in hosts.chain(servers.filter(|entry| !class.auth_servers.has(entry))) {
        by_namespace.entry(sharing::namespace_of(entry)).or_default().insert(entry.clone());
    }
    let entries = by_namespace.into_iter().flat_map(|(namespace, entries)| {
        if entries.len() > REFUSALS_OF_NAMESPACE { [namespace.to_owned()].into() } else { entries }
    });
    sharing::extended(None, entries.collect())
}

pub fn plan(snapshot: &Snapshot, lookup: &dyn Lookup, plan: &mut Plan) {
    for class in own_classes(snapshot) {
        let proxy = proxy_name(class);
        let ingresses = oldest_first(snapshot, class);
        if ingresses.is_empty() {
            // The Service stays: DNS records point to its address.
            if lookup
                .deployment(SYSTEM_NAMESPACE, &proxy)
                .is_some_and(|deployment| is_managed(&deployment.metadata))
            {
                plan.remove(SYSTEM_NAMESPACE, proxy, false);
            }
            continue;
        }
        let settings = settings(class, lookup, &mut plan.warnings);
        let none = Arc::default();
        let (config, outcomes) = table::convert(&Input {
            ingresses: &Vec::from_iter(ingresses.iter().map(|ingress| &***ingress)),
            class: &settings,
            cluster: &snapshot.cluster,
            owners: snapshot.owners.get(&proxy).unwrap_or(&none),
            lookup,
            now: snapshot.now,
        });
        plan.owners.insert(proxy.clone(), config.owners.clone().into());
        plan.refusals.insert(proxy.clone(), refusals(&outcomes, &settings));
        let outcomes = || ingresses.iter().zip(&outcomes);
        plan.warnings.extend(outcomes().flat_map(|(ingress, outcome)| warnings(ingress, outcome, &settings)));
        let mut workload =
            Workload::new(SYSTEM_NAMESPACE, proxy, class.owner_ref(&()).unwrap_or_default(), config);
        (workload.ports, workload.is_critical) = ([(80, false), (443, false)].into(), true);
        let (addresses, pending) = workload.observe(snapshot, lookup);
        let requests = outcomes().flat_map(|(ingress, outcome)| acme_requests(ingress, outcome)).collect();
        acme::plan(requests, &mut workload, pending.is_none(), (snapshot, lookup), plan);
        let created = lookup
            .service(SYSTEM_NAMESPACE, &workload.name)
            .and_then(|service| precedence(&service.metadata).0);
        let is_new = created.is_none_or(|time| snapshot.now.duration_since(time).as_secs() < ADDRESS_SECONDS);
        plan.is_provisional |= is_new && addresses.is_empty();
        let pending = pending.filter(|p| p.reason == "NoResources" || (p.reason != "Pending" && !is_new));
        for ingress in &ingresses {
            plan.warnings
                .extend(pending.iter().map(|pending| warning(ingress, pending.reason, &pending.message)));
        }
        plan_statuses(&ingresses, &addresses, &workload.name, (snapshot, lookup), plan);
        plan.workloads.push(workload);
    }
}

/// An Ingress gets its first address when a proxy can answer there. It keeps it during an outage, since DNS records follow it.
fn plan_statuses(
    ingresses: &[&Arc<Ingress>],
    addresses: &[String],
    proxy: &str,
    (snapshot, lookup): (&Snapshot, &dyn Lookup),
    plan: &mut Plan,
) {
    let deployment = lookup.deployment(SYSTEM_NAMESPACE, proxy);
    let available = deployment.as_ref().and_then(|deployment| deployment.status.as_ref()?.available_replicas);
    let created = deployment.and_then(|deployment| precedence(&deployment.metadata).0);
    let is_starting = created.is_none_or(|time| snapshot.now.duration_since(time).as_secs() < START_SECONDS);
    for &ingress in ingresses {
        let Some(status) = status(ingress, addresses) else { continue };
        if available.unwrap_or(0) > 0 || current_addresses(ingress).next().is_some() {
            plan.ingress_statuses.push((ingress.clone(), status));
        } else if is_starting {
            plan.is_provisional = true;
        } else {
            let message = format!(
                "The Ingress has no address, because Deployment {SYSTEM_NAMESPACE}/{proxy} has no available pod"
            );
            plan.warnings.push(warning(ingress, "ProxyUnavailable", message));
        }
    }
}

fn acme_requests(ingress: &Ingress, outcome: &Outcome) -> Vec<acme::Request> {
    let Some(spec) =
        ingress.spec.as_ref().filter(|_| outcome.is_served && acme::is_requested(&ingress.metadata))
    else {
        return Vec::new();
    };
    // The first entry without hosts is for those of the rules. Further ones would not be used.
    let of_rules: BTreeSet<_> =
        owners::rules(ingress).map(|(_, rule)| rule.host.clone().unwrap_or_default()).collect();
    let mut of_rules = Some(Vec::from_iter(of_rules));
    let request = |tls: &IngressTLS| {
        let hosts = tls.hosts.clone().filter(|hosts| !hosts.is_empty()).or_else(|| of_rules.take())?;
        let foreign_host = hosts.iter().find(|host| outcome.foreign_hosts.contains(*host)).cloned();
        Some(acme::Request {
            object: ingress.object_ref(&()),
            secret: tls.secret_name.clone()?,
            hosts,
            foreign_host,
        })
    };
    spec.tls.iter().flatten().filter_map(request).collect()
}

fn current_addresses(ingress: &Ingress) -> impl Iterator<Item = &String> {
    let old = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    old.into_iter().flatten().filter_map(|entry| entry.ip.as_ref().or(entry.hostname.as_ref()))
}

/// Returns the new list of addresses, if it differs.
fn status(ingress: &Ingress, addresses: &[String]) -> Option<Value> {
    let entry = |address: &String| json!({if address.parse::<IpAddr>().is_ok() { "ip" } else { "hostname" }: address});
    current_addresses(ingress).ne(addresses).then(|| addresses.iter().map(entry).collect())
}
