//! `persistentvolumes/NAME/data`: the state of a local volume's data on its node. The volume need not exist.

use std::time::Duration;

use api::Status;
use api::accessors::Annotated;
use api::annotations::{KEEP_DATA, VOLUME_NODE};
use api::json::{Value, json, remove, set, text};
use apiserver::{ViewRequest, own_agent_of_node};
use http::Method;
use registry::storage::View;
use rules::keep_data;
use rules::volume_transfer::volume_of_directory;
use rules::volumes::{LOCAL_PROVISIONER, PROVISIONED_BY};

pub(super) const VOLUMES: &str = "/core/persistentvolumes/";
pub(super) const CLAIMS: &str = "/core/persistentvolumeclaims/";
pub(super) const NODES: &str = "/core/nodes/";
const TIMEOUT: Duration = Duration::from_secs(5);

pub async fn state(request: &ViewRequest<'_>) -> Result<Value, Status> {
    let name = request.info.name.as_str();
    if !api::formats::names::subdomain(name).is_empty() {
        return Err(Status::bad_request(format!("invalid volume name {name:?}")));
    }
    let view = request.writer.store.fresh_view().await?;
    let volume = read(&view, &format!("{VOLUMES}{name}"))?;
    let node = match request.query.get("node") {
        "" if volume.is_null() => return Err(Status::bad_request("the parameter node is required")),
        "" => volume.annotation(VOLUME_NODE).unwrap_or_default(),
        node => node,
    };
    let agent = own_agent_of_node(&view, node);
    let is_gone = has_left(&view, node);
    let asks_to_keep = is_local(&volume) && keeps_data(&view, &volume)?;
    drop(view);
    let is_for_copy = request.query.flag("copy");
    // A deleted volume may have got its directory from a transfer.
    let given =
        Some(request.query.get("directory")).filter(|directory| volume_of_directory(directory) == name);
    let path = format!("{}?copy={is_for_copy}", kept_path(directory(&volume).or(given).unwrap_or(name)));
    let answer = match agent {
        Ok(agent) => request.agents.request_json(Method::GET, &agent, &path, TIMEOUT).await,
        Err(status) => Err(status),
    };
    let mut report = match answer {
        Ok(report) => report,
        Err(_) if is_gone => {
            json!({ "state": "missing", "reason": format!("its node {node} is not in the cluster") })
        }
        Err(status) => json!({ "state": "unreachable", "reason": status.message }),
    };
    let node_keeps = remove(&mut report, "keepsData").and_then(|keeps| keeps.as_bool()) == Some(true);
    set(&mut report, "keptAfterDeletion", is_retained(&volume) || (asks_to_keep && node_keeps));
    Ok(report)
}

/// Predicts the decision of the controllers, which may not have seen the last annotations yet.
pub(super) fn keeps_data(view: &View, volume: &Value) -> Result<bool, Status> {
    let class =
        read(view, &format!("/storage.k8s.io/storageclasses/{}", text(volume, "spec.storageClassName")))?;
    let claim = claim_of(view, volume)?;
    let [mut own, of_claim, of_class] = [volume, &claim, &class].map(|object| object.annotation(KEEP_DATA));
    if !claim.is_null() {
        own = keep_data::inherited(own, of_claim, class.is_object().then_some(of_class));
    }
    Ok(keep_data::is_kept(own, of_class))
}

/// Returns whether a node is not in the cluster. The empty name is that of an unknown node.
pub(super) fn has_left(view: &View, node: &str) -> bool {
    !node.is_empty() && view.get(&format!("{NODES}{node}")).is_none()
}

/// Returns the object at a key, or null.
pub(super) fn read(view: &View, key: &str) -> Result<Value, Status> {
    Ok(view.get(key).map(|object| object.parse_value()).transpose()?.unwrap_or_default())
}

/// Returns the claim with the UID that a volume refers to, or null.
pub(super) fn claim_of(view: &View, volume: &Value) -> Result<Value, Status> {
    let [namespace, name, uid] = claim_ref(volume);
    let claim = read(view, &format!("{CLAIMS}{namespace}/{name}"))?;
    Ok(if text(&claim, "metadata.uid") == uid { claim } else { Value::Null })
}

/// Returns the namespace, name and UID of a volume's claim.
pub(super) fn claim_ref(volume: &Value) -> [&str; 3] {
    ["namespace", "name", "uid"].map(|field| text(&volume["spec"]["claimRef"], field))
}

pub(super) fn is_local(volume: &Value) -> bool {
    volume.annotation(PROVISIONED_BY) == Some(LOCAL_PROVISIONER)
}

pub(super) fn is_retained(volume: &Value) -> bool {
    text(volume, "spec.persistentVolumeReclaimPolicy") == "Retain"
}

/// Returns the name of the directory, if the volume is of the built-in provisioner.
pub(super) fn directory(volume: &Value) -> Option<&str> {
    text(volume, "spec.local.path").rsplit('/').next().filter(|name| is_local(volume) && !name.is_empty())
}

/// Returns the agent's path for the kept data of a directory.
pub(super) fn kept_path(directory: &str) -> String {
    format!(
        "/localVolumes/{}/kept",
        form_urlencoded::byte_serialize(directory.as_bytes()).collect::<String>()
    )
}
