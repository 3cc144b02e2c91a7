//! Asks admission about evictions with dry runs: delete protection, webhooks and policies.

use std::collections::BTreeMap;

use anyhow::Result;
use client::ObjectKey;
use futures::StreamExt;
use kube::core::Status;
use rules::eviction::{BUDGET_CAUSE, SEVERAL_BUDGETS};
use serde_json::json;

use crate::reader::Reader;

/// Number of dry runs in flight. A webhook may take many seconds for each.
const CONCURRENT_REQUESTS: usize = 8;

/// The pods whose eviction was not admitted.
#[derive(Default)]
pub struct DryEvictions {
    /// The server's message for each refused pod.
    pub refused: BTreeMap<ObjectKey, String>,
    /// The pods without an answer from admission, by the reason.
    pub unchecked: BTreeMap<String, Vec<ObjectKey>>,
}

#[derive(Debug)]
enum Admission {
    Allowed,
    Refused(String),
    Unchecked(String),
}

/// Sends a dry run for each pod.
pub fn run(reader: &Reader, pods: &[ObjectKey]) -> DryEvictions {
    let requests = futures::stream::iter(pods).map(|pod| evict(reader, pod));
    let answers: Vec<_> = reader.block_on(requests.buffered(CONCURRENT_REQUESTS).collect());
    let mut result = DryEvictions::default();
    for (pod, answer) in pods.iter().cloned().zip(answers) {
        match answer.unwrap_or_else(|error| Admission::Unchecked(error.to_string())) {
            Admission::Allowed => {}
            Admission::Refused(message) => _ = result.refused.insert(pod, message),
            Admission::Unchecked(reason) => result.unchecked.entry(reason).or_default().push(pod),
        }
    }
    result
}

async fn evict(reader: &Reader, ObjectKey { namespace, name }: &ObjectKey) -> Result<Admission> {
    // Some webhooks read only the option in the body. Mutating admission cannot remove the one in the query.
    let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction?dryRun=All");
    let eviction = json!({
        "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name.to_string()},
        "deleteOptions": {"dryRun": ["All"]},
    });
    let request = http::Request::post(path).header(http::header::CONTENT_TYPE, "application/json");
    match reader.request(request.body(serde_json::to_vec(&eviction)?)?).await? {
        Ok(_) => Ok(Admission::Allowed),
        Err(kube::Error::Api(status)) => Ok(classify(&status)),
        Err(error) => Err(error.into()),
    }
}

/// Finds the stage that has refused a request. Kubernetes fixes these messages, and has no causes for them.
fn classify(status: &Status) -> Admission {
    let message = status.message.clone();
    match status.code {
        // The pod is gone, or goes with its namespace: `kubectl drain` accepts both.
        code if code == 404 || client::has_cause(status, "NamespaceTerminating") => Admission::Allowed,
        _ if message.contains("denied the request") => Admission::Refused(message),
        // Budgets are checked after admission, and their answer changes during a drain.
        _ if client::has_cause(status, BUDGET_CAUSE) || message.contains(SEVERAL_BUDGETS) => {
            Admission::Allowed
        }
        403 if message.contains("cannot create resource \"pods/eviction\"") => {
            Admission::Unchecked("missing permission: create pods/eviction".to_owned())
        }
        400 if message.contains("does not support dry run") => Admission::Unchecked(message),
        401 | 429 | 502..=504 => Admission::Unchecked(message),
        _ => Admission::Refused(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_refusals_of_admission_block() {
        for (code, message, cause, expected) in [
            (404, "not found", "", "Allowed"),
            (403, "it is being terminated", "NamespaceTerminating", "Allowed"),
            (429, "Cannot evict pod", BUDGET_CAUSE, "Allowed"),
            (500, SEVERAL_BUDGETS, "", "Allowed"),
            (429, "admission webhook \"w\" denied the request: later", "", "Refused"),
            (500, "failed calling webhook \"w\"", "", "Refused"),
            (400, "admission webhook \"w\" does not support dry run", "", "Unchecked"),
            (429, "Too many requests, please try again later.", "", "Unchecked"),
        ] {
            let cause = json!({"reason": cause, "message": "", "field": ""});
            let status = json!({"code": code, "message": message, "details": {"causes": [cause]}});
            let found = format!("{:?}", classify(&serde_json::from_value(status).unwrap()));
            assert!(found.starts_with(expected), "{message}: {found}");
        }
    }
}
