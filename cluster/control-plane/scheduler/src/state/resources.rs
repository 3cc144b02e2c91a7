//! Resource amounts: allocatable on nodes, requested by pods; and host ports.

use api::formats::quantity::{Format, Quantity};
use api::pods::resources::PodResources;
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::api::resource::Quantity as QuantityText};
use std::collections::BTreeMap;

/// Requests assumed for containers without any when nodes are scored: millicores and bytes.
const DEFAULT_CPU_REQUEST: i64 = 100;
const DEFAULT_MEMORY_REQUEST: i64 = 200 * 1024 * 1024;
/// Larger amounts count as this one (128 TiB), so that sums and percentages do not overflow.
const MAX_AMOUNT: i64 = 1 << 47;

/// Name of a resource. CPU is counted in millicores, all others in their base unit.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Resource {
    Cpu,
    Memory,
    Pods,
    Other(Box<str>),
}

impl Resource {
    pub fn new(name: &str) -> Self {
        match name {
            "cpu" => Resource::Cpu,
            "memory" => Resource::Memory,
            "pods" => Resource::Pods,
            other => Resource::Other(other.into()),
        }
    }

    pub fn name(&self) -> &str {
        match self {
            Resource::Cpu => "cpu",
            Resource::Memory => "memory",
            Resource::Pods => "pods",
            Resource::Other(name) => name,
        }
    }

    /// Returns whether this is an extended resource, such as `nvidia.com/gpu`.
    pub fn is_extended(&self) -> bool {
        self.name().contains('/') && !self.name().contains("kubernetes.io/")
    }

    /// Formats an amount as a quantity.
    pub fn format(&self, amount: i64) -> String {
        match self {
            Resource::Cpu => Quantity::from_milli(amount).to_string(),
            Resource::Pods => amount.to_string(),
            _ if self.is_extended() => amount.to_string(),
            _ if amount >= 1 << 20 => format!("{}Mi", amount >> 20),
            _ => Quantity::from_units(amount, Format::Binary).to_string(),
        }
    }

    fn amount(&self, quantity: &Quantity) -> i64 {
        let amount = if *self == Resource::Cpu { quantity.milli_value() } else { quantity.value() };
        amount.clamp(0, MAX_AMOUNT)
    }
}

/// Amounts above zero, each resource once.
pub type Amounts = Vec<(Resource, i64)>;

/// Host port of a container: address, protocol, port.
pub type HostPort = (String, String, i32);

/// Requests of a pod.
#[derive(Debug, PartialEq)]
pub struct PodRequests {
    /// Effective requests, as on its node during a resize; and one of `pods`.
    pub amounts: Amounts,
    /// CPU and memory, with defaults for containers without requests. For scoring only.
    pub nonzero: [i64; 2],
    /// CPU and memory as in `amounts`. Preemption reads them for thousands of pods, each of which would cost a cache miss more.
    common: [i64; 2],
}

impl PodRequests {
    pub fn new(pod: &Pod) -> Self {
        let resources = PodResources::from(pod).with_status();
        let requested = resources.requests();
        // Pod-level requests need no defaults for the resources that the pod requests.
        let is_missing = |name: &str| !(resources.has_pod_level_requests() && requested.contains_key(name));
        let mut defaults = BTreeMap::from([
            ("cpu".to_owned(), Quantity::from_milli(DEFAULT_CPU_REQUEST)),
            ("memory".to_owned(), Quantity::from_units(DEFAULT_MEMORY_REQUEST, Format::Binary)),
        ]);
        defaults.retain(|name, _| is_missing(name));
        let nonzero = resources.with_default_requests(&defaults).requests();
        let nonzero = [Resource::Cpu, Resource::Memory]
            .map(|resource| nonzero.get(resource.name()).map_or(0, |quantity| resource.amount(quantity)));
        let named = requested.iter().filter(|(name, _)| *name != "pods");
        let amounts = named.filter_map(|(name, quantity)| positive(name, quantity));
        let common = [Resource::Cpu, Resource::Memory]
            .map(|resource| requested.get(resource.name()).map_or(0, |quantity| resource.amount(quantity)));
        Self { nonzero, common, amounts: amounts.chain([(Resource::Pods, 1)]).collect() }
    }

    #[inline]
    pub fn amount(&self, resource: &Resource) -> i64 {
        match resource {
            Resource::Cpu => self.common[0],
            Resource::Memory => self.common[1],
            Resource::Pods => 1,
            Resource::Other(_) => {
                self.amounts.iter().find(|(own, _)| own == resource).map_or(0, |(_, amount)| *amount)
            }
        }
    }

    /// Returns whether these requests are lower than `old` for a resource: the pod was resized.
    pub fn is_below(&self, old: &PodRequests) -> bool {
        old.amounts.iter().any(|(resource, amount)| *amount > self.amount(resource))
    }
}

/// Converts a resource list.
pub(crate) fn amounts(list: Option<&BTreeMap<String, QuantityText>>) -> Amounts {
    list.into_iter().flatten().filter_map(|(name, text)| positive(name, &text.into())).collect()
}

fn positive(name: &str, quantity: &Quantity) -> Option<(Resource, i64)> {
    let resource = Resource::new(name);
    let amount = resource.amount(quantity);
    (amount > 0).then_some((resource, amount))
}

/// Host ports that the pod's containers and sidecars bind.
pub(crate) fn host_ports(pod: &Pod) -> Vec<HostPort> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let containers = spec.containers.iter().chain(
        spec.init_containers.iter().flatten().filter(|c| c.restart_policy.as_deref() == Some("Always")),
    );
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    ports
        .filter_map(|port| {
            let number = port.host_port.filter(|n| *n > 0)?;
            let address =
                port.host_ip.clone().filter(|ip| !ip.is_empty()).unwrap_or_else(|| "0.0.0.0".into());
            Some((address, port.protocol.clone().unwrap_or_else(|| "TCP".into()), number))
        })
        .collect()
}

/// Returns whether two host ports cannot be bound at the same time.
pub(crate) fn ports_conflict(a: &HostPort, b: &HostPort) -> bool {
    let any = |address: &str| matches!(address, "0.0.0.0" | "::");
    a.1 == b.1 && a.2 == b.2 && (a.0 == b.0 || any(&a.0) || any(&b.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn cpu_is_counted_in_millicores() {
        for (name, text, expected) in [
            ("cpu", "100m", 100),
            ("cpu", "0.1", 100),
            ("cpu", "2", 2000),
            ("memory", "128Mi", 134217728),
            ("memory", "1500m", 2),
            ("example.com/gpu", "3", 3),
            ("memory", "7Ei", MAX_AMOUNT),
        ] {
            let list = BTreeMap::from([(name.to_owned(), QuantityText(text.to_owned()))]);
            assert_eq!(amounts(Some(&list)), [(Resource::new(name), expected)], "{name} {text}");
        }
    }

    #[test]
    fn a_smaller_pod_releases_resources() {
        let pod = |cpu: &str| PodRequests::new(&crate::testing::pod("a", json!({ "cpu": cpu })).pod);
        for (old, new, expected) in [("2", "1", true), ("1", "1000m", false), ("1", "2", false)] {
            assert_eq!(pod(new).is_below(&pod(old)), expected, "{old} {new}");
        }
    }

    /// Spec, requested CPU, CPU and memory for scoring.
    #[test]
    fn pod_requests() {
        let cpu = |amount: &str| json!({ "requests": { "cpu": amount } });
        let free = json!({ "name": "free" });
        const MEMORY: i64 = DEFAULT_MEMORY_REQUEST;
        let table = [
            (
                json!({
                    "containers": [{ "name": "a", "resources": cpu("100m") }, { "name": "b", "resources": cpu("200m") }],
                    "initContainers": [
                        { "name": "i", "resources": cpu("250m") },
                        { "name": "side", "restartPolicy": "Always", "resources": cpu("50m") },
                        { "name": "j", "resources": cpu("500m") },
                    ],
                    "overhead": { "cpu": "10m" },
                }),
                // The sidecar and the last init container run at the same time, before the main containers.
                560,
                [560, 3 * MEMORY],
            ),
            (json!({ "containers": [free, free] }), 0, [200, 2 * MEMORY]),
            (json!({ "containers": [free], "resources": cpu("3") }), 3000, [3000, MEMORY]),
        ];
        for (spec, requested, nonzero) in table {
            let pod: Pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
            let requests = PodRequests::new(&pod);
            let cpu = requests.amount(&Resource::Cpu);
            assert_eq!((cpu, requests.nonzero), (requested, nonzero), "{spec}");
        }
    }
}
