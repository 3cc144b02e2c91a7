//! Gateways: the routing table, the workload and the status of each.

use super::{
    acme,
    backend_tls::Policies,
    budget::Budget,
    builder::Builder,
    classes,
    listeners::{self, INSECURE_FALLBACK, Listener, client_validation},
    matches,
    objects::{GROUP, Kind, Lookup, Snapshot, name, namespace},
    output::Plan,
    references::Referrer,
    routes::{self, Parent, Route},
    spec,
    status::{Condition, Problem, StatusUpdate, items, problem, render},
    workload::{SERVICE_TYPES, Workload, is_managed, name_for},
};
use api::annotations::SERVICE_TYPE;
use gateway::{
    config::{self, Config, Protocol, Termination},
    hosts::{self, Flavor},
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{
    Resource,
    api::{ApiResource, DynamicObject, GroupVersionKind},
};
use serde_json::{Value, json};
use std::{net::IpAddr, sync::Arc};

/// Limit of `status.addresses`.
const ADDRESSES: usize = 16;

/// Returns the Gateways of this controller. One whose class is deleted keeps its proxy.
pub fn served<'a>(snapshot: &'a Snapshot, lookup: &dyn Lookup) -> Vec<&'a Arc<DynamicObject>> {
    let mut gateways = snapshot.oldest_first(Kind::Gateway);
    gateways.retain(|gateway| {
        let is_own = classes::of_gateway(snapshot, gateway)
            .map_or_else(|| has_proxy(gateway, lookup), classes::is_own);
        is_own && gateway.metadata.deletion_timestamp.is_none()
    });
    gateways
}

fn proxy_name(gateway: &DynamicObject) -> String {
    name_for(name(&gateway.metadata), "trireme")
}

fn has_proxy(gateway: &DynamicObject, lookup: &dyn Lookup) -> bool {
    let deployment = lookup.deployment(namespace(&gateway.metadata), &proxy_name(gateway));
    deployment.is_some_and(|deployment| is_managed(&deployment.metadata))
}

pub fn plan(snapshot: &Snapshot, lookup: &dyn Lookup, plan: &mut Plan) {
    plan.new_class = classes::missing(snapshot);
    plan.statuses.extend(classes::statuses(snapshot));
    let mut routes = routes::all(snapshot);
    let mut policies = Policies::new(snapshot, lookup);
    let mut budget = Budget::default();
    for gateway in served(snapshot, lookup) {
        let namespace = namespace(&gateway.metadata);
        let referrer = Referrer { snapshot, lookup, kind: Kind::Gateway, namespace };
        let (mut workload, status) = plan_gateway(gateway, referrer, &mut routes, &mut policies, &mut budget);
        let is_serving = workload.observe(snapshot, lookup).1.is_none();
        acme::plan(acme_requests(gateway), &mut workload, is_serving, (snapshot, lookup), plan);
        plan.workloads.push(workload);
        plan.statuses.extend(StatusUpdate::new(Kind::Gateway, gateway, status));
    }
    // The garbage collector removes the proxies of deleted Gateways.
    for gateway in snapshot.oldest_first(Kind::Gateway) {
        let is_foreign = classes::of_gateway(snapshot, gateway).is_some_and(|class| !classes::is_own(class));
        if is_foreign && has_proxy(gateway, lookup) {
            plan.remove(namespace(&gateway.metadata), proxy_name(gateway), true);
        }
    }
    plan.statuses.extend(routes.iter().filter_map(|route| route.status(snapshot.now)));
    plan.statuses.extend(policies.statuses(snapshot.now));
}

fn plan_gateway(
    object: &DynamicObject,
    referrer: Referrer<'_>,
    routes: &mut [Route<'_>],
    policies: &mut Policies<'_>,
    budget: &mut Budget,
) -> (Workload, Value) {
    let spec::Parsed { spec: gateway, error, ignored } = spec::parse::<spec::Gateway>(object);
    let Referrer { snapshot, lookup, .. } = referrer;
    let mut listeners = listeners::resolve(&gateway, referrer);
    let terminations = listeners.iter().filter_map(|listener| listener.termination.as_ref());
    let excess = budget.charge(referrer.namespace, terminations.map(Termination::bytes).sum()).err();
    let mut builder = Builder::new(Flavor::Gateway);
    let identity = gateway.tls.backend.client_certificate_ref.as_ref();
    let identity =
        identity.map(|reference| referrer.key_pair(reference, "InvalidClientCertificateRef")).transpose();
    builder.config.client_certificate = identity.clone().ok().flatten();
    let metadata = &object.metadata;
    let mut parent =
        Parent { metadata, referrer, listeners: &mut listeners, builder: &mut builder, policies };
    routes::attach(routes, &mut parent, budget);
    let refusal = error.or(excess).map(|error| problem("Invalid", error));
    let refusal = refusal.or_else(|| classes::refusal(classes::of_gateway(snapshot, object)?));
    let refusal = refusal.or_else(|| find_refusal(&gateway, &listeners));
    let mut workload = new_workload(object, &gateway);
    if refusal.is_none() {
        let accepted = listeners.iter().filter(|listener| listener.refusal.is_none());
        workload.ports = accepted.map(|l| (l.spec.port, l.protocol == Some(Protocol::Udp))).collect();
        workload.config = finish(builder, &mut listeners);
    }
    let (addresses, pending) = workload.observe(snapshot, lookup);
    let several = problem("AddressNotUsable", "A Gateway can have only one requested address");
    let several = (requested(&gateway).count() > 1).then_some(several);
    let pending =
        refusal.as_ref().map(|refusal| problem("Invalid", &refusal.message)).or(several).or(pending);
    let mut conditions = vec![
        accepted(refusal.as_ref(), &listeners),
        Condition::unless("Programmed", pending.as_ref()),
        Condition::unless("ResolvedRefs", identity.as_ref().err()),
    ];
    conditions.extend(insecure_fallback(&gateway).into_iter().chain(Condition::ignored(&ignored)));
    let old = &object.data["status"];
    let listener_status = |listener: &Listener<'_>| {
        let old = items(&old["listeners"]).iter().find(|old| old["name"] == listener.spec.name);
        let old = old.map_or(&Value::Null, |old| &old["conditions"]);
        let kinds: Vec<_> =
            listener.kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind.name()})).collect();
        json!({
            "name": listener.spec.name, "supportedKinds": kinds, "attachedRoutes": listener.attached_routes,
            "conditions": render(&listener.conditions(pending.as_ref()), old, object, snapshot.now),
        })
    };
    let address = |value: &String| json!({"type": if value.parse::<IpAddr>().is_ok() { "IPAddress" } else { "Hostname" }, "value": value});
    let status = json!({
        "addresses": addresses.iter().take(ADDRESSES).map(address).collect::<Vec<_>>(),
        "conditions": render(&conditions, &old["conditions"], object, snapshot.now),
        "listeners": listeners.iter().map(listener_status).collect::<Vec<_>>(),
    });
    (workload, status)
}

/// Returns the first certificate of each listener that is a Secret in the namespace of the Gateway.
fn acme_requests(gateway: &DynamicObject) -> Vec<acme::Request> {
    let metadata = &gateway.metadata;
    if !acme::is_requested(metadata) {
        return Vec::new();
    }
    let object = gateway.object_ref(&ApiResource::from_gvk(&GroupVersionKind::gvk(GROUP, "v1", "Gateway")));
    let request = |listener: spec::Listener| {
        let first = listener.tls.certificate_refs.into_iter().next()?;
        let is_own = first.namespace.is_none_or(|other| other == namespace(metadata))
            && first.kind.is_none_or(|kind| kind == "Secret");
        is_own.then(|| acme::Request {
            object: object.clone(),
            secret: first.name,
            hosts: vec![listener.hostname],
            foreign_host: None,
        })
    };
    spec::parse::<spec::Gateway>(gateway).spec.listeners.into_iter().filter_map(request).collect()
}

fn requested(gateway: &spec::Gateway) -> impl Iterator<Item = &str> {
    gateway.addresses.iter().map(|address| address.value.as_str()).filter(|value| !value.is_empty())
}

fn find_refusal(gateway: &spec::Gateway, listeners: &[Listener<'_>]) -> Option<Problem> {
    if gateway.infrastructure.parameters_ref.is_some() {
        let message = "infrastructure.parametersRef is not supported: change the Deployment and the Service of the Gateway";
        return Some(problem("InvalidParameters", message));
    }
    let service_type = gateway.infrastructure.annotations.get(SERVICE_TYPE);
    if service_type.is_some_and(|name| !SERVICE_TYPES.contains(&name.as_str())) {
        let message = format!("The annotation {SERVICE_TYPE} must be one of {}", SERVICE_TYPES.join(", "));
        return Some(problem("InvalidParameters", message));
    }
    if gateway
        .addresses
        .iter()
        .any(|address| address.r#type.as_deref().is_some_and(|kind| kind != "IPAddress"))
        || requested(gateway).any(|value| value.parse::<IpAddr>().is_err())
    {
        return Some(problem("UnsupportedAddress", "Only addresses of the type IPAddress are supported"));
    }
    let has_none = listeners.iter().all(|listener| listener.refusal.is_some());
    has_none.then(|| problem("ListenersNotValid", "No listener is accepted: see status.listeners"))
}

fn accepted(refusal: Option<&Problem>, listeners: &[Listener<'_>]) -> Condition {
    let invalid: Vec<_> =
        listeners.iter().filter(|l| l.defect().is_some()).map(|l| l.spec.name.as_str()).collect();
    if refusal.is_some() || invalid.is_empty() {
        return Condition::unless("Accepted", refusal);
    }
    let message = format!("These listeners are not served, see status.listeners: {}", invalid.join(", "));
    Condition::because("Accepted", &problem("ListenersNotValid", message))
}

fn insecure_fallback(gateway: &spec::Gateway) -> Option<Condition> {
    let mut validations =
        gateway.listeners.iter().filter_map(|listener| client_validation(gateway, listener.port));
    let warning = problem("ConfigurationChanged", "Clients are admitted without a valid certificate");
    let is_insecure = validations.any(|validation| validation.mode == INSECURE_FALLBACK);
    is_insecure.then(|| Condition::because("InsecureFrontendValidationMode", &warning))
}

fn new_workload(object: &DynamicObject, gateway: &spec::Gateway) -> Workload {
    let metadata = &object.metadata;
    let owner = OwnerReference {
        api_version: format!("{GROUP}/v1"),
        kind: "Gateway".into(),
        name: name(metadata).to_owned(),
        uid: metadata.uid.clone().unwrap_or_default(),
        ..OwnerReference::default()
    };
    let mut workload = Workload::new(namespace(metadata), proxy_name(object), owner, Config::default());
    workload.address = requested(gateway).next().and_then(|value| value.parse().ok());
    workload.annotations.clone_from(&gateway.infrastructure.annotations);
    workload.labels.clone_from(&gateway.infrastructure.labels);
    for (key, value) in
        [("gateway-name", name(metadata)), ("gateway-class-name", &gateway.gateway_class_name)]
    {
        // Names can be longer than values of labels.
        if value.len() <= 63 {
            workload.labels.insert(format!("{GROUP}/{key}"), value.to_owned());
        }
    }
    workload
}

fn finish(mut builder: Builder, listeners: &mut [Listener<'_>]) -> Config {
    for listener in listeners {
        let Some(protocol) = listener.protocol.filter(|_| listener.defect().is_none()) else { continue };
        let mut table = std::mem::take(&mut listener.table);
        table.values_mut().for_each(|entries| matches::sort(entries));
        let tls = listener.termination.clone().map(|termination| builder.termination(termination));
        let served = config::Listener { table: builder.table(table), tls };
        builder.listen(listener.spec.port, protocol, hosts::key(&listener.spec.hostname), served);
    }
    builder.config
}
