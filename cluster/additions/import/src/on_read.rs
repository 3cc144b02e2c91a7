//! Changes that kube-apiserver makes whenever it reads an object that an earlier release of Kubernetes has stored.

use api::json::{Value, get, has, items, json, members, remove, set, set_default, text, texts};
use ipnet::IpNet;

/// Converts fields whose meaning has changed since `stored_version`, as kube-apiserver does when it reads the object.
pub fn keep_meaning(stored_version: &str, object: &mut Value) {
    let selector = &object["spec"]["selector"];
    let is_empty = selector.is_object()
        && members(selector, "matchLabels").next().is_none()
        && items(selector, "matchExpressions").is_empty();
    // There, the empty selector of a budget matches no pod. Since v1, it matches all.
    if stored_version == "policy/v1beta1" && is_empty {
        let key = "pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match";
        object["spec"]["selector"] = json!({"matchExpressions": [{"key": key, "operator": "Exists"}]});
    }
}

/// Sets fields that follow from older ones. `service_ranges` begin with that of the primary family.
pub fn complete(object: &mut Value, service_ranges: &[IpNet]) {
    match (text(object, "apiVersion"), text(object, "kind")) {
        ("v1", "Service") => {
            complete_service(object, service_ranges.first().is_some_and(|range| range.addr().is_ipv6()));
        }
        ("v1", "PersistentVolumeClaim") if has(object, "spec.dataSource") => {
            let source = get(object, "spec.dataSource").clone();
            set_default(object, "spec.dataSourceRef", source);
        }
        _ => {}
    }
}

/// Sets the fields of dual-stack networking, which Services of Kubernetes 1.19 lack.
fn complete_service(service: &mut Value, is_ipv6_primary: bool) {
    if text(service, "spec.type") == "ExternalName" {
        remove(service, "spec.internalTrafficPolicy");
        return;
    }
    let address = text(service, "spec.clusterIP").to_owned();
    if address.is_empty() || !items(service, "spec.ipFamilies").is_empty() {
        return;
    }
    set_default(service, "spec.clusterIPs", json!([address]));
    let are_ipv6: Vec<bool> = match address.as_str() {
        "None" if members(service, "spec.selector").next().is_none() => {
            vec![is_ipv6_primary, !is_ipv6_primary]
        }
        "None" => vec![is_ipv6_primary],
        _ => texts(service, "spec.clusterIPs").map(|address| address.contains(':')).collect(),
    };
    let families = are_ipv6.iter().map(|is_ipv6| Value::from(if *is_ipv6 { "IPv6" } else { "IPv4" }));
    set(service, "spec.ipFamilies", families.collect::<Vec<_>>());
    set(service, "spec.ipFamilyPolicy", if are_ipv6.len() == 1 { "SingleStack" } else { "RequireDualStack" });
}
