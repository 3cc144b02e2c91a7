//! Defaults of a Service's IP families that depend on the cluster or on the old object.

use api::json::{Value, json};

use crate::admission::Attributes;

/// Keeps the families that an update omits, and gives a new Service the first family of the cluster.
pub(crate) fn mutate(attributes: &Attributes<'_>, service: &mut Value) {
    let ranges = &attributes.handles.service_cidrs;
    let Some(spec) =
        service.get_mut("spec").filter(|spec| spec.is_object() && spec["type"] != "ExternalName")
    else {
        return;
    };
    let old = attributes.old.map_or(&Value::Null, |old| &old["spec"]);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let address =
        [text(&spec["clusterIP"]), text(&spec["clusterIPs"][0])].into_iter().find(|ip| !ip.is_empty());
    // Such a Service may have endpoints of both families in any cluster.
    let is_manual =
        address.as_deref() == Some("None") && spec["selector"].as_object().is_none_or(|s| s.is_empty());
    // The defaults of the kind are right for a cluster with only IPv4.
    if ranges.iter().all(|range| range.addr().is_ipv4()) {
        return;
    }
    for field in ["ipFamilyPolicy", "ipFamilies"] {
        if spec[field].is_null() && !old[field].is_null() {
            spec[field] = old[field].clone();
        }
    }
    if ranges[0].addr().is_ipv6() && spec["ipFamilies"][0].is_null() && address.is_none_or(|ip| ip == "None")
    {
        let has_both = is_manual && spec["ipFamilyPolicy"] != "SingleStack";
        spec["ipFamilies"] = if has_both { json!(["IPv6", "IPv4"]) } else { json!(["IPv6"]) };
    }
}
