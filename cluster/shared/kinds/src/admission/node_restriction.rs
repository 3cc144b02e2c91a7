//! Kubernetes' NodeRestriction admission: the writes that a kubelet's identity may make, beyond authorization. It may
//! write its own Node, except for labels and taints that affect scheduling; mirror pods and the status of its own
//! pods; tokens for pods that run on it. Each check returns the rejection in Kubernetes' words.

use std::collections::BTreeSet;

use api::json::{Map, Value};
use api::pods::references;
use api::well_known::MIRROR_ANNOTATION;

const RESTRICTED: &str = "node-restriction.kubernetes.io";

/// Labels in Kubernetes' domains that a node may set on itself.
const OWN_LABELS: [&str; 11] = [
    "kubernetes.io/hostname",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "beta.kubernetes.io/instance-type",
    "node.kubernetes.io/instance-type",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
];

/// Label domains, with their subdomains, that a node may set on itself.
const OWN_DOMAINS: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];

/// Checks whether the node may create this pod. `uid` is that of the node's Node object.
///
/// # Errors
/// The reason for the rejection.
pub fn create_pod(node: &str, uid: &str, pod: &Value) -> Result<(), String> {
    let metadata = &pod["metadata"];
    let spec = &pod["spec"];
    if !metadata["annotations"][MIRROR_ANNOTATION].is_string() {
        return Err(format!(
            "pod does not have {MIRROR_ANNOTATION:?} annotation, node {node:?} can only create mirror pods"
        ));
    }
    let only = |what: &str| Err(format!("node {node:?} can only create pods with {what}"));
    if spec["nodeName"] != node {
        return only("spec.nodeName set to itself");
    }
    let owners = metadata["ownerReferences"].as_array().map(Vec::as_slice).unwrap_or_default();
    let owner = match owners {
        [] => return only("an owner reference set to itself"),
        [owner] => owner,
        _ => return only("a single owner reference set to itself"),
    };
    if owner["apiVersion"] != "v1" || owner["kind"] != "Node" || owner["name"] != node {
        return only("an owner reference set to itself");
    }
    if owner["controller"] != true {
        return only("a controller owner reference set to itself");
    }
    if owner["blockOwnerDeletion"] == true {
        return Err(format!("node {node:?} must not set blockOwnerDeletion on an owner reference"));
    }
    if owner["uid"] != uid {
        let given = owner["uid"].as_str().unwrap_or_default();
        return Err(format!("node {node} UID mismatch: expected {given} got {uid}"));
    }
    match references(pod)? {
        Some(resource) => Err(format!("node {node:?} can not create pods that reference {resource}")),
        None => Ok(()),
    }
}

/// Volume types that do not refer to other API objects.
const PLAIN_VOLUMES: [&str; 22] = [
    "awsElasticBlockStore",
    "azureDisk",
    "cephfs",
    "cinder",
    "downwardAPI",
    "emptyDir",
    "fc",
    "flexVolume",
    "flocker",
    "gcePersistentDisk",
    "gitRepo",
    "hostPath",
    "image",
    "iscsi",
    "nfs",
    "photonPersistentDisk",
    "portworxVolume",
    "quobyte",
    "rbd",
    "scaleIO",
    "storageos",
    "vsphereVolume",
];

const VOLUMES: [(&str, &str); 7] = [
    ("configMap", "configmaps (via configmap volumes)"),
    ("secret", "secrets (via secret volumes)"),
    ("csi", "csidrivers (via CSI volumes)"),
    ("glusterfs", "endpoints (via glusterFS volumes)"),
    ("persistentVolumeClaim", "persistentvolumeclaims"),
    ("ephemeral", "persistentvolumeclaims (via ephemeral volumes)"),
    ("azureFile", "secrets (via azureFile volumes)"),
];

const PROJECTED: [(&str, &str); 5] = [
    ("configMap", "configmaps (via projected volumes)"),
    ("secret", "secrets (via projected volumes)"),
    ("serviceAccountToken", "serviceaccounts (via projected volumes)"),
    ("clusterTrustBundle", "clustertrustbundles"),
    ("podCertificate", "podcertificates"),
];

/// Returns the first kind of object that the pod refers to: the node could read such objects through its own mirror
/// pods.
fn references(pod: &Value) -> Result<Option<&'static str>, String> {
    let spec = &pod["spec"];
    let named = references::of(pod);
    if spec["serviceAccountName"].as_str().is_some_and(|name| !name.is_empty()) {
        return Ok(Some("serviceaccounts"));
    }
    if !named.secrets.is_empty() {
        return Ok(Some("secrets"));
    }
    if !named.config_maps.is_empty() {
        return Ok(Some("configmaps"));
    }
    if spec["resourceClaims"].as_array().is_some_and(|claims| !claims.is_empty()) {
        return Ok(Some("resourceclaims"));
    }
    for volume in spec["volumes"].as_array().into_iter().flatten() {
        if PLAIN_VOLUMES.iter().any(|source| volume[source].is_object()) {
            continue;
        }
        if let Some((_, what)) = VOLUMES.iter().find(|(source, _)| volume[source].is_object()) {
            return Ok(Some(what));
        }
        let name = volume["name"].as_str().unwrap_or_default();
        let Some(sources) = volume["projected"]["sources"].as_array() else {
            return Err(format!(
                "error checking mirror pod for API references: unknown volume type for volume  {name:?}"
            ));
        };
        for source in sources {
            match PROJECTED.iter().find(|(kind, _)| source[kind].is_object()) {
                Some((_, what)) => return Ok(Some(what)),
                None if source["downwardAPI"].is_object() => {}
                None => {
                    return Err(format!(
                        "error checking mirror pod for API references: unknown source for projected volume {name:?}"
                    ));
                }
            }
        }
    }
    Ok(None)
}

/// Checks whether the node may update a pod's status.
///
/// # Errors
/// The reason for the rejection.
pub fn update_pod_status(node: &str, new: &Value, old: &Value) -> Result<(), String> {
    if old["spec"]["nodeName"] != node {
        return Err(format!(
            "node {node:?} can only update pod status for pods with spec.nodeName set to itself"
        ));
    }
    let labels = |pod: &Value| pod["metadata"]["labels"].as_object().cloned().unwrap_or_default();
    if labels(new) != labels(old) {
        return Err(format!("node {node:?} cannot update labels through pod status"));
    }
    let claims = |pod: &Value| pod["status"]["resourceClaimStatuses"].as_array().cloned().unwrap_or_default();
    if claims(new) != claims(old) {
        return Err(format!("node {node:?} cannot update resource claim statues"));
    }
    let extended = |pod: &Value| pod["status"]["extendedResourceClaimStatus"].clone();
    if extended(new) != extended(old) {
        return Err(format!("node {node:?} cannot update extended resource claim status"));
    }
    Ok(())
}

/// Checks whether the node may update a claim's status: only its size and conditions.
///
/// # Errors
/// The reason for the rejection.
pub fn update_claim_status(node: &str, new: &Value, old: &Value) -> Result<(), String> {
    const OWN: [&str; 4] = ["capacity", "conditions", "allocatedResourceStatuses", "allocatedResources"];
    let rest = |claim: &Value| {
        let mut claim = claim.clone();
        for field in ["resourceVersion", "managedFields"] {
            api::json::remove(&mut claim, &format!("metadata.{field}"));
        }
        for field in OWN {
            api::json::remove(&mut claim, &format!("status.{field}"));
        }
        claim
    };
    let new = rest(new);
    let old = rest(old);
    if new == old {
        return Ok(());
    }
    let differs = |field: &&String| new[field.as_str()] != old[field.as_str()];
    let fields = new.as_object().into_iter().chain(old.as_object()).flat_map(Map::keys);
    let changed: BTreeSet<&String> = fields.filter(differs).collect();
    let changed: Vec<&str> = changed.into_iter().map(String::as_str).collect();
    Err(format!(
        "node {node:?} is not allowed to update fields other than status.quantity and status.conditions: {}",
        changed.join(", ")
    ))
}

/// Checks whether the node may create (`old` is `None`) or update the Node `name`.
///
/// # Errors
/// The reason for the rejection.
pub fn write_node(node: &str, name: &str, new: &Value, old: Option<&Value>) -> Result<(), String> {
    if name != node {
        return Err(format!("node {node:?} is not allowed to modify node {name:?}"));
    }
    let source = &new["spec"]["configSource"];
    let none = Value::Null;
    let before = old.unwrap_or(&none);
    // Only the pod CIDR allocator sets these: traffic to the addresses is routed to the node, which could otherwise
    // receive that of other nodes' pods.
    if ["podCIDR", "podCIDRs"].iter().any(|field| new["spec"][field] != before["spec"][field]) {
        return Err(format!(
            "node {node:?} is not allowed to set its pod addresses (spec.podCIDR, spec.podCIDRs)"
        ));
    }
    let labels = forbidden_labels(&new["metadata"]["labels"], &before["metadata"]["labels"]);
    let Some(old) = old else {
        if !source.is_null() {
            return Err(format!("node {node:?} is not allowed to create pods with a non-nil configSource"));
        }
        return match labels.is_empty() {
            true => Ok(()),
            false => Err(format!(
                "node {node:?} is not allowed to set the following labels: {}",
                labels.join(", ")
            )),
        };
    };
    if !source.is_null() && *source != old["spec"]["configSource"] {
        return Err(format!(
            "node {node:?} is not allowed to update configSource to a new non-nil configSource"
        ));
    }
    let list = |object: &'_ Value, path: &str| {
        object.pointer(path).and_then(Value::as_array).cloned().unwrap_or_default()
    };
    for (path, what) in [("/spec/taints", "taints"), ("/metadata/ownerReferences", "ownerReferences")] {
        if list(new, path) != list(old, path) {
            return Err(format!("node {node:?} is not allowed to modify {what}"));
        }
    }
    match labels.is_empty() {
        true => Ok(()),
        false => Err(format!("is not allowed to modify labels: {}", labels.join(", "))),
    }
}

/// Returns the changed labels that a node may not set, sorted.
fn forbidden_labels(new: &Value, old: &Value) -> Vec<String> {
    let none = Map::new();
    let new = new.as_object().unwrap_or(&none);
    let old = old.as_object().unwrap_or(&none);
    let keys: BTreeSet<&String> =
        new.keys().chain(old.keys()).filter(|k| new.get(*k) != old.get(*k)).collect();
    keys.into_iter().filter(|key| !may_set_label(key)).cloned().collect()
}

/// Returns whether a node may set this label on its Node.
pub fn may_set_label(label: &str) -> bool {
    let domain = label.split_once('/').map_or("", |(domain, _)| domain);
    let within =
        |of: &str| domain.strip_suffix(of).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    if within(RESTRICTED) {
        return false;
    }
    let kubernetes = within("kubernetes.io") || within("k8s.io");
    !kubernetes || OWN_LABELS.contains(&label) || OWN_DOMAINS.into_iter().any(within)
}

/// Checks whether the node may request a token with this `boundObjectRef`. `pod` is the referenced pod, if it exists.
/// The audience is checked by [`audience`].
///
/// # Errors
/// The reason for the rejection.
pub fn request_token(node: &str, reference: &Value, pod: Option<&Value>) -> Result<(), String> {
    let text = |field: &str| reference[field].as_str().unwrap_or_default();
    if text("apiVersion") != "v1" || text("kind") != "Pod" || text("name").is_empty() {
        return Err("node requested token not bound to a pod".to_owned());
    }
    let uid = text("uid");
    if uid.is_empty() {
        return Err("node requested token with a pod binding without a uid".to_owned());
    }
    let Some(pod) = pod else { return Err(format!("pod {:?} not found", text("name"))) };
    if pod["metadata"]["uid"] != uid {
        return Err(format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
        ));
    }
    if pod["spec"]["nodeName"] != node {
        return Err("node requested token bound to a pod scheduled on a different node".to_owned());
    }
    Ok(())
}

/// Returns the audience of a node's token request; "" means the API server's default audience.
///
/// # Errors
/// The request has more than one audience.
pub fn audience(audiences: &Value) -> Result<&str, String> {
    match audiences.as_array().map(Vec::as_slice).unwrap_or_default() {
        [] => Ok(""),
        [one] => Ok(one.as_str().unwrap_or_default()),
        _ => Err("node may only request 0 or 1 audiences".to_owned()),
    }
}

/// Returns whether the pod has a projected volume with a token for this audience.
pub fn projects_audience(pod: &Value, audience: &str) -> bool {
    let volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    let sources = volumes.flat_map(|v| v["projected"]["sources"].as_array().into_iter().flatten());
    let mut tokens = sources.map(|s| &s["serviceAccountToken"]).filter(|t| t.is_object());
    tokens.any(|token| token["audience"].as_str().unwrap_or_default() == audience)
}

/// Returns whether the CSIDriver's tokenRequests contain this audience.
pub fn driver_wants_audience(driver: &Value, audience: &str) -> bool {
    let mut requests = driver["spec"]["tokenRequests"].as_array().into_iter().flatten();
    requests.any(|request| request["audience"].as_str().unwrap_or_default() == audience)
}

/// Checks that a PodCertificateRequest describes a pod of the node, with its present node and service account. `find`
/// returns an object by its plural and name.
pub fn request_pod_certificate(
    node: &str,
    namespace: &str,
    spec: &Value,
    find: impl Fn(&str, &str) -> Option<Value>,
) -> Result<(), String> {
    if spec["nodeName"] != node {
        let named = &spec["nodeName"];
        return Err(format!(
            "PodCertificateRequest.Spec.NodeName={named}, which is not the requesting node {node:?}"
        ));
    }
    let named = |subject: &str, plural: &str| {
        let name = spec[format!("{subject}Name")].as_str().unwrap_or_default();
        let object = find(plural, name).ok_or_else(|| {
            format!("the PodCertificateRequest names {plural} {name:?}, which was not found")
        })?;
        let given = &spec[format!("{subject}UID")];
        let actual = &object["metadata"]["uid"];
        match given == actual {
            true => Ok(object),
            false => Err(format!(
                "the PodCertificateRequest has the {subject}UID {given}, which differs from {actual}"
            )),
        }
    };
    named("node", "nodes")?;
    let pod = named("pod", "pods")?;
    let name = format!("{namespace}/{}", spec["podName"].as_str().unwrap_or_default());
    if pod["spec"]["nodeName"] != node {
        return Err(format!(
            "pod {name:?} is not running on node {node:?} named in the PodCertificateRequest"
        ));
    }
    if !pod["metadata"]["annotations"]["kubernetes.io/config.mirror"].is_null() {
        return Err(format!("pod {name:?} is a mirror pod"));
    }
    let given = &spec["serviceAccountName"];
    let actual = &pod["spec"]["serviceAccountName"];
    if given != actual {
        return Err(format!(
            "PodCertificateRequest for pod {name:?} contains serviceAccountName ({given}) that differs from running pod ({actual})"
        ));
    }
    named("serviceAccount", "serviceaccounts").map(drop)
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    fn mirror() -> Value {
        json!({
            "metadata": {
                "annotations": {MIRROR_ANNOTATION: "x"},
                "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "u", "controller": true}],
            },
            "spec": {"nodeName": "n1", "containers": [{"name": "a"}], "volumes": [{"name": "h", "hostPath": {}}]},
        })
    }

    #[test]
    fn nodes_create_their_own_mirror_pods() {
        assert_eq!(create_pod("n1", "u", &mirror()), Ok(()));
        let can = "node \"n1\" can only create pods with";
        let table = [
            ("/metadata/annotations", json!({}), "pod does not have \"kubernetes.io/config.mirror\" annotation, node \"n1\" can only create mirror pods".to_owned()),
            ("/spec/nodeName", json!("n2"), format!("{can} spec.nodeName set to itself")),
            ("/metadata/ownerReferences", json!([]), format!("{can} an owner reference set to itself")),
            ("/metadata/ownerReferences", json!([{}, {}]), format!("{can} a single owner reference set to itself")),
            ("/metadata/ownerReferences/0/name", json!("n2"), format!("{can} an owner reference set to itself")),
            ("/metadata/ownerReferences/0/controller", json!(false), format!("{can} a controller owner reference set to itself")),
            ("/metadata/ownerReferences/0/uid", json!("v"), "node n1 UID mismatch: expected v got u".to_owned()),
        ];
        for (path, value, why) in table {
            let mut pod = mirror();
            *pod.pointer_mut(path).unwrap() = value;
            assert_eq!(create_pod("n1", "u", &pod), Err(why));
        }
        let table = [
            (json!({"serviceAccountName": "x"}), "serviceaccounts"),
            (json!({"imagePullSecrets": [{"name": "x"}]}), "secrets"),
            (json!({"containers": [{"envFrom": [{"configMapRef": {"name": "x"}}]}]}), "configmaps"),
            (json!({"resourceClaims": [{"name": "x"}]}), "resourceclaims"),
            (json!({"volumes": [{"persistentVolumeClaim": {"claimName": "x"}}]}), "persistentvolumeclaims"),
            (json!({"volumes": [{"csi": {"driver": "x"}}]}), "csidrivers (via CSI volumes)"),
            (
                json!({"volumes": [{"projected": {"sources": [{"serviceAccountToken": {}}]}}]}),
                "serviceaccounts (via projected volumes)",
            ),
        ];
        for (spec, what) in table {
            let mut pod = mirror();
            pod["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
            let why = format!("node \"n1\" can not create pods that reference {what}");
            assert_eq!(create_pod("n1", "u", &pod), Err(why));
        }
    }

    #[test]
    fn nodes_cannot_change_their_taints_and_restricted_labels() {
        let node = |labels: Value, taints: Value| json!({"metadata": {"labels": labels}, "spec": {"taints": taints}});
        let own = json!({"kubernetes.io/hostname": "n1", "node.kubernetes.io/x": "", "a.kubelet.kubernetes.io/b": "", "mine": "1", "example.com/x": "y"});
        let plain = node(own.clone(), json!([{"key": "k"}]));
        assert_eq!(write_node("n1", "n1", &plain, None), Ok(()));
        assert_eq!(write_node("n1", "n1", &plain, Some(&node(own, json!([{"key": "k"}])))), Ok(()));
        assert_eq!(
            write_node("n1", "n2", &plain, None),
            Err("node \"n1\" is not allowed to modify node \"n2\"".to_owned())
        );
        let bad = json!({"node-restriction.kubernetes.io/a": "1", "x.node-restriction.kubernetes.io/b": "", "node-role.kubernetes.io/c": "", "k8s.io/d": ""});
        let names = "k8s.io/d, node-restriction.kubernetes.io/a, node-role.kubernetes.io/c, x.node-restriction.kubernetes.io/b";
        assert_eq!(
            write_node("n1", "n1", &node(bad.clone(), json!([])), None),
            Err(format!("node \"n1\" is not allowed to set the following labels: {names}"))
        );
        assert_eq!(
            write_node("n1", "n1", &node(json!({}), json!([])), Some(&node(bad, json!([])))),
            Err(format!("is not allowed to modify labels: {names}"))
        );
        assert_eq!(
            write_node(
                "n1",
                "n1",
                &node(json!({}), json!([])),
                Some(&node(json!({}), json!([{"key": "k"}])))
            ),
            Err("node \"n1\" is not allowed to modify taints".to_owned())
        );
        let mut owned = node(json!({}), json!([]));
        owned["metadata"]["ownerReferences"] = json!([{"uid": "x"}]);
        assert_eq!(
            write_node("n1", "n1", &owned, Some(&node(json!({}), json!(null)))),
            Err("node \"n1\" is not allowed to modify ownerReferences".to_owned())
        );
    }

    #[test]
    fn nodes_cannot_set_their_pod_cidrs() {
        let node = |spec: Value| json!({"metadata": {"name": "n1"}, "spec": spec});
        let bare = json!({});
        let given = json!({"podCIDR": "10.244.1.0/24", "podCIDRs": ["10.244.1.0/24"]});
        let refused = "is not allowed to set its pod addresses";
        let table = [
            (json!({"podCIDR": "10.244.2.0/24"}), None, false),
            (json!({"podCIDRs": ["10.244.2.0/24"]}), None, false),
            (given.clone(), Some(&bare), false),
            (json!({"podCIDR": "10.244.2.0/24", "podCIDRs": ["10.244.1.0/24"]}), Some(&given), false),
            (bare.clone(), Some(&given), false),
            (bare.clone(), None, true),
            (given.clone(), Some(&given), true),
        ];
        for (spec, old, allowed) in table {
            let old = old.map(|spec| node(spec.clone()));
            let outcome = write_node("n1", "n1", &node(spec.clone()), old.as_ref());
            assert_eq!(outcome.is_ok(), allowed, "{spec} {old:?}");
            assert!(outcome.err().is_none_or(|why| why.contains(refused)));
        }
    }

    #[test]
    fn nodes_update_the_status_of_their_pods() {
        let pod = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"nodeName": "n1"}, "status": {"phase": "Running"}});
        let mut failed = pod.clone();
        failed["status"] = json!({"phase": "Failed"});
        assert_eq!(update_pod_status("n1", &failed, &pod), Ok(()));
        assert!(update_pod_status("n2", &failed, &pod).unwrap_err().contains("spec.nodeName set to itself"));
        for (path, why) in [
            ("/metadata/labels", "cannot update labels through pod status"),
            ("/status", "cannot update resource claim statues"),
        ] {
            let mut bad = pod.clone();
            *bad.pointer_mut(path).unwrap() = json!({"resourceClaimStatuses": [{"name": "x"}]});
            assert!(update_pod_status("n1", &bad, &pod).unwrap_err().ends_with(why), "{path}");
        }
        let claim = json!({"metadata": {"resourceVersion": "1"}, "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}});
        let mut updated = claim.clone();
        updated["metadata"]["resourceVersion"] = json!("2");
        updated["status"]["capacity"] = json!({"storage": "2Gi"});
        assert_eq!(update_claim_status("n1", &updated, &claim), Ok(()));
        updated["status"]["phase"] = json!("Lost");
        assert!(
            update_claim_status("n1", &updated, &claim).unwrap_err().ends_with("status.conditions: status")
        );
    }

    #[test]
    fn nodes_request_tokens_of_their_pods() {
        let pod = json!({
            "metadata": {"uid": "u"},
            "spec": {"nodeName": "n1", "volumes": [{"projected": {"sources": [{"serviceAccountToken": {"audience": "vault"}}]}}]},
        });
        let reference = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u"});
        assert_eq!(request_token("n1", &reference, Some(&pod)), Ok(()));
        let table = [
            ("n1", json!(null), "node requested token not bound to a pod"),
            (
                "n1",
                json!({"apiVersion": "v1", "kind": "Node", "name": "p", "uid": "u"}),
                "node requested token not bound to a pod",
            ),
            (
                "n1",
                json!({"apiVersion": "v1", "kind": "Pod", "name": "p"}),
                "node requested token with a pod binding without a uid",
            ),
            ("n2", reference, "node requested token bound to a pod scheduled on a different node"),
        ];
        for (node, reference, why) in table {
            assert_eq!(request_token(node, &reference, Some(&pod)), Err(why.to_owned()));
        }
        assert!(projects_audience(&pod, "vault"));
        assert!(!projects_audience(&pod, ""));
        assert_eq!(audience(&json!(["a"])), Ok("a"));
        assert!(audience(&json!(["a", "b"])).is_err());
        assert!(driver_wants_audience(&json!({"spec": {"tokenRequests": [{"audience": "x"}]}}), "x"));
    }
}
