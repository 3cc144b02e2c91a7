//! The state of a healthy cluster: everything is ready, the applications work, and the API agrees with what they observe.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use faults::api::{is_ready, items, text};
use faults::monitor::health;
use faults::{Api, Clock, LocalCluster};
use serde_json::{Value, json};

use crate::leaks;
use crate::records::{self, Run};
use crate::workload::JOBS;

/// Seconds in which no call may have failed.
const RECENT: f64 = 4.0;
const APPLICATIONS: &str = "/api/v1/pods?fieldSelector=metadata.namespace!%3Dkube-system";

/// Returns the first thing that is not healthy.
pub fn check(cluster: &LocalCluster, shared: &Path, clock: Clock) -> Result<()> {
    let api = &cluster.api;
    health::all(api)?;
    let nodes = api.list("/api/v1/nodes")?;
    ensure!(nodes.len() == cluster.hosts.nodes.len(), "only {} nodes are registered", nodes.len());
    for node in &nodes {
        ensure!(
            items(node, "/spec/taints").is_empty(),
            "{} has the taints {}",
            node["metadata"]["name"],
            node["spec"]["taints"]
        );
    }
    for job in api.list(JOBS)? {
        let has_ended = items(&job, "/status/conditions")
            .iter()
            .any(|found| found["type"] == "Complete" || found["type"] == "Failed");
        ensure!(has_ended, "the Job {} has not ended: {}", job["metadata"]["name"], job["status"]);
    }
    let pods = api.list(APPLICATIONS)?;
    let runs = records::read(shared, clock)?;
    check_pods(&pods, &runs)?;
    check_endpoints(api, &pods)?;
    check_calls(&runs, clock.now(), &cluster.hosts.nodes)?;
    for pod in pods.iter().filter(|pod| pod["metadata"]["labels"]["app"] == "client" && is_ready(pod)) {
        check_token(api, pod, shared)?;
    }
    leaks::check(cluster)
}

/// The containers that run are those that the API shows.
fn check_pods(pods: &[Value], runs: &[Run]) -> Result<()> {
    let describe =
        |pod: &str, node: &str, ip: &str, uid: &str| format!("{pod} on {node} at {ip} with UID {uid}");
    let of_pod = |pod| {
        describe(
            text(pod, "/metadata/name"),
            text(pod, "/spec/nodeName"),
            text(pod, "/status/podIP"),
            text(pod, "/metadata/uid"),
        )
    };
    let active = pods.iter().filter(|pod| !matches!(text(pod, "/status/phase"), "Succeeded" | "Failed"));
    let mut shown: BTreeSet<String> = active.map(of_pod).collect();
    for run in runs.iter().filter(|run| run.is_running).map(|run| &run.identity) {
        let running = describe(&run.pod, &run.node, &run.ip, &run.uid);
        ensure!(shown.remove(&running), "{running} runs twice, or the API does not show it");
    }
    shown.first().map_or(Ok(()), |pod| bail!("the API shows {pod}, which does not run"))
}

fn check_endpoints(api: &Api, pods: &[Value]) -> Result<()> {
    let slices = api.list("/apis/discovery.k8s.io/v1/namespaces/chaos/endpointslices?labelSelector=kubernetes.io/service-name%3Dweb")?;
    let endpoints = slices
        .iter()
        .flat_map(|slice| items(slice, "/endpoints"))
        .filter(|found| found["conditions"]["ready"] == true);
    let found: BTreeSet<&str> = endpoints.map(|endpoint| text(endpoint, "/addresses/0")).collect();
    let ready = pods.iter().filter(|pod| pod["metadata"]["labels"]["app"] == "web" && is_ready(pod));
    let expected: BTreeSet<&str> = ready.map(|pod| text(pod, "/status/podIP")).collect();
    ensure!(found == expected, "web has the endpoints {found:?}, and ready pods at {expected:?}");
    Ok(())
}

fn check_calls(runs: &[Run], now: f64, nodes: &[String]) -> Result<()> {
    for (name, sources) in [("web", nodes.len()), ("ingress", nodes.len()), ("allowed", 1)] {
        let mut calls = records::calls(runs, name, f64::MIN);
        calls.retain(|call| call.to >= now - RECENT);
        if let Some((call, error)) = calls.iter().find_map(|call| Some((call, call.error.as_ref()?))) {
            bail!("calls to {name} fail from {}: {error}", call.source);
        }
        let found: BTreeSet<&String> = calls.iter().map(|call| &call.source).collect();
        ensure!(found.len() == sources, "only {found:?} call {name}");
    }
    Ok(())
}

/// The API accepts the token in a pod's volume.
fn check_token(api: &Api, pod: &Value, shared: &Path) -> Result<()> {
    let token = std::fs::read_to_string(shared.join("tokens").join(text(pod, "/metadata/uid")))?;
    let review =
        api.send("POST", "/apis/authentication.k8s.io/v1/tokenreviews", &json!({"spec": {"token": token}}))?;
    // As in Kubernetes, the deletion of a service account revokes its tokens.
    let is_revoked = text(&review, "/status/error").starts_with("service account UID");
    ensure!(
        is_revoked || review["status"]["authenticated"] == true,
        "the token of {} is refused: {}",
        pod["metadata"]["name"],
        review["status"]
    );
    Ok(())
}
