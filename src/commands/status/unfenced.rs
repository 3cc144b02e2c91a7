//! Pods that ask for fencing but are not fenced.

use std::collections::BTreeMap;

use anyhow::Result;
use client::Api;
use client::kube::{self, ResourceExt, api::ListParams};
use k8s_openapi::api::core::v1::Pod;
use why::cause::printable;
use why::unfenced::{MissingFencing, missing_fencing};

use super::with_timeout;

const PAGE_SIZE: u32 = 500;
/// Number of pods that one line names.
const NAMED_PODS: usize = 3;

/// Returns a line for each reason, about the pods of one node or of all. Calls `connect` inside the runtime.
pub(super) fn lines(
    runtime: &tokio::runtime::Runtime,
    node: Option<&str>,
    connect: impl FnOnce() -> Result<kube::Client>,
) -> Vec<String> {
    match with_timeout(runtime, async { fetch(connect()?, node).await }) {
        Ok(pods) => describe(&pods),
        Err(error) => vec![format!("The fencing of pods was not checked: {error}.")],
    }
}

async fn fetch(client: kube::Client, node: Option<&str>) -> Result<Vec<Pod>> {
    let api = Api::<Pod>::all(client);
    let mut params = ListParams::default().limit(PAGE_SIZE);
    params.field_selector = node.map(|node| format!("spec.nodeName={node}"));
    let mut pods = Vec::new();
    loop {
        let page = api.list(&params).await?;
        pods.extend(page.items.into_iter().filter(|pod| missing_fencing(pod).is_some()));
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(pods);
        }
    }
}

fn describe(pods: &[Pod]) -> Vec<String> {
    let mut groups: BTreeMap<MissingFencing, Vec<String>> = BTreeMap::new();
    for pod in pods {
        let Some(missing) = missing_fencing(pod) else { continue };
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
        let name = format!("{}/{} on {node}", pod.namespace().unwrap_or_default(), pod.name_any());
        groups.entry(missing).or_default().push(name);
    }
    groups.iter().map(|(missing, names)| line(missing, names)).collect()
}

fn line(missing: &MissingFencing, names: &[String]) -> String {
    let pods = match names.len().saturating_sub(NAMED_PODS) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..NAMED_PODS].join(", ")),
    };
    printable(&format!("Not fenced: {pods}: {}. {}", missing.reason, missing.remedy))
}

#[cfg(test)]
mod tests {
    use api::well_known::FENCED_CONDITION;
    use rules::fencing::conditions::REQUESTED;

    use super::*;

    fn withdrawn(name: &str, phase: &str) -> Pod {
        serde_json::from_value(serde_json::json!({
            "metadata": {"namespace": "shop", "name": name},
            "spec": {"nodeName": "n1", "containers": []},
            "status": {"phase": phase, "conditions": [
                {"type": REQUESTED, "status": "True"},
                {"type": FENCED_CONDITION, "status": "False", "reason": "AgentStopped"},
            ]},
        }))
        .unwrap()
    }

    #[test]
    fn pods_with_the_same_reason_share_a_line() {
        let expected = "Not fenced: shop/a on n1, shop/b on n1, shop/c on n1 and 1 more: the node's agent was stopped. \
                        Start the agent. On its machine: trireme status";
        assert_eq!(describe(&["a", "b", "c", "d"].map(|name| withdrawn(name, "Running"))), [expected]);
        assert!(describe(&[Pod::default(), withdrawn("a", "Succeeded")]).is_empty());
    }
}
