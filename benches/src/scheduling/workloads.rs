//! Workloads after those of Kubernetes' scheduler_perf.

use serde_json::{Value, json};

use super::objects::{self, HOSTNAME, ZONE, bound_volume, mount, object, set_priority};

pub const NAMESPACE: &str = "default";
/// Priority of the pods that preempt.
pub const HIGH_PRIORITY: usize = 10;
/// Volumes that can be attached to a node.
pub const VOLUME_LIMIT: usize = 39;
/// Pods of one application.
pub const REPLICAS: usize = 30;

#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
pub enum Workload {
    /// Equal pods without rules.
    Basic,
    /// Applications of 30 pods, each with a Service and its own requests: default spreading.
    Applications,
    /// Required affinity to each other by zone.
    Affinity,
    /// Required anti-affinity to each other by host name.
    AntiAffinity,
    /// Required spreading over zones, preferred spreading over hosts.
    Spreading,
    /// A CSI volume each, on nodes with a limit of volumes.
    CsiLimits,
    /// Node affinity to one named node each.
    DaemonSet,
    /// Each pod preempts others.
    Preemption,
    /// All of the above but preemption in turns, while pods are deleted and nodes change.
    Churn,
}

pub fn node_name(number: usize) -> String {
    format!("node-{number}")
}

/// Returns a node with 32 CPUs.
pub fn node(number: usize) -> Value {
    let labels = json!({ZONE: format!("zone-{}", number % 10), "kubernetes.io/os": "linux"});
    objects::node(&node_name(number), labels, json!({"cpu": "32", "memory": "128Gi", "pods": "110"}))
}

/// Returns one of the pods that run before the measurement. They fill `nodes` nodes evenly, and each tenth application has an
/// anti-affinity to itself. Those on one node request three quarters of its CPU.
pub fn placed_pod(number: usize, nodes: usize, per_node: usize) -> Value {
    let application = format!("placed-{}", number / REPLICAS);
    let requests = json!({"cpu": format!("{}m", 24_000 / per_node), "memory": "1Gi"});
    let mut pod = objects::pod(NAMESPACE, &format!("placed-{number}"), json!({"app": application}), requests);
    pod["spec"]["nodeName"] = node_name(number % nodes).into();
    if (number / REPLICAS).is_multiple_of(10) {
        pod["spec"]["affinity"] = required_term("podAntiAffinity", &application, HOSTNAME);
    }
    pod
}

fn selector(application: &str) -> Value {
    json!({"matchLabels": {"app": application}})
}

fn required_term(kind: &str, application: &str, key: &str) -> Value {
    let term = json!({"topologyKey": key, "labelSelector": selector(application)});
    json!({kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}})
}

impl Workload {
    pub fn name(self) -> String {
        clap::ValueEnum::to_possible_value(&self).map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Returns a pod whose name begins with `prefix`, and the objects that have to exist before it.
    pub fn pod(self, prefix: &str, number: usize, nodes: usize) -> (Value, Vec<Value>) {
        use Workload::*;
        let name = format!("{prefix}-{number}");
        // An anti-affine application has at most one pod on each node.
        let application = match self {
            Applications => format!("{prefix}-app-{}", number / REPLICAS),
            AntiAffinity => format!("{prefix}-anti-{}", number / nodes),
            _ => format!("{prefix}-{}", self.name()),
        };
        let mut pod = objects::pod(
            NAMESPACE,
            &name,
            json!({"app": application}),
            json!({"cpu": "100m", "memory": "500Mi"}),
        );
        let spec = &mut pod["spec"];
        let mut others = Vec::new();
        match self {
            Basic => {}
            Applications => {
                spec["containers"][0]["resources"]["requests"]["memory"] =
                    format!("{}Mi", 100 + number / REPLICAS % 500).into();
                let service = json!({"selector": {"app": application}, "clusterIP": "None"});
                others.extend(
                    number
                        .is_multiple_of(REPLICAS)
                        .then(|| object("Service", NAMESPACE, &application, service)),
                );
            }
            Affinity => spec["affinity"] = required_term("podAffinity", &application, ZONE),
            AntiAffinity => spec["affinity"] = required_term("podAntiAffinity", &application, HOSTNAME),
            Spreading => {
                let constraint = |key: &str, action: &str| json!({"topologyKey": key, "maxSkew": 1, "whenUnsatisfiable": action, "labelSelector": selector(&application)});
                spec["topologySpreadConstraints"] =
                    json!([constraint(ZONE, "DoNotSchedule"), constraint(HOSTNAME, "ScheduleAnyway")]);
            }
            CsiLimits => {
                others.extend(bound_volume(NAMESPACE, &name, "ReadWriteOnce"));
                mount(&mut pod, &name);
            }
            DaemonSet => {
                let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node_name(number % nodes)]}]});
                spec["affinity"] = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}});
            }
            Preemption => {
                spec["containers"][0]["resources"]["requests"]["cpu"] = "10".into();
                set_priority(&mut pod, HIGH_PRIORITY);
            }
            Churn => {
                let mixed = [Applications, Basic, Affinity, AntiAffinity, Spreading, CsiLimits, DaemonSet];
                let own = mixed[number % mixed.len()];
                let turn = number / mixed.len();
                return own.pod(&format!("{prefix}-{}", own.name()), turn, nodes);
            }
        }
        (pod, others)
    }
}
