//! Finds what would keep pods that ask for fencing from being replaced if their node failed. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use api::accessors::Conditions;
use api::well_known::FENCED_CONDITION;
use faults::Api;
use faults::api::{is_ready, text};
use k8s_openapi::api::core::v1::Pod;
use rules::fencing::conditions::{self, Unfenced};
use serde_json::Value;

/// Number of failed witnesses after which no more are asked. Each may take seconds.
const MAX_FAILED_WITNESSES: usize = 10;

/// Describes each obstacle for the running pods of Ready nodes.
pub fn obstacles(api: &Api) -> Result<Vec<String>> {
    let nodes = api.list("/api/v1/nodes")?;
    let ready: BTreeSet<&str> =
        nodes.iter().filter(|node| is_ready(node)).map(|node| text(node, "/metadata/name")).collect();
    let mut pods = api.list("/api/v1/pods?fieldSelector=status.phase%3DRunning")?;
    pods.retain(|pod| {
        ready.contains(text(pod, "/spec/nodeName")) && pod["metadata"]["deletionTimestamp"].is_null()
    });
    let pods: Vec<Pod> = serde_json::from_value(Value::Array(pods))?;
    let ask = |witness: &str, node: &str| {
        // A node has written the name, so only that of an existing Node may become part of a path.
        anyhow::ensure!(nodes.iter().any(|known| text(known, "/metadata/name") == witness), "it has no Node");
        api.send("PUT", &format!("/api/v1/nodes/{witness}/proxy/silences/{node}"), &Value::Null)
    };
    Ok(pods.iter().filter_map(withdrawal).chain(failed_witnesses(&pods, ask)).collect())
}

fn withdrawal(pod: &Pod) -> Option<String> {
    conditions::requested(pod)?;
    let condition = pod.condition(FENCED_CONDITION);
    let is_starting =
        condition.is_some_and(|found| found.reason.as_deref() == Some(Unfenced::Starting.reason()));
    if is_starting || conditions::declared(pod).is_some() {
        return None;
    }
    let cause = condition.and_then(|found| found.message.as_deref());
    let cause = cause.unwrap_or("Its node has declared nothing.");
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    Some(format!("pod {namespace}/{name} asks for fencing, but is not fenced. {cause}"))
}

/// Asks each declared witness once, about one of its nodes.
fn failed_witnesses(pods: &[Pod], ask: impl Fn(&str, &str) -> Result<Value>) -> Vec<String> {
    let mut witnesses = BTreeMap::new();
    for pod in pods {
        let Some(terms) = conditions::declared(pod) else { continue };
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
        for witness in terms.witnesses {
            witnesses.insert(witness, node);
        }
    }
    let failures = witnesses.into_iter().filter_map(|(witness, node)| {
        let failure = match ask(&witness.node, node) {
            Ok(statement) if text(&statement, "/witness").parse().ok() == Some(witness.address) => {
                return None;
            }
            Ok(_) => format!("no longer has the address {}", witness.address),
            Err(error) => format!("does not answer the servers at {}: {error:#}", witness.address),
        };
        Some(format!("{}, a witness of {node}, {failure}", witness.node))
    });
    failures.take(MAX_FAILED_WITNESSES).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const TERMS: &str = r#"{"stopAfterSeconds":7,"killAfterSeconds":9,"witnesses":[{"node":"w","address":"192.0.2.1:10250"}]}"#;

    fn pod(requested: &str, fenced: &str, message: &str) -> Pod {
        let request = json!({"type": conditions::REQUESTED, "status": requested, "message": TERMS});
        let declaration = json!({"type": FENCED_CONDITION, "status": fenced, "message": message});
        let status = json!({"conditions": [request, declaration]});
        serde_json::from_value(json!({"spec": {"nodeName": "n", "containers": []}, "status": status}))
            .unwrap()
    }

    #[test]
    fn a_withdrawal_is_reported_only_if_fencing_is_requested() {
        assert!(withdrawal(&pod("True", "False", "Open the port.")).unwrap().ends_with("Open the port."));
        assert_eq!(withdrawal(&pod("False", "False", "")), None);
        assert_eq!(withdrawal(&pod("True", "True", TERMS)), None);
    }

    #[test]
    fn a_witness_must_answer_with_its_declared_address() {
        let pods = [pod("True", "True", TERMS), pod("True", "True", TERMS)];
        for (address, expected) in [("192.0.2.1:10250", 0), ("192.0.2.2:10250", 1)] {
            assert_eq!(failed_witnesses(&pods, |_, _| Ok(json!({"witness": address}))).len(), expected);
        }
        assert_eq!(
            failed_witnesses(&pods, |_, _| Err(anyhow::anyhow!("timeout"))),
            ["w, a witness of n, does not answer the servers at 192.0.2.1:10250: timeout"]
        );
    }
}
