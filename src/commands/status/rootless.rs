//! Nodes that run without root, and the limits that they do not enforce.

use std::collections::BTreeMap;

use client::kube::ResourceExt;
use k8s_openapi::api::core::v1::Node;
use rules::trials::ROOTLESS;
use why::cause::printable;

/// Returns one line for all nodes that report the same.
pub(super) fn lines(nodes: &[Node]) -> Vec<String> {
    let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in nodes {
        let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let rootless = conditions.find(|condition| condition.type_ == ROOTLESS);
        if let Some(message) = rootless.and_then(|condition| condition.message.as_deref()) {
            groups.entry(message).or_default().push(node.name_any());
        }
    }
    groups
        .iter()
        .map(|(message, names)| printable(&format!("Without root ({}): {message}.", names.join(", "))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_without_root_share_a_line() {
        let nodes = [("a", ROOTLESS), ("b", "Ready"), ("c", ROOTLESS)].map(|(name, kind)| {
            let condition =
                serde_json::json!({"type": kind, "status": "True", "message": "limits are enforced"});
            let node = serde_json::json!({"metadata": {"name": name}, "status": {"conditions": [condition]}});
            serde_json::from_value::<Node>(node).unwrap()
        });
        assert_eq!(lines(&nodes), ["Without root (a, c): limits are enforced."]);
    }
}
