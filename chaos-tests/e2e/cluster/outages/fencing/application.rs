//! An application with one pod, which appends to a journal in the shared directory as long as it runs.
//!
//! Each run of a container has its own line, and repeats it. If the lines of two runs alternate, the pod has run twice.

use serde_json::{Value, json};
use test_support::wait;

use super::lab::Lab;
use crate::cluster::images::BUSYBOX;
use crate::cluster::outages::pods::declared_terms;

/// It ignores SIGTERM as the first process, and needs no file on its node's disk.
const SCRIPT: &str = r#"read run </proc/sys/kernel/random/uuid
while :; do echo "$NODE $run" >>"$0"; ./busybox sleep 0.2; done"#;
/// The node that takes all replacements. No fault hits it.
const SPARE_NODE: &str = "node-3";
/// Number of new lines after which a second copy would have written one, too.
const OBSERVED_LINES: usize = 3;

pub struct Application<'a> {
    lab: &'a Lab,
    name: &'a str,
    /// Node of its first pod.
    node: &'a str,
    object: Value,
}

impl<'a> Application<'a> {
    /// Describes a StatefulSet that does not ask for fencing. No other application of the cluster may have had its name.
    pub fn new(lab: &'a Lab, name: &'a str, node: &'a str) -> Self {
        let on = |nodes: &[&str]| json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": nodes}]});
        let affinity = json!({
            "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [on(&[node, SPARE_NODE])]},
            "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": on(&[node])}],
        });
        let container = json!({
            "name": "main", "image": BUSYBOX, "imagePullPolicy": "Never", "workingDir": "/shared",
            "command": ["/shared/busybox", "sh", "-c", SCRIPT, name],
            "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
            "volumeMounts": [{"name": "shared", "mountPath": "/shared"}],
        });
        let spec = json!({
            "terminationGracePeriodSeconds": 1, "affinity": {"nodeAffinity": affinity}, "containers": [container],
            "volumes": [{"name": "shared", "hostPath": {"path": lab.shared}}],
        });
        let template = json!({"metadata": {"labels": {"app": name}}, "spec": spec});
        let object = json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name},
            "spec": {"selector": {"matchLabels": {"app": name}}, "template": template},
        });
        std::fs::File::create_new(lab.shared.join(name)).expect("a new name");
        Application { lab, name, node, object }
    }

    /// Describes a StatefulSet that asks for fencing, with its own toleration.
    pub fn fenced(lab: &'a Lab, name: &'a str, node: &'a str) -> Self {
        Application::new(lab, name, node).with_toleration(lab.toleration_s).with_annotation("true")
    }

    pub fn with_toleration(mut self, seconds: u64) -> Self {
        self.object["spec"]["template"]["spec"]["tolerations"] = json!([{"key": "node.kubernetes.io/unreachable",
            "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}]);
        self
    }

    pub fn with_annotation(mut self, value: &str) -> Self {
        self.object["spec"]["template"]["metadata"]["annotations"] = json!({"trireme.io/fencing": value});
        self
    }

    /// Makes it a Deployment that gets the shared directory from a claim, and creates the claim and its `hostPath` volume.
    pub fn into_deployment(mut self, access_mode: &str) -> Self {
        let size = json!({"storage": "1Mi"});
        let volume = json!({"capacity": size, "hostPath": {"path": self.lab.shared}});
        let claim = json!({"resources": {"requests": size}, "volumeName": self.name});
        for (kind, mut spec) in [("PersistentVolume", volume), ("PersistentVolumeClaim", claim)] {
            spec["accessModes"] = json!([access_mode]);
            spec["storageClassName"] = json!("");
            let object =
                json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": self.name}, "spec": spec});
            self.lab.cluster().k_create("--validate=false", &object);
        }
        self.object["kind"] = json!("Deployment");
        self.object["spec"]["template"]["spec"]["volumes"] =
            json!([{"name": "shared", "persistentVolumeClaim": {"claimName": self.name}}]);
        self
    }

    /// Creates its StatefulSet or Deployment, and waits until its pod runs.
    pub fn start(self) -> Self {
        self.lab.cluster().k_create("--validate=false", &self.object);
        let nodes = wait::until(&format!("{} runs", self.name), || {
            wait::check(self.runs(), |nodes| !nodes.is_empty())
        });
        assert_eq!(nodes, [self.node], "the runs of {}", self.name);
        self
    }

    pub fn pod(&self) -> Value {
        self.lab.get(&format!("namespaces/default/pods?labelSelector=app%3D{}", self.name))["items"][0]
            .clone()
    }

    /// Waits for a declaration with all other nodes as witnesses.
    pub fn wait_until_declared(&self) {
        wait::until(&format!("{} is declared as fenced", self.name), || {
            wait::check(self.pod(), |pod| declared_terms(pod)["witnesses"][2].is_object())
        });
    }

    pub fn wait_until_requested(&self) {
        let is_request = |condition: &Value| {
            condition["type"] == "trireme.io/FencingRequested" && condition["status"] == "True"
        };
        wait::until(&format!("{} asks for fencing", self.name), || {
            wait::check(self.pod(), |pod| {
                pod["status"]["conditions"].as_array().into_iter().flatten().any(is_request)
            })
        });
    }

    pub fn wait_until_withdrawn(&self) {
        let what = format!("{} has no declaration", self.name);
        wait::until(&what, || wait::check(declared_terms(&self.pod()), Value::is_null));
    }

    pub fn is_replaced(&self) -> bool {
        self.runs().iter().any(|node| node != self.node)
    }

    /// Waits until the pod runs on the spare node, and only there.
    pub fn wait_until_replaced(&self) {
        wait::until(&format!("{} is replaced", self.name), || self.is_replaced());
        assert_eq!(self.observe(), [self.node, SPARE_NODE], "the runs of {}", self.name);
    }

    /// Checks that its first container still runs, and that no other one has run.
    pub fn assert_undisturbed(&self) {
        assert_eq!(self.observe(), [self.node], "{} was restarted or replaced", self.name);
    }

    /// Waits until the application shows that it runs. Returns the node of each run, and panics if two runs overlap.
    pub fn observe(&self) -> Vec<String> {
        let wanted = self.journal().lines().count() + OBSERVED_LINES;
        wait::until(&format!("{} is running", self.name), || self.journal().lines().count() >= wanted);
        self.runs()
    }

    fn runs(&self) -> Vec<String> {
        let journal = self.journal();
        let mut runs: Vec<&str> = journal.split_inclusive('\n').filter(|line| line.ends_with('\n')).collect();
        runs.dedup();
        for (index, run) in runs.iter().enumerate() {
            assert!(!runs[..index].contains(run), "{} has run twice: {:?}", self.name, &runs[..=index]);
        }
        runs.iter().map(|run| run.split_once(' ').expect("a node and a run").0.to_owned()).collect()
    }

    fn journal(&self) -> String {
        std::fs::read_to_string(self.lab.shared.join(self.name)).expect("a journal")
    }
}
