//! Plugins that are disabled by default: AlwaysPullImages, PodNodeSelector, PodTolerationRestriction,
//! DenyServiceExternalIPs, OwnerReferencesPermissionEnforcement.

mod owners;
mod tolerations;

pub(crate) use owners::check as check_owners;
pub use tolerations::ClusterTolerations;
pub(crate) use tolerations::{check as check_tolerations, merge as merge_tolerations};

use std::collections::{BTreeMap, BTreeSet};

use api::Status;
use api::accessors::Annotated;
use api::json::{Value, json};

use crate::admission::Attributes;

const NODE_SELECTOR: &str = "scheduler.alpha.kubernetes.io/node-selector";
const CONTAINERS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

/// Returns an annotation of the pod's namespace.
fn annotation(attributes: &Attributes<'_>, key: &str) -> Result<Option<String>, Status> {
    let found = attributes.view.get(&format!("/core/namespaces/{}", attributes.write.namespace));
    let namespace = found.map(|found| found.parse_value()).transpose()?.unwrap_or_default();
    Ok(namespace.annotation(key).map(str::to_owned))
}

/// AlwaysPullImages: sets the pull policy.
pub(crate) fn always_pull_images(attributes: &Attributes<'_>, pod: &mut Value) {
    if brings_images(attributes, pod) {
        always_pull(pod);
    }
}

/// AlwaysPullImages: rejects pods with another pull policy.
pub(crate) fn check_pull_policy(attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
    if brings_images(attributes, pod) { check_pulled(attributes, pod) } else { Ok(()) }
}

/// Returns whether the request is a create, or an update with an image that the pod did not have before.
fn brings_images(attributes: &Attributes<'_>, pod: &Value) -> bool {
    fn images(pod: &Value) -> BTreeSet<&str> {
        let lists = CONTAINERS.iter().flat_map(|field| pod["spec"][field].as_array().into_iter().flatten());
        lists.map(|c| c["image"].as_str().unwrap_or_default()).collect()
    }
    attributes.old.is_none_or(|old| !images(pod).is_subset(&images(old)))
}

/// Sets the pull policy `Always`, so that a pod cannot use a private image without credentials only because another
/// pod has pulled it.
fn always_pull(pod: &mut Value) {
    for field in CONTAINERS {
        for container in pod["spec"].get_mut(field).and_then(Value::as_array_mut).into_iter().flatten() {
            container["imagePullPolicy"] = "Always".into();
        }
    }
    for volume in pod["spec"].get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten() {
        if volume["image"].is_object() {
            volume["image"]["pullPolicy"] = "Always".into();
        }
    }
}

fn check_pulled(attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
    for field in CONTAINERS {
        for (index, container) in pod["spec"][field].as_array().into_iter().flatten().enumerate() {
            let policy = &container["imagePullPolicy"];
            if policy != "Always" {
                let path = format!("spec.{field}[{index}].imagePullPolicy");
                let error = api::FieldError::not_supported(path, policy.clone(), ["Always"]);
                return Err(attributes.forbid(error.to_string()));
            }
        }
    }
    Ok(())
}

/// Key of the selector for pods in namespaces without an annotation.
const CLUSTER_DEFAULT: &str = "clusterDefaultNodeSelector";

/// Parses `key=value,key=value`.
fn labels(text: &str) -> Result<BTreeMap<String, String>, Status> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let label = |part: &str| match part.split_once('=') {
        Some((key, value)) => Ok((key.trim().to_owned(), value.trim().to_owned())),
        None => Err(Status::internal(format!("invalid selector: [{part}]"))),
    };
    parts.map(label).collect()
}

/// Merges the node selector of the namespace, or that of the cluster, into the pod. `configured`: selectors of the
/// plugin's configuration.
pub(crate) fn select_nodes(
    configured: &BTreeMap<String, String>,
    attributes: &Attributes<'_>,
    pod: &mut Value,
) -> Result<(), Status> {
    let text = annotation(attributes, NODE_SELECTOR)?.or_else(|| configured.get(CLUSTER_DEFAULT).cloned());
    for (key, value) in labels(&text.unwrap_or_default())? {
        let given = &pod["spec"]["nodeSelector"][&key];
        if given.is_string() && *given != value {
            let why = "pod node label selector conflicts with its namespace node label selector";
            return Err(attributes.forbid(why));
        }
        if !pod["spec"]["nodeSelector"].is_object() {
            pod["spec"]["nodeSelector"] = json!({});
        }
        pod["spec"]["nodeSelector"][&key] = value.into();
    }
    Ok(())
}

/// Rejects node selectors that the configuration does not permit for the namespace.
pub(crate) fn check_node_selector(
    configured: &BTreeMap<String, String>,
    attributes: &Attributes<'_>,
    pod: &Value,
) -> Result<(), Status> {
    let permitted = labels(configured.get(attributes.write.namespace).map_or("", String::as_str))?;
    let mut given = pod["spec"]["nodeSelector"].as_object().into_iter().flatten();
    let is_other = |(key, value): (&String, &Value)| permitted.get(key).is_none_or(|other| value != other);
    match !permitted.is_empty() && given.any(is_other) {
        true => {
            Err(attributes.forbid("pod node label selector labels conflict with its namespace whitelist"))
        }
        false => Ok(()),
    }
}

/// Rejects new external IPs of a service, with which its owner could intercept other traffic.
pub(crate) fn check_external_ips(attributes: &Attributes<'_>, service: &Value) -> Result<(), Status> {
    let addresses = |service: &Value| service["spec"]["externalIPs"].as_array().cloned().unwrap_or_default();
    let known = attributes.old.map(addresses).unwrap_or_default();
    match addresses(service).iter().all(|address| known.contains(address)) {
        true => Ok(()),
        false => Err(attributes.forbid("Use of external IPs is denied by admission control")),
    }
}
