//! TaintNodesByCondition and PodTopologyLabels: taints new nodes as not ready, and copies topology labels from nodes
//! to pods.

use crate::storage::View;
use api::Status;
use api::json::{Value, json};
use api::well_known::NOT_READY_TAINT;

const INHERITED: [&str; 2] = ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];

/// Adds the not-ready taint, which prevents scheduling until the node controller removes it.
pub(crate) fn taint(node: &mut Value) {
    let taint = json!({"key": NOT_READY_TAINT, "effect": "NoSchedule"});
    let taints = &mut node["spec"]["taints"];
    match taints.as_array_mut() {
        None => *taints = json!([taint]),
        Some(list) => {
            if !list.iter().any(|t| t["key"] == NOT_READY_TAINT && t["effect"] == "NoSchedule") {
                list.push(taint);
            }
        }
    }
}

/// Returns the zone and region labels of a node.
fn topology(view: &View, node: &str) -> Result<Vec<(&'static str, Value)>, Status> {
    let Some(node) = view.get(&format!("/core/nodes/{node}")) else { return Ok(Vec::new()) };
    let labels = node.selectable()?;
    Ok(INHERITED.into_iter().filter_map(|key| Some((key, labels.label(key)?.into()))).collect())
}

/// Adds the topology labels to a pod that is created with a node name.
pub(crate) fn label_pod(view: &View, pod: &mut Value) -> Result<(), Status> {
    let node = pod["spec"]["nodeName"].as_str().unwrap_or_default().to_owned();
    if !node.is_empty() {
        set(pod, topology(view, &node)?);
    }
    Ok(())
}

/// Adds the topology labels to a binding, which copies them to the pod.
pub(crate) fn label_binding(view: &View, binding: &mut Value) -> Result<(), Status> {
    let target = &binding["target"];
    let node = target["name"].as_str().unwrap_or_default().to_owned();
    if matches!(target["kind"].as_str(), None | Some("" | "Node")) && !node.is_empty() {
        set(binding, topology(view, &node)?);
    }
    Ok(())
}

fn set(object: &mut Value, labels: Vec<(&'static str, Value)>) {
    for (key, value) in labels {
        object["metadata"]["labels"][key] = value;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_node_is_tainted_once() {
        let mut node = json!({"spec": {}});
        taint(&mut node);
        taint(&mut node);
        assert_eq!(node, json!({"spec": {"taints": [{"key": NOT_READY_TAINT, "effect": "NoSchedule"}]}}));
    }
}
