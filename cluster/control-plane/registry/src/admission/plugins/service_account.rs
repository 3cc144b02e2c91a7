//! ServiceAccount: sets the service account of a pod, and mounts its token, the cluster's CA and the namespace at
//! `/var/run/secrets/kubernetes.io/serviceaccount`.

use api::Status;
use api::json::{Value, json};
use api::pods::references;
use serde::Deserialize;

use crate::admission::Attributes;
use crate::storage::{Object, View};
use crate::write::Write;
use pki::random_text;

/// Annotation of a service account whose pods may use only the secrets listed in it.
const ENFORCED: &str = "kubernetes.io/enforce-mountable-secrets";
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Prefix of the volume's name, followed by random characters.
const VOLUME: &str = "kube-api-access-";
/// Lifetime of projected tokens in seconds, as in Kubernetes: slightly over an hour, so that requests for these
/// tokens can be recognized.
const TOKEN_SECONDS: u32 = 3607;

pub(crate) fn mutate(write: &Write<'_>, view: &View, pod: &mut Value) -> Result<(), Status> {
    if pod["metadata"]["annotations"]["kubernetes.io/config.mirror"].is_string() {
        return Ok(());
    }
    let name_in = |field: &str| pod["spec"][field].as_str().filter(|n| !n.is_empty()).map(str::to_owned);
    let name = name_in("serviceAccountName")
        .or_else(|| name_in("serviceAccount"))
        .unwrap_or_else(|| "default".to_owned());
    pod["spec"]["serviceAccountName"] = name.as_str().into();
    pod["spec"]["serviceAccount"] = name.as_str().into();
    let defaults = AccountDefaults::from_account(&account(write, view, pod, &name)?)?;
    let has_secrets = pod["spec"]["imagePullSecrets"].as_array().is_some_and(|s| !s.is_empty());
    if !defaults.image_pull_secrets.is_empty() && !has_secrets {
        pod["spec"]["imagePullSecrets"] = defaults.image_pull_secrets.into();
    }
    let automount = pod["spec"]["automountServiceAccountToken"].as_bool();
    if automount.or(defaults.automount_service_account_token).unwrap_or(true) {
        mount_token(&mut pod["spec"]);
    }
    Ok(())
}

/// Validates the references of a pod. A mirror pod must not refer to API objects. For others the service account must
/// exist, and if its annotation requires it, they may use only the secrets listed in it.
pub(crate) fn check(attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
    let debugged = !attributes.subresource().is_empty();
    let updated = attributes.old.is_some();
    if updated && !debugged {
        return Ok(());
    }
    if references::is_mirror(pod) {
        let refused = references::forbidden_to_mirrors(pod);
        return refused.map_or(Ok(()), |why| Err(attributes.forbid(why)));
    }
    let name = pod["spec"]["serviceAccountName"].as_str().unwrap_or_default();
    if name.is_empty() {
        let namespace = attributes.write.namespace;
        let pod = attributes.name;
        return Err(attributes.forbid(format!("no service account specified for pod {namespace}/{pod}")));
    }
    let account = account(attributes.write, attributes.view, pod, name)?;
    if !account.contains_text(ENFORCED)? {
        return Ok(());
    }
    let account: Value = account.parse_value()?;
    let enforced = account["metadata"]["annotations"][ENFORCED].as_str().unwrap_or_default();
    if !["1", "t", "T", "true", "TRUE", "True"].contains(&enforced) {
        return Ok(());
    }
    let unlisted = references::unlisted_secret(&account, pod, debugged);
    unlisted.map_or(Ok(()), |why| Err(attributes.forbid(why)))
}

/// Fields of a service account that its pods inherit.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AccountDefaults {
    #[serde(default)]
    image_pull_secrets: Vec<Value>,
    automount_service_account_token: Option<bool>,
}

impl AccountDefaults {
    /// Most service accounts have none of these fields and need not be parsed.
    fn from_account(account: &Object) -> Result<Self, Status> {
        match account.contains_text("imagePullSecrets")?
            || account.contains_text("automountServiceAccountToken")?
        {
            true => Ok(account.parse()?),
            false => Ok(Self::default()),
        }
    }
}

fn account(write: &Write<'_>, view: &View, pod: &Value, name: &str) -> Result<Object, Status> {
    let namespace = write.namespace;
    view.get(&format!("/core/serviceaccounts/{namespace}/{name}")).ok_or_else(|| {
        let pod_name = pod["metadata"]["name"].as_str().unwrap_or_default();
        let why =
            format!("error looking up service account {namespace}/{name}: serviceaccount {name:?} not found");
        Status::forbidden("", "pods", pod_name, why)
    })
}

/// Adds the projected volume, and mounts it in each container that has no mount at this path.
fn mount_token(spec: &mut Value) {
    // The volume exists already if the plugin runs again after a webhook has changed the pod.
    let mut volumes = spec["volumes"].as_array().into_iter().flatten();
    let known = volumes.find_map(|v| v["name"].as_str().filter(|name| name.starts_with(VOLUME)));
    let known = known.map(str::to_owned);
    let is_known = known.is_some();
    let volume = known.unwrap_or_else(|| format!("{VOLUME}{}", random_text(5)));
    let mut used = false;
    for field in ["initContainers", "containers"] {
        // Indexing instead of `get_mut` would insert null for a missing field.
        for container in spec.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten() {
            let mounts = &mut container["volumeMounts"];
            if !mounts.is_array() {
                *mounts = json!([]);
            }
            let Some(mounts) = mounts.as_array_mut() else { continue };
            if mounts.iter().any(|m| m["mountPath"] == MOUNT_PATH) {
                continue;
            }
            mounts.push(json!({"name": volume, "readOnly": true, "mountPath": MOUNT_PATH}));
            used = true;
        }
    }
    if !used || is_known {
        return;
    }
    let projected = json!({
        "name": volume,
        "projected": {
            "defaultMode": 0o644,
            "sources": [
                {"serviceAccountToken": {"expirationSeconds": TOKEN_SECONDS, "path": "token"}},
                {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
                {"downwardAPI": {"items": [{
                    "path": "namespace",
                    "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"},
                }]}},
            ],
        },
    });
    match spec["volumes"].as_array_mut() {
        Some(volumes) => volumes.push(projected),
        None => spec["volumes"] = json!([projected]),
    }
}
