//! The applications under test. All run `guests/witness.rs`.
//!
//! | application | kind | purpose |
//! |---|---|---|
//! | `web` | Deployment, with a Service and an Ingress | interchangeable pods, which serve the calls |
//! | `client` | DaemonSet | calls `web` and the Ingress, and tries to call `vault` |
//! | `vault` | Deployment, with a NetworkPolicy | only `bare` may call it |
//! | `bare` | pod without an owner | calls `vault` |
//! | `db`, `disk` | StatefulSets | a volume of `local-path`; one on a block device |
//! | `pinned`, `emptydir`, `recreate`, `shared` | Deployments | like `web` but for one trait, which rules out an extra replica. `vault` has a `hostPath` |
//! | `operator` | pod without an owner | has a short toleration and the claim of `shared`, and is created again as soon as its name is free |
//! | `member` | StatefulSet | all defaults |
//! | `fast` | StatefulSet | a short toleration, and the annotation that asks for fencing |
//! | `tolerant` | StatefulSet | only the toleration, so it is not fenced |
//! | `job`, `failing` | a new Job every few seconds | indexes that succeed; pods that fail |

use std::path::Path;

use anyhow::{Context, Result};
use faults::api::{status_code, text};
use faults::{Api, Background};
use serde_json::{Value, json};

pub const NAMESPACE: &str = "/api/v1/namespaces/chaos";
pub const PODS: &str = "/api/v1/namespaces/chaos/pods";
pub const JOBS: &str = "/apis/batch/v1/namespaces/chaos/jobs";
pub const SERVICES: &str = "/api/v1/namespaces/chaos/services";
pub const DEVICE_VOLUME: &str = "/api/v1/persistentvolumes/device";
pub const SHARED_VOLUME: &str = "/api/v1/persistentvolumes/shared";
const APPS: &str = "/apis/apps/v1/namespaces/chaos";
const NETWORKING: &str = "/apis/networking.k8s.io/v1/namespaces/chaos";

/// Applications with a short toleration for a node that is not Ready, and its seconds.
pub const SHORT_TOLERANT: [&str; 3] = ["fast", "tolerant", "operator"];
pub const FAST_TOLERATION: f64 = 8.0;
/// Number of pods that a Job `failing` may start: its `backoffLimit` and one.
pub const FAILING_RUNS: usize = 2;
/// Seconds between two Jobs.
const JOB_INTERVAL: f64 = 8.0;

/// Describes the applications.
#[derive(Clone)]
pub struct Workload {
    shared: String,
}

impl Workload {
    /// `shared`: the directory with the program and its records.
    pub fn new(shared: &Path) -> Workload {
        Workload { shared: shared.display().to_string() }
    }

    /// Returns a pod template. `extra` is merged into its spec.
    fn template(&self, app: &str, duties: &[&str], extra: Value) -> Value {
        let field = |name, path| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
        let env = [
            field("POD", "metadata.name"),
            field("UID", "metadata.uid"),
            field("NODE", "spec.nodeName"),
            field("IP", "status.podIP"),
            field("APP", "metadata.labels['app']"),
            field("JOB", "metadata.labels['job-name']"),
            field("INDEX", "metadata.annotations['batch.kubernetes.io/job-completion-index']"),
            json!({"name": "TASK", "value": "$(JOB)/$(INDEX)"}),
            json!({"name": "WITNESS", "value": "/witness"}),
        ];
        let mut container = json!({"name": "main", "image": "trireme/pause", "command": ["/witness/program"], "args": duties,
            "env": env, "volumeMounts": [{"name": "witness", "mountPath": "/witness"}]});
        if duties.contains(&"serve") {
            let probe = json!({"httpGet": {"port": 8080}, "periodSeconds": 3, "timeoutSeconds": 2});
            (container["readinessProbe"], container["livenessProbe"]) = (probe.clone(), probe);
            container["livenessProbe"]["failureThreshold"] = 6.into();
        }
        if duties.contains(&"volume") {
            container["volumeMounts"] =
                json!([container["volumeMounts"][0], {"name": "data", "mountPath": "/data"}]);
        }
        let resolver = json!([{"name": "timeout", "value": "1"}, {"name": "attempts", "value": "3"}, {"name": "no-aaaa"}]);
        let mut spec = json!({"containers": [container], "terminationGracePeriodSeconds": 3, "dnsConfig": {"options": resolver},
            "volumes": [{"name": "witness", "hostPath": {"path": self.shared}}]});
        extra.as_object().into_iter().flatten().for_each(|(key, value)| spec[key] = value.clone());
        json!({"metadata": {"labels": {"app": app}}, "spec": spec})
    }

    /// Returns a workload object. `spec` gets its selector and template.
    pub fn controller(&self, app: &str, duties: &[&str], mut spec: Value, extra: Value) -> Value {
        (spec["selector"], spec["template"]) =
            (json!({"matchLabels": {"app": app}}), self.template(app, duties, extra));
        object(app, spec)
    }

    /// Returns a Deployment without a `hostPath`, which would rule out an extra replica. Its pods reach the shared directory through
    /// the root of this process.
    fn stateless(&self, app: &str, duties: &[&str], spec: Value, extra: Value) -> Value {
        let volumes = extra["volumes"].clone();
        let mut deployment = self.controller(app, duties, spec, extra);
        let shared = format!("/proc/{}/root{}", std::process::id(), self.shared);
        let pod = &mut deployment["spec"]["template"]["spec"];
        (pod["hostPID"], pod["volumes"]) = (true.into(), volumes);
        let container = &mut pod["containers"][0];
        container["securityContext"] = json!({"privileged": true, "runAsUser": 0, "runAsGroup": 0});
        (container["command"], container["volumeMounts"]) =
            (json!([format!("{shared}/program")]), Value::Null);
        let mut env = container["env"].as_array_mut().into_iter().flatten();
        env.find(|variable| variable["name"] == "WITNESS").expect("the variable")["value"] = shared.into();
        deployment
    }

    fn deployments(&self) -> [Value; 6] {
        let shape = |app, spec, extra| self.stateless(app, &[], spec, extra);
        [
            self.stateless("web", &["serve"], json!({"replicas": 3}), Value::Null),
            self.controller("vault", &["serve"], json!({}), Value::Null),
            shape("pinned", json!({}), json!({"nodeSelector": {"kubernetes.io/hostname": "node-1"}})),
            shape("emptydir", json!({}), json!({"volumes": [{"name": "cache", "emptyDir": {}}]})),
            shape("recreate", json!({"strategy": {"type": "Recreate"}}), Value::Null),
            self.controller("shared", &[], json!({}), json!({"volumes": shared_claim()})),
        ]
    }

    /// Returns the claim `shared`, and its volume: the shared directory.
    fn shared_volume(&self) -> [(String, Value); 2] {
        let size = json!({"storage": "1Mi"});
        let volume = json!({"capacity": size, "accessModes": ["ReadWriteMany"], "storageClassName": "shared", "hostPath": {"path": self.shared}});
        let claim = json!({"resources": {"requests": size}, "accessModes": ["ReadWriteMany"], "storageClassName": "shared"});
        [
            ("/api/v1/persistentvolumes".to_owned(), object("shared", volume)),
            (format!("{NAMESPACE}/persistentvolumeclaims"), object("shared", claim)),
        ]
    }

    fn stateful_sets(&self) -> [Value; 5] {
        let set = |replicas: u32| json!({"replicas": replicas, "podManagementPolicy": "Parallel"});
        let short = json!({"tolerations": short_tolerations()});
        let mut fast = self.controller("fast", &["identity"], set(3), short.clone());
        fast["spec"]["template"]["metadata"]["annotations"] = json!({"trireme.io/fencing": "true"});
        [
            self.controller("db", &["identity", "volume"], with_claim(2, "local-path"), Value::Null),
            self.controller("disk", &["identity", "volume"], with_claim(1, "device"), Value::Null),
            self.controller("member", &["identity"], set(2), Value::Null),
            fast,
            self.controller("tolerant", &["identity"], set(2), short),
        ]
    }

    /// Creates everything except the Jobs and the pods without an owner. `device` is a blank block device.
    pub fn create(&self, api: &Api, device: &str) -> Result<()> {
        let selector = |app| json!({"matchLabels": {"app": app}});
        let affinity = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["node-1"]});
        let volume = json!({"capacity": {"storage": "16Mi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "device",
            "local": {"path": device}, "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [affinity]}]}}});
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let rule = json!({"host": "web.example", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
        let policy = json!({"podSelector": selector("vault"), "ingress": [{"from": [{"podSelector": selector("bare")}]}]});
        let ports = json!([{"port": 80, "targetPort": 8080}]);
        let calls = [
            "call,web,web.chaos.svc.cluster.local.:80,330",
            "call,ingress,trireme-ingress.kube-system.svc.cluster.local.:80,1000",
            "call,forbidden,vault.chaos.svc.cluster.local.:8080,1000",
            "token",
            "log",
        ];
        let objects = [
            ("/api/v1/namespaces".to_owned(), object("chaos", json!({}))),
            ("/api/v1/persistentvolumes".to_owned(), object("device", volume)),
            (format!("{NETWORKING}/networkpolicies"), object("vault", policy)),
            (format!("{NETWORKING}/ingresses"), object("web", json!({"rules": [rule]}))),
            (SERVICES.to_owned(), object("web", json!({"selector": {"app": "web"}, "ports": ports}))),
            (
                SERVICES.to_owned(),
                object("vault", json!({"selector": {"app": "vault"}, "clusterIP": "None"})),
            ),
            (format!("{APPS}/daemonsets"), self.controller("client", &calls, json!({}), Value::Null)),
        ];
        let sets = self.stateful_sets().map(|set| (format!("{APPS}/statefulsets"), set));
        let deployments = self.deployments().map(|deployment| (format!("{APPS}/deployments"), deployment));
        let create = |(path, object): &(String, Value)| {
            api.create(path, object).with_context(|| format!("create {path}"))
        };
        objects.iter().chain(&self.shared_volume()).chain(&deployments).chain(&sets).try_for_each(create)
    }

    /// Creates the pods `bare` and `operator` if they are missing, and deletes them if they have failed.
    pub fn keep_bare_pods(&self, api: &Api) -> Result<()> {
        let bare =
            self.template("bare", &["call,allowed,vault.chaos.svc.cluster.local.:8080,1000"], Value::Null);
        let operator = self.template(
            "operator",
            &[],
            json!({"volumes": shared_claim(), "tolerations": short_tolerations()}),
        );
        [bare, operator].into_iter().try_for_each(|mut pod| {
            pod["metadata"]["name"] = pod["metadata"]["labels"]["app"].clone();
            let path = format!("{PODS}/{}", text(&pod, "/metadata/name"));
            match api.get(&path) {
                Ok(found) if text(&found, "/status/phase") == "Failed" => api.delete(&path),
                Err(error) if status_code(&error) == Some(404) => api.send("POST", PODS, &pod).map(drop),
                other => other.map(drop),
            }
        })
    }

    /// Creates Jobs, and keeps the pods without an owner.
    pub fn drive(&self, api: Api) -> Background<()> {
        let workload = self.clone();
        Background::start(move |stop| {
            for number in 0.. {
                let template = |app, duty| workload.template(app, &[duty], json!({"restartPolicy": "Never"}));
                let spec = match number % 3 {
                    2 => {
                        json!({"backoffLimit": FAILING_RUNS - 1, "template": template("failing", "job,2,1")})
                    }
                    _ => {
                        // The backoff after a sixth failed or evicted pod would exceed the time for healing.
                        json!({"completions": 3, "parallelism": 2, "completionMode": "Indexed", "backoffLimit": 5,
                            "template": template("job", "job,4,0")})
                    }
                };
                // Faults make requests fail.
                drop(api.send("POST", JOBS, &object(&format!("job-{number}"), spec)));
                drop(workload.keep_bare_pods(&api));
                if !stop.pause(JOB_INTERVAL) {
                    return;
                }
            }
        })
    }
}

fn short_tolerations() -> Value {
    let toleration = |key| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": FAST_TOLERATION as u64});
    json!((["node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready"].map(toleration)))
}

fn shared_claim() -> Value {
    json!([{"name": "witness", "persistentVolumeClaim": {"claimName": "shared"}}])
}

fn object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

/// Returns the spec of a StatefulSet whose pods have a volume.
pub fn with_claim(replicas: u32, class: &str) -> Value {
    let claim = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": {"requests": {"storage": "1Mi"}}});
    json!({"replicas": replicas, "volumeClaimTemplates": [object("data", claim)]})
}
