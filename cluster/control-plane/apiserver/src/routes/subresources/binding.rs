//! Binds a pod to a node: the only write that sets `spec.nodeName`.

use api::Status;
use api::json::{Value, json};
use api::writes::codec::{OwnKind, decode_as};
use http::StatusCode;
use registry::write::Stored;

use crate::eviction::set_condition;
use crate::reply::{self, Reply};
use crate::verbs::Call;
use registry::failure::Failure;

const KIND: OwnKind<'_> = OwnKind { group: "", version: "v1", kind: "Binding" };

/// Serves `pods/NAME/binding`, and the deprecated `bindings`.
pub(crate) async fn bind_pod(call: &Call) -> Result<Reply, Status> {
    let (body, content_type) = call.request.read_body().await?;
    let mut binding = decode_as(&body, content_type, KIND)?;
    let name = match call.name() {
        "" => binding["metadata"]["name"].as_str().unwrap_or_default(),
        name => name,
    };
    let name = &name.to_owned();
    call.admit_unstored(name, false, &mut binding).await?;
    let target = binding["target"]["name"].as_str().unwrap_or_default();
    let kind = binding["target"]["kind"].as_str().unwrap_or_default();
    if target.is_empty() || !matches!(kind, "" | "Node") {
        let error = api::FieldError::required("target.name", "");
        return Err(Status::invalid("", "Binding", name, vec![error]));
    }
    let serving = call.writer().served.get();
    let pods = serving.resource_set.get("", "v1", "pods").ok_or_else(Status::no_such_path)?;
    let manager = call.field_manager();
    let mut write = call.write(&manager, None)?;
    (write.resource, write.storage) = (pods, pods);
    write.namespace = &call.request.info.namespace;
    let write = &write;
    let binding = &binding;
    let writer = call.writer();
    writer
        .attempt(|view| async move {
            let old = Stored::read(&view, &write.key(name))?.ok_or_else(|| write.not_found(name))?;
            registry::pipeline::join_trace(write, &old.value);
            let next = assign_node(old.value, binding, name, target)?;
            writer.overwrite(write, &old.object, next).await.map_err(Failure::conflict_as_final)
        })
        .await?;
    let status =
        json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    Ok(reply::value(StatusCode::CREATED, call.accept.without_table(), &status, call.pretty()))
}

/// Returns the bound pod. Refuses pods that are already bound, terminating or gated, or have another uid.
/// As in Kubernetes, the changed fields get no manager.
fn assign_node(pod: Value, binding: &Value, name: &str, target: &str) -> Result<Value, Status> {
    let conflict = |why: String| Status::conflict("", "pods", name, why);
    let uid = pod["metadata"]["uid"].as_str().unwrap_or_default();
    if let Some(wanted) = binding["metadata"]["uid"].as_str().filter(|w| !w.is_empty() && *w != uid) {
        return Err(conflict(format!(
            "Precondition failed: UID in precondition: {wanted}, UID in object meta: {uid}"
        )));
    }
    if pod["metadata"]["deletionTimestamp"].is_string() {
        return Err(conflict(format!("pod {name} is being deleted, cannot be assigned to a host")));
    }
    if let Some(node) = pod["spec"]["nodeName"].as_str().filter(|n| !n.is_empty()) {
        return Err(conflict(format!("pod {name} is already assigned to node {node:?}")));
    }
    if pod["spec"]["schedulingGates"].as_array().is_some_and(|g| !g.is_empty()) {
        return Err(conflict(format!("pod {name} has non-empty .spec.schedulingGates")));
    }
    let mut next = pod;
    next["spec"]["nodeName"] = target.into();
    if let Some(annotations) = binding["metadata"]["annotations"].as_object() {
        for (key, value) in annotations {
            next["metadata"]["annotations"][key] = value.clone();
        }
    }
    for (key, value) in binding["metadata"]["labels"].as_object().into_iter().flatten() {
        // Labels that the pod already has are kept.
        if !next["metadata"]["labels"][key].is_string() {
            next["metadata"]["labels"][key] = value.clone();
        }
    }
    set_pod_scheduled_condition(&mut next, jiff::Timestamp::now());
    if let Some(status) = next["status"].as_object_mut() {
        status.remove("nominatedNodeName");
    }
    Ok(next)
}

fn set_pod_scheduled_condition(pod: &mut Value, now: jiff::Timestamp) {
    let condition = json!({
        "type": "PodScheduled", "status": "True", "lastProbeTime": null,
        "lastTransitionTime": now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
    });
    if !pod["status"].is_object() {
        pod["status"] = json!({"phase": "Pending"});
    }
    set_condition(pod, condition);
}
