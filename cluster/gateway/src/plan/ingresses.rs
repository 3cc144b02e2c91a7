//! Ingresses: their classes and statuses, and one proxy for each class that has any.

use super::{
    acme,
    ingress_table::{self, tls_hosts, warning},
    objects::{CONTROLLER, Lookup, Snapshot, annotation, name, precedence},
    output::{Plan, Warning},
    workload::{Workload, is_managed, name_for},
};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, IngressTLS};
use kube::Resource;
use serde_json::{Value, json};
use std::{net::IpAddr, sync::Arc};

/// Namespace of the proxies.
const NAMESPACE: &str = "kube-system";
/// A Service without an address is reported when it is older than this.
const ADDRESS_SECONDS: i64 = 5;
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const DEFAULT_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";

fn own_classes(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<IngressClass>> {
    snapshot.ingress_classes.iter().filter(|class| {
        class.spec.as_ref().is_some_and(|spec| spec.controller.as_deref() == Some(CONTROLLER))
            && class.metadata.deletion_timestamp.is_none()
    })
}

/// Returns the Ingresses of a class. Those without a class belong to it only if it is the only default.
fn of_class<'a>(snapshot: &'a Snapshot, class: &'a IngressClass) -> impl Iterator<Item = &'a Arc<Ingress>> {
    let classes = snapshot.ingress_classes.iter().map(|class| &class.metadata);
    let defaults: Vec<_> =
        classes.filter(|class| annotation(class, DEFAULT_ANNOTATION) == Some("true")).collect();
    let default = if let [only] = defaults[..] { Some(name(only)) } else { None };
    snapshot.ingresses.iter().filter(move |ingress| {
        let field = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref());
        field.or(annotation(&ingress.metadata, CLASS_ANNOTATION)).or(default) == Some(name(&class.metadata))
    })
}

pub fn served(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Ingress>> {
    own_classes(snapshot).flat_map(|class| of_class(snapshot, class))
}

pub fn plan(snapshot: &Snapshot, lookup: &dyn Lookup, plan: &mut Plan) {
    for class in own_classes(snapshot) {
        let proxy = name_for(name(&class.metadata), "ingress");
        let mut ingresses: Vec<_> = of_class(snapshot, class).collect();
        if ingresses.is_empty() {
            // The Service stays: DNS records point to its address.
            if lookup.deployment(NAMESPACE, &proxy).is_some_and(|deployment| is_managed(&deployment.metadata))
            {
                plan.remove(NAMESPACE, proxy, false);
            }
            continue;
        }
        ingresses.sort_by_key(|ingress| precedence(&ingress.metadata));
        let config = ingress_table::convert(&ingresses, lookup, &mut plan.warnings);
        let mut workload = Workload::new(NAMESPACE, proxy, class.owner_ref(&()).unwrap_or_default(), config);
        (workload.ports, workload.is_critical) = ([(80, false), (443, false)].into(), true);
        let (addresses, pending) = workload.observe(snapshot, lookup);
        let requests = ingresses.iter().flat_map(|ingress| acme_requests(ingress)).collect();
        acme::plan(requests, &mut workload, pending.is_none(), (snapshot, lookup), plan);
        let created =
            lookup.service(NAMESPACE, &workload.name).and_then(|service| precedence(&service.metadata).0);
        let is_new = created.is_none_or(|time| snapshot.now.duration_since(time).as_secs() < ADDRESS_SECONDS);
        plan.is_provisional |= is_new && addresses.is_empty();
        let pending = pending.filter(|p| p.reason == "NoResources" || (p.reason != "Pending" && !is_new));
        for ingress in &ingresses {
            plan.warnings
                .extend(pending.iter().map(|pending| warning(ingress, pending.reason, &pending.message)));
            plan.ingress_statuses
                .extend(status(ingress, &addresses).map(|status| ((*ingress).clone(), status)));
        }
        if class.spec.as_ref().is_some_and(|spec| spec.parameters.is_some()) {
            let message = "spec.parameters is not supported and has no effect".into();
            plan.warnings.push(Warning { object: class.object_ref(&()), reason: "FieldIgnored", message });
        }
        plan.workloads.push(workload);
    }
}

fn acme_requests(ingress: &Ingress) -> Vec<acme::Request> {
    let Some(spec) = ingress.spec.as_ref().filter(|_| acme::is_requested(&ingress.metadata)) else {
        return Vec::new();
    };
    let request = |tls: &IngressTLS| {
        let (secret, hosts) = (tls.secret_name.clone()?, tls_hosts(spec, tls));
        Some(acme::Request { object: ingress.object_ref(&()), secret, hosts })
    };
    spec.tls.iter().flatten().filter_map(request).collect()
}

/// Returns the new list of addresses, if it differs.
fn status(ingress: &Ingress, addresses: &[String]) -> Option<Value> {
    let old = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let old = old.into_iter().flatten().filter_map(|entry| entry.ip.as_ref().or(entry.hostname.as_ref()));
    let entry = |address: &String| json!({if address.parse::<IpAddr>().is_ok() { "ip" } else { "hostname" }: address});
    old.ne(addresses).then(|| addresses.iter().map(entry).collect())
}
