//! Routine actions of an operator that stop pods. Pods without a controller are left alone: nothing would replace them.

use anyhow::Result;
use serde_json::{Value, json};

use crate::api::{full_name, items, text};
use crate::injection::{Injection, NotApplicable};

/// Makes a fault that cannot read the cluster one that has changed nothing.
pub fn without_api(error: anyhow::Error) -> anyhow::Error {
    NotApplicable(format!("the API is unavailable: {error:#}")).into()
}

/// Records the failure of a request, which may have had its effect nevertheless.
pub fn note_failure<T>(injection: &Injection, result: Result<T>) {
    if let Err(error) = result {
        injection.note(format!("{error:#}"));
    }
}

/// Returns the running pods of the fault's node, each with the kind of its controller.
fn controlled_pods(injection: &Injection) -> Result<Vec<(String, Value)>> {
    let path =
        format!("/api/v1/pods?fieldSelector=status.phase%3DRunning,spec.nodeName%3D{}", injection.host());
    let pods = injection.cluster.api.get_twice(&path).map_err(without_api)?;
    let with_controller = |pod: &Value| {
        let owner =
            items(pod, "/metadata/ownerReferences").iter().find(|owner| owner["controller"] == true)?;
        Some((text(owner, "/kind").to_owned(), pod.clone()))
    };
    Ok(items(&pods, "/items").iter().filter_map(with_controller).collect())
}

fn path(pod: &Value) -> String {
    format!("/api/v1/namespaces/{}/pods/{}", text(pod, "/metadata/namespace"), text(pod, "/metadata/name"))
}

pub fn delete_pod(injection: &Injection) -> Result<()> {
    let (_, pod) = injection.choose(controlled_pods(injection)?, "pod with a controller")?;
    let uid = text(&pod, "/metadata/uid");
    injection.affects(injection.host(), uid, &full_name(&pod));
    note_failure(
        injection,
        injection.cluster.api.send("DELETE", &path(&pod), &json!({"preconditions": {"uid": uid}})),
    );
    Ok(())
}

/// Cordons the node, and evicts its pods as far as their disruption budgets allow.
pub fn drain(injection: &Injection) -> Result<()> {
    let api = &injection.cluster.api;
    let node = format!("/api/v1/nodes/{}", injection.host());
    let pods = controlled_pods(injection)?;
    if api.get(&node).map_err(without_api)?["spec"]["unschedulable"] == true {
        return Err(NotApplicable("the node is cordoned".to_owned()).into());
    }
    let cordon = |value: Value| api.send("PATCH", &node, &json!({"spec": {"unschedulable": value}}));
    let drained = cordon(true.into()).map(|_| {
        for (_, pod) in pods.iter().filter(|(controller, _)| controller != "DaemonSet") {
            let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod["metadata"]["name"]}});
            note_failure(injection, api.send("POST", &format!("{}/eviction", path(pod)), &eviction));
        }
    });
    note_failure(injection, drained);
    injection.hold();
    injection.retry_until_available(|| cordon(Value::Null))
}
