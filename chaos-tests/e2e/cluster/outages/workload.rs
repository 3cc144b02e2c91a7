//! Applications that watch themselves: what they notice is written to a directory that all nodes share.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use test_support::wait;

use crate::cluster::images::{self, BUSYBOX};
use crate::cluster::support::local::Cluster;

use super::NODES;
use super::pods::Pods;

/// Written by a pod that finds another running pod with its own identity.
const VIOLATIONS: &str = "violations";
/// While it exists, the liveness probe of the pod `probed` succeeds.
const HEALTHY: &str = "healthy";
/// One line for each start of the container of `probed`.
const STARTS: &str = "starts";

const MANIFEST: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: outage, annotations: {trireme.io/fencing: "true"}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: outage}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: outage}
spec:
  replicas: 4
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: main
        image: trireme/hello
        readinessProbe: {httpGet: {path: /readyz, port: 8080}, periodSeconds: 1}
        livenessProbe: {httpGet: {path: /healthz, port: 8080}, periodSeconds: 2}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: outage}
spec:
  serviceName: db
  replicas: 4
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: main
        image: BUSYBOX
        env: [{name: ME, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}]
        command:
        - sh
        - -c
        - |
          trap 'exit 0' TERM
          echo $ME >> /shared/$HOSTNAME
          while true; do
            last=$(tail -n 1 /shared/$HOSTNAME)
            [ "$last" = "$ME" ] || echo "$HOSTNAME: $ME and $last run at the same time" >> /shared/violations
            echo $ME >> /shared/$HOSTNAME
            sleep 0.3
          done
        volumeMounts: [{name: shared, mountPath: /shared}]
      volumes: [{name: shared, hostPath: {path: SHARED}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: client, namespace: outage}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: BUSYBOX
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        command:
        - sh
        - -c
        - |
          while true; do
            begun=$(busybox date -u +%T)
            lookup=$(busybox nslookup web.outage.svc.cluster.local 2>&1)
            address=$(echo "$lookup" | busybox awk '/^Address/ {a = $NF} END {print a}')
            answer=$(printf 'GET /healthz HTTP/1.0\r\n\r\n' | nc -w 3 $address 80 2>&1)
            if [ "$(echo "$answer" | tail -n 1)" = ok ]; then echo ok; else
              set -f; echo failed from $begun to $(busybox date -u +%T), lookup: $lookup, answer: $answer
            fi >> /shared/client-$NODE
            sleep 0.5
          done
        volumeMounts: [{name: shared, mountPath: /shared}]
      volumes: [{name: shared, hostPath: {path: SHARED}}]
---
apiVersion: v1
kind: Pod
metadata: {name: probed, namespace: outage}
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: BUSYBOX
    command: [sh, -c, "touch /shared/healthy; echo started >> /shared/starts; sleep 100000"]
    livenessProbe: {exec: {command: [test, -e, /shared/healthy]}, periodSeconds: 1, failureThreshold: 2}
    volumeMounts: [{name: shared, mountPath: /shared}]
  volumes: [{name: shared, hostPath: {path: SHARED}}]
"#;

/// A pod that only node-4 can start.
pub const POD_ON_NODE_4: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: late, namespace: outage}
spec:
  nodeName: node-4
  terminationGracePeriodSeconds: 1
  containers: [{name: main, image: trireme/hello}]
"#;

/// The applications under test.
pub struct Workload {
    shared: tempfile::TempDir,
    /// Cluster IP of the Service `web`.
    address: String,
}

impl Workload {
    /// Starts the applications and waits until they are ready and served.
    pub fn start(cluster: &Cluster) -> Workload {
        images::import(cluster, &crate::cluster::support::oci::busybox());
        let shared = tempfile::tempdir().expect("a directory");
        let path = shared.path().display().to_string();
        cluster.apply(&MANIFEST.replace("SHARED", &path).replace("BUSYBOX", BUSYBOX));
        let address = cluster.field("service/web -n outage", ".spec.clusterIP");
        let workload = Workload { shared, address };
        workload.wait_until_ready(cluster);
        workload
    }

    /// Waits until all nodes and applications are ready, the StatefulSet is fenced, and requests from every node succeed.
    pub fn wait_until_ready(&self, cluster: &Cluster) {
        cluster.k("wait --for=condition=Ready node --all --timeout=120s");
        for application in ["deployment/web", "statefulset/db", "daemonset/client"] {
            cluster.k(&format!("-n outage rollout status {application} --timeout=120s"));
        }
        cluster.k("-n outage wait --for=condition=Ready pod/probed --timeout=120s");
        wait::until("the pods of the StatefulSet are declared as fenced, with three witnesses", || {
            wait::check(Pods::list(cluster).terms("db"), |all| {
                all.values().all(|terms| terms["witnesses"][2].is_object())
            })
        });
        let before = self.requests(&NODES);
        wait::until("requests from every node succeed", || self.requests(&NODES).succeed_since(&before));
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// Requests that pods have made by name, as a new connection each.
    pub fn requests(&self, nodes: &[&str]) -> Requests {
        let count = |node: &&str| {
            let lines = read(&self.file(&format!("client-{node}")));
            let failed: Vec<String> =
                lines.lines().filter(|line| line.starts_with("failed")).map(str::to_owned).collect();
            ((*node).to_owned(), Count { succeeded: lines.lines().count() - failed.len(), failed })
        };
        Requests(nodes.iter().map(count).collect())
    }

    /// Returns the number of starts of the container in the pod `probed`.
    pub fn starts(&self) -> usize {
        read(&self.file(STARTS)).lines().count()
    }

    /// Makes the liveness probe of the pod `probed` fail until its container has started again.
    pub fn fail_the_probe(&self) {
        std::fs::remove_file(self.file(HEALTHY)).expect("the pod is healthy");
    }

    /// Returns the uid of the pod that last ran as this member of the StatefulSet.
    pub fn identity(&self, pod: &str) -> String {
        read(&self.file(pod)).lines().last().unwrap_or_default().to_owned()
    }

    /// No two pods of the StatefulSet have run with one identity.
    pub fn assert_no_shared_identity(&self) {
        let violations = read(&self.file(VIOLATIONS));
        assert!(violations.is_empty(), "one identity, two running pods:\n{violations}");
    }

    fn file(&self, name: &str) -> PathBuf {
        self.shared.path().join(name)
    }
}

/// Reads a file that pods write; empty until it exists.
fn read(path: &Path) -> String {
    match std::fs::read_to_string(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        read => read.expect("a readable file"),
    }
}

struct Count {
    /// Times, DNS response and HTTP response of each failed request.
    failed: Vec<String>,
    succeeded: usize,
}

/// Requests by the node that they came from.
pub struct Requests(BTreeMap<String, Count>);

impl Requests {
    /// Failed requests by node.
    pub fn failed_since(&self, before: &Requests) -> Failed {
        let since = |node: &String| self.0[node].failed[before.0[node].failed.len()..].to_vec();
        Failed(self.0.keys().map(|node| (node.clone(), since(node))).collect())
    }

    fn succeed_since(&self, before: &Requests) -> bool {
        self.0.iter().all(|(node, count)| count.succeeded > before.0[node].succeeded + 1)
    }
}

/// Failed requests by node.
pub struct Failed(BTreeMap<String, Vec<String>>);

impl Failed {
    /// Their number on these nodes.
    pub fn on(&self, nodes: &[&str]) -> usize {
        nodes.iter().map(|node| self.0[*node].len()).sum()
    }
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |(node, failed): (&String, &Vec<String>)| match failed.first() {
            Some(first) => format!("{node} {} (the first {first})", failed.len()),
            None => format!("{node} 0"),
        };
        let counts: Vec<String> = self.0.iter().map(show).collect();
        f.write_str(&counts.join(", "))
    }
}
