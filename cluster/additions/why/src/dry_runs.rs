//! Asks admission about the evictions and replacements of a drain: delete protection, quotas, webhooks and policies.

use std::collections::BTreeMap;

use anyhow::Result;
use client::ObjectKey;
use drains::prediction::{Evicted, Refusal};
use futures::StreamExt;
use kube::core::Status;
use rules::eviction::{BUDGET_CAUSE, SEVERAL_BUDGETS};
use serde::Serialize;
use serde_json::json;

use crate::cause::next_pod::{fits_in_place_of, new_pod, without_pod_name};
use crate::reader::Reader;
use crate::snapshot::fetch::is_refusal;

/// Number of dry runs in flight. A webhook may take many seconds for each.
const CONCURRENT_REQUESTS: usize = 8;

/// The pods whose eviction or replacement was not admitted.
#[derive(Default)]
pub struct DryRuns {
    pub refused: BTreeMap<ObjectKey, Refusal>,
    /// The pods without an answer from admission, by the reason.
    pub unchecked: BTreeMap<String, Vec<ObjectKey>>,
}

#[derive(Debug)]
enum Admission {
    Allowed,
    Refused(String),
    Unchecked(String),
}

/// Sends a dry run of each eviction, and of one new pod of each controller.
pub fn run(reader: &Reader, pods: &[Evicted]) -> DryRuns {
    let owner_of = |pod: &Evicted| pod.owner["metadata"]["uid"].as_str().map(str::to_owned);
    let owners: BTreeMap<_, _> = pods.iter().filter_map(|pod| Some((owner_of(pod)?, pod))).collect();
    let creations = ask(reader, owners.values().map(|pod| create(reader, pod)));
    let creations: BTreeMap<_, _> = owners.into_keys().zip(creations).collect();
    let mut result = DryRuns::default();
    for (pod, eviction) in pods.iter().zip(ask(reader, pods.iter().map(|pod| evict(reader, pod.key)))) {
        let creation = owner_of(pod).map_or(&Admission::Allowed, |uid| &creations[&uid]);
        if let (Admission::Unchecked(reason), _) | (_, Admission::Unchecked(reason)) = (&eviction, creation) {
            result.unchecked.entry(reason.clone()).or_default().push(pod.key.clone());
        }
        let refusal = match (eviction, creation) {
            (Admission::Refused(message), _) => Refusal::Eviction(message),
            (_, Admission::Refused(message)) if fits_in_place_of(pod.pod, message) == Some(true) => {
                Refusal::EarlyReplacement(message.clone())
            }
            (_, Admission::Refused(message)) => Refusal::Replacement(message.clone()),
            _ => continue,
        };
        result.refused.insert(pod.key.clone(), refusal);
    }
    result
}

fn ask(reader: &Reader, requests: impl Iterator<Item: Future<Output = Result<Admission>>>) -> Vec<Admission> {
    let answers = futures::stream::iter(requests).buffered(CONCURRENT_REQUESTS);
    reader.block_on(
        answers
            .map(|answer| answer.unwrap_or_else(|error| Admission::Unchecked(error.to_string())))
            .collect(),
    )
}

/// Returns the status with which the server refuses a request.
async fn post(reader: &Reader, path: String, body: &impl Serialize) -> Result<Option<Box<Status>>> {
    let request =
        http::Request::post(path + "?dryRun=All").header(http::header::CONTENT_TYPE, "application/json");
    match reader.request(request.body(serde_json::to_vec(body)?)?).await? {
        Ok(_) => Ok(None),
        Err(kube::Error::Api(status)) => Ok(Some(status)),
        Err(error) => Err(error.into()),
    }
}

async fn create(reader: &Reader, replaced: &Evicted<'_>) -> Result<Admission> {
    let owner = api::json::Value::from(replaced.owner.clone());
    let path = format!("/api/v1/namespaces/{}/pods", replaced.key.namespace);
    Ok(match post(reader, path, &new_pod(&owner, &owner["spec"]["template"])).await? {
        None => Admission::Allowed,
        // The name is checked after admission.
        Some(status) if status.code == 409 => Admission::Allowed,
        Some(status) if is_refusal(status.code, &status.message) => {
            Admission::Refused(without_pod_name(&status.message).to_owned())
        }
        Some(status) if status.code == 403 => {
            Admission::Unchecked("missing permission: create pods".to_owned())
        }
        Some(status) => Admission::Unchecked(status.message),
    })
}

async fn evict(reader: &Reader, ObjectKey { namespace, name }: &ObjectKey) -> Result<Admission> {
    // Some webhooks read only the option in the body. Mutating admission cannot remove the one in the query.
    let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction");
    let eviction = json!({
        "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name.to_string()},
        "deleteOptions": {"dryRun": ["All"]},
    });
    Ok(post(reader, path, &eviction).await?.map_or(Admission::Allowed, |status| classify(&status)))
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
