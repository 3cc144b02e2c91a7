//! Warnings about fields of ClusterNetworkPolicies and their predecessors that nodes do not support.

use api::json::Value;

use crate::admission::Attributes;

/// Supported fields, by the names of their parents. The contents of other parents are not checked.
const FIELDS: &[(&[&str], &[&str])] = &[
    (&["spec"], &["tier", "priority", "subject", "ingress", "egress"]),
    (&["ingress", "egress"], &["name", "action", "from", "to", "protocols", "ports"]),
    (&["subject", "from"], &["namespaces", "pods"]),
    (&["to"], &["namespaces", "pods", "nodes", "networks"]),
    (&["pods"], &["namespaceSelector", "podSelector"]),
    (&["protocols"], &["tcp", "udp", "sctp", "destinationNamedPort"]),
    (&["tcp", "udp", "sctp"], &["destinationPort"]),
    (&["destinationPort"], &["number", "range"]),
    (&["ports"], &["portNumber", "portRange", "namedPort"]),
];

/// Returns whether a request is for one of these policies.
pub(crate) fn is_target(attributes: &Attributes<'_>) -> bool {
    matches!(
        attributes.target(),
        (
            "policy.networking.k8s.io",
            "clusternetworkpolicies" | "adminnetworkpolicies" | "baselineadminnetworkpolicies",
            ""
        )
    )
}

/// Adds a `Warning` header for each unsupported field.
pub(crate) fn warn(attributes: &Attributes<'_>, policy: &Value) {
    let Some(notes) = attributes.notes() else { return };
    for path in unsupported("spec", "spec", &policy["spec"]) {
        notes.warn(format!(
            "{path} is not supported: it allows no connection, and a rule with Deny or Pass denies all"
        ));
    }
}

fn unsupported(path: &str, name: &str, value: &Value) -> Vec<String> {
    let Some((_, known)) = FIELDS.iter().find(|(parents, _)| parents.contains(&name)) else {
        return Vec::new();
    };
    let in_field = |(field, value): (&String, &Value)| match known.contains(&field.as_str()) {
        true => unsupported(&format!("{path}.{field}"), field, value),
        false => vec![format!("{path}.{field}")],
    };
    match value {
        Value::Array(items) => items
            .iter()
            .enumerate()
            .flat_map(|(i, item)| unsupported(&format!("{path}[{i}]"), name, item))
            .collect(),
        Value::Object(fields) => fields.iter().flat_map(in_field).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::json::json;

    #[test]
    fn unsupported_fields_are_found_by_their_paths() {
        let spec = json!({"subject": {"namespaces": {"matchLabels": {"a": "b"}}}, "egress": [
            {"action": "Deny", "to": [{"nodes": {}}], "protocols": [{"tcp": {"destinationPort": {"number": 1}}}]},
            {"action": "Accept", "to": [{"networks": []}, {"domainNames": ["a.org"]}]}]});
        assert_eq!(unsupported("spec", "spec", &spec), ["spec.egress[1].to[1].domainNames"]);
    }
}
