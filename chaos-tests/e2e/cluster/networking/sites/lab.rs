//! A cluster with two nodes that the servers reach, and two sites behind NAT.

use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use faults::LocalCluster;
use faults::inject::machine::turn_off;
use faults::inject::process::stop_and_wait;
use faults::local_cluster::{Program, SWITCH};
use rustix::process::Signal;
use serde_json::{Value, json};
use test_support::openssl::Request;
use test_support::site::Router;
use test_support::{debian, wait};

use crate::cluster::admin::succeeded;
use crate::cluster::images::{self, BUSYBOX};
use crate::cluster::support::local::{Cluster, cluster_program, text};
use crate::cluster::support::{oci, tools};

pub const SERVERS: [&str; 3] = ["server-1", "server-2", "server-3"];
/// A node with a public address, and one in the private network of the servers.
pub const PUBLIC: &str = "node-1";
pub const PRIVATE: &str = "node-2";
/// Nodes behind two routers. They have the same private address.
pub const SHOP: &str = "node-3";
pub const HOME: &str = "node-4";
const PUBLIC_ADDRESS: &str = "198.51.100.1";

/// Pods of `server.py`, with their nodes. Each has a Service. Those whose names end with `host` have the network of their node.
pub const PODS: [(&str, &str); 6] = [
    ("public", PUBLIC),
    ("private", PRIVATE),
    ("shop", SHOP),
    ("shop-host", SHOP),
    ("home", HOME),
    ("home-host", HOME),
];

pub struct Lab {
    pub daemons: LocalCluster,
    pub cluster: Cluster,
}

impl Lab {
    /// Returns when all nodes have joined from their places.
    pub fn start() -> Lab {
        tools::iproute("ip");
        tools::nft();
        let cluster = Cluster::up_with(&["--servers=3", "--nodes=4"]);
        let program = Program { path: cluster_program(), environment: Vec::new() };
        let daemons = LocalCluster::open(&cluster.host_dir(""), program).expect("a running cluster");
        let lab = Lab { daemons, cluster };
        lab.erase(&[PUBLIC, SHOP, HOME]);
        let direct = Vec::from_iter(SERVERS.into_iter().chain([PUBLIC, PRIVATE]).map(String::from));
        for site in [SHOP, HOME] {
            lab.router(site).insert(&direct).expect("a router");
        }
        let address = format!("{PUBLIC_ADDRESS}/32");
        lab.daemons.run(PUBLIC, "ip", &["address", "add", &address, "dev", "eth0"]).expect("an address");
        let token = lab.trireme("admin token create --role=node");
        let token = format!("--token={}", token.trim());
        lab.start_agent(PUBLIC, &[token.clone(), format!("--node-ip={PUBLIC_ADDRESS}")]);
        lab.cluster.k_until(&format!("get node {PUBLIC}"), |shown| shown.contains(" Ready"));
        for site in [SHOP, HOME] {
            lab.start_agent(
                site,
                &[&lab.router(site).agent_arguments()[..], std::slice::from_ref(&token)].concat(),
            );
        }
        lab.cluster.k_until(&format!("get node {SHOP} {HOME}"), |_| true);
        lab
    }

    /// Makes these nodes machines that have never joined.
    fn erase(&self, nodes: &[&str]) {
        let hosts = Vec::from_iter(nodes.iter().copied().map(String::from));
        turn_off(&self.daemons, &hosts, |_| Ok(())).expect("the nodes stop");
        self.cluster.k(&format!("delete node {}", nodes.join(" ")));
        for node in nodes {
            // `node-files` is the root directory of the machine.
            let others = ["-mindepth", "1", "!", "-path", "*/node-files*", "-delete"];
            test_support::run(Command::new("find").arg(self.daemons.dir(node)).args(others));
        }
    }

    fn start_agent(&self, node: &str, further: &[String]) {
        self.daemons.arguments.lock().entry(node.to_owned()).or_default().extend_from_slice(further);
        self.daemons.start(node).expect("the agent starts");
    }

    pub fn restart_agent(&self, node: &str) {
        stop_and_wait(&self.daemons, &[node.to_owned()], Signal::TERM).expect("the agent stops");
        self.start_agent(node, &[]);
    }

    /// Restarts all agents with a further option.
    pub fn restart_agents(&self, option: &str) {
        let nodes = &self.daemons.hosts.nodes;
        stop_and_wait(&self.daemons, nodes, Signal::TERM).expect("the agents stop");
        nodes.iter().for_each(|node| self.start_agent(node, &[option.to_owned()]));
    }

    pub fn router(&self, node: &str) -> Router {
        Router::of(&self.daemons.netns(SWITCH), node)
    }

    /// Runs `trireme` with the kubeconfig, and returns its standard output.
    pub fn trireme(&self, line: &str) -> String {
        let mut command = Command::new(cluster_program());
        let output =
            command.args(line.split(' ')).arg("--kubeconfig").arg(self.cluster.kubeconfig()).output();
        let output = output.expect("trireme runs");
        succeeded(&output);
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Returns kubectl for one server. It runs in the switch, and is killed after `seconds`.
    pub fn kubectl(&self, server: &str, seconds: u32, line: &str) -> Command {
        let mut command =
            faults::programs::in_namespace(&self.daemons.netns(SWITCH), "timeout").expect("a switch");
        command.args([&seconds.to_string(), tools::kubectl().to_str().expect("a path")]);
        command.arg(format!("--server=https://{}:6443", self.daemons.address(server))).args(line.split(' '));
        command.env_clear().env(tools::USE_WEBSOCKETS, "false").stdin(std::process::Stdio::null());
        command.env("KUBECONFIG", self.cluster.kubeconfig()).env("HOME", self.cluster.scratch("home"));
        command
    }

    /// Runs kubectl through one server. Returns an error unless its output contains `expected`, also if it fails.
    pub fn expect(&self, server: &str, line: &str, expected: &str) -> Result<(), String> {
        let shown = text(&self.kubectl(server, 10, line).output().expect("kubectl runs"));
        match shown.contains(expected) {
            true => Ok(()),
            false => Err(format!("through {server}, kubectl {line} lacks {expected:?}: {shown}")),
        }
    }

    /// Creates [`PODS`], and registers each as a webhook for ConfigMaps with its name, and as an API. Waits until they listen.
    pub fn deploy(&self) {
        let cluster = &self.cluster;
        images::import(cluster, &oci::busybox());
        let names = PODS.map(|(name, _)| format!("DNS:{name}.default.svc")).join(",");
        let extensions = format!("basicConstraints=critical,CA:TRUE\nsubjectAltName={names}");
        let issued = Request::new("/CN=sites", &extensions).issue(None, &cluster.scratch(""));
        let identity = cluster.scratch("identity.pem");
        std::fs::write(&identity, format!("{}{}", issued.certificate, issued.key)).expect("a file");
        let ca = STANDARD.encode(issued.certificate);
        let identity = identity.to_str().expect("a path");
        let objects = PODS.iter().flat_map(|(name, node)| objects(name, node, identity, &ca));
        cluster.k_until("get serviceaccount default", |_| true);
        cluster.apply(
            &json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(objects)}).to_string(),
        );
        for (name, _) in PODS {
            wait::until("the pod listens", || {
                self.expect(SERVERS[0], &format!("logs {name}"), &signature(name))
            });
        }
    }
}

/// Returns the text that only this pod sends.
pub fn signature(pod: &str) -> String {
    format!("from {pod}.")
}

pub fn object(version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "labels": {"app": name}}, "spec": spec})
}

fn objects(name: &str, node: &str, identity: &str, ca: &str) -> [Value; 4] {
    // A node has a root directory of its own, but shows the programs of the host.
    let python = debian::installed_file("/usr/bin/python3", "python3");
    let paths = ["/usr", "/lib", "/lib64", identity].into_iter().enumerate();
    let mount =
        |(at, path)| json!({"name": format!("v{at}"), "mountPath": format!("/host{path}"), "readOnly": true});
    let volume = |(at, path)| json!({"name": format!("v{at}"), "hostPath": {"path": path}});
    let container = json!({
        "name": "main", "image": BUSYBOX, "volumeMounts": Vec::from_iter(paths.clone().map(mount)),
        "command": ["busybox", "chroot", "/host", python, "-c", include_str!("server.py"), name, identity],
        "env": [{"name": "SIGNATURE", "value": signature(name)}],
    });
    let pod = json!({
        "nodeName": node, "hostNetwork": name.ends_with("host"), "terminationGracePeriodSeconds": 0,
        "containers": [container], "volumes": Vec::from_iter(paths.map(volume)),
    });
    let ports = json!([{"name": "https", "port": 443, "targetPort": 8443}, {"name": "http", "port": 8080}]);
    let service = json!({"namespace": "default", "name": name});
    let group = format!("{name}.example.com");
    let webhook = json!({
        "name": group, "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "matchConditions": [{"name": "own", "expression": format!("object.metadata.name == '{name}'")}],
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}],
        "clientConfig": {"caBundle": ca, "service": service},
    });
    let api = json!({
        "group": group, "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 1, "service": service, "caBundle": ca,
    });
    [
        object("v1", "Pod", name, pod),
        object("v1", "Service", name, json!({"selector": {"app": name}, "ports": ports})),
        object("apiregistration.k8s.io/v1", "APIService", &format!("v1.{group}"), api),
        json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
            "metadata": {"name": name}, "webhooks": [webhook],
        }),
    ]
}
