//! Changes the configuration of one Deployment, and evicts the only pod of another.

use anyhow::{Context, Result, ensure};
use faults::Api;
use faults::api::{is_ready, text};
use serde_json::{Value, json};

use super::{HOME, Observation, Setting, User, except};
use crate::records;
use crate::workload::Workload;

pub(super) const ROLLED: &str = "rolled";
pub(super) const SINGLE: &str = "single";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/user/deployments";

pub(super) fn create(api: &Api, workload: &Workload) -> Result<()> {
    let settings = json!({"metadata": {"name": "settings"}, "data": {"TASK": "first"}});
    api.create(&format!("{HOME}/configmaps"), &settings)?;
    let deployment = |app, annotation: &str| {
        let mut deployment = workload.controller(app, &[], json!({}), Value::Null);
        deployment["metadata"]["annotations"] = json!({annotation: "true"});
        deployment
    };
    let mut rolled = deployment(ROLLED, "trireme.io/roll-on-change");
    // The containers record this variable.
    let container = &mut rolled["spec"]["template"]["spec"]["containers"][0];
    container["env"].as_array_mut().context("no variables")?.retain(|variable| variable["name"] != "TASK");
    container["envFrom"] = json!([{"configMapRef": {"name": "settings"}}]);
    api.create(DEPLOYMENTS, &rolled)?;
    api.create(DEPLOYMENTS, &deployment(SINGLE, "trireme.io/replace-before-eviction"))
}

/// Returns the pod of an application, if it is ready and no other one is active.
fn only_pod(api: &Api, app: &str) -> Result<Value> {
    let mut pods = api.list(&format!("{HOME}/pods?labelSelector=app%3D{app}"))?;
    pods.retain(|pod| !matches!(text(pod, "/status/phase"), "Succeeded" | "Failed"));
    ensure!(pods.len() == 1, "{app} has {} pods", pods.len());
    let pod = pods.remove(0);
    ensure!(
        is_ready(&pod) && pod["metadata"]["deletionTimestamp"].is_null(),
        "the pod of {app} is not ready"
    );
    Ok(pod)
}

pub(super) fn reconfigure(user: &mut User<'_>) -> Result<Observation> {
    let Setting { shared, clock, .. } = user.setting;
    user.until("wait for the first digests", || {
        let deployment = user.api.get(&format!("{DEPLOYMENTS}/{ROLLED}"))?;
        ensure!(
            deployment["metadata"]["annotations"]["trireme.io/configuration-digests"].is_string(),
            "none"
        );
        Ok(())
    })?;
    let path = format!("{HOME}/configmaps/settings");
    let value = format!("round-{}", user.number);
    for value in ["draft", &value] {
        user.until("change the ConfigMap", || user.patch(&path, &json!({"data": {"TASK": value}})))?;
    }
    user.until(&format!("wait for the configuration {value}"), || {
        let pod = only_pod(&user.api, ROLLED)?;
        let run = records::running(shared, text(&pod, "/metadata/uid"), *clock)?;
        ensure!(run.identity.task == value, "{run} has the configuration {}", run.identity.task);
        Ok(Observation::Rolled)
    })
}

pub(super) fn evict(user: &mut User<'_>) -> Result<Observation> {
    let pod = user.until("find a pod to evict", || {
        let pod = only_pod(&user.api, SINGLE)?;
        ensure!(
            pod["metadata"]["annotations"]["trireme.io/replacement-requested"].is_null(),
            "its replacement is pending"
        );
        Ok(pod)
    })?;
    let name = text(&pod, "/metadata/name");
    let mut attempts = 0;
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
    user.until(&format!("evict {name}"), || {
        attempts += 1;
        except(&[404], user.api.send("POST", &format!("{HOME}/pods/{name}/eviction"), &eviction))
    })?;
    user.until(&format!("wait for the replacement of {name}"), || {
        ensure!(only_pod(&user.api, SINGLE)?["metadata"]["name"] != name, "it still runs");
        Ok(Observation::Evicted { node: text(&pod, "/spec/nodeName").to_owned(), at_once: attempts == 1 })
    })
}
