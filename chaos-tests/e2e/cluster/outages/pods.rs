//! The pods of the cluster at one moment, and what became of them.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value;

use crate::cluster::support::local::Cluster;

/// Applications whose pods are replaced when their node is gone, and how many pods each has.
const REPLACED: [(&str, usize); 2] = [("web", 4), ("db", 4)];

struct Pod {
    name: String,
    application: String,
    node: String,
    ready: bool,
    is_terminating: bool,
    restarts: u64,
    terms: Value,
}

/// Returns a condition of a pod or a node; null if it has none of this type.
pub fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|condition| condition["type"] == kind).unwrap_or(&Value::Null)
}

/// Returns the terms under which a pod's node fences it; null if the node has declared none.
pub fn declared_terms(pod: &Value) -> Value {
    let fenced = condition(pod, "trireme.io/Fenced");
    let message = fenced["message"].as_str().filter(|_| fenced["status"] == "True");
    message.map_or(Value::Null, |message| serde_json::from_str(message).expect("terms are JSON"))
}

/// Pods by uid.
pub struct Pods(BTreeMap<String, Pod>);

impl Pods {
    pub fn list(cluster: &Cluster) -> Pods {
        let listed: Value =
            serde_json::from_str(&cluster.k("-n outage get pods -o json")).expect("kubectl prints JSON");
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let pod = |pod: &Value| {
            let containers = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
            let is_ready = condition(pod, "Ready")["status"] == "True";
            let read = Pod {
                name: text(&pod["metadata"]["name"]),
                application: text(&pod["metadata"]["labels"]["app"]),
                node: text(&pod["spec"]["nodeName"]),
                ready: is_ready && pod["metadata"]["deletionTimestamp"].is_null(),
                is_terminating: !pod["metadata"]["deletionTimestamp"].is_null(),
                restarts: containers.filter_map(|c| c["restartCount"].as_u64()).sum(),
                terms: declared_terms(pod),
            };
            (text(&pod["metadata"]["uid"]), read)
        };
        Pods(listed["items"].as_array().expect("a list").iter().map(pod).collect())
    }

    /// Returns the names of an application's pods on a node.
    pub fn names(&self, application: &str, node: &str) -> Vec<&str> {
        let found = self.0.values().filter(|pod| pod.application == application && pod.node == node);
        found.map(|pod| pod.name.as_str()).collect()
    }

    /// Returns the [`declared_terms`] of an application's pods, by name.
    pub fn terms(&self, application: &str) -> BTreeMap<String, Value> {
        let found = self.0.values().filter(|pod| pod.application == application);
        found.map(|pod| (pod.name.clone(), pod.terms.clone())).collect()
    }

    /// Returns whether all pods of these applications are ready on other nodes.
    pub fn ready_elsewhere(&self, node: &str, applications: &[&str]) -> bool {
        REPLACED.iter().filter(|(application, _)| applications.contains(application)).all(
            |(application, wanted)| {
                let ready = self.0.values().filter(|pod| pod.application == *application && pod.ready);
                ready.filter(|pod| pod.node != node).count() >= *wanted
            },
        )
    }

    /// A node that runs a pod of each application that can be replaced, but not the pod `probed`, which has no controller.
    pub fn busy_node(&self) -> String {
        let runs = |node: &&str, application: &str| {
            self.0.values().any(|pod| pod.node == **node && pod.application == application)
        };
        let probed = |node: &&str| self.0.values().any(|pod| pod.node == **node && pod.name == "probed");
        let busy =
            |node: &&str| !probed(node) && REPLACED.iter().all(|(application, _)| runs(node, application));
        (*super::NODES.iter().find(|node| busy(node)).expect("a node with both applications")).to_owned()
    }

    pub fn changes_since(&self, before: &Pods) -> Changes {
        let mut changes = Changes { restarted: Vec::new(), replaced: Vec::new() };
        for (uid, old) in &before.0 {
            match self.0.get(uid) {
                Some(now) if now.is_terminating => changes.replaced.push(old.name.clone()),
                None => changes.replaced.push(old.name.clone()),
                Some(now) if now.restarts > old.restarts => changes.restarted.push(old.name.clone()),
                Some(_) => {}
            }
        }
        changes
    }
}

/// Names of pods that did not simply go on.
pub struct Changes {
    restarted: Vec<String>,
    replaced: Vec<String>,
}

impl Changes {
    pub fn has_restarted(&self, pod: &str) -> bool {
        self.restarted.iter().any(|name| name == pod)
    }

    /// Fails if a pod was replaced, or restarted although its name begins with none of `allowed`.
    pub fn allow_restarts(&self, allowed: &[&str]) {
        let is_allowed = |name: &&String| !allowed.iter().any(|prefix| name.starts_with(prefix));
        let harmed: Vec<&String> = self.restarted.iter().chain(&self.replaced).filter(is_allowed).collect();
        assert!(harmed.is_empty(), "healthy pods were restarted or replaced: {harmed:?}");
    }
}

impl fmt::Display for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} restarts {:?}, {} pods replaced {:?}",
            self.restarted.len(),
            self.restarted,
            self.replaced.len(),
            self.replaced
        )
    }
}
