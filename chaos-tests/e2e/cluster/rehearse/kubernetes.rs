//! The control plane of Kubernetes on the loopback address, from the programs on the PATH. A thread stands in for three kubelets
//! and a provisioner. Unlike the simulation of a rehearsal, it acts by the clock.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use faults::Api;
use faults::api::{is_ready, text};
use serde_json::{Value, json};
use test_support::ports::free_address;
use test_support::{run, wait};

use super::original::{Original, node};

const START_TIME: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(200);

pub struct Kubernetes {
    pub original: Original,
    /// Ends the thread when it is dropped.
    _nodes: mpsc::Sender<()>,
    processes: Vec<Child>,
    _dir: tempfile::TempDir,
}

impl Kubernetes {
    pub fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [store, peer, server] = [(); 3].map(|()| free_address());
        let path = dir.path().display();
        let settings =
            format!("--cert-dir={path} --kubernetes-version=1.34.0 --apiserver-advertise-address=192.0.2.1");
        for phase in [
            format!("certs all {settings} --apiserver-cert-extra-sans=127.0.0.1"),
            format!(
                "kubeconfig super-admin {settings} --kubeconfig-dir={path} --control-plane-endpoint={server}"
            ),
        ] {
            run(Command::new("kubeadm").args(["init", "phase"]).args(phase.split(' ')));
        }
        let as_admin = "--kubeconfig=super-admin.conf --leader-elect=false --secure-port=0";
        let lines = [
            format!(
                "etcd --listen-client-urls=http://{store} --advertise-client-urls=http://{store} --listen-peer-urls=http://{peer}"
            ),
            format!(
                "kube-apiserver --etcd-servers=http://{store} --bind-address=127.0.0.1 --secure-port={} --advertise-address=127.0.0.1 \
                 --endpoint-reconciler-type=none --authorization-mode=RBAC --service-cluster-ip-range=10.96.0.0/12 --client-ca-file=ca.crt \
                 --tls-cert-file=apiserver.crt --tls-private-key-file=apiserver.key --service-account-issuer=https://kubernetes.default.svc \
                 --service-account-key-file=sa.pub --service-account-signing-key-file=sa.key",
                server.port()
            ),
            format!(
                "kube-controller-manager {as_admin} --node-monitor-grace-period=24h --root-ca-file=ca.crt"
            ),
            format!("kube-scheduler {as_admin}"),
        ];
        let (nodes, ended) = mpsc::channel();
        let original = Original::new(dir.path().join("super-admin.conf"));
        let processes = Vec::from_iter(lines[..2].iter().map(|line| spawn(dir.path(), line)));
        let mut kubernetes = Self { original, _nodes: nodes, processes, _dir: dir };
        wait::until("kube-apiserver is ready", || {
            kubernetes.original.try_sh("kubectl get --raw /readyz").status.success()
        });
        kubernetes.processes.extend(lines[2..].iter().map(|line| spawn(kubernetes._dir.path(), line)));
        let class = json!({
            "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "local.example.com", "volumeBindingMode": "WaitForFirstConsumer",
            "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        });
        kubernetes.original.create("default", &[node("node-1"), node("node-2"), node("node-3"), class]);
        let api = kubernetes.original.api.clone();
        std::thread::spawn(move || {
            let mut first_seen = BTreeMap::new();
            while ended.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
                // After a conflict, the next pass tries again.
                _ = run_pods(&api, &mut first_seen).and(provision(&api));
            }
        });
        kubernetes
    }
}

impl Drop for Kubernetes {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // It may have exited.
            _ = process.kill();
            _ = process.wait();
        }
    }
}

fn spawn(dir: &Path, line: &str) -> Child {
    let words = Vec::from_iter(line.split(' '));
    let spawned = Command::new(words[0])
        .args(&words[1..])
        .current_dir(dir)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    spawned.unwrap_or_else(|error| {
        panic!("{} must be on the PATH, see docs/develop/release.md: {error}", words[0])
    })
}

fn run_pods(api: &Api, first_seen: &mut BTreeMap<String, (Instant, usize)>) -> anyhow::Result<()> {
    for pod in api.list("/api/v1/pods")?.iter().filter(|pod| pod["spec"]["nodeName"].is_string()) {
        let namespace = format!("/api/v1/namespaces/{}", text(pod, "/metadata/namespace"));
        let path = format!("{namespace}/pods/{}", text(pod, "/metadata/name"));
        let count = first_seen.len();
        let (since, number) =
            *first_seen.entry(text(pod, "/metadata/uid").to_owned()).or_insert((Instant::now(), count));
        if pod["metadata"]["deletionTimestamp"].is_string() {
            api.send(
                "DELETE",
                &path,
                &json!({"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}}),
            )?;
        } else if !is_ready(pod) && since.elapsed() > START_TIME {
            let has_key = api
                .list(&format!("{namespace}/configmaps"))?
                .iter()
                .any(|map| map["data"]["key"].is_string());
            let address = format!("10.244.{}.{}", number / 250, number % 250 + 1);
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": api::meta::time(jiff::Timestamp::now())});
            let waiting =
                json!({"name": "main", "state": {"waiting": {"reason": "CreateContainerConfigError"}}});
            let status = match has_key {
                true => {
                    json!({"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "conditions": [ready], "containerStatuses": null})
                }
                false => json!({"containerStatuses": [waiting]}),
            };
            api.send(
                "PATCH",
                &format!("{path}/status"),
                &json!({"metadata": {"uid": pod["metadata"]["uid"]}, "status": status}),
            )?;
        }
    }
    Ok(())
}

fn provision(api: &Api) -> anyhow::Result<()> {
    let volumes = api.list("/api/v1/persistentvolumes")?;
    for volume in volumes.iter().filter(|volume| volume["status"]["phase"] == "Released") {
        api.delete(&format!("/api/v1/persistentvolumes/{}", text(volume, "/metadata/name")))?;
    }
    for claim in api.list("/api/v1/persistentvolumeclaims")? {
        let Value::Object(metadata) = &claim["metadata"] else { continue };
        let node = text(&claim, "/metadata/annotations/volume.kubernetes.io~1selected-node");
        if !node.is_empty() && volumes.iter().all(|volume| volume["metadata"]["name"] != metadata["uid"]) {
            let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
            let spec = json!({
                "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Mi"}, "storageClassName": "local", "local": {"path": "/data"},
                "persistentVolumeReclaimPolicy": "Delete", "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
                "claimRef": {"namespace": metadata["namespace"], "name": metadata["name"], "uid": metadata["uid"]},
            });
            let annotations = json!({"pv.kubernetes.io/provisioned-by": "local.example.com"});
            api.create(
                "/api/v1/persistentvolumes",
                &json!({"metadata": {"name": metadata["uid"], "annotations": annotations}, "spec": spec}),
            )?;
        }
    }
    Ok(())
}
