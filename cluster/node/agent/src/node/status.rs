//! Content of the Node object.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use api::accessors::Conditions;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerImage, DaemonEndpoint, Node, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeFeatures,
    NodeRuntimeHandler, NodeRuntimeHandlerFeatures, NodeSpec, NodeStatus, NodeSwapStatus, NodeSystemInfo,
    Taint,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use network::PodNetwork;
use rules::nodes::STALLED;
use runtime::{BUILT_IN_HANDLERS, Handler, Runtime, VersionInfo};
use tokio::sync::watch;

use super::cloud::{CloudProvider, PROVIDED_NODE_IP};
use super::resources::NodeResources;
use crate::devices;
use crate::node::stall::Stall;
use crate::node::trial::TrialReport;
use crate::resources::pressure::Pressures;
use crate::volumes::VolumesInUse;

/// Limits for images in the status, and for names of each; more would make the object large.
const MAX_IMAGES: usize = 50;
const MAX_IMAGE_NAMES: usize = 5;
/// Annotation that the attach-detach controller requires: it attaches the volumes, not this node.
const ATTACHED_BY_CONTROLLER: &str = "volumes.kubernetes.io/controller-managed-attach-detach";

/// The Node object of this node, and what its status reports on.
pub struct NodeObject {
    pub name: String,
    /// One for each address family; not empty.
    pub ips: Vec<IpAddr>,
    pub external_ips: Vec<IpAddr>,
    /// Port of the agent's HTTPS server.
    pub port: u16,
    /// Labels besides the well-known ones.
    pub labels: BTreeMap<String, String>,
    /// Annotations besides the agent's own.
    pub annotations: BTreeMap<String, String>,
    /// Taints added at registration only.
    pub taints: Vec<Taint>,
    pub cloud: CloudProvider,
    pub resources: NodeResources,
    pub version: VersionInfo,
    /// External OCI runtimes.
    pub handlers: Vec<Handler>,
    /// Release of this program.
    pub release: String,
    pub runtime: Arc<Runtime>,
    pub network: Arc<dyn PodNetwork>,
    pub pressures: watch::Receiver<Pressures>,
    pub shutting_down: watch::Receiver<bool>,
    pub stall: watch::Receiver<Option<Stall>>,
    pub trials: watch::Receiver<TrialReport>,
    pub volumes_in_use: Arc<VolumesInUse>,
    /// Resources of device plugins.
    pub devices: watch::Receiver<devices::Resources>,
}

impl NodeObject {
    /// The Node as it is created at registration.
    pub fn registration(&self) -> Node {
        let architecture = self.version.architecture.as_str();
        let mut labels = self.labels.clone();
        let well_known = [
            ("kubernetes.io/hostname", self.name.as_str()),
            ("kubernetes.io/os", "linux"),
            ("kubernetes.io/arch", architecture),
            ("beta.kubernetes.io/os", "linux"),
            ("beta.kubernetes.io/arch", architecture),
        ];
        for (key, value) in well_known {
            labels.insert(key.to_owned(), value.to_owned());
        }
        let mut annotations = BTreeMap::from([(ATTACHED_BY_CONTROLLER.to_owned(), "true".to_owned())]);
        annotations.extend(self.annotations.clone());
        if self.cloud.is_external {
            // Also for a detected address: the node's certificate and the pod network depend on it.
            annotations.insert(
                PROVIDED_NODE_IP.to_owned(),
                self.ips.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
            );
        }
        Node {
            metadata: ObjectMeta {
                name: Some(self.name.clone()),
                labels: Some(labels),
                annotations: Some(annotations),
                ..ObjectMeta::default()
            },
            spec: Some(NodeSpec {
                taints: Some(self.cloud.taints(&self.taints)).filter(|taints| !taints.is_empty()),
                provider_id: self.cloud.provider_id.clone(),
                ..NodeSpec::default()
            }),
            status: Some(self.status(&NodeStatus::default(), Timestamp::now())),
        }
    }

    /// The status at `now`. From `known`, the API's status, come the times of unchanged conditions, and resources that
    /// other clients added to the node.
    pub fn status(&self, known: &NodeStatus, now: Timestamp) -> NodeStatus {
        // The API stores whole seconds, and its status must compare equal to the one that was written.
        let now = Timestamp::from_second(now.as_second()).unwrap_or(now);
        let address = |type_: &str, address: String| NodeAddress { type_: type_.to_owned(), address };
        let health = Health {
            network: self.network.ready(),
            shutting_down: *self.shutting_down.borrow(),
            pressures: *self.pressures.borrow(),
            stall: self.stall.borrow().clone(),
            trials: self.trials.borrow().clone(),
        };
        let mut capacity = quantities(&self.resources.capacity);
        let mut allocatable = allocatable(&self.resources, known);
        for (name, resource) in self.devices.borrow().iter() {
            capacity.insert(name.clone(), count(resource.devices.len()));
            allocatable.insert(name.clone(), count(resource.allocatable().count()));
        }
        let rootless = crate::pod_settings::rootless::condition(known, now);
        let selinux = crate::pod_settings::selinux::condition(&self.runtime.selinux_support(), known, now);
        NodeStatus {
            addresses: (!self.cloud.owns_addresses(known)).then(|| {
                let internal = self.ips.iter().map(|ip| address("InternalIP", ip.to_string()));
                let external = self.external_ips.iter().map(|ip| address("ExternalIP", ip.to_string()));
                internal.chain(external).chain([address("Hostname", self.name.clone())]).collect()
            }),
            capacity: Some(capacity),
            allocatable: Some(allocatable),
            conditions: Some(
                selinux.into_iter().chain(rootless).chain(conditions(&health, known, now)).collect(),
            ),
            daemon_endpoints: Some(NodeDaemonEndpoints {
                kubelet_endpoint: Some(DaemonEndpoint { port: i32::from(self.port) }),
            }),
            node_info: Some(node_info(self.version.clone(), &self.release)),
            images: Some(images(&self.runtime)),
            volumes_in_use: self.volumes_in_use.current().names,
            features: Some(NodeFeatures { supplemental_groups_policy: Some(true) }),
            runtime_handlers: Some(runtime_handlers(&self.handlers)),
            ..NodeStatus::default()
        }
    }
}

/// Formats a number as the API server does.
fn count(devices: usize) -> Quantity {
    (&api::formats::quantity::Quantity::from(devices as i64)).into()
}

fn runtime_handlers(external: &[Handler]) -> Vec<NodeRuntimeHandler> {
    let describe = |name: &str, user_namespaces: bool| NodeRuntimeHandler {
        name: Some(name.to_owned()),
        features: Some(NodeRuntimeHandlerFeatures {
            recursive_read_only_mounts: Some(true),
            user_namespaces: Some(user_namespaces),
        }),
    };
    let built_in =
        BUILT_IN_HANDLERS.into_iter().map(|name| describe(name, !runtime::rootless::is_rootless()));
    built_in.chain(external.iter().map(|handler| describe(&handler.name, false))).collect()
}

fn quantities(amounts: &BTreeMap<String, i64>) -> BTreeMap<String, Quantity> {
    let text = |name: &str, amount: i64| match name {
        "cpu" if amount % 1000 == 0 => (amount / 1000).to_string(),
        "cpu" => format!("{amount}m"),
        "pods" => amount.to_string(),
        _ if amount == 0 => "0".to_owned(),
        _ => format!("{}Ki", amount / 1024),
    };
    amounts.iter().map(|(name, amount)| (name.clone(), Quantity(text(name, *amount)))).collect()
}

/// Allocatable resources. Extended resources that a client added to the capacity (`example.com/dongle`) are included.
fn allocatable(resources: &NodeResources, known: &NodeStatus) -> BTreeMap<String, Quantity> {
    let mut all = quantities(&resources.allocatable);
    let extended = known.capacity.iter().flatten().filter(|(name, _)| name.contains('/'));
    all.extend(extended.map(|(name, amount)| (name.clone(), amount.clone())));
    all
}

fn node_info(v: VersionInfo, release: &str) -> NodeSystemInfo {
    NodeSystemInfo {
        architecture: v.architecture,
        boot_id: v.boot_id,
        container_runtime_version: format!("{}://{}", v.runtime_name, v.runtime_version),
        kernel_version: v.kernel_version,
        kube_proxy_version: String::new(),
        kubelet_version: api::kubernetes_version(release),
        machine_id: v.machine_id,
        operating_system: v.operating_system,
        os_image: v.os_image,
        swap: swap_bytes().map(|bytes| NodeSwapStatus { capacity: Some(bytes) }),
        system_uuid: v.system_uuid,
    }
}

/// Total swap space in bytes; `None` without swap.
fn swap_bytes() -> Option<i64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|l| l.strip_prefix("SwapTotal:"))?;
    let kib: i64 = line.split_whitespace().next()?.parse().ok()?;
    (kib > 0).then_some(kib * 1024)
}

fn images(runtime: &Runtime) -> Vec<ContainerImage> {
    let mut images = runtime.images();
    images.sort_by(|a, b| b.size.cmp(&a.size).then_with(|| a.id.cmp(&b.id)));
    images.truncate(MAX_IMAGES);
    images
        .into_iter()
        .map(|i| ContainerImage {
            names: Some(i.digests.into_iter().chain(i.names).take(MAX_IMAGE_NAMES).collect()),
            size_bytes: Some(i.size as i64),
        })
        .collect()
}

/// Input for the node's conditions.
struct Health {
    network: Result<(), String>,
    shutting_down: bool,
    pressures: Pressures,
    stall: Option<Stall>,
    trials: TrialReport,
}

fn conditions(health: &Health, known: &NodeStatus, now: Timestamp) -> Vec<NodeCondition> {
    let pressure = |is, yes: (&'static str, &str), no: (&'static str, &str)| {
        let (reason, message) = if is { yes } else { no };
        (if is { "True" } else { "False" }, reason, message.to_owned())
    };
    let p = health.pressures;
    let list = [
        (
            "DiskFilling",
            pressure(
                p.disk_filling,
                (
                    "NearEvictionThreshold",
                    "free space or inodes are near the threshold at which pods are evicted",
                ),
                ("SufficientSpace", "free space and inodes are well above the eviction thresholds"),
            ),
        ),
        (
            "MemoryPressure",
            pressure(
                p.memory,
                ("KubeletHasInsufficientMemory", "kubelet has insufficient memory available"),
                ("KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
            ),
        ),
        (
            "DiskPressure",
            pressure(
                p.disk,
                ("KubeletHasDiskPressure", "kubelet has disk pressure"),
                ("KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
            ),
        ),
        (
            "PIDPressure",
            pressure(
                p.pid,
                ("KubeletHasInsufficientPID", "kubelet has insufficient PID available"),
                ("KubeletHasSufficientPID", "kubelet has sufficient PID available"),
            ),
        ),
        ("Ready", ready(health, known)),
    ];
    let build = |(kind, (status, reason, message)): (&str, (&str, &str, String))| {
        let before = known.condition_with(kind, status);
        NodeCondition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_heartbeat_time: Some(Time(now)),
            last_transition_time: before.and_then(|c| c.last_transition_time.clone()).or(Some(Time(now))),
        }
    };
    health.trials.conditions(known).into_iter().chain(list).map(build).collect()
}

fn ready(health: &Health, known: &NodeStatus) -> (&'static str, &'static str, String) {
    let mut problems = Vec::new();
    if let Err(why) = &health.network {
        problems.push(format!("container runtime network not ready: NetworkReady=false {why}"));
    } else {
        problems.extend(health.trials.obstacle(known));
    }
    if health.shutting_down {
        problems.push("node is shutting down".to_owned());
    }
    if let Some(stall) = &health.stall {
        if problems.is_empty() {
            return (stall.status(), STALLED, stall.cause.clone());
        }
        problems.push(stall.cause.clone());
    }
    match problems.as_slice() {
        [] => ("True", "KubeletReady", "kubelet is posting ready status".to_owned()),
        [one] => ("False", "KubeletNotReady", one.clone()),
        several => ("False", "KubeletNotReady", format!("[{}]", several.join(", "))),
    }
}

/// Events for conditions that changed: reason and message.
pub fn condition_events(node: &str, before: &NodeStatus, now: &NodeStatus) -> Vec<(&'static str, String)> {
    let value = |status: &NodeStatus, kind: &str| status.condition(kind).map(|c| c.status == "True");
    let reasons = [
        ("MemoryPressure", "NodeHasInsufficientMemory", "NodeHasSufficientMemory"),
        ("DiskPressure", "NodeHasDiskPressure", "NodeHasNoDiskPressure"),
        ("PIDPressure", "NodeHasInsufficientPID", "NodeHasSufficientPID"),
        ("Ready", "NodeReady", "NodeNotReady"),
    ];
    let changed = reasons.into_iter().filter(|(kind, ..)| value(before, kind) != value(now, kind));
    let reason = changed.map(|(kind, yes, no)| if value(now, kind) == Some(true) { yes } else { no });
    reason.map(|reason| (reason, format!("Node {node} status is now: {reason}"))).collect()
}

/// Returns the message of the event `Rebooted`, if the boot ID has changed.
pub fn reboot_message(node: &str, before: &NodeStatus, now: &NodeStatus) -> Option<String> {
    let before = &before.node_info.as_ref()?.boot_id;
    let now = &now.node_info.as_ref()?.boot_id;
    (!before.is_empty() && before != now).then(|| format!("Node {node} has been rebooted, boot id: {now}"))
}

/// Returns whether anything differs except the time of the last heartbeat.
pub fn differs(a: &NodeStatus, b: &NodeStatus) -> bool {
    let without_heartbeat = |s: &NodeStatus| {
        let mut s = s.clone();
        for c in s.conditions.iter_mut().flatten() {
            c.last_heartbeat_time = None;
        }
        s
    };
    without_heartbeat(a) != without_heartbeat(b)
}

/// Returns whether the API's status needs a correction by the node: a condition that the node owns has another
/// status or reason, the node's address is missing, or a resource is not allocatable yet.
pub fn contradicts(known: &NodeStatus, own: &NodeStatus) -> bool {
    let found = |kind: &str| {
        let same = |c: &&NodeCondition| c.type_ == kind;
        known.conditions.iter().flatten().find(same).map(|c| (&c.status, &c.reason))
    };
    let overruled = own.conditions.iter().flatten().any(|c| found(&c.type_) != Some((&c.status, &c.reason)));
    let allocatable = |name: &String| known.allocatable.as_ref().and_then(|a| a.get(name));
    let mut extended = known.capacity.iter().flatten().filter(|(name, _)| name.contains('/'));
    let address = own.addresses.iter().flatten().next();
    overruled
        || address.is_some_and(|address| !known.addresses.iter().flatten().any(|known| known == address))
        || extended.any(|(name, amount)| {
            allocatable(name) != Some(own.allocatable.as_ref().and_then(|a| a.get(name)).unwrap_or(amount))
        })
}

/// Revision of a Node; 0 if it has none.
pub fn revision(node: &Node) -> u64 {
    node.metadata.resource_version.as_deref().and_then(|r| r.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn status(health: &Health, known: &NodeStatus, now: i64) -> NodeStatus {
        let now = Timestamp::from_second(now).unwrap();
        NodeStatus { conditions: Some(conditions(health, known, now)), ..NodeStatus::default() }
    }

    #[test]
    fn conditions_are_those_of_the_kubelet() {
        let good = Health {
            network: Ok(()),
            shutting_down: false,
            pressures: Pressures::default(),
            stall: None,
            trials: TrialReport::default(),
        };
        let first = status(&good, &NodeStatus::default(), 10);
        let reasons: Vec<&str> =
            condition_events("n1", &NodeStatus::default(), &first).into_iter().map(|(r, _)| r).collect();
        let healthy =
            ["NodeHasSufficientMemory", "NodeHasNoDiskPressure", "NodeHasSufficientPID", "NodeReady"];
        assert_eq!(reasons, healthy);
        let bad = Health {
            network: Err("no address".to_owned()),
            shutting_down: true,
            stall: None,
            trials: TrialReport::default(),
            pressures: Pressures { disk: true, ..Pressures::default() },
        };
        let second = status(&bad, &first, 20);
        let line = |i: usize| {
            let c = &second.conditions.as_ref().unwrap()[i];
            let since = c.last_transition_time.as_ref().unwrap().0.as_second();
            (c.status.clone(), c.reason.clone().unwrap(), since)
        };
        let expected = |status: &str, reason: &str, since| (status.to_owned(), reason.to_owned(), since);
        assert_eq!(line(3), expected("False", "KubeletHasSufficientMemory", 10));
        assert_eq!(line(4), expected("True", "KubeletHasDiskPressure", 20));
        assert_eq!(line(6), expected("False", "KubeletNotReady", 20));
        let message = second.conditions.as_ref().unwrap()[6].message.clone().unwrap();
        assert_eq!(
            message,
            "[container runtime network not ready: NetworkReady=false no address, node is shutting down]"
        );
        let events = condition_events("n1", &first, &second);
        assert_eq!(
            events[0],
            ("NodeHasDiskPressure", "Node n1 status is now: NodeHasDiskPressure".to_owned())
        );
        assert_eq!(events.len(), 2);
        assert!(differs(&first, &second) && !differs(&first, &status(&good, &first, 30)));
    }

    #[test]
    fn a_stall_is_reported_in_ready_and_undone() {
        let health = |stall| Health {
            network: Ok(()),
            shutting_down: false,
            pressures: Pressures::default(),
            stall,
            trials: TrialReport::default(),
        };
        for (is_ready, expected) in [(true, "True"), (false, "False")] {
            let stalled = health(Some(Stall { cause: "disk".to_owned(), is_ready }));
            assert_eq!(ready(&stalled, &NodeStatus::default()), (expected, STALLED, "disk".to_owned()));
            let known = status(&stalled, &NodeStatus::default(), 10);
            assert!(contradicts(&known, &status(&health(None), &known, 20)));
        }
    }

    #[test]
    fn extended_resources_of_other_clients_are_allocatable() {
        let status = |value| -> NodeStatus { serde_json::from_value(value).unwrap() };
        let known =
            status(json!({"capacity": {"cpu": "9", "example.com/dongle": "4"}, "allocatable": {"cpu": "9"}}));
        let resources = NodeResources {
            capacity: [("cpu".to_owned(), 2000)].into(),
            allocatable: [("cpu".to_owned(), 1950)].into(),
        };
        let result = allocatable(&resources, &known);
        let text: Vec<_> = result.iter().map(|(k, v)| format!("{k}={}", v.0)).collect();
        assert_eq!(text, ["cpu=1950m", "example.com/dongle=4"]);
        assert!(contradicts(&known, &NodeStatus::default()));
        let both = json!({"example.com/dongle": "4"});
        assert!(!contradicts(
            &status(json!({"capacity": both, "allocatable": both})),
            &NodeStatus::default()
        ));
    }

    #[test]
    fn a_changed_boot_id_is_a_reboot() {
        let of =
            |id: &str| -> NodeStatus { serde_json::from_value(json!({"nodeInfo": {"bootID": id}})).unwrap() };
        let messages = ["", "b", "a"].map(|before| reboot_message("n1", &of(before), &of("b")));
        assert_eq!(messages, [None, None, Some("Node n1 has been rebooted, boot id: b".to_owned())]);
    }
}
