//! An operator's mistakes. Each is repaired as far as the operator has to do that.

use anyhow::Result;
use faults::Injection;
use faults::inject::operator::note_failure;
use faults::inject::process::stop_and_wait;
use rustix::process::Signal;
use serde_json::json;

const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
/// Objects and collections that the cluster must protect or create again, without an effect on applications.
const SYSTEM_OBJECTS: [&str; 8] = [
    "/api/v1/namespaces/kube-node-lease",
    "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases",
    "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases",
    "/api/v1/namespaces/default/services/kubernetes",
    "/api/v1/namespaces/chaos/serviceaccounts/default",
    "/api/v1/namespaces/chaos/configmaps/kube-root-ca.crt",
    "/api/v1/namespaces/kube-system/configmaps/kube-root-ca.crt",
    "/api/v1/namespaces/chaos/endpoints",
];

/// Deletes the Node of a running agent, and restarts the agent at the end.
pub fn delete_node(injection: &Injection) -> Result<()> {
    let cluster = &injection.cluster;
    let node = injection.host();
    let path = format!("/api/v1/nodes/{node}");
    injection.retry_until_available(|| cluster.api.delete(&path))?;
    injection.hold();
    stop_and_wait(cluster, &injection.fault.hosts, Signal::TERM)?;
    cluster.start(node)
}

pub fn delete_system_object(injection: &Injection) -> Result<()> {
    let path = injection.choose(SYSTEM_OBJECTS.to_vec(), "object")?;
    injection.note(path);
    note_failure(injection, injection.cluster.api.delete(path));
    Ok(())
}

/// Registers a webhook for all resources whose Service does not exist.
pub fn broken_webhook(injection: &Injection) -> Result<()> {
    let api = &injection.cluster.api;
    let name = format!("broken-{}", injection.number);
    let webhook = json!({
        "name": "broken.chaos.example",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"service": {"namespace": "chaos", "name": "missing"}},
        "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"], "operations": ["*"]}],
    });
    let object = json!({"metadata": {"name": name}, "webhooks": [webhook]});
    injection.retry_until_available(|| match api.send("POST", WEBHOOKS, &object) {
        Err(error) if faults::api::status_code(&error) != Some(409) => Err(error),
        _ => Ok(()),
    })?;
    injection.hold();
    injection.retry_until_available(|| api.delete(&format!("{WEBHOOKS}/{name}")))
}
