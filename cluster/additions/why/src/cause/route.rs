//! Ingresses, routes and Gateways: their Services, their class or parents, and the reports of their controller.

use anyhow::Result;
use api::accessors::Conditions;
use api::json::Value;

use super::answer::Answer;
use super::objects::{GATEWAY, INGRESS_CLASS, Lookup, Object, Objects, SERVICE, items, text};
use super::service;

/// Number of different backends, and of parents, that are examined for a cause.
const EXAMINED_REFERENCES: usize = 32;

#[derive(PartialEq)]
struct Backend<'a> {
    namespace: &'a str,
    name: &'a str,
    /// A number or a name.
    port: &'a Value,
}

pub fn examine_ingress(objects: &Objects, ingress: &Object) -> Result<Answer> {
    if let Some(answer) = Answer::for_finalizers(ingress) {
        return Ok(answer);
    }
    let paths = items(&ingress["spec"]["rules"]).flat_map(|rule| items(&rule["http"]["paths"]));
    let backends = paths.map(|path| &path["backend"]).chain([&ingress["spec"]["defaultBackend"]]);
    let backends = backends.filter_map(|backend| {
        let port = &backend["service"]["port"];
        let port = if port["name"].is_string() { &port["name"] } else { &port["number"] };
        Some(Backend { namespace: ingress.namespace(), name: backend["service"]["name"].as_str()?, port })
    });
    if let Some(answer) = in_backends(objects, ingress, backends)? {
        return Ok(answer);
    }
    let is_refusal =
        |event: &Value| event["reason"] == "RequestsRefused" || event["reason"] == "HostReserved";
    if let Some(message) = objects.event(ingress, is_refusal)? {
        let describe = ingress.kubectl("describe", "");
        let help = format!("This event remains for an hour after a correction. Details: {describe}");
        return Ok(Answer::held_up(ingress, format!("its controller has reported: {message}"), help));
    }
    let answer = match items(&ingress["status"]["loadBalancer"]["ingress"]).next() {
        Some(entry) => {
            let address = entry["ip"].as_str().unwrap_or(text(&entry["hostname"]));
            Answer::fine(ingress, format!("is served at {address}"))
        }
        None => without_address(objects, ingress)?,
    };
    Ok(match objects.event(ingress, |event| event["type"] == "Warning")? {
        Some(message) => answer.with_note(&format!("Its last warning, which may be out of date: {message}")),
        None => answer,
    })
}

pub fn examine_route(objects: &Objects, route: &Object) -> Result<Answer> {
    if let Some(answer) = Answer::for_finalizers(route) {
        return Ok(answer);
    }
    let references = items(&route["spec"]["rules"]).flat_map(|rule| items(&rule["backendRefs"]));
    let backends =
        references.filter(|own| has_kind(own, "Service") && own["weight"] != 0).map(|own| Backend {
            namespace: own["namespace"].as_str().unwrap_or(route.namespace()),
            name: text(&own["name"]),
            port: &own["port"],
        });
    if let Some(answer) = in_backends(objects, route, backends)? {
        return Ok(answer);
    }
    let edit = format!("Check its parentRefs: {}", route.kubectl("edit", ""));
    let parents = items(&route["spec"]["parentRefs"]).filter(|own| has_kind(own, "Gateway"));
    for parent in parents.take(EXAMINED_REFERENCES) {
        let name = text(&parent["name"]);
        match objects.get(GATEWAY, parent["namespace"].as_str().unwrap_or(route.namespace()), name)? {
            Lookup::Found(gateway) => {
                if let Some(answer) = unprogrammed(&gateway) {
                    return Ok(answer.via(route));
                }
            }
            Lookup::Missing => {
                return Ok(Answer::held_up(route, format!("its Gateway {name} does not exist"), edit));
            }
            // The route's own status may still have the answer.
            Lookup::Forbidden(_) => {}
        }
    }
    let statuses = &route["status"]["parents"];
    if items(statuses).next().is_none() {
        return Ok(Answer::held_up(route, "no Gateway has accepted it", edit));
    }
    let refused = items(statuses).find_map(|status| refusal(route, status));
    Ok(refused.unwrap_or_else(|| Answer::fine(route, "is accepted")))
}

pub fn examine_gateway(_: &Objects, gateway: &Object) -> Result<Answer> {
    let of_listener = || items(&gateway["status"]["listeners"]).find_map(|status| refusal(gateway, status));
    let answer = Answer::for_finalizers(gateway).or_else(of_listener).or_else(|| unprogrammed(gateway));
    Ok(answer.unwrap_or_else(|| Answer::fine(gateway, "is programmed")))
}

/// Returns the answer for the first backend that cannot serve requests. Skips Services that the user may not read.
fn in_backends<'a>(
    objects: &Objects,
    route: &Object,
    backends: impl Iterator<Item = Backend<'a>>,
) -> Result<Option<Answer>> {
    let mut distinct = Vec::new();
    for backend in backends {
        if distinct.len() < EXAMINED_REFERENCES && !distinct.contains(&backend) {
            distinct.push(backend);
        }
    }
    let edit = route.kubectl("edit", "");
    for Backend { namespace, name, port } in distinct {
        let answer = match objects.get(SERVICE, namespace, name)? {
            Lookup::Found(found) if has_port(&found, port) => {
                service::examine_endpoints(objects, &found)?.via(route)
            }
            Lookup::Found(_) => {
                let help = format!("Use a port of the Service, not its targetPort: {edit}");
                Answer::held_up(route, format!("its Service {name} has no port {port}"), help)
            }
            Lookup::Missing => {
                let help = format!("Create it, or correct the name: {edit}");
                Answer::held_up(route, format!("its Service {name} does not exist"), help)
            }
            Lookup::Forbidden(_) => continue,
        };
        if answer.is_held_up() {
            return Ok(Some(answer));
        }
    }
    Ok(None)
}

fn has_port(service: &Object, port: &Value) -> bool {
    service["spec"]["type"] == "ExternalName"
        || items(&service["spec"]["ports"]).any(|own| own["port"] == *port || own["name"] == *port)
}

/// Returns whether a reference is to the kind that it has by default.
fn has_kind(reference: &Value, default: &str) -> bool {
    reference["kind"].as_str().is_none_or(|kind| kind == default)
}

fn without_address(objects: &Objects, ingress: &Object) -> Result<Answer> {
    let annotation = ingress["metadata"]["annotations"]["kubernetes.io/ingress.class"].as_str();
    let choose = "Set ingressClassName to an existing class: kubectl get ingressclasses";
    let Some(class) = ingress["spec"]["ingressClassName"].as_str().or(annotation) else {
        return Ok(Answer::held_up(ingress, "has no address, and names no IngressClass", choose));
    };
    if matches!(objects.get(INGRESS_CLASS, "", class)?, Lookup::Missing) {
        return Ok(Answer::held_up(ingress, format!("its IngressClass {class} does not exist"), choose));
    }
    let help = format!(
        "Check that this controller and its proxies run. Details: {}",
        ingress.kubectl("describe", "")
    );
    Ok(Answer::held_up(
        ingress,
        format!("waits for an address from the controller of the class {class}"),
        help,
    ))
}

fn unprogrammed(gateway: &Object) -> Option<Answer> {
    if gateway.condition_with("Programmed", "True").is_some() {
        return None;
    }
    let cause =
        format!("waits for the controller of the class {}", text(&gateway["spec"]["gatewayClassName"]));
    let waiting = Answer::held_up(gateway, cause, "Check its class: kubectl get gatewayclasses");
    Some(refusal(gateway, &gateway["status"]).unwrap_or(waiting))
}

/// Returns the answer for a failed condition in the status of a Gateway, of a listener, or of a route's parent.
fn refusal(object: &Object, status: &Value) -> Option<Answer> {
    let failed = items(&status["conditions"]).find(|own| {
        own["status"] == "False" && matches!(text(&own["type"]), "Accepted" | "ResolvedRefs" | "Programmed")
    })?;
    let listener = status["name"].as_str().map(|name| format!("its listener {name} ")).unwrap_or_default();
    let [kind, reason, message] = ["type", "reason", "message"].map(|field| text(&failed[field]));
    let help = format!("Details: {}", object.kubectl("describe", ""));
    Some(Answer::held_up(object, format!("{listener}has {kind}=False ({reason}): {message}"), help))
}
