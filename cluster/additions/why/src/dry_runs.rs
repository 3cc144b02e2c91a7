//! Asks admission about the evictions and replacements of a drain: delete protection, quotas, webhooks and policies.

use std::collections::BTreeMap;

use anyhow::Result;
use client::ObjectKey;
use drains::prediction::{Admission, Evicted};
use futures::StreamExt;
use jiff::Timestamp;
use kube::core::Status;
use rules::eviction::{BUDGET_CAUSE, SEVERAL_BUDGETS};
use serde_json::json;

use crate::cause::next_pod;
use crate::kinds::REPLICA_SET;
use crate::object::Object;
use crate::reader::Reader;
use crate::snapshot::{Snapshot, fetch::evaluate};

/// Number of dry runs in flight. A webhook may take many seconds for each.
const CONCURRENT_REQUESTS: usize = 8;

#[derive(Default)]
pub struct DryRuns {
    pub admissions: BTreeMap<ObjectKey, Admission>,
    /// The pods without a complete answer, by the reason.
    pub unchecked: BTreeMap<String, Vec<ObjectKey>>,
}

#[derive(Debug)]
enum Eviction {
    Allowed,
    Refused(String),
    Unchecked(String),
}

/// Sends a dry run of each eviction, and of one new pod of each controller.
pub fn run(reader: &Reader, pods: &[Evicted]) -> DryRuns {
    let requests = futures::stream::iter(pods).map(|pod| evict(reader, pod.key));
    let evictions: Vec<_> = reader.block_on(requests.buffered(CONCURRENT_REQUESTS).collect());
    let mut result = DryRuns::default();
    for (pod, eviction) in pods.iter().zip(evictions) {
        match eviction.unwrap_or_else(|error| Eviction::Unchecked(error.to_string())) {
            Eviction::Allowed => {}
            Eviction::Refused(message) => result.admission(pod.key).refusal = Some(message),
            Eviction::Unchecked(reason) => result.unchecked.entry(reason).or_default().push(pod.key.clone()),
        }
    }
    result.add_replacements(reader, &Vec::from_iter(pods.iter().filter(|pod| !pod.owner.is_null())));
    result
}

impl DryRuns {
    fn admission(&mut self, pod: &ObjectKey) -> &mut Admission {
        self.admissions.entry(pod.clone()).or_default()
    }

    fn add_replacements(&mut self, reader: &Reader, pods: &[&Evicted]) {
        // The kind of an owner shows in no part of the answer.
        let owned =
            pods.iter().map(|pod| (Object::new(REPLICA_SET, pod.owner.clone().into()), pod.pod.clone()));
        let owned: Vec<_> = owned.collect();
        let examine = move |snapshot: &Snapshot| {
            Vec::from_iter(owned.iter().map(|(owner, pod)| next_pod::replacement(snapshot, owner, pod)))
        };
        let found =
            match reader.block_on(evaluate(&reader.client, Snapshot::new(Timestamp::now(), ""), examine)) {
                Ok(found) => found,
                Err(unread) => {
                    return self
                        .unchecked
                        .entry(unread.reason)
                        .or_default()
                        .extend(pods.iter().map(|pod| pod.key.clone()));
                }
            };
        for (pod, (answer, next_pod)) in pods.iter().zip(found) {
            self.admission(pod.key).next_pod = next_pod;
            match answer {
                Some(answer) if answer.is_broken() => {
                    self.admission(pod.key).obstacle = Some(answer.summary())
                }
                Some(answer) => {
                    let reason = answer.state.trim_start_matches("not checked: ").to_owned();
                    self.unchecked.entry(reason).or_default().push(pod.key.clone());
                }
                None => {}
            }
        }
    }
}

async fn evict(reader: &Reader, ObjectKey { namespace, name }: &ObjectKey) -> Result<Eviction> {
    // Some webhooks read only the option in the body. Mutating admission cannot remove the one in the query.
    let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction?dryRun=All");
    let eviction = json!({
        "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name.to_string()},
        "deleteOptions": {"dryRun": ["All"]},
    });
    let request = http::Request::post(path).header(http::header::CONTENT_TYPE, "application/json");
    match reader.request(request.body(serde_json::to_vec(&eviction)?)?).await? {
        Ok(_) => Ok(Eviction::Allowed),
        Err(kube::Error::Api(status)) => Ok(classify(&status)),
        Err(error) => Err(error.into()),
    }
}

/// Finds the stage that has refused a request. Kubernetes fixes these messages, and has no causes for them.
fn classify(status: &Status) -> Eviction {
    let message = status.message.clone();
    match status.code {
        // The pod is gone, or goes with its namespace: `kubectl drain` accepts both.
        code if code == 404 || client::has_cause(status, "NamespaceTerminating") => Eviction::Allowed,
        _ if message.contains("denied the request") => Eviction::Refused(message),
        // Budgets are checked after admission, and their answer changes during a drain.
        _ if client::has_cause(status, BUDGET_CAUSE) || message.contains(SEVERAL_BUDGETS) => {
            Eviction::Allowed
        }
        403 if message.contains("cannot create resource \"pods/eviction\"") => {
            Eviction::Unchecked("missing permission: create pods/eviction".to_owned())
        }
        400 if message.contains("does not support dry run") => Eviction::Unchecked(message),
        401 | 429 | 502..=504 => Eviction::Unchecked(message),
        _ => Eviction::Refused(message),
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
