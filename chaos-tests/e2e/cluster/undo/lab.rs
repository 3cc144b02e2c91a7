//! A cluster for tests of undo, and the actions of its users. Requests are repeated, because tests kill servers.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use faults::Api;
use faults::api::{items, status_code};
use serde_json::{Value, json};
use test_support::wait;

use crate::cluster::admin::succeeded;
use crate::cluster::images;
use crate::cluster::support::local::{Cluster, cluster_program, text};
use crate::cluster::support::oci;

/// Number of concurrent requests in a bulk change.
const BULK_WRITERS: usize = 16;

/// A user with a client certificate. Polling with kubectl would keep a core busy, so it also has a client.
pub struct User {
    api: Api,
    kubeconfig: PathBuf,
}

impl User {
    pub fn new(cluster: &Cluster, name: &str, groups: &[&str]) -> User {
        // This fails if another test has installed the provider already.
        https::install_provider();
        let keys = pki::Pki::load(&cluster.host_dir("server-1").join("pki")).expect("the cluster's keys");
        let identity = keys.issue_client(name, groups).expect("a certificate");
        let url = format!("https://127.0.0.1:{}", cluster.port);
        let ca_pem = keys.ca_pem();
        let kubeconfig = cluster.scratch(&format!("{name}.kubeconfig"));
        std::fs::write(&kubeconfig, pki::kubeconfig("trireme", &url, &ca_pem, name, &identity))
            .expect("a file");
        let api = Api::new(None, move || {
            Ok(client::Endpoints {
                urls: vec![url.clone()],
                ca_pem: ca_pem.clone(),
                identity: Some((identity.cert_pem.clone(), identity.key_pem.clone())),
                ..Default::default()
            })
        });
        User { api: api.expect("a client"), kubeconfig }
    }

    /// Returns the command `trireme LINE`.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(cluster_program());
        command.args(line.split(' ')).env("KUBECONFIG", &self.kubeconfig).stdin(Stdio::null());
        command
    }

    pub fn run(&self, line: &str) -> Output {
        self.command(line).output().expect("the program runs")
    }

    /// Runs `trireme`, which must succeed, and returns its output.
    pub fn succeeds(&self, line: &str) -> String {
        succeeded(&self.run(line))
    }

    /// Repeats a request until it succeeds, or fails with one of the `accepted` codes. Returns `Null` for those.
    pub fn send(&self, method: &str, path: &str, body: &Value, accepted: &[u16]) -> Value {
        wait::until(&format!("{method} {path}"), || match self.api.send(method, path, body) {
            Err(error) if status_code(&error).is_some_and(|code| accepted.contains(&code)) => Ok(Value::Null),
            other => other,
        })
    }

    /// Returns an object; `Null` if it does not exist.
    pub fn get(&self, path: &str) -> Value {
        self.send("GET", path, &Value::Null, &[404])
    }

    pub fn list(&self, path: &str) -> Vec<Value> {
        items(&self.send("GET", path, &Value::Null, &[]), "/items").to_vec()
    }

    /// Creates an object, unless it exists.
    pub fn create(&self, collection: &str, object: &Value) {
        self.send("POST", collection, object, &[409]);
    }

    pub fn patch(&self, path: &str, patch: &Value) -> Value {
        self.send("PATCH", path, patch, &[])
    }

    /// Deletes an object, and waits until it is gone.
    pub fn delete(&self, path: &str) {
        self.send("DELETE", path, &Value::Null, &[404, 409]);
        wait::until(&format!("{path} is gone"), || wait::check(self.get(path), Value::is_null));
    }
}

pub struct Lab {
    pub admin: User,
    pub cluster: Cluster,
}

impl Lab {
    pub fn start(options: &[&str]) -> Lab {
        let cluster = Cluster::up_with(options);
        images::import(&cluster, &oci::busybox());
        Lab::new(cluster)
    }

    pub fn new(cluster: Cluster) -> Lab {
        Lab { admin: User::new(&cluster, "kubernetes-admin", &["system:masters"]), cluster }
    }

    /// Repeats kubectl until it succeeds, and returns its standard output.
    fn k(&self, line: &str) -> String {
        wait::until(&format!("kubectl {line}"), || match self.cluster.try_k(line) {
            output if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            output => Err(text(&output)),
        })
    }

    /// Applies a tenant's namespace with these objects, as a GitOps controller does.
    pub fn deploy(&self, namespace: &str, tenant: &str, objects: &[Value]) {
        let metadata = json!({"name": namespace, "labels": {"tenant": tenant}});
        let mut all = vec![json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})];
        all.extend_from_slice(objects);
        let file = self.cluster.scratch("manifests.json");
        let list = json!({"apiVersion": "v1", "kind": "List", "items": all});
        std::fs::write(&file, list.to_string()).expect("a file");
        self.k(&format!("-n {namespace} apply --server-side --validate=false -f '{}'", file.display()));
    }

    pub fn delete_namespace(&self, name: &str) {
        self.admin.delete(&format!("/api/v1/namespaces/{name}"));
    }

    /// Returns the first data that a pod can read from its volume. It does not wait for the right data.
    pub fn rows(&self, namespace: &str, pod: &str) -> String {
        self.k(&format!("-n {namespace} exec {pod} -- cat /data/rows")).trim().to_owned()
    }

    pub fn write_rows(&self, namespace: &str, pod: &str, rows: &str) {
        self.k(&format!("-n {namespace} exec {pod} -- sh -c 'echo {rows} > /data/rows'"));
    }

    /// Returns the directories of all local volumes on the nodes, including the kept ones.
    pub fn volume_directories(&self) -> Vec<PathBuf> {
        let children = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
        let mut found = Vec::new();
        for host in children(&self.cluster.host_dir("")) {
            for parent in ["local-volumes", "local-volumes/.kept"] {
                found.extend(children(&host.path().join(parent)).map(|entry| entry.path()));
            }
        }
        found
    }

    /// Returns the entries of an object, such as `shop/secrets/db`, or of a namespace. The newest is first.
    pub fn history(&self, object: &str) -> Vec<Value> {
        self.admin.list(&format!("/trireme/v1/namespaces/{object}/history"))
    }

    /// Annotates ConfigMaps in bulk, until the rate limit leaves out the change of the ConfigMap `settings`.
    pub fn change_in_bulk(&self, namespace: &str) {
        // The limit applies to each user, and the administrator's changes must still be recorded.
        let user = &User::new(&self.cluster, "bulk", &["system:masters"]);
        let others = "/api/v1/namespaces/default/configmaps";
        let mut paths = vec![format!("/api/v1/namespaces/{namespace}/configmaps/settings")];
        for number in 1..BULK_WRITERS {
            user.create(others, &json!({"metadata": {"name": format!("bulk-{number}")}}));
            paths.push(format!("{others}/bulk-{number}"));
        }
        let annotate = |path: &str, times: usize| {
            for _ in 0..times {
                let value = rand::random::<u64>().to_string();
                user.patch(path, &json!({"metadata": {"annotations": {"mistake": value}}}));
            }
        };
        wait::until("a bulk change exceeds the rate that the history records", || {
            std::thread::scope(|scope| {
                for path in &paths[1..] {
                    scope.spawn(move || annotate(path, 5));
                }
                annotate(&paths[0], 3);
            });
            let history = self.history(&format!("{namespace}/configmaps/settings"));
            let recorded = history.first().map(|entry| &entry["after"]["metadata"]["annotations"]["mistake"]);
            recorded != Some(&self.admin.get(&paths[0])["metadata"]["annotations"]["mistake"])
        });
    }
}

#[track_caller]
pub fn assert_contains(shown: &str, parts: &[&str]) {
    for part in parts {
        assert!(shown.contains(part), "{part:?} is missing in:\n{shown}");
    }
}
