//! Service.

mod addresses;
mod validate;

use std::collections::{HashMap, HashSet};

use jiff::Timestamp;

use api::context::Ctx;
use api::field::FieldError;
use api::json::{
    Value, copy, get, has, int, items, items_mut, json, remove, same, set, set_default, set_text, text, texts,
};
use api::resource::{Resource, Strategy};

use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use api::meta::NameRule;
use api::resource::columns::{age_cell, name_cell, or_none, text_cell};
use api::selector;

pub const SERVICE: Builtin = Builtin::new("", "v1", "Service", "services", "0/CO1lhkEBI=")
    .namespaced()
    .short(&["svc"])
    .categories(&["all"])
    .subresources(&[
        ("proxy", "ServiceProxyOptions", &["create", "delete", "get", "patch", "update"]),
        ("status", "Service", GET_PATCH_UPDATE),
    ])
    .columns(SERVICE_COLUMNS)
    .names(NameRule::Label)
    .selectable(&[("spec.clusterIP", ""), ("spec.type", "")])
    .create_on_update()
    .strategy(&Service);

const SERVICE_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Type", "string", "", 0),
    ("Cluster-IP", "string", "", 0),
    ("External-IP", "string", "", 0),
    ("Port(s)", "string", "", 0),
    ("Age", "string", "", 0),
    ("Selector", "string", "", 1),
];

pub use addresses::validate_service_addresses;

/// Default timeout of `ClientIP` session affinity, in seconds.
const AFFINITY_SECONDS: i64 = 10_800;

struct Service;

impl Strategy for Service {
    fn default(&self, _r: &Resource, object: &mut Value) {
        set_text(object, "spec.sessionAffinity", "None");
        match text(object, "spec.sessionAffinity") {
            "None" => {
                remove(object, "spec.sessionAffinityConfig");
            }
            "ClientIP" => {
                let path = "spec.sessionAffinityConfig.clientIP.timeoutSeconds";
                set_default(object, path, AFFINITY_SECONDS);
            }
            _ => {}
        }
        set_text(object, "spec.type", "ClusterIP");
        for port in items_mut(object, "spec.ports") {
            set_text(port, "protocol", "TCP");
            let target = get(port, "targetPort");
            if target.is_null() || target == 0 || target == "" {
                let number = get(port, "port").clone();
                set(port, "targetPort", number);
            }
        }
        if is_external(object) {
            set_text(object, "spec.externalTrafficPolicy", "Cluster");
        }
        if needs_cluster_ip(object) {
            set_default(object, "spec.internalTrafficPolicy", "Cluster");
        }
        if text(object, "spec.type") == "LoadBalancer" {
            set_default(object, "spec.allocateLoadBalancerNodePorts", true);
            for point in items_mut(object, "status.loadBalancer.ingress") {
                if !text(point, "ip").is_empty() {
                    set_default(point, "ipMode", "VIP");
                }
            }
        }
    }

    fn prepare_create(&self, _r: &Resource, object: &mut Value, _ctx: &Ctx) {
        set(object, "status", json!({"loadBalancer": {}}));
        let ip = text(object, "spec.clusterIP").to_owned();
        if !ip.is_empty() && items(object, "spec.clusterIPs").is_empty() {
            set(object, "spec.clusterIPs", json!([ip]));
        }
        default_families(object);
        drop_unused_policy(object);
    }

    fn prepare_update(&self, _r: &Resource, new: &mut Value, old: &Value, _ctx: &Ctx) {
        keep_cluster_ips(new, old);
        keep_allocated(new, old);
        drop_type_dependent(new, old);
        default_families(new);
        drop_unused_policy(new);
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        validate::service(object)
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        validate::update(new, old)
    }

    fn validate_subresource(&self, _r: &Resource, _s: &str, new: &Value, _old: &Value) -> Vec<FieldError> {
        validate::status(new)
    }

    fn warnings(&self, _r: &Resource, object: &Value, _old: Option<&Value>) -> Vec<String> {
        validate::warnings(object)
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let ip = items(object, "spec.clusterIPs").first().and_then(Value::as_str);
        vec![
            name_cell(object),
            text_cell(object, "spec.type"),
            or_none(ip.unwrap_or_default()).into(),
            external_ip(object).into(),
            or_none(&ports(object)).into(),
            age_cell(object, now),
            selector::format_map(get(object, "spec.selector")).into(),
        ]
    }
}

/// Returns whether the service type has a cluster IP (`None` counts).
pub fn needs_cluster_ip(object: &Value) -> bool {
    text(object, "spec.type") != "ExternalName"
}

/// Returns whether the service's ports need node ports.
pub fn needs_node_port(object: &Value) -> bool {
    match text(object, "spec.type") {
        "NodePort" => true,
        "LoadBalancer" => get(object, "spec.allocateLoadBalancerNodePorts") != &Value::Bool(false),
        _ => false,
    }
}

/// Returns whether load balancers need a node port for health checks.
pub fn needs_health_check_port(object: &Value) -> bool {
    text(object, "spec.type") == "LoadBalancer" && text(object, "spec.externalTrafficPolicy") == "Local"
}

fn is_external(object: &Value) -> bool {
    let kind = text(object, "spec.type");
    matches!(kind, "LoadBalancer" | "NodePort")
        || (kind == "ClusterIP" && !items(object, "spec.externalIPs").is_empty())
}

/// Returns whether the service is headless: its `clusterIP` is `None`.
pub fn is_headless(object: &Value) -> bool {
    texts(object, "spec.clusterIPs").next() == Some("None") || text(object, "spec.clusterIP") == "None"
}

/// Sets the default IP families: that of the first cluster IP, or IPv4. A headless service without selector may have
/// endpoints of both.
fn default_families(object: &mut Value) {
    if !needs_cluster_ip(object) {
        return;
    }
    let both = is_headless(object) && !has(object, "spec.selector");
    set_default(object, "spec.ipFamilyPolicy", if both { "RequireDualStack" } else { "SingleStack" });
    let first = texts(object, "spec.clusterIPs").next().unwrap_or_default();
    let (own, other) = match first.contains(':') {
        true => ("IPv6", "IPv4"),
        false => ("IPv4", "IPv6"),
    };
    if items(object, "spec.ipFamilies").is_empty() {
        let single = !both || text(object, "spec.ipFamilyPolicy") == "SingleStack";
        let families = if single { json!([own]) } else { json!([own, other]) };
        set(object, "spec.ipFamilies", families);
    }
}

/// Removes a valid internal traffic policy from a service that is only a name.
fn drop_unused_policy(object: &mut Value) {
    const PATH: &str = "spec.internalTrafficPolicy";
    if text(object, "spec.type") == "ExternalName" && matches!(text(object, PATH), "Cluster" | "Local") {
        remove(object, PATH);
    }
}

/// Synchronizes `clusterIP` and `clusterIPs`: older clients only write the first one.
fn keep_cluster_ips(new: &mut Value, old: &Value) {
    let before = text(old, "spec.clusterIP");
    let now = text(new, "spec.clusterIP").to_owned();
    let same_list = same(get(new, "spec.clusterIPs"), get(old, "spec.clusterIPs"));
    if items(new, "spec.clusterIPs").is_empty() && before == now {
        copy(old, new, "spec.clusterIPs");
    }
    if before == now || !same_list {
        return;
    }
    match now.is_empty() {
        true => {
            remove(new, "spec.clusterIPs");
        }
        false => set(new, "spec.clusterIPs", json!([now])),
    }
}

/// Keeps the service's allocated IP addresses and node ports.
fn keep_allocated(new: &mut Value, old: &Value) {
    if needs_cluster_ip(old) && needs_cluster_ip(new) {
        if text(new, "spec.clusterIP").is_empty() {
            copy(old, new, "spec.clusterIP");
        }
        if items(new, "spec.clusterIPs").is_empty() {
            copy(old, new, "spec.clusterIPs");
        }
    }
    if needs_node_port(old) && needs_node_port(new) {
        let used: HashSet<i64> = items(new, "spec.ports").iter().filter_map(|p| int(p, "nodePort")).collect();
        // Of several ports with the same name, the first one applies.
        let before: HashMap<&str, &Value> =
            items(old, "spec.ports").iter().rev().map(|p| (text(p, "name"), p)).collect();
        for port in items_mut(new, "spec.ports") {
            if int(port, "nodePort").unwrap_or_default() != 0 {
                continue;
            }
            let same_name = before.get(text(port, "name"));
            let number = same_name.and_then(|p| int(p, "nodePort")).filter(|n| !used.contains(n));
            if let Some(number) = number {
                set(port, "nodePort", number);
            }
        }
    }
    if needs_health_check_port(old) && needs_health_check_port(new) {
        let number = get(old, "spec.healthCheckNodePort").clone();
        if !number.is_null() {
            set_default(new, "spec.healthCheckNodePort", number);
        }
    }
}

/// When the type changes, removes fields that the new type does not support, unless the client changed them.
fn drop_type_dependent(new: &mut Value, old: &Value) {
    let drop = |new: &mut Value, path: &str| {
        if same(get(new, path), get(old, path)) {
            remove(new, path);
        }
    };
    if needs_cluster_ip(old) && !needs_cluster_ip(new) {
        for path in [
            "spec.clusterIP",
            "spec.clusterIPs",
            "spec.ipFamilies",
            "spec.ipFamilyPolicy",
            "spec.internalTrafficPolicy",
        ] {
            drop(new, path);
        }
    }
    if needs_node_port(old) && !needs_node_port(new) {
        let before: HashSet<Option<i64>> =
            items(old, "spec.ports").iter().map(|p| int(p, "nodePort")).collect();
        for port in items_mut(new, "spec.ports") {
            if before.contains(&int(port, "nodePort")) {
                remove(port, "nodePort");
            }
        }
    }
    if needs_health_check_port(old) && !needs_health_check_port(new) {
        drop(new, "spec.healthCheckNodePort");
    }
    if text(old, "spec.type") == "LoadBalancer" && text(new, "spec.type") != "LoadBalancer" {
        drop(new, "spec.allocateLoadBalancerNodePorts");
        drop(new, "spec.loadBalancerClass");
    }
    if is_external(old) && !is_external(new) {
        drop(new, "spec.externalTrafficPolicy");
    }
    if text(new, "spec.type") != "LoadBalancer" {
        set(new, "status.loadBalancer", json!({}));
    }
}

fn external_ip(object: &Value) -> String {
    let external: Vec<&str> = texts(object, "spec.externalIPs").collect();
    match text(object, "spec.type") {
        "ClusterIP" | "NodePort" => or_none(&external.join(",")),
        "LoadBalancer" => {
            let mut balancers = load_balancers(object);
            balancers.extend(external.iter().map(|ip| (*ip).to_owned()));
            match balancers.is_empty() {
                true => "<pending>".into(),
                false => balancers.join(","),
            }
        }
        "ExternalName" => text(object, "spec.externalName").to_owned(),
        _ => "<unknown>".into(),
    }
}

/// Returns the addresses or host names of a Service's or Ingress' load balancers, sorted.
pub fn load_balancers(object: &Value) -> Vec<String> {
    let ingress = items(object, "status.loadBalancer.ingress").iter();
    let mut list: Vec<String> = ingress
        .map(|i| match text(i, "ip") {
            "" => text(i, "hostname").to_owned(),
            ip => ip.to_owned(),
        })
        .filter(|address| !address.is_empty())
        .collect();
    list.sort_unstable();
    list.dedup();
    list
}

fn ports(object: &Value) -> String {
    let ports = items(object, "spec.ports").iter().map(|port| {
        let number = int(port, "port").unwrap_or_default();
        let protocol = text(port, "protocol");
        match int(port, "nodePort").unwrap_or_default() {
            0 => format!("{number}/{protocol}"),
            node => format!("{number}:{node}/{protocol}"),
        }
    });
    ports.collect::<Vec<_>>().join(",")
}
