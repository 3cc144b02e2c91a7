//! Limits of lists that Kubernetes limits only by the size of the object, but whose length multiplies the work of
//! controllers, the scheduler or nodes. `docs/security/tenants.md` has them all.
//!
//! A stored object above a limit can be updated as long as that part does not grow.

use crate::Resource;
use crate::field::{FieldError, FieldErrorKind};
use crate::json::{Value, get, items, text};
use crate::pods::references;

const MAX_LABELS: usize = 1000;
const MAX_SELECTOR_VALUES: usize = 1000;
/// Covers the lists without a limit of their own, such as `env`.
const MAX_POD_VALUES: usize = 100_000;
const MAX_CONTAINERS: usize = 500;
const MAX_VOLUMES: usize = 1000;
const MAX_MOUNTS: usize = 10_000;
/// Each is a watch of the node.
const MAX_REFERENCED_OBJECTS: usize = 1000;
/// Also the maximum of an EndpointSlice.
const MAX_PORTS: usize = 20_000;
const MAX_TOLERATIONS: usize = 1000;
/// The scheduler keeps a counter for each.
const MAX_POD_TERMS: usize = 100;
/// Allows a node affinity that names 5,000 nodes.
const MAX_PLACEMENT_VALUES: usize = 10_000;
const MAX_CLAIM_TEMPLATES: usize = 100;
/// As in Kubernetes.
const MAX_JOB_RULES: usize = 20;
const MAX_INDEXES_BYTES: usize = 64 << 10;
const MAX_SCHEDULE_BYTES: usize = 1000;
/// Each is a request in every period of the autoscaler.
const MAX_METRICS: usize = 100;
/// Each rule is up to four sets in the kernel of a node.
const MAX_POLICY_RULES: usize = 1000;
/// Each is compared with every pod.
const MAX_PEER_SELECTOR_VALUES: usize = 10_000;
const MAX_DEVICE_SELECTOR_BYTES: usize = 32 << 10;

/// Returns the exceeded limits of an object in its stored version. `old` is the current object of an update.
pub(crate) fn validate(resource: &Resource, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut exceeded = measure(resource, object);
    if let Some(old) = old.filter(|_| !exceeded.is_empty()) {
        let stored = measure(resource, old);
        exceeded.retain(|new| {
            !stored.iter().any(|old| (&old.path, old.unit) == (&new.path, new.unit) && old.count >= new.count)
        });
    }
    let error = |Excess { path, unit, count, max }| {
        FieldError::new(FieldErrorKind::TooMany, path, count, format!("must have at most {max} {unit}"))
    };
    exceeded.into_iter().map(error).collect()
}

/// A limit that an object exceeds.
struct Excess {
    path: String,
    unit: &'static str,
    count: usize,
    max: usize,
}

/// A part of an object, and the list for the limits that it exceeds.
struct Part<'a> {
    value: &'a Value,
    /// Path in the object; empty for the object itself.
    path: &'static str,
    exceeded: &'a mut Vec<Excess>,
}

fn measure(resource: &Resource, object: &Value) -> Vec<Excess> {
    let mut exceeded = Vec::new();
    let mut part = |path: &'static str, check: fn(&mut Part)| {
        let value = if path.is_empty() { object } else { get(object, path) };
        check(&mut Part { value, path, exceeded: &mut exceeded });
    };
    match (resource.group.as_str(), resource.kind.as_str()) {
        _ if !resource.namespaced => {}
        ("", "Pod") => part("", pod),
        ("", "PodTemplate") => part("template", pod),
        ("", "ReplicationController")
        | ("apps", "Deployment" | "ReplicaSet" | "DaemonSet" | "StatefulSet") => {
            part("spec", workload);
            part("spec.template", pod);
        }
        ("batch", "Job") => {
            part("spec", job);
            part("spec.template", pod);
        }
        ("batch", "CronJob") => {
            part("spec", |spec| {
                spec.limit("schedule", text(spec.value, "schedule").len(), MAX_SCHEDULE_BYTES, "bytes")
            });
            part("spec.jobTemplate.spec", job);
            part("spec.jobTemplate.spec.template", pod);
        }
        ("", "Service") => part("spec", service),
        ("policy", "PodDisruptionBudget") => part("spec", selector),
        ("autoscaling", "HorizontalPodAutoscaler") => part("spec", |spec| spec.list("metrics", MAX_METRICS)),
        ("networking.k8s.io", "NetworkPolicy") => part("spec", network_policy),
        ("resource.k8s.io", "ResourceClaim") => part("spec", claim),
        ("resource.k8s.io", "ResourceClaimTemplate") => part("spec.spec", claim),
        _ => {}
    }
    exceeded
}

impl Part<'_> {
    fn limit(&mut self, field: &str, count: usize, max: usize, unit: &'static str) {
        if count > max {
            let path = format!("{}.{field}", self.path).trim_matches('.').to_owned();
            self.exceeded.push(Excess { path, unit, count, max });
        }
    }

    fn list(&mut self, field: &str, max: usize) {
        self.limit(field, items(self.value, field).len(), max, "items");
    }
}

/// Checks a pod or a pod template.
fn pod(pod: &mut Part) {
    let whole = pod.value;
    let spec = &pod.value["spec"];
    pod.limit("metadata.labels", scalars(&whole["metadata"]["labels"]), MAX_LABELS, "items");
    let containers = ["initContainers", "containers", "ephemeralContainers"].map(|list| items(spec, list));
    let containers = || containers.iter().copied().flatten();
    let total = |list: &str| containers().map(|container| items(container, list).len()).sum::<usize>();
    pod.limit("spec", containers().count(), MAX_CONTAINERS, "containers");
    pod.limit("spec", total("volumeMounts"), MAX_MOUNTS, "volume mounts");
    pod.limit("spec", total("ports"), MAX_PORTS, "ports");
    pod.limit("spec", scalars(spec), MAX_POD_VALUES, "values");
    pod.list("spec.volumes", MAX_VOLUMES);
    pod.list("spec.tolerations", MAX_TOLERATIONS);
    let referenced = references::of(whole);
    let referenced = referenced.config_maps.len() + referenced.secrets.len();
    pod.limit("spec", referenced, MAX_REFERENCED_OBJECTS, "ConfigMaps and Secrets");
    let affinity = &spec["affinity"];
    let spread = &spec["topologySpreadConstraints"];
    let lists = ["podAffinity", "podAntiAffinity"].into_iter().filter_map(|kind| affinity[kind].as_object());
    let lists = lists.flat_map(|lists| lists.values()).chain([spread]);
    let terms = lists.filter_map(Value::as_array).map(Vec::len).sum();
    pod.limit("spec", terms, MAX_POD_TERMS, "pod affinity terms and topology spread constraints");
    let values = [affinity, spread, &spec["nodeSelector"]].into_iter().map(scalars).sum();
    pod.limit(
        "spec",
        values,
        MAX_PLACEMENT_VALUES,
        "values in affinity, nodeSelector and topologySpreadConstraints",
    );
}

fn selector(spec: &mut Part) {
    spec.limit("selector", scalars(&spec.value["selector"]), MAX_SELECTOR_VALUES, "values");
}

fn workload(spec: &mut Part) {
    selector(spec);
    spec.list("volumeClaimTemplates", MAX_CLAIM_TEMPLATES);
}

fn job(spec: &mut Part) {
    selector(spec);
    spec.list("podFailurePolicy.rules", MAX_JOB_RULES);
    spec.list("successPolicy.rules", MAX_JOB_RULES);
    let rules = items(spec.value, "successPolicy.rules").iter();
    let longest = rules.map(|rule| text(rule, "succeededIndexes").len()).max().unwrap_or(0);
    spec.limit("successPolicy.rules", longest, MAX_INDEXES_BYTES, "bytes in one succeededIndexes");
}

fn service(spec: &mut Part) {
    selector(spec);
    spec.list("ports", MAX_PORTS);
    let frontends = items(spec.value, "ports").len() * items(spec.value, "externalIPs").len();
    spec.limit("externalIPs", frontends, MAX_PORTS, "combinations of an external IP and a port");
}

fn network_policy(spec: &mut Part) {
    let value = spec.value;
    let ingress = items(value, "ingress");
    let egress = items(value, "egress");
    spec.limit("", ingress.len() + egress.len(), MAX_POLICY_RULES, "rules");
    spec.limit("podSelector", scalars(&value["podSelector"]), MAX_SELECTOR_VALUES, "values");
    let peers =
        ingress.iter().chain(egress).flat_map(|rule| items(rule, "from").iter().chain(items(rule, "to")));
    let values = peers.map(|peer| scalars(&peer["podSelector"]) + scalars(&peer["namespaceSelector"])).sum();
    spec.limit("", values, MAX_PEER_SELECTOR_VALUES, "values in the selectors of peers");
}

fn claim(spec: &mut Part) {
    let requests = items(spec.value, "devices.requests").iter();
    let choices =
        requests.flat_map(|request| items(request, "firstAvailable").iter().chain([&request["exactly"]]));
    let selectors = choices.flat_map(|choice| items(choice, "selectors"));
    let bytes = selectors.map(|selector| text(selector, "cel.expression").len()).sum();
    spec.limit("devices.requests", bytes, MAX_DEVICE_SELECTOR_BYTES, "bytes of CEL expressions");
}

/// Returns the number of strings, numbers and booleans in a value. An empty list or map counts as one.
fn scalars(value: &Value) -> usize {
    match value {
        Value::Null => 0,
        Value::Array(list) => list.iter().map(scalars).sum::<usize>().max(1),
        Value::Object(map) => map.values().map(scalars).sum::<usize>().max(1),
        _ => 1,
    }
}
