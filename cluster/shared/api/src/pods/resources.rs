//! Effective requests and limits of a pod, and its QoS class.
//!
//! The rules are those of Kubernetes 1.36 (`k8s.io/component-helpers/resource`):
//! - Main containers and sidecars run at the same time: their amounts add up. Init containers run before, one after the
//!   other, each beside the sidecars that started earlier. The highest amount needed at any time counts.
//! - Pod-level requests and limits replace this result for CPU, memory and huge pages.
//! - The pod's overhead is added; to limits only where there is one.

use std::collections::{BTreeMap, HashMap};

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as QuantityText;

use crate::formats::amounts::{Amounts, add, amounts, raise};
use crate::formats::quantity::Quantity;
use crate::json::{Value, get, items, text};

/// Quality of service class of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QosClass {
    Guaranteed,
    Burstable,
    BestEffort,
}

impl QosClass {
    /// Returns the name in `status.qosClass`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Guaranteed => "Guaranteed",
            Self::Burstable => "Burstable",
            Self::BestEffort => "BestEffort",
        }
    }
}

/// Resources of a pod, read from its spec and status. The methods use the spec, unless [`Self::with_status`] was called.
#[derive(Clone, Debug, Default)]
pub struct PodResources {
    containers: Vec<Resources>,
    /// Init containers, and whether they are sidecars.
    init_containers: Vec<(bool, Resources)>,
    pod_level: Resources,
    overhead: Amounts,
    /// The node can never satisfy the pending resize.
    is_resize_infeasible: bool,
}

/// Resources of a container or of the pod as a whole.
#[derive(Clone, Debug, Default)]
struct Resources {
    spec: Requirements,
    /// `status.allocatedResources`: requests that the node has granted.
    allocated: Amounts,
    /// `status.resources`: requests and limits in force.
    actual: Option<Requirements>,
}

#[derive(Clone, Debug, Default)]
struct Requirements {
    requests: Amounts,
    limits: Amounts,
}

/// Selects the requests or the limits.
type Kind = fn(&Requirements) -> &Amounts;

const REQUESTS: Kind = |requirements| &requirements.requests;
const LIMITS: Kind = |requirements| &requirements.limits;

impl PodResources {
    /// Includes what the node reports: until a resize is complete, the highest of the desired, allocated and actual
    /// amounts counts. The scheduler and quotas use this.
    pub fn with_status(mut self) -> Self {
        let is_infeasible = self.is_resize_infeasible;
        let sidecars = self.init_containers.iter_mut().filter(|(is_sidecar, _)| *is_sidecar);
        for container in self.containers.iter_mut().chain(sidecars.map(|(_, resources)| resources)) {
            container.include_status(is_infeasible);
        }
        // The status of the pod includes its overhead, and lists resources that have no pod-level amount.
        let known = self.pod_level.spec.clone();
        subtract(&mut self.pod_level.allocated, &self.overhead);
        if let Some(actual) = &mut self.pod_level.actual {
            subtract(&mut actual.requests, &self.overhead);
            subtract(&mut actual.limits, &self.overhead);
        }
        self.pod_level.include_status(is_infeasible);
        let Requirements { requests, limits } = &mut self.pod_level.spec;
        requests.retain(|name, _| known.requests.contains_key(name));
        limits.retain(|name, _| known.limits.contains_key(name));
        self
    }

    /// Leaves out the pod's overhead, as a LimitRange does.
    pub fn without_overhead(mut self) -> Self {
        self.overhead.clear();
        self
    }

    /// Sets requests that containers do not specify.
    pub fn with_default_requests(mut self, defaults: &Amounts) -> Self {
        let init_containers = self.init_containers.iter_mut().map(|(_, resources)| resources);
        for container in self.containers.iter_mut().chain(init_containers) {
            for (name, amount) in defaults {
                container.spec.requests.entry(name.clone()).or_insert(*amount);
            }
        }
        self
    }

    /// Returns the requests of the pod.
    pub fn requests(&self) -> Amounts {
        let mut total = self.total(REQUESTS);
        add(&mut total, &self.overhead);
        total
    }

    /// Returns the limits of the pod. Includes resources that only some containers limit: see [`Self::is_limited`].
    pub fn limits(&self) -> Amounts {
        let mut total = self.total(LIMITS);
        for (name, overhead) in &self.overhead {
            if let Some(limit) = total.get_mut(name).filter(|limit| !limit.is_zero()) {
                *limit = limit.plus(overhead);
            }
        }
        total
    }

    /// Returns the requests of the containers, without pod-level requests and overhead.
    pub fn container_requests(&self) -> Amounts {
        self.containers_total(REQUESTS)
    }

    /// Like [`Self::container_requests`], for limits.
    pub fn container_limits(&self) -> Amounts {
        self.containers_total(LIMITS)
    }

    /// Returns whether the pod has a request of its own for any resource.
    pub fn has_pod_level_requests(&self) -> bool {
        self.pod_level.spec.requests.keys().any(|name| is_pod_level(name))
    }

    /// Returns whether a resource is limited for the pod as a whole: by a pod-level limit, or by limits of all containers.
    pub fn is_limited(&self, resource: &str) -> bool {
        let is_limited = |r: &Resources| r.spec.limits.get(resource).is_some_and(|limit| !limit.is_zero());
        is_limited(&self.pod_level) || self.all_containers().all(is_limited)
    }

    /// Returns the QoS class: `Guaranteed` if requests equal limits for CPU and memory in all containers, `BestEffort` if
    /// there are none. Pod-level resources alone determine the class if they are set.
    pub fn qos_class(&self) -> QosClass {
        let Requirements { requests, limits } = &self.pod_level.spec;
        let classes: Vec<QosClass> = match requests.keys().chain(limits.keys()).any(|name| is_pod_level(name))
        {
            true => vec![self.pod_level.spec.qos_class()],
            false => self.all_containers().map(|container| container.spec.qos_class()).collect(),
        };
        match classes.split_first() {
            None => QosClass::BestEffort,
            Some((first, others)) if others.iter().all(|class| class == first) => *first,
            Some(_) => QosClass::Burstable,
        }
    }

    fn all_containers(&self) -> impl Iterator<Item = &Resources> {
        self.containers.iter().chain(self.init_containers.iter().map(|(_, resources)| resources))
    }

    fn total(&self, kind: Kind) -> Amounts {
        let mut total = self.containers_total(kind);
        let pod_level = kind(&self.pod_level.spec).iter().filter(|(name, _)| is_pod_level(name));
        total.extend(pod_level.map(|(name, amount)| (name.clone(), *amount)));
        total
    }

    fn containers_total(&self, kind: Kind) -> Amounts {
        let mut total = Amounts::new();
        for container in &self.containers {
            add(&mut total, kind(&container.spec));
        }
        let mut sidecars = Amounts::new();
        let mut peak = Amounts::new();
        for (is_sidecar, container) in &self.init_containers {
            let mut running = sidecars.clone();
            add(&mut running, kind(&container.spec));
            raise(&mut peak, &running);
            if *is_sidecar {
                sidecars = running;
            }
        }
        add(&mut total, &sidecars);
        raise(&mut total, &peak);
        total
    }
}

impl Resources {
    fn include_status(&mut self, is_resize_infeasible: bool) {
        let Some(actual) = self.actual.take() else { return };
        if is_resize_infeasible {
            self.spec = Requirements::default();
        }
        raise(&mut self.spec.requests, &actual.requests);
        raise(&mut self.spec.requests, &self.allocated);
        raise(&mut self.spec.limits, &actual.limits);
    }
}

impl Requirements {
    fn qos_class(&self) -> QosClass {
        let zero = Quantity::default();
        let of = |name: &str| {
            let limit = self.limits.get(name).unwrap_or(&zero);
            // The default request is the limit.
            (self.requests.get(name).unwrap_or(limit), limit)
        };
        let amounts = ["cpu", "memory"].map(of);
        if amounts.iter().all(|(request, limit)| request.is_zero() && limit.is_zero()) {
            return QosClass::BestEffort;
        }
        match amounts.iter().all(|(request, limit)| request == limit && !limit.is_zero()) {
            true => QosClass::Guaranteed,
            false => QosClass::Burstable,
        }
    }
}

/// Returns whether pods can have requests and limits of their own for this resource.
fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
}

/// Subtracts amounts, down to zero.
fn subtract(total: &mut Amounts, less: &Amounts) {
    for (name, amount) in less {
        if let Some(left) = total.get_mut(name) {
            *left = left.minus(amount).max(Quantity::default());
        }
    }
}

/// Reads a pod in JSON form.
impl From<&Value> for PodResources {
    fn from(pod: &Value) -> Self {
        Self::from_json(get(pod, "spec"), get(pod, "status"))
    }
}

impl PodResources {
    /// Reads a pod spec in JSON form.
    pub fn from_spec(spec: &Value) -> Self {
        Self::from_json(spec, &Value::Null)
    }

    fn from_json(spec: &Value, status: &Value) -> Self {
        let statuses =
            items(status, "containerStatuses").iter().chain(items(status, "initContainerStatuses"));
        let statuses: HashMap<&str, &Value> = statuses.map(|status| (text(status, "name"), status)).collect();
        let container = |container: &Value| {
            let status = statuses.get(text(container, "name")).copied();
            json_resources(&container["resources"], status.unwrap_or(&Value::Null))
        };
        let init_container = |init: &Value| (text(init, "restartPolicy") == "Always", container(init));
        let pending = items(status, "conditions").iter().find(|c| text(c, "type") == "PodResizePending");
        Self {
            containers: items(spec, "containers").iter().map(container).collect(),
            init_containers: items(spec, "initContainers").iter().map(init_container).collect(),
            pod_level: json_resources(get(spec, "resources"), status),
            overhead: amounts(get(spec, "overhead")),
            is_resize_infeasible: pending.is_some_and(|condition| text(condition, "reason") == "Infeasible"),
        }
    }
}

fn json_resources(spec: &Value, status: &Value) -> Resources {
    let requirements = |of: &Value| Requirements {
        requests: amounts(get(of, "requests")),
        limits: amounts(get(of, "limits")),
    };
    let actual = get(status, "resources");
    Resources {
        spec: requirements(spec),
        allocated: amounts(get(status, "allocatedResources")),
        actual: (!actual.is_null()).then(|| requirements(actual)),
    }
}

impl From<&Pod> for PodResources {
    fn from(pod: &Pod) -> Self {
        let Some(spec) = &pod.spec else { return Self::default() };
        let status = pod.status.as_ref();
        let statuses = status.into_iter().flat_map(|status| {
            status.container_statuses.iter().chain(&status.init_container_statuses).flatten()
        });
        let statuses: HashMap<&str, &ContainerStatus> =
            statuses.map(|status| (&*status.name, status)).collect();
        let container = |container: &Container| {
            let status = statuses.get(&*container.name);
            Resources {
                spec: requirements(container.resources.as_ref()),
                allocated: typed_amounts(status.and_then(|status| status.allocated_resources.as_ref())),
                actual: status.and_then(|status| status.resources.as_ref()).map(|r| requirements(Some(r))),
            }
        };
        let init_container =
            |init: &Container| (init.restart_policy.as_deref() == Some("Always"), container(init));
        let mut conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
        let pending = conditions.find(|condition| condition.type_ == "PodResizePending");
        Self {
            containers: spec.containers.iter().map(container).collect(),
            init_containers: spec.init_containers.iter().flatten().map(init_container).collect(),
            pod_level: Resources {
                spec: requirements(spec.resources.as_ref()),
                allocated: typed_amounts(status.and_then(|status| status.allocated_resources.as_ref())),
                actual: status.and_then(|status| status.resources.as_ref()).map(|r| requirements(Some(r))),
            },
            overhead: typed_amounts(spec.overhead.as_ref()),
            is_resize_infeasible: pending
                .is_some_and(|pending| pending.reason.as_deref() == Some("Infeasible")),
        }
    }
}

fn requirements(of: Option<&ResourceRequirements>) -> Requirements {
    Requirements {
        requests: typed_amounts(of.and_then(|of| of.requests.as_ref())),
        limits: typed_amounts(of.and_then(|of| of.limits.as_ref())),
    }
}

fn typed_amounts(list: Option<&BTreeMap<String, QuantityText>>) -> Amounts {
    list.into_iter().flatten().map(|(name, text)| (name.clone(), text.into())).collect()
}

#[cfg(test)]
mod tests {
    use crate::json::json;

    use super::*;

    /// Reads a pod in both forms, and checks that the results are the same.
    fn read(pod: Value, view: impl Fn(PodResources) -> PodResources) -> PodResources {
        let typed: Pod = crate::json::from_value(pod.clone()).unwrap();
        let typed = view(PodResources::from(&typed));
        let json = view(PodResources::from(&pod));
        assert_eq!(format!("{typed:?}"), format!("{json:?}"));
        json
    }

    fn shown(amounts: &Amounts) -> String {
        amounts.iter().map(|(name, amount)| format!("{name}={amount}")).collect::<Vec<_>>().join(" ")
    }

    fn container(name: &str, requests: Value, limits: Value) -> Value {
        json!({"name": name, "resources": {"requests": requests, "limits": limits}})
    }

    /// Returns a container with the same CPU request and limit.
    fn cpu(amount: &str) -> Value {
        container("c", json!({"cpu": amount}), json!({"cpu": amount}))
    }

    fn sidecar(amount: &str) -> Value {
        let mut sidecar = cpu(amount);
        sidecar["restartPolicy"] = json!("Always");
        sidecar
    }

    /// Spec, requests, limits.
    #[test]
    fn totals_of_a_spec() {
        let unlimited = container("free", json!({}), json!({}));
        let table = [
            (json!({"containers": [cpu("100m"), cpu("200m")]}), "cpu=300m", "cpu=300m"),
            (json!({"containers": [cpu("500e-3"), cpu("1")]}), "cpu=1500e-3", "cpu=1500e-3"),
            (json!({"containers": [cpu("100m")], "initContainers": [cpu("1")]}), "cpu=1", "cpu=1"),
            (json!({"containers": [cpu("2")], "initContainers": [cpu("1")]}), "cpu=2", "cpu=2"),
            // A sidecar counts beside the main containers, and beside later init containers.
            (json!({"containers": [cpu("2")], "initContainers": [sidecar("1")]}), "cpu=3", "cpu=3"),
            (json!({"containers": [cpu("2")], "initContainers": [sidecar("1"), cpu("5")]}), "cpu=6", "cpu=6"),
            (json!({"containers": [cpu("2")], "initContainers": [cpu("5"), sidecar("1")]}), "cpu=5", "cpu=5"),
            // Overhead raises an existing limit only.
            (
                json!({"containers": [cpu("1"), unlimited], "overhead": {"cpu": "50m", "memory": "1Mi"}}),
                "cpu=1050m memory=1Mi",
                "cpu=1050m",
            ),
            (json!({"containers": [cpu("0")], "overhead": {"cpu": "50m"}}), "cpu=50m", "cpu=0"),
            // Pod-level amounts replace those of the containers, except for other resources.
            (
                json!({
                    "containers": [container("c", json!({"cpu": "1", "example.com/a": "1"}), json!({"cpu": "1"}))],
                    "resources": {"requests": {"cpu": "3", "example.com/a": "5"}, "limits": {"memory": "1Gi"}},
                    "overhead": {"cpu": "500m"},
                }),
                "cpu=3500m example.com/a=1",
                "cpu=1500m memory=1Gi",
            ),
        ];
        for (spec, requests, limits) in table {
            let resources = read(json!({"spec": spec}), |resources| resources);
            let totals = (shown(&resources.requests()), shown(&resources.limits()));
            assert_eq!(totals, (requests.to_owned(), limits.to_owned()), "{spec}");
        }
        let overhead = json!({"spec": {"containers": [cpu("1")], "overhead": {"cpu": "50m"}}});
        assert_eq!(shown(&read(overhead, PodResources::without_overhead).requests()), "cpu=1");
    }

    /// Status of the container, reason of the pending resize, requests, limits. The spec has 2 CPUs.
    #[test]
    fn totals_during_a_resize() {
        let status = |allocated: &str, actual: &str| {
            json!({"name": "c", "allocatedResources": {"cpu": allocated},
                "resources": {"requests": {"cpu": actual}, "limits": {"cpu": actual}}})
        };
        let table = [
            (json!({"name": "c"}), "", "cpu=2", "cpu=2"),
            (json!({"name": "other"}), "", "cpu=2", "cpu=2"),
            (status("2", "2"), "", "cpu=2", "cpu=2"),
            // Shrinks: the container still has more.
            (status("2", "3"), "", "cpu=3", "cpu=3"),
            (status("3", "1"), "", "cpu=3", "cpu=2"),
            // Grows: the node may grant it later, or never.
            (status("1", "1"), "Deferred", "cpu=2", "cpu=2"),
            (status("1", "1"), "Infeasible", "cpu=1", "cpu=1"),
        ];
        for (status, reason, requests, limits) in table {
            let conditions = json!([{"type": "PodResizePending", "status": "True", "reason": reason}]);
            let pod = json!({
                "spec": {"containers": [cpu("2")]},
                "status": {"containerStatuses": [status], "conditions": conditions},
            });
            let resources = read(pod.clone(), PodResources::with_status);
            let totals = (shown(&resources.requests()), shown(&resources.limits()));
            assert_eq!(totals, (requests.to_owned(), limits.to_owned()), "{pod}");
            assert_eq!(shown(&read(pod, |resources| resources).requests()), "cpu=2");
        }
    }

    #[test]
    fn pod_level_totals_during_a_resize() {
        let pod = json!({
            "spec": {
                "containers": [container("c", json!({"memory": "1Gi"}), json!({}))],
                "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "2"}},
                "overhead": {"cpu": "100m"},
            },
            "status": {
                "allocatedResources": {"cpu": "1100m", "memory": "5Gi"},
                "resources": {"requests": {"cpu": "3100m"}, "limits": {"cpu": "3100m"}},
            },
        });
        let resources = read(pod, PodResources::with_status);
        assert_eq!(shown(&resources.requests()), "cpu=3100m memory=1Gi");
        assert_eq!(shown(&resources.limits()), "cpu=3100m");
    }

    #[test]
    fn default_requests_apply_to_each_container() {
        let defaults = amounts(&json!({"cpu": "100m", "memory": "200Mi"}));
        let containers = json!([cpu("1"), container("free", json!({}), json!({}))]);
        let resources =
            read(json!({"spec": {"containers": containers}}), |r| r.with_default_requests(&defaults));
        assert_eq!(shown(&resources.requests()), "cpu=1100m memory=400Mi");
    }

    #[test]
    fn qos_classes() {
        let both = json!({"cpu": "1", "memory": "1Gi"});
        let requests = |requests: Value| container("c", requests, json!({}));
        let table = [
            (json!({"containers": [requests(json!({}))]}), "BestEffort"),
            (json!({"containers": [requests(json!({"cpu": "0"}))]}), "BestEffort"),
            (json!({"containers": [requests(json!({"example.com/a": "1"}))]}), "BestEffort"),
            (json!({"containers": [requests(json!({"cpu": "1"}))]}), "Burstable"),
            (json!({"containers": [container("c", both.clone(), both.clone())]}), "Guaranteed"),
            // The default request is the limit; an explicit 0 is not.
            (json!({"containers": [container("c", json!({}), both.clone())]}), "Guaranteed"),
            (json!({"containers": [container("c", json!({"cpu": "0"}), both.clone())]}), "Burstable"),
            (json!({"containers": [container("c", json!({}), json!({"cpu": "1"}))]}), "Burstable"),
            (
                json!({"containers": [container("c", both.clone(), both.clone()), requests(json!({}))]}),
                "Burstable",
            ),
            (
                json!({"containers": [container("c", both.clone(), both.clone())], "initContainers": [cpu("1")]}),
                "Burstable",
            ),
            (
                json!({"containers": [requests(json!({}))], "resources": {"requests": both, "limits": both}}),
                "Guaranteed",
            ),
            (json!({"containers": [container("c", both.clone(), both)], "resources": {}}), "Guaranteed"),
        ];
        for (spec, class) in table {
            let resources = read(json!({"spec": spec}), |resources| resources);
            assert_eq!(resources.qos_class().as_str(), class, "{spec}");
        }
    }

    #[test]
    fn a_pod_is_limited_if_all_its_containers_are() {
        let free = container("free", json!({}), json!({}));
        let table = [
            (json!({"containers": [cpu("1")]}), true),
            (json!({"containers": [cpu("1"), free]}), false),
            (json!({"containers": [cpu("1")], "initContainers": [free]}), false),
            (json!({"containers": [free], "resources": {"limits": {"cpu": "1"}}}), true),
        ];
        for (spec, is_limited) in table {
            let resources = read(json!({"spec": spec}), |resources| resources);
            assert_eq!(resources.is_limited("cpu"), is_limited, "{spec}");
        }
    }
}
