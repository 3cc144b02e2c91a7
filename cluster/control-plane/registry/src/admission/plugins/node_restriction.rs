//! NodeRestriction: restricts the writes of nodes. The decisions are in `kinds::admission::node_restriction`; this file collects
//! their inputs.

use crate::storage::View;
use api::Status;
use api::json::Value;
use api::pods::references;
use kinds::admission::node_restriction as decide;

use super::certificates::subject_of;
use crate::admission::Attributes;
use crate::authorization::{self, Target};
use crate::write::Operation;

const NODE_SIGNERS: [&str; 2] =
    ["kubernetes.io/kubelet-serving", "kubernetes.io/kube-apiserver-client-kubelet"];
const ONLY_CREATE: &str = "nodes can only create PodCertificateRequests";

/// Returns the requesting node; none if the user is not a node.
fn node_of<'a>(attributes: &Attributes<'a>) -> Result<Option<&'a str>, Status> {
    match attributes.write.user.node() {
        Some("") => {
            let user = &attributes.write.user.name;
            Err(attributes.forbid(format!("could not determine node from user {user:?}")))
        }
        other => Ok(other),
    }
}

/// Validates an object that a node creates or updates, as sent by the node.
pub(crate) async fn admit(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let Some(node) = node_of(attributes)? else { return Ok(()) };
    let old = attributes.old;
    let creates = attributes.operation == Operation::Create;
    let outcome = match (attributes.target(), old) {
        (("", "pods", ""), None) if creates => create_pod(attributes, node, object),
        (("", "pods", ""), _) => {
            let operation = attributes.operation.as_str();
            Err(format!(
                "unexpected operation {operation:?}, node {node:?} can only create and delete mirror pods"
            ))
        }
        (("", "pods", "status"), Some(old)) => decide::update_pod_status(node, object, old),
        (("", "pods", "eviction"), _) => return evict(attributes, node).await,
        (("", "pods", sub), _) => {
            Err(format!("unexpected pod subresource {sub:?}, only 'status' and 'eviction' are allowed"))
        }
        (("", "nodes", _), old) => decide::write_node(node, attributes.name, object, old),
        (("", "persistentvolumeclaims", "status"), Some(old)) => {
            decide::update_claim_status(node, object, old)
        }
        (("", "persistentvolumeclaims", _), _) => Err("may only update PVC status".to_owned()),
        (("", "serviceaccounts", "token"), _) => return token(attributes, node, object).await,
        (("coordination.k8s.io", "leases", _), _) => lease(attributes, node),
        (("storage.k8s.io", "csinodes", _), _) => {
            named(attributes, node, "can only access CSINode with the same name as the requesting node")
        }
        (("resource.k8s.io", "resourceslices", _), None) if object["spec"]["nodeName"] != node => {
            Err("can only create ResourceSlice with the same NodeName as the requesting node".to_owned())
        }
        (("certificates.k8s.io", "certificatesigningrequests", ""), None) => request(node, object),
        (("certificates.k8s.io", "podcertificaterequests", ""), None) => {
            return pod_certificate(attributes, node, object).await;
        }
        (("certificates.k8s.io", "podcertificaterequests", _), _) => Err(ONLY_CREATE.to_owned()),
        _ => Ok(()),
    };
    outcome.map_err(|why| attributes.forbid(why))
}

/// Validates a deletion by a node.
pub(crate) fn check_deletion(attributes: &Attributes<'_>, old: &Value) -> Result<(), Status> {
    let Some(node) = node_of(attributes)? else { return Ok(()) };
    let outcome = match attributes.target() {
        ("", "pods", "") if old["spec"]["nodeName"] != node => {
            Err(format!("node {node:?} can only delete pods with spec.nodeName set to itself"))
        }
        ("", "nodes", _) => decide::write_node(node, attributes.name, old, Some(old)),
        ("certificates.k8s.io", "podcertificaterequests", _) => Err(ONLY_CREATE.to_owned()),
        ("", "persistentvolumeclaims", _) => Err("may only update PVC status".to_owned()),
        ("coordination.k8s.io", "leases", _) => lease(attributes, node),
        ("storage.k8s.io", "csinodes", _) => {
            named(attributes, node, "can only access CSINode with the same name as the requesting node")
        }
        ("resource.k8s.io", "resourceslices", _) if old["spec"]["nodeName"] != node => {
            Err("can only delete ResourceSlice with the same NodeName as the requesting node".to_owned())
        }
        _ => Ok(()),
    };
    outcome.map_err(|why| attributes.forbid(why))
}

fn named(attributes: &Attributes<'_>, node: &str, why: &str) -> Result<(), String> {
    if attributes.name == node { Ok(()) } else { Err(why.to_owned()) }
}

fn lease(attributes: &Attributes<'_>, node: &str) -> Result<(), String> {
    match attributes.write.namespace {
        "kube-node-lease" => {
            named(attributes, node, "can only access node lease with the same name as the requesting node")
        }
        _ => Err("can only access leases in the \"kube-node-lease\" system namespace".to_owned()),
    }
}

fn parsed(view: &View, key: &str) -> Option<Value> {
    view.get(key)?.parse().ok()
}

fn create_pod(attributes: &Attributes<'_>, node: &str, pod: &Value) -> Result<(), String> {
    let own = parsed(attributes.view, &format!("/core/nodes/{node}"));
    let own = own.ok_or_else(|| format!("node {node:?} not found"))?;
    let uid = own["metadata"]["uid"].as_str().unwrap_or_default();
    decide::create_pod(node, uid, pod)
}

/// Returns the pod to which a node's request refers, and its view. Needs a linearizable read, because the pod may
/// just have been bound.
async fn pod(attributes: &Attributes<'_>, name: &str) -> Result<(View, Option<Value>), Status> {
    let view = attributes.handles.store.fresh_view().await?;
    let pod = parsed(&view, &format!("/core/pods/{}/{name}", attributes.write.namespace));
    Ok((view, pod))
}

async fn evict(attributes: &Attributes<'_>, node: &str) -> Result<(), Status> {
    let name = attributes.name;
    let (_, pod) = pod(attributes, name).await?;
    let pod = pod.ok_or_else(|| Status::not_found("", "pods", name))?;
    match pod["spec"]["nodeName"] == node {
        true => Ok(()),
        false => {
            Err(attributes
                .forbid(format!("node {node} can only evict pods with spec.nodeName set to itself")))
        }
    }
}

async fn pod_certificate(attributes: &Attributes<'_>, node: &str, request: &Value) -> Result<(), Status> {
    let view = attributes.handles.store.fresh_view().await?;
    let namespace = attributes.write.namespace;
    let find = |plural: &str, name: &str| match plural {
        "nodes" => parsed(&view, &format!("/core/nodes/{name}")),
        _ => parsed(&view, &format!("/core/{plural}/{namespace}/{name}")),
    };
    decide::request_pod_certificate(node, namespace, &request["spec"], find)
        .map_err(|why| attributes.forbid(why))
}

async fn token(attributes: &Attributes<'_>, node: &str, request: &Value) -> Result<(), Status> {
    let reference = &request["spec"]["boundObjectRef"];
    let name = reference["name"].as_str().unwrap_or_default();
    let (view, pod) = pod(attributes, name).await?;
    decide::request_token(node, reference, pod.as_ref()).map_err(|why| match pod {
        None if why.ends_with("not found") => Status::not_found("", "pods", name),
        _ => attributes.forbid(why),
    })?;
    let audience = decide::audience(&request["spec"]["audiences"]).map_err(|why| attributes.forbid(why))?;
    let pod = pod.unwrap_or_default();
    if decide::projects_audience(&pod, audience) || csi_driver_requests_token(&view, &pod, audience) {
        return Ok(());
    }
    // An administrator can allow nodes to request further audiences.
    let target = Target::resource("", audience, attributes.write.namespace, attributes.name).with("v1", "");
    let access = authorization::Attributes { verb: "request-serviceaccounts-token-audience", target };
    let user = attributes.write.user;
    if attributes.handles.authorizer.authorize(user, &access).await?.is_allowed() {
        return Ok(());
    }
    Err(attributes.forbid(format!(
        "audience {audience:?} not found in pod spec volume, {} is not authorized to request tokens for this audience",
        user.name
    )))
}

/// Returns whether the CSI driver of one of the pod's volumes requests tokens for this audience.
fn csi_driver_requests_token(view: &View, pod: &Value, audience: &str) -> bool {
    let metadata = &pod["metadata"];
    let namespace = metadata["namespace"].as_str();
    let name = metadata["name"].as_str();
    let namespace = namespace.unwrap_or_default();
    let name = name.unwrap_or_default();
    let driver_of_claim = |claim: &str| -> Option<String> {
        let claim = parsed(view, &format!("/core/persistentvolumeclaims/{namespace}/{claim}"))?;
        let volume = claim["spec"]["volumeName"].as_str()?;
        let volume = parsed(view, &format!("/core/persistentvolumes/{volume}"))?;
        volume["spec"]["csi"]["driver"].as_str().map(str::to_owned)
    };
    let mut drivers = pod["spec"]["volumes"].as_array().into_iter().flatten().filter_map(|volume| {
        if let Some(driver) = volume["csi"]["driver"].as_str() {
            return Some(driver.to_owned());
        }
        if let Some(claim) = volume["persistentVolumeClaim"]["claimName"].as_str() {
            return driver_of_claim(claim);
        }
        let of = volume["name"].as_str().filter(|_| volume["ephemeral"].is_object())?;
        driver_of_claim(&references::ephemeral_claim(name, of))
    });
    drivers.any(|driver| {
        let driver = parsed(view, &format!("/storage.k8s.io/csidrivers/{driver}"));
        driver.is_some_and(|driver| decide::driver_wants_audience(&driver, audience))
    })
}

/// A node may request a node certificate only for itself.
fn request(node: &str, object: &Value) -> Result<(), String> {
    let signer = object["spec"]["signerName"].as_str().unwrap_or_default();
    if !NODE_SIGNERS.contains(&signer) {
        return Ok(());
    }
    let subject = subject_of(object).map_err(|why| format!("unable to parse csr: {why}"))?;
    match subject.common_name == format!("system:node:{node}") {
        true => Ok(()),
        false => Err(format!("can only create a node CSR with CN=system:node:{node}")),
    }
}
