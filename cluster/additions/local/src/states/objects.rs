//! Changes the objects of a state for a new start, before any server reads them. No I/O.
//!
//! Invariants: no status reports a process from before the start as ready, and no volume is in another cluster's directory.
//! Labels and the fields of selectors stay as they are, because the store indexes them.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;
use store::{Object, View};

use super::serving::{Awaited, counts, full_name, items, text};
use host::data_dir::CNI_ROOTS;

/// Key prefixes of the objects that may change. Leases follow pods, on which they depend.
const PREFIXES: [&str; 9] = [
    "/core/pods/",
    "/core/nodes/",
    "/core/persistentvolumes/",
    "/core/replicationcontrollers/",
    "/apps/",
    "/batch/",
    "/apiregistration.k8s.io/apiservices/",
    "/discovery.k8s.io/endpointslices/",
    "/coordination.k8s.io/leases/",
];

/// Start in the directory `to` of objects that refer to the directory `from`.
pub struct Restart<'a> {
    pub from: &'a Path,
    pub to: &'a Path,
    /// Nodes with an agent.
    pub nodes: Vec<String>,
    /// Paths of nodes that lead to writable files of the host.
    pub mounted: Vec<&'a Path>,
}

#[derive(Default)]
pub struct Findings {
    pub awaited: Vec<Awaited>,
    /// Objects with writable storage outside of the data directory.
    pub outside: Vec<String>,
    /// Prefixes with objects that cannot be read, because they are encrypted.
    pub unreadable: BTreeSet<&'static str>,
    /// Names of the pods that start again.
    pods: BTreeSet<String>,
}

impl Restart<'_> {
    /// Returns the changed objects.
    pub fn edit(&self, view: &View, findings: &mut Findings) -> Vec<Object> {
        let mut changed = Vec::new();
        for prefix in PREFIXES {
            for stored in view.range(prefix, None) {
                let bytes = stored.value.bytes();
                let (Some(splice), Ok(before)) = (stored.splice, serde_json::from_slice::<Value>(&bytes))
                else {
                    findings.unreadable.insert(prefix);
                    continue;
                };
                let after = self.edited(&before, findings);
                if after != before {
                    let head = &bytes[..(splice.at + splice.len.get()) as usize];
                    let value = [head, tail(&after).as_bytes()].concat().as_slice().into();
                    changed.push(Object { value, ..Object::clone(&stored) });
                }
            }
        }
        changed
    }

    fn edited(&self, before: &Value, findings: &mut Findings) -> Value {
        let mut object = before.clone();
        let kind = text(&before["kind"]);
        let metadata = &before["metadata"];
        let has_agent = |node: &Value| self.nodes.iter().any(|name| name == text(node));
        self.move_paths(&mut object);
        if self.writes_outside(kind, &object) {
            findings.outside.push(format!("{kind} {}", full_name(before)));
        }
        match kind {
            "Pod" if has_agent(&before["spec"]["nodeName"]) && !has_ended(before) => {
                findings.pods.insert(text(&metadata["name"]).to_owned());
                restart_pod(&mut object);
            }
            // The node stays Ready, so that it gets no taint. The first status of its agent has the time again.
            "Node" if has_agent(&metadata["name"]) => {
                each(&mut object, "/status/conditions")
                    .for_each(|one| remove(one, "", &["lastHeartbeatTime"]));
            }
            "EndpointSlice"
                if metadata["labels"]["endpointslice.kubernetes.io/managed-by"]
                    == "endpointslice-controller.k8s.io" =>
            {
                for endpoint in each(&mut object, "/endpoints") {
                    endpoint["conditions"]["ready"] = false.into();
                    endpoint["conditions"]["serving"] = false.into();
                }
            }
            "ReplicaSet" | "Deployment" | "StatefulSet" | "DaemonSet" => withdraw_replicas(&mut object),
            "APIService" if before["spec"]["service"].is_object() => withdraw_availability(&mut object),
            // Operators lead as POD or POD_RANDOM, and would wait until their own Lease has expired.
            "Lease" if is_held_by(before, &findings.pods) => {
                remove(&mut object, "/spec", &["holderIdentity"])
            }
            _ => {}
        }
        let (ready, _) = counts(kind, before);
        if counts(kind, &object).0 < ready {
            findings.awaited.push(Awaited {
                kind: kind.to_owned(),
                uid: text(&metadata["uid"]).to_owned(),
                ready,
            });
        }
        object
    }

    /// Moves the paths of volumes, also in templates and their revisions.
    fn move_paths(&self, value: &mut Value) {
        for pointer in ["/hostPath/path", "/local/path"] {
            if self.from != self.to
                && let Some(Value::String(path)) = value.pointer_mut(pointer)
                && let Ok(inner) = Path::new(path.as_str()).strip_prefix(self.from)
            {
                *path = self.to.join(inner).display().to_string();
            }
        }
        match value {
            Value::Object(members) => members.values_mut().for_each(|member| self.move_paths(member)),
            Value::Array(list) => list.iter_mut().for_each(|item| self.move_paths(item)),
            _ => {}
        }
    }

    fn writes_outside(&self, kind: &str, object: &Value) -> bool {
        let is_outside = |volume: &Value| {
            let is_in =
                |path: &Path| path.starts_with(self.to) || CNI_ROOTS.iter().any(|dir| path.starts_with(dir));
            let is_mounted = |path: &Path| self.mounted.iter().any(|dir| path.starts_with(dir));
            path_of(volume).is_some_and(|path| is_mounted(path) && !is_in(path))
                || ["nfs", "iscsi"].iter().any(|source| volume[*source].is_object())
                || (kind == "PersistentVolume" && volume["csi"].is_object())
                || volume["local"]["path"].as_str().is_some_and(|path| path.starts_with("/dev/"))
        };
        let may_run = !(kind == "Job" || (kind == "Pod" && has_ended(object)));
        may_run
            && used_volumes(kind, object)
                .into_iter()
                .any(|(volume, is_written)| is_written && is_outside(volume))
    }
}

/// Returns the path of a `hostPath` or `local` volume.
pub fn path_of(volume: &Value) -> Option<&Path> {
    volume["hostPath"]["path"].as_str().or(volume["local"]["path"].as_str()).map(Path::new)
}

/// Returns the volumes of an object, each with whether a container can write to it. Those of the cluster's provisioner are left
/// out: the agent finds them in its own directory, whatever their path.
pub fn used_volumes<'o>(kind: &str, object: &'o Value) -> Vec<(&'o Value, bool)> {
    let spec = &object["spec"];
    let pod = match kind {
        "PersistentVolume" if !object["metadata"]["annotations"]["trireme.io/node"].is_string() => {
            return vec![(spec, true)];
        }
        "Pod" => spec,
        "CronJob" => &spec["jobTemplate"]["spec"]["template"]["spec"],
        "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicationController" | "Job" => {
            &spec["template"]["spec"]
        }
        _ => return Vec::new(),
    };
    let is_written = |volume: &Value| {
        let containers = items(&pod["containers"]).iter().chain(items(&pod["initContainers"]));
        let mut mounts = containers.flat_map(|container| items(&container["volumeMounts"]));
        mounts.any(|mount| mount["name"] == volume["name"] && mount["readOnly"] != true)
    };
    items(&pod["volumes"]).iter().map(|volume| (volume, is_written(volume))).collect()
}

fn has_ended(pod: &Value) -> bool {
    matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
}

fn is_held_by(lease: &Value, pods: &BTreeSet<String>) -> bool {
    lease["metadata"]["namespace"] != "kube-node-lease"
        && text(&lease["spec"]["holderIdentity"]).split('_').next().is_some_and(|name| pods.contains(name))
}

/// Lets the containers start as for the first time, without a failure or a back-off, except those that have ended for good.
fn restart_pod(pod: &mut Value) {
    for condition in each(pod, "/status/conditions") {
        if matches!(text(&condition["type"]), "Ready" | "ContainersReady" | "PodReadyToStartContainers") {
            condition["status"] = "False".into();
        }
    }
    let policy = pod["spec"]["restartPolicy"].clone();
    remove(pod, "/status", &["initContainerStatuses"]);
    if let Some(Value::Array(statuses)) = pod.pointer_mut("/status/containerStatuses") {
        statuses.retain(|status| {
            let code = status["state"]["terminated"]["exitCode"].as_i64();
            matches!((text(&policy), code), ("Never", Some(_)) | ("OnFailure", Some(0)))
        });
    }
}

fn withdraw_replicas(workload: &mut Value) {
    if workload["status"]["availableReplicas"].as_u64() > Some(0) {
        withdraw_availability(workload);
    }
    for field in ["readyReplicas", "availableReplicas", "numberReady", "numberAvailable"] {
        if let Some(count) = workload.pointer_mut(&format!("/status/{field}")) {
            *count = 0.into();
        }
    }
}

fn withdraw_availability(object: &mut Value) {
    for condition in each(object, "/status/conditions").filter(|one| one["type"] == "Available") {
        condition["status"] = "False".into();
        remove(condition, "", &["reason", "message"]);
    }
}

fn each<'a>(object: &'a mut Value, pointer: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    object.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten()
}

fn remove(object: &mut Value, pointer: &str, keys: &[&str]) {
    if let Some(Value::Object(members)) = object.pointer_mut(pointer) {
        members.retain(|key, _| !keys.contains(&key.as_str()));
    }
}

/// Returns the part of a stored object after its resource version. It begins with `kind`, `apiVersion` and that version.
fn tail(object: &Value) -> String {
    let members = |value: &Value, written: &[&str]| {
        let others =
            value.as_object().into_iter().flatten().filter(|(key, _)| !written.contains(&key.as_str()));
        Vec::from_iter(others.map(|(key, member)| format!(",{}:{member}", Value::from(key.as_str()))))
            .concat()
    };
    let metadata = members(&object["metadata"], &["resourceVersion"]);
    format!("\"{metadata}}}{}}}", members(object, &["kind", "apiVersion", "metadata"]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn edited(object: &Value, findings: &mut Findings) -> Value {
        Restart {
            from: Path::new("/a"),
            to: Path::new("/b"),
            nodes: vec!["n".into()],
            mounted: vec![Path::new("/ab"), Path::new("/opt")],
        }
        .edited(object, findings)
    }

    #[test]
    fn a_running_pod_starts_anew_and_releases_its_lease() {
        let done = json!({"name": "done", "state": {"terminated": {"exitCode": 0}}});
        let pod = json!({
            "kind": "Pod", "apiVersion": "v1", "metadata": {"name": "p", "uid": "u", "resourceVersion": "7"},
            "spec": {"nodeName": "n", "restartPolicy": "Never"},
            "status": {
                "conditions": [{"type": "Ready", "status": "True"}],
                "containerStatuses": [done, {"name": "runs", "state": {"running": {}}}],
            },
        });
        let mut findings = Findings::default();
        let after = edited(&pod, &mut findings);
        assert_eq!(after["status"]["containerStatuses"], json!([done]));
        assert_eq!((counts("Pod", &after), findings.awaited.len()), ((0, 1), 1));
        let stored =
            r#"{"kind":"Pod","apiVersion":"v1","metadata":{"resourceVersion":"7"#.to_owned() + &tail(&after);
        assert_eq!(serde_json::from_str::<Value>(&stored).unwrap(), after);
        for (holder, is_kept) in [("p_123", false), ("p", false), ("laptop_123", true)] {
            let lease = json!({"kind": "Lease", "spec": {"holderIdentity": holder}});
            assert_eq!(edited(&lease, &mut findings) == lease, is_kept, "{holder}");
        }
    }

    #[test]
    fn a_deployment_is_not_available_until_its_pods_have_started() {
        for (replicas, expected) in [(2, "False"), (0, "True")] {
            let conditions = json!([{"type": "Available", "status": "True"}]);
            let status = json!({"availableReplicas": replicas, "conditions": conditions});
            let after = edited(&json!({"kind": "Deployment", "status": status}), &mut Findings::default());
            assert_eq!(after["status"]["conditions"][0]["status"], expected);
        }
    }

    #[test]
    fn an_available_api_service_with_a_backend_is_awaited() {
        let remote = json!({"service": {"name": "s"}});
        for (spec, status, expected) in
            [(&remote, "True", (0, 1)), (&remote, "False", (0, 0)), (&json!({}), "True", (1, 0))]
        {
            let status = json!({"conditions": [{"type": "Available", "status": status}]});
            let mut findings = Findings::default();
            let after = edited(&json!({"kind": "APIService", "spec": spec, "status": status}), &mut findings);
            assert_eq!((counts("APIService", &after).0, findings.awaited.len()), expected);
        }
    }

    #[test]
    fn volumes_move_with_the_directory_or_are_reported() {
        let volume = |path: &str| json!({"kind": "PersistentVolume", "spec": {"hostPath": {"path": path}}});
        for (before, after, outside) in [
            ("/a/node-1/v", "/b/node-1/v", 0),
            ("/opt/cni/bin", "/opt/cni/bin", 0),
            ("/ab/v", "/ab/v", 1),
            ("/data", "/data", 0),
        ] {
            let mut findings = Findings::default();
            assert_eq!(edited(&volume(before), &mut findings), volume(after));
            assert_eq!(findings.outside.len(), outside);
        }
    }
}
