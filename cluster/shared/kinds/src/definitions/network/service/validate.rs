//! Validation of a Service.

use std::collections::HashSet;

use super::{addresses, is_external, is_headless, needs_health_check_port};
use crate::definitions::checks::Errors;
use crate::definitions::network::endpoints::endpoint_ip;
use crate::definitions::warn;
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, get, has, int, items, json, text, texts};

const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
const HINTS: &str = "service.kubernetes.io/topology-aware-hints";
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// Maximum timeout of `ClientIP` session affinity: one day.
const MAX_AFFINITY_SECONDS: i64 = 86_400;

pub fn service(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let annotations = get(object, "metadata.annotations");
    if let (Some(mode), Some(hints)) = (annotations.get(TOPOLOGY_MODE), annotations.get(HINTS))
        && mode != hints
    {
        let detail = format!("must match annotations[{HINTS}] when both are specified");
        errors.invalid(format!("metadata.annotations[{TOPOLOGY_MODE}]"), mode.clone(), detail);
    }
    let kind = text(object, "spec.type");
    if items(object, "spec.ports").is_empty() && !is_headless(object) && kind != "ExternalName" {
        errors.required("spec.ports", "");
    }
    of_type(object, kind, &mut errors);
    ports(object, kind, &mut errors);
    errors.labels(get(object, "spec.selector"), "spec.selector");
    affinity(object, &mut errors);
    errors.extend(addresses::validate_service_addresses(object));
    for (i, ip) in texts(object, "spec.externalIPs").enumerate() {
        endpoint_ip(ip, &format!("spec.externalIPs[{i}]"), &mut errors);
    }
    let kinds = ["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
    errors.one_of("spec.type", kind, &kinds);
    load_balancer(object, kind, &mut errors);
    traffic(object, &mut errors);
    errors.0
}

fn of_type(object: &Value, kind: &str, errors: &mut Errors) {
    match kind {
        "LoadBalancer" | "NodePort" if is_headless(object) => {
            errors.invalid(
                "spec.clusterIPs[0]",
                "None",
                format!("may not be set to 'None' for {kind} services"),
            );
        }
        "ExternalName" => {
            for field in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
                let path = format!("spec.{field}");
                if has(object, &path) {
                    errors.forbidden(path, "may not be set for ExternalName services");
                }
            }
            let name = text(object, "spec.externalName");
            match name.strip_suffix('.').unwrap_or(name) {
                "" => errors.required("spec.externalName", ""),
                name => errors.reasons("spec.externalName", name, names::subdomain(name)),
            }
        }
        _ => {}
    }
}

fn ports(object: &Value, kind: &str, errors: &mut Errors) {
    let list = items(object, "spec.ports");
    let mut names: HashSet<&str> = HashSet::new();
    let mut node_ports = HashSet::new();
    let mut numbers = HashSet::new();
    for (i, port) in list.iter().enumerate() {
        let path = format!("spec.ports[{i}]");
        let name = text(port, "name");
        if name.is_empty() && list.len() > 1 {
            errors.required(format!("{path}.name"), "");
        } else if !name.is_empty() {
            errors.reasons(&format!("{path}.name"), name, names::label(name));
            if !names.insert(name) {
                errors.duplicate(format!("{path}.name"), name);
            }
        }
        errors.port(&format!("{path}.port"), int(port, "port").unwrap_or_default());
        errors.one_of(&format!("{path}.protocol"), text(port, "protocol"), &["SCTP", "TCP", "UDP"]);
        errors.port_or_name(&format!("{path}.targetPort"), get(port, "targetPort"));
        errors.name_if_set(port, &path, "appProtocol", names::qualified);
        let node = int(port, "nodePort").unwrap_or_default();
        if node != 0 && kind == "ClusterIP" {
            errors.forbidden(format!("{path}.nodePort"), "may not be used when `type` is 'ClusterIP'");
        }
        let protocol = text(port, "protocol");
        if node != 0 && !node_ports.insert((protocol, node)) {
            errors.duplicate(format!("{path}.nodePort"), node);
        }
        let number = get(port, "port");
        if !numbers.insert((protocol, number)) {
            let shown = json!({"protocol": protocol, "port": number});
            errors.duplicate(path, shown);
        }
    }
}

fn affinity(object: &Value, errors: &mut Errors) {
    let affinity = text(object, "spec.sessionAffinity");
    errors.one_of("spec.sessionAffinity", affinity, &["ClientIP", "None"]);
    const CONFIG: &str = "spec.sessionAffinityConfig";
    match affinity {
        "ClientIP" => {
            let path = format!("{CONFIG}.clientIP.timeoutSeconds");
            match int(object, &path) {
                None => errors.required(path, "when session affinity type is ClientIP"),
                Some(seconds) if !(1..=MAX_AFFINITY_SECONDS).contains(&seconds) => {
                    let detail = format!("must be greater than 0 and less than {MAX_AFFINITY_SECONDS}");
                    errors.invalid(path, seconds, detail);
                }
                Some(_) => {}
            }
        }
        "None" if has(object, CONFIG) => {
            let detail = "must not be set when session affinity is None";
            errors.forbidden(CONFIG, detail);
        }
        _ => {}
    }
}

fn load_balancer(object: &Value, kind: &str, errors: &mut Errors) {
    // Kubernetes' messages spell the field with a capital letter.
    const RANGES: &str = "spec.LoadBalancerSourceRanges";
    let mut used = Vec::new();
    if !items(object, "spec.loadBalancerSourceRanges").is_empty() {
        used.push(RANGES.to_owned());
        for (i, range) in texts(object, "spec.loadBalancerSourceRanges").enumerate() {
            errors.cidr(&format!("{RANGES}[{i}]"), range.trim());
        }
    } else if let Some(ranges) = get(object, "metadata.annotations")[SOURCE_RANGES].as_str() {
        let path = format!("metadata.annotations[{SOURCE_RANGES}]");
        for range in ranges.split(',').filter(|_| !ranges.trim().is_empty()) {
            errors.cidr(&path, range.trim());
        }
        used.push(path);
    }
    if kind == "LoadBalancer" {
        return errors.name_if_set(object, "", "spec.loadBalancerClass", names::qualified);
    }
    let fields = ["spec.allocateLoadBalancerNodePorts", "spec.loadBalancerClass"];
    used.extend(fields.into_iter().filter(|path| has(object, path)).map(String::from));
    for path in used {
        errors.forbidden(path, "may only be used when `type` is 'LoadBalancer'");
    }
}

fn traffic(object: &Value, errors: &mut Errors) {
    const EXTERNAL: &str = "spec.externalTrafficPolicy";
    let policy = text(object, EXTERNAL);
    match is_external(object) {
        true => errors.one_of(EXTERNAL, policy, &["Cluster", "Local"]),
        false if !policy.is_empty() => {
            errors.invalid(EXTERNAL, policy, "may only be set for externally-accessible services");
        }
        false => {}
    }
    const HEALTH: &str = "spec.healthCheckNodePort";
    let port = int(object, HEALTH).unwrap_or_default();
    if port != 0 && !needs_health_check_port(object) {
        let detail = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        errors.invalid(HEALTH, port, detail);
    } else if port != 0 {
        errors.port(HEALTH, port);
    }
    errors.supported_if_set(object, "", "spec.internalTrafficPolicy", &["Cluster", "Local"]);
    let distributions = ["PreferClose", "PreferSameZone", "PreferSameNode"];
    errors.supported_if_set(object, "", "spec.trafficDistribution", &distributions);
}

/// Checks that a service keeps what was allocated for it, as long as its type needs it.
pub fn update(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    addresses::update(new, old, &mut errors);
    let class = "spec.loadBalancerClass";
    let both = text(new, "spec.type") == "LoadBalancer" && text(old, "spec.type") == "LoadBalancer";
    if both && get(new, class) != get(old, class) {
        errors.invalid(class, get(new, class).clone(), "may not change once set");
    }
    let port = "spec.healthCheckNodePort";
    if needs_health_check_port(new)
        && needs_health_check_port(old)
        && has(old, port)
        && get(new, port) != get(old, port)
    {
        errors.forbidden(port, api::meta::IMMUTABLE);
    }
    errors.0
}

pub fn status(object: &Value) -> Vec<FieldError> {
    const PATH: &str = "status.loadBalancer.ingress";
    let mut errors = Errors::default();
    if text(object, "spec.type") != "LoadBalancer" && !items(object, PATH).is_empty() {
        errors.forbidden(PATH, "may only be used when `spec.type` is 'LoadBalancer'");
        return errors.0;
    }
    for (i, point) in items(object, PATH).iter().enumerate() {
        let ip = text(point, "ip");
        let host = text(point, "hostname");
        let at = format!("{PATH}[{i}]");
        if !ip.is_empty() {
            errors.ip(&format!("{at}.ip"), ip);
            errors.supported_if_set(point, &at, "ipMode", &["Proxy", "VIP"]);
        } else if has(point, "ipMode") {
            errors.forbidden(format!("{at}.ipMode"), "may not be specified when `ip` is not set");
        }
        if !host.is_empty() {
            errors.name_if_set(point, &at, "hostname", names::subdomain);
        }
        if host.parse::<std::net::IpAddr>().is_ok() {
            errors.invalid(format!("{at}.hostname"), host, "must be a DNS name, not an IP address");
        }
    }
    errors.0
}

/// Returns the warnings about a service.
pub fn warnings(object: &Value) -> Vec<String> {
    let mut found = Vec::new();
    let spec = get(object, "spec");
    if get(object, "metadata.annotations").get(HINTS).is_some() {
        found.push(format!("annotation {HINTS} is deprecated, please use {TOPOLOGY_MODE} instead"));
    }
    let kind = text(spec, "type");
    let external = items(spec, "externalIPs");
    let headless = kind == "ClusterIP" && text(spec, "clusterIP") == "None";
    for (i, address) in texts(spec, "clusterIPs").enumerate() {
        warn::ip(&format!("spec.clusterIPs[{i}]"), address, &mut found);
    }
    let ignored = [
        ("loadBalancerIP", !text(spec, "loadBalancerIP").is_empty()),
        ("externalIPs", !external.is_empty()),
        ("SessionAffinity", text(spec, "sessionAffinity") != "None"),
    ];
    for (field, _) in ignored.iter().filter(|(_, given)| headless && *given) {
        found.push(format!("spec.{field} is ignored for headless services"));
    }
    for (i, address) in texts(spec, "externalIPs").enumerate() {
        warn::ip(&format!("spec.externalIPs[{i}]"), address, &mut found);
    }
    if !external.is_empty() && !headless && kind != "ExternalName" {
        found.push("spec.externalIPs is deprecated and may no longer be implemented in some clusters".into());
    }
    warn::ip("spec.loadBalancerIP", text(spec, "loadBalancerIP"), &mut found);
    for (i, range) in texts(spec, "loadBalancerSourceRanges").enumerate() {
        warn::cidr(&format!("spec.loadBalancerSourceRanges[{i}]"), range, &mut found);
    }
    if kind == "ExternalName" && !external.is_empty() {
        found.push("spec.externalIPs is ignored when spec.type is \"ExternalName\"".into());
    }
    if kind != "ExternalName" && !text(spec, "externalName").is_empty() {
        found.push("spec.externalName is ignored when spec.type is not \"ExternalName\"".into());
    }
    if text(spec, "trafficDistribution") == "PreferClose" {
        found.push("spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"".into());
    }
    found
}
