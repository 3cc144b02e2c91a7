//! Ingresses: their class, proxies, certificates and backends, and the warnings of their controller.

use api::accessors::Annotated;
use api::well_known::{BUILT_IN_GATEWAY, INGRESS_CLASS_ANNOTATION, SYSTEM_NAMESPACE};

use super::certificate;
use super::proxies::{self, Backend};
use crate::answer::{Answer, Check};
use crate::cause::deletion;
use crate::kinds::{EVENT, INGRESS_CLASS};
use crate::object::{Name, Object, items, text, time};
use crate::snapshot::{Filter, Read, Snapshot, revision};

/// Reasons of the warnings with which the built-in controller refuses requests.
const REFUSALS: [&str; 5] =
    ["RequestsRefused", "HostReserved", "HostClosed", "PathIgnored", "RevocationListExpired"];
/// Parts of its messages about an ExternalName that it refuses.
const REFUSED_TARGETS: [&str; 3] =
    ["leads to another namespace", "address of a pod or Service", "or metadata address"];
/// The controller repeats a warning every 20 minutes while it applies.
const WARNING_SECONDS: i64 = 25 * 60;
/// Time in which a controller is expected to publish an address.
const ADDRESS_SECONDS: i64 = 120;

pub fn examine(snapshot: &Snapshot, ingress: &Object) -> Read<Answer> {
    if let Some(answer) = deletion::finalizers(snapshot, ingress) {
        return Ok(answer);
    }
    let entry = &ingress["status"]["loadBalancer"]["ingress"][0];
    let address = entry["ip"].as_str().unwrap_or(text(&entry["hostname"]));
    let class = class(snapshot, ingress);
    let proxies = class.clone().and_then(|class| match class {
        Some(class) if class["spec"]["controller"] == BUILT_IN_GATEWAY => {
            proxies::owned_by(snapshot, class, SYSTEM_NAMESPACE)
        }
        _ => proxies::at(snapshot, address),
    });
    let paths = items(&ingress["spec"]["rules"]).flat_map(|rule| items(&rule["http"]["paths"]));
    let targets =
        Vec::from_iter(paths.map(|path| &path["backend"]).chain([&ingress["spec"]["defaultBackend"]]));
    let backends = targets.iter().filter_map(|backend| {
        let port = &backend["service"]["port"];
        let port = if port["name"].is_string() { &port["name"] } else { &port["number"] };
        Some(Backend { namespace: ingress.namespace(), name: backend["service"]["name"].as_str()?, port })
    });
    let is_unchecked = targets.iter().any(|backend| backend["resource"].is_object());
    let checks = [
        proxies::backends(snapshot, ingress, backends, proxies.clone().unwrap_or_default().as_slice()),
        class.map(|class| class.is_none().then(|| without_class(ingress, address)).flatten()),
        certificates(snapshot, ingress),
        refusal(snapshot, ingress),
        Ok(address.is_empty().then(|| without_address(snapshot, ingress))),
        proxies::examine(snapshot, ingress, &proxies),
        Ok(is_unchecked
            .then(|| Answer::unknown(ingress, "has a backend that is no Service", "Send a request to it"))),
    ];
    let mut checked = [&["its class and address"], &proxies::CHECKED[..]].concat();
    checked.extend(items(&ingress["spec"]["tls"]).next().map(|_| certificate::CHECKED));
    Ok(Answer::worst(ingress, checks)
        .unwrap_or_else(|| Answer::healthy(ingress, format!("is served at {address}"), &checked)))
}

fn class_name(ingress: &Object) -> Option<&str> {
    ingress["spec"]["ingressClassName"].as_str().or(ingress.annotation(INGRESS_CLASS_ANNOTATION))
}

fn class<'s>(snapshot: &'s Snapshot, ingress: &Object) -> Read<Option<&'s Object>> {
    let is_default =
        |class: &&Object| class.annotation("ingressclass.kubernetes.io/is-default-class") == Some("true");
    let mut classes = snapshot.list(INGRESS_CLASS, "")?;
    classes
        .retain(|class| class_name(ingress).map_or_else(|| is_default(class), |name| class.name() == name));
    Ok(if let [only] = classes[..] { Some(only) } else { None })
}

/// Some controllers need no IngressClass, but then the Ingress has an address.
fn without_class(ingress: &Object, address: &str) -> Option<Answer> {
    let help = "Create it, or set ingressClassName to an existing class: kubectl get ingressclasses";
    let answer = match class_name(ingress) {
        Some(name) => {
            Answer::broken(Name::new(INGRESS_CLASS.name, "", name), "does not exist", help).via(ingress)
        }
        None => Answer::broken(ingress, "names no IngressClass, and there is no single default", help),
    };
    (address.is_empty() || ingress["spec"]["ingressClassName"].is_string()).then_some(answer)
}

fn without_address(snapshot: &Snapshot, ingress: &Object) -> Answer {
    let cause = format!(
        "waits for an address from the controller of the class {}",
        class_name(ingress).unwrap_or("default")
    );
    let help = format!(
        "Check that this controller and its proxies run. Details: {}",
        ingress.kubectl("describe", "")
    );
    Answer::broken(ingress, cause, help)
        .unless_transient(snapshot.is_recent(ingress.changed_at(&["spec"]), ADDRESS_SECONDS))
}

fn certificates(snapshot: &Snapshot, ingress: &Object) -> Check {
    let served = Vec::from_iter(items(&ingress["spec"]["rules"]).filter_map(|rule| rule["host"].as_str()));
    let edit = format!("Check spec.tls and the hosts of the rules: {}", ingress.kubectl("edit", ""));
    let mut uncovered = served.clone();
    let mut found = Vec::new();
    for entry in items(&ingress["spec"]["tls"]) {
        let Some(name) = entry["secretName"].as_str() else {
            return Ok(Some(Answer::unknown(
                ingress,
                "uses the default certificate of its class, which was not checked",
                edit,
            )));
        };
        let certificate = match certificate::read(snapshot, ingress, ingress.namespace(), name)? {
            Ok(certificate) => certificate,
            Err(answer) => return Ok(Some(*answer)),
        };
        uncovered.retain(|host| !certificate.covers(host));
        let foreign = items(&entry["hosts"]).map(text).filter(|host| !certificate.covers(host));
        found.extend(
            foreign.map(|host| certificate.without(ingress, host).unless_transient(!served.contains(&host))),
        );
        found.extend(certificate.expiry);
    }
    if let (Some(host), Some(_)) = (uncovered.first(), items(&ingress["spec"]["tls"]).next()) {
        found.push(Answer::unknown(ingress, format!("has no certificate for its host {host}"), edit));
    }
    Ok(Answer::worst(ingress, found.into_iter().map(|answer| Ok(Some(answer)))))
}

/// Missing Services and ports have checks of their own, but only the controller judges the target of an ExternalName.
fn is_refusal(event: &Object) -> bool {
    let is_about_target = REFUSED_TARGETS.iter().any(|part| text(&event["message"]).contains(part));
    REFUSALS.contains(&text(&event["reason"])) || (event["reason"] == "BackendNotFound" && is_about_target)
}

/// An Ingress has no conditions, so its controller reports the start and the end of a warning as events.
fn refusal(snapshot: &Snapshot, ingress: &Object) -> Check {
    let mut events =
        snapshot.select(EVENT, &snapshot.namespace, Filter::Field("involvedObject.kind", "Ingress"))?;
    events.retain(|event| event["involvedObject"]["uid"] == ingress.uid());
    let has_ended = |warning: &Object| {
        let is_end = |event: &&Object| {
            event["reason"] == "WarningEnded" && text(&event["message"]).ends_with(text(&warning["message"]))
        };
        events.iter().copied().filter(is_end).any(|event| revision(event) > revision(warning))
    };
    let current = events.iter().find(|event| {
        is_refusal(event)
            && snapshot.is_recent(time(&event["lastTimestamp"]), WARNING_SECONDS)
            && !has_ended(event)
    });
    let help = format!("Details: {}", ingress.kubectl("describe", ""));
    Ok(current.map(|event| {
        Answer::broken(ingress, format!("its controller reports: {}", text(&event["message"])), help)
    }))
}
