//! ResourceQuota: usage of an object, matching quotas, and enforcement.
//!
//! The API server charges a quota in the transaction that creates the object. Deletions do not reduce the usage; a
//! controller recalculates it from the existing objects. Both use this module, so that their results agree.

pub mod extended;
mod limited;
mod pod;
mod scope;

pub use limited::{LimitedResource, uncovered};

use api::formats::amounts::{Amounts, add, amounts};
use api::formats::quantity::Quantity;
use api::json::{Value, get, items, text};

/// Resources of the core group that quotas also count under their plain name, without `count/`.
const PLAIN_COUNTS: [&str; 7] = [
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
];

/// The resource type of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupResource<'a> {
    pub group: &'a str,
    pub plural: &'a str,
}

impl<'a> GroupResource<'a> {
    pub fn new(group: &'a str, plural: &'a str) -> Self {
        Self { group, plural }
    }

    fn is(self, plural: &str) -> bool {
        self.group.is_empty() && self.plural == plural
    }

    /// The object count quota's name: `count/configmaps`, `count/deployments.apps`.
    pub fn count_name(self) -> String {
        match self.group {
            "" => format!("count/{}", self.plural),
            group => format!("count/{}.{group}", self.plural),
        }
    }
}

/// Returns the full usage of an object, including resources without a quota.
pub fn usage(of: GroupResource<'_>, object: &Value) -> Amounts {
    let mut used = Amounts::from([(of.count_name(), Quantity::from(1))]);
    if of.is("pods") {
        used.extend(pod::usage(object));
        return used;
    }
    if of.group.is_empty() && PLAIN_COUNTS.contains(&of.plural) {
        used.insert(of.plural.to_owned(), Quantity::from(1));
    }
    if of.is("services") {
        used.extend(service(object));
    }
    if of.is("persistentvolumeclaims") {
        used.extend(claim(object));
    }
    if (of.group, of.plural) == RESOURCE_CLAIMS {
        used.extend(devices(object));
    }
    used
}

/// Returns the names in `hard` that apply to objects of this resource.
pub fn limits<'h>(of: GroupResource<'_>, hard: &'h Amounts) -> impl Iterator<Item = &'h str> {
    let count = of.count_name();
    hard.keys().map(String::as_str).filter(move |name| {
        *name == count
            || (of.group.is_empty() && *name == of.plural && PLAIN_COUNTS.contains(&of.plural))
            || (of.is("pods") && pod::is_compute(name))
            || (of.is("services") && name.starts_with("services."))
            || (of.is("persistentvolumeclaims") && is_storage(name))
            || ((of.group, of.plural) == RESOURCE_CLAIMS && name.ends_with(DEVICES_OF_CLASS))
    })
}

/// Returns whether the quota applies to this object: it limits a resource of it, and its scopes match.
pub fn counts(quota: &Value, of: GroupResource<'_>, object: &Value) -> bool {
    limits(of, &amounts(get(quota, "spec.hard"))).next().is_some() && scope::selects(quota, of, object)
}

/// Sums the usage of several objects, for the resources in `hard` only.
pub fn total<'o>(hard: &Amounts, used: impl Iterator<Item = &'o Amounts>) -> Amounts {
    let mut sum: Amounts = hard.keys().map(|name| (name.clone(), Quantity::default())).collect();
    for (name, amount) in used.flatten() {
        if let Some(total) = sum.get_mut(name) {
            *total = total.plus(amount);
        }
    }
    sum
}

/// A create rejected by a quota.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("exceeded quota: {quota}, requested: {requested}, used: {used}, limited: {limited}")]
    Exceeded { quota: String, requested: String, used: String, limited: String },
    #[error("failed quota: {quota}: must specify {missing}")]
    Unspecified { quota: String, missing: String },
    #[error("status unknown for quota: {quota}, resources: {resources}")]
    Unknown { quota: String, resources: String },
}

/// Returns the quota's new `status.used` when `object` is created or replaces `old`; `None` if it does not change.
pub fn charge(
    quota: &Value,
    of: GroupResource<'_>,
    object: &Value,
    old: Option<&Value>,
) -> Result<Option<Amounts>, Refusal> {
    charge_with(quota, of, object, old, &Amounts::new())
}

/// Like [`charge`], with `more` usage that depends on other objects: [`extended::usage`].
pub fn charge_with(
    quota: &Value,
    of: GroupResource<'_>,
    object: &Value,
    old: Option<&Value>,
    more: &Amounts,
) -> Result<Option<Amounts>, Refusal> {
    let name = || text(quota, "metadata.name").to_owned();
    let hard = amounts(get(quota, "status.hard"));
    let limited_more = more.keys().filter(|name| hard.contains_key(*name)).map(String::as_str);
    let limited: Vec<&str> = limits(of, &hard).chain(limited_more).collect();
    if limited.is_empty() || !scope::selects(quota, of, object) {
        return Ok(None);
    }
    if old.is_none()
        && of.is("pods")
        && let Some(missing) = pod::unspecified(&limited, object)
    {
        return Err(Refusal::Unspecified { quota: name(), missing });
    }
    let before = old.filter(|old| scope::selects(quota, of, old)).map(|old| usage(of, old));
    let mut own = usage(of, object);
    add(&mut own, more);
    let delta = difference(&own, &before.unwrap_or_default(), &limited);
    if delta.is_empty() {
        return Ok(None);
    }
    let mut used = amounts(get(quota, "status.used"));
    let unknown: Vec<&str> = delta.keys().filter(|n| !used.contains_key(*n)).map(String::as_str).collect();
    if !unknown.is_empty() {
        return Err(Refusal::Unknown { quota: name(), resources: unknown.join(",") });
    }
    let after: Amounts = delta.iter().map(|(name, more)| (name.clone(), used[name].plus(more))).collect();
    let exceeds = |name: &&String| !delta[*name].is_negative() && after[*name] > hard[*name];
    let over: Vec<&String> = delta.keys().filter(exceeds).collect();
    if !over.is_empty() {
        let requested = list(&over, &delta);
        let used = list(&over, &used);
        return Err(Refusal::Exceeded { quota: name(), requested, used, limited: list(&over, &hard) });
    }
    used.extend(after);
    Ok(Some(used))
}

/// Returns the increase in usage from `old` to `new`, for the limited resources; unchanged ones are omitted.
fn difference(new: &Amounts, old: &Amounts, limited: &[&str]) -> Amounts {
    let zero = Quantity::default();
    limited
        .iter()
        .map(|name| {
            let more = new.get(*name).unwrap_or(&zero).minus(old.get(*name).unwrap_or(&zero));
            ((*name).to_owned(), more)
        })
        .filter(|(_, more)| !more.is_zero())
        .collect()
}

fn list(names: &[&String], of: &Amounts) -> String {
    names.iter().map(|name| format!("{name}={}", of[*name])).collect::<Vec<_>>().join(",")
}

fn service(service: &Value) -> Amounts {
    let ports = items(service, "spec.ports");
    let chosen = ports.iter().filter(|port| port["nodePort"].as_i64().unwrap_or(0) != 0).count();
    let allocates = get(service, "spec.allocateLoadBalancerNodePorts").as_bool().unwrap_or(true);
    let (balancers, node_ports) = match text(service, "spec.type") {
        "NodePort" => (0, ports.len()),
        "LoadBalancer" if allocates => (1, ports.len()),
        "LoadBalancer" => (1, chosen),
        _ => (0, 0),
    };
    let node_ports = i64::try_from(node_ports).unwrap_or(i64::MAX);
    Amounts::from([
        ("services.loadbalancers".to_owned(), Quantity::from(balancers)),
        ("services.nodeports".to_owned(), Quantity::from(node_ports)),
    ])
}

const RESOURCE_CLAIMS: (&str, &str) = ("resource.k8s.io", "resourceclaims");
const DEVICES_OF_CLASS: &str = ".deviceclass.resource.k8s.io/devices";

/// Returns the most devices of each class that a ResourceClaim can get.
fn devices(claim: &Value) -> Amounts {
    let mut used = Amounts::new();
    for request in claim["spec"]["devices"]["requests"].as_array().into_iter().flatten() {
        let mut most = Amounts::new();
        for choice in request["firstAvailable"].as_array().into_iter().flatten().chain(request.get("exactly"))
        {
            let name =
                format!("{}{DEVICES_OF_CLASS}", choice["deviceClassName"].as_str().unwrap_or_default());
            let count = if choice["allocationMode"] == "All" {
                api::pods::MAX_CLAIMED_DEVICES as i64
            } else {
                choice["count"].as_i64().unwrap_or(1)
            };
            let amount = most.entry(name).or_default();
            *amount = Quantity::from(count).max(*amount);
        }
        for (name, count) in most {
            let amount = used.entry(name).or_default();
            *amount = amount.plus(&count);
        }
    }
    used
}

const OF_CLASS: &str = ".storageclass.storage.k8s.io/";

fn is_storage(name: &str) -> bool {
    name == "requests.storage" || name.contains(OF_CLASS)
}

fn claim(claim: &Value) -> Amounts {
    let class = match text(claim, "spec.storageClassName") {
        "" => get(claim, "metadata.annotations")["volume.beta.kubernetes.io/storage-class"].as_str(),
        named => Some(named),
    };
    let mut used = Amounts::new();
    if let Ok(storage) = Quantity::from_json(&get(claim, "spec.resources.requests")["storage"]) {
        used.insert("requests.storage".to_owned(), storage);
        if let Some(class) = class {
            used.insert(format!("{class}{OF_CLASS}requests.storage"), storage);
        }
    }
    if let Some(class) = class {
        used.insert(format!("{class}{OF_CLASS}persistentvolumeclaims"), Quantity::from(1));
    }
    used
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    const PODS: GroupResource<'_> = GroupResource { group: "", plural: "pods" };

    fn quota(hard: Value, used: Value) -> Value {
        json!({"metadata": {"name": "q"}, "spec": {"hard": hard}, "status": {"hard": hard, "used": used}})
    }

    fn pod(resources: Value) -> Value {
        json!({"spec": {"containers": [{"name": "c", "resources": resources}]}})
    }

    fn shown(amounts: &Amounts) -> Vec<String> {
        amounts.iter().map(|(name, amount)| format!("{name}={amount}")).collect()
    }

    #[test]
    fn usage_of_objects() {
        let ports = json!([{"port": 80}, {"port": 81, "nodePort": 30000}]);
        let table = [
            (GroupResource::new("apps", "deployments"), json!({}), vec!["count/deployments.apps=1"]),
            (GroupResource::new("", "secrets"), json!({}), vec!["count/secrets=1", "secrets=1"]),
            (
                GroupResource::new("", "services"),
                json!({"spec": {"type": "LoadBalancer", "ports": ports}}),
                vec!["count/services=1", "services=1", "services.loadbalancers=1", "services.nodeports=2"],
            ),
            (
                GroupResource::new("", "services"),
                json!({"spec": {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": ports}}),
                vec!["count/services=1", "services=1", "services.loadbalancers=1", "services.nodeports=1"],
            ),
            (
                GroupResource::new("", "persistentvolumeclaims"),
                json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1Gi"}}}}),
                vec![
                    "count/persistentvolumeclaims=1",
                    "gold.storageclass.storage.k8s.io/persistentvolumeclaims=1",
                    "gold.storageclass.storage.k8s.io/requests.storage=1Gi",
                    "persistentvolumeclaims=1",
                    "requests.storage=1Gi",
                ],
            ),
            (
                PODS,
                pod(
                    json!({"requests": {"cpu": "1", "example.com/x": "2"}, "limits": {"cpu": "2", "example.com/x": "2"}}),
                ),
                vec![
                    "count/pods=1",
                    "cpu=1",
                    "limits.cpu=2",
                    "pods=1",
                    "requests.cpu=1",
                    "requests.example.com/x=2",
                ],
            ),
            (PODS, json!({"status": {"phase": "Failed"}}), vec!["count/pods=1"]),
        ];
        for (of, object, expected) in table {
            assert_eq!(shown(&usage(of, &object)), expected, "{object}");
        }
    }

    #[test]
    fn charges_and_rejections() {
        let limited = quota(json!({"pods": "2", "cpu": "1"}), json!({"pods": "1", "cpu": "500m"}));
        let requesting = |cpu: &str| pod(json!({"requests": {"cpu": cpu}}));
        let used = charge(&limited, PODS, &requesting("500m"), None).unwrap().unwrap();
        assert_eq!(shown(&used), ["cpu=1", "pods=2"]);
        for (quota, pod, expected) in [
            (
                &limited,
                requesting("600m"),
                "exceeded quota: q, requested: cpu=600m, used: cpu=500m, limited: cpu=1",
            ),
            (&limited, pod(json!({})), "failed quota: q: must specify cpu for: c"),
            (
                &quota(json!({"pods": "2"}), json!({})),
                requesting("1"),
                "status unknown for quota: q, resources: pods",
            ),
        ] {
            assert_eq!(charge(quota, PODS, &pod, None).unwrap_err().to_string(), expected);
        }
        let other = GroupResource::new("", "secrets");
        assert_eq!(charge(&limited, other, &json!({}), None), Ok(None), "secrets are not limited");
        let before = requesting("250m");
        let updated = charge(&limited, PODS, &requesting("750m"), Some(&before)).unwrap().unwrap();
        assert_eq!(shown(&updated), ["cpu=1", "pods=1"], "only the difference counts");
    }

    #[test]
    fn scopes_select() {
        let scoped = |scope: &str| {
            let mut quota = quota(json!({"pods": "2"}), json!({"pods": "0"}));
            quota["spec"]["scopes"] = json!([scope]);
            quota
        };
        let named = |operator: &str, values: Value| {
            let mut quota = quota(json!({"pods": "2"}), json!({"pods": "0"}));
            let expression = json!({"scopeName": "PriorityClass", "operator": operator, "values": values});
            quota["spec"]["scopeSelector"] = json!({"matchExpressions": [expression]});
            quota
        };
        let best_effort = pod(json!({}));
        let busy = pod(json!({"limits": {"memory": "1Mi"}}));
        let short = json!({"spec": {"activeDeadlineSeconds": 5, "priorityClassName": "high"}});
        for (quota, object, expected) in [
            (scoped("BestEffort"), &best_effort, true),
            (scoped("BestEffort"), &busy, false),
            (scoped("NotBestEffort"), &busy, true),
            (scoped("Terminating"), &short, true),
            (scoped("Terminating"), &best_effort, false),
            (scoped("NotTerminating"), &best_effort, true),
            (named("In", json!(["high", "low"])), &short, true),
            (named("NotIn", json!(["high"])), &short, false),
            (named("Exists", json!([])), &best_effort, false),
            (named("DoesNotExist", json!([])), &best_effort, true),
        ] {
            assert_eq!(counts(&quota, PODS, object), expected, "{} {object}", quota["spec"]);
        }
        assert!(!counts(&scoped("NotTerminating"), GroupResource::new("", "services"), &json!({})));
    }
}
