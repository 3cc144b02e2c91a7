//! Rules of the import: excluded objects, and old API versions that can be read as current ones.

use api::json::Value;
use ipnet::IpNet;
use jiff::{SignedDuration, Timestamp};

/// Kubernetes' default of `--event-ttl`. The database has the expiry of Events in a separate place.
const EVENT_TTL: SignedDuration = SignedDuration::from_hours(1);

/// Keys of internal data below `/registry/`, or their prefixes with a slash, and the reason for excluding them.
const INTERNAL: [(&str, &str); 5] = [
    ("health", "written by k3s to check its database"),
    ("masterleases/", "addresses of the old API servers"),
    ("ranges/", "allocated addresses and node ports: taken from the Services"),
    ("peerserverleases/", "addresses of the old API servers"),
    ("storageversions/", "versions that the old API servers write"),
];

/// Returns true if an object is excluded at this time.
type Condition = fn(&Value, Timestamp) -> bool;

/// Kinds that are imported only in part: `apiVersion/kind`, the condition for excluding an object, and the reason.
const EXCLUDED: [(&str, Condition, &str); 7] = [
    ("v1/Pod", is_mirror_pod, "mirror pods of static pods: a node creates them again for its manifests"),
    ("v1/Event", is_expired, "older than an hour"),
    ("v1/Endpoints", is_of_api_servers, "addresses of the old API servers"),
    ("discovery.k8s.io/v1/EndpointSlice", is_of_api_servers, "addresses of the old API servers"),
    ("coordination.k8s.io/v1/Lease", is_node_heartbeat, "heartbeats of the old nodes"),
    ("coordination.k8s.io/v1/Lease", is_of_control_plane, "held by the old control plane"),
    (
        "apiregistration.k8s.io/v1/APIService",
        is_managed_by_server,
        "the server creates them for its own API groups",
    ),
];

/// Versions whose messages have the same fields as a current version: `apiVersion`, kind (empty: all kinds), current
/// `apiVersion`. kube-apiserver converts an object only when it is written, so old ones are common.
const SAME_FIELDS: [(&str, &str, &str); 23] = [
    ("admissionregistration.k8s.io/v1beta1", "", "admissionregistration.k8s.io/v1"),
    ("apiregistration.k8s.io/v1beta1", "APIService", "apiregistration.k8s.io/v1"),
    ("autoscaling/v2beta2", "HorizontalPodAutoscaler", "autoscaling/v2"),
    ("batch/v1beta1", "CronJob", "batch/v1"),
    ("certificates.k8s.io/v1beta1", "CertificateSigningRequest", "certificates.k8s.io/v1"),
    ("certificates.k8s.io/v1beta1", "ClusterTrustBundle", "certificates.k8s.io/v1"),
    ("certificates.k8s.io/v1beta1", "PodCertificateRequest", "certificates.k8s.io/v1"),
    ("coordination.k8s.io/v1beta1", "Lease", "coordination.k8s.io/v1"),
    ("discovery.k8s.io/v1beta1", "EndpointSlice", "discovery.k8s.io/v1"),
    ("events.k8s.io/v1beta1", "Event", "events.k8s.io/v1"),
    ("flowcontrol.apiserver.k8s.io/v1beta1", "", "flowcontrol.apiserver.k8s.io/v1"),
    ("flowcontrol.apiserver.k8s.io/v1beta2", "", "flowcontrol.apiserver.k8s.io/v1"),
    ("flowcontrol.apiserver.k8s.io/v1beta3", "", "flowcontrol.apiserver.k8s.io/v1"),
    ("networking.k8s.io/v1beta1", "IPAddress", "networking.k8s.io/v1"),
    ("networking.k8s.io/v1beta1", "IngressClass", "networking.k8s.io/v1"),
    ("networking.k8s.io/v1beta1", "ServiceCIDR", "networking.k8s.io/v1"),
    ("node.k8s.io/v1beta1", "RuntimeClass", "node.k8s.io/v1"),
    ("policy/v1beta1", "PodDisruptionBudget", "policy/v1"),
    ("rbac.authorization.k8s.io/v1beta1", "", "rbac.authorization.k8s.io/v1"),
    ("resource.k8s.io/v1beta2", "", "resource.k8s.io/v1"),
    ("scheduling.k8s.io/v1beta1", "PriorityClass", "scheduling.k8s.io/v1"),
    ("storage.k8s.io/v1beta1", "", "storage.k8s.io/v1"),
    ("storagemigration.k8s.io/v1beta1", "StorageVersionMigration", "storagemigration.k8s.io/v1"),
];

/// Returns the kind of an excluded key and the reason, without reading its value.
pub fn excluded_key(key: &str) -> Option<(&str, &'static str)> {
    let key = key.strip_prefix(super::row::PREFIX)?;
    let is_internal = |name: &str| key == name || (name.ends_with('/') && key.starts_with(name));
    let (name, reason) = INTERNAL.iter().find(|(name, _)| is_internal(name))?;
    Some((name.trim_end_matches('/'), reason))
}

/// Returns the reason for excluding an object, or `None` if it is imported.
pub fn excluded(object: &Value, now: Timestamp) -> Option<&'static str> {
    let kind = format!("{}/{}", text(object, "/apiVersion"), text(object, "/kind"));
    let rule = EXCLUDED.iter().find(|(name, condition, _)| *name == kind && condition(object, now))?;
    Some(rule.2)
}

/// Returns the current version with the same fields as an old one.
pub fn current_version(version: &str, kind: &str) -> Option<&'static str> {
    let same = |rule: &&(&str, &str, &str)| rule.0 == version && (rule.1.is_empty() || rule.1 == kind);
    SAME_FIELDS.iter().find(same).map(|(_, _, current)| *current)
}

fn text<'o>(object: &'o Value, path: &str) -> &'o str {
    object.pointer(path).and_then(Value::as_str).unwrap_or_default()
}

fn is_mirror_pod(pod: &Value, _: Timestamp) -> bool {
    pod["metadata"]["annotations"]["kubernetes.io/config.mirror"].is_string()
}

fn is_expired(event: &Value, now: Timestamp) -> bool {
    let times = ["/series/lastObservedTime", "/lastTimestamp", "/eventTime", "/metadata/creationTimestamp"];
    let last = times.iter().filter_map(|path| text(event, path).parse::<Timestamp>().ok()).max();
    last.is_none_or(|last| now.duration_since(last) > EVENT_TTL)
}

fn is_of_api_servers(endpoints: &Value, _: Timestamp) -> bool {
    text(endpoints, "/metadata/namespace") == "default" && text(endpoints, "/metadata/name") == "kubernetes"
}

fn is_node_heartbeat(lease: &Value, _: Timestamp) -> bool {
    text(lease, "/metadata/namespace") == "kube-node-lease"
}

fn is_of_control_plane(lease: &Value, _: Timestamp) -> bool {
    let is_server = lease["metadata"]["labels"]["apiserver.kubernetes.io/identity"].is_string();
    let leaders = ["kube-controller-manager", "kube-scheduler"];
    text(lease, "/metadata/namespace") == "kube-system"
        && (is_server || leaders.contains(&text(lease, "/metadata/name")))
}

fn is_managed_by_server(service: &Value, _: Timestamp) -> bool {
    service["metadata"]["labels"]["kube-aggregator.kubernetes.io/automanaged"].is_string()
}

/// Returns the first range of each family in lists with commas, in their order.
pub fn one_per_family<'l>(lists: impl IntoIterator<Item = &'l str>) -> Vec<IpNet> {
    let mut found: Vec<IpNet> = Vec::new();
    for range in lists
        .into_iter()
        .flat_map(|list| list.split(','))
        .filter_map(|range| range.trim().parse::<IpNet>().ok())
    {
        if found.iter().all(|known| known.addr().is_ipv4() != range.addr().is_ipv4()) {
            found.push(range);
        }
    }
    found
}

/// Returns the range from which nodes get theirs, which are of one family: the smallest one that contains all of them, with a
/// prefix of at most 16 bits, or 56 for IPv6.
pub fn common_range(nodes: impl Iterator<Item = IpNet>) -> Option<IpNet> {
    nodes.fold(None, |range: Option<IpNet>, node| {
        let usual = if node.addr().is_ipv4() { 16 } else { 56 };
        let mut range = range.or_else(|| IpNet::new(node.network(), node.prefix_len().min(usual)).ok())?;
        while !range.contains(&node) {
            range = range.supernet()?;
        }
        Some(range.trunc())
    })
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn objects_of_the_old_control_plane_are_left_out() {
        let now = "2026-01-01T12:00:00Z".parse().unwrap();
        let lease = |namespace: &str, name: &str, labels: Value| {
            let metadata = json!({"namespace": namespace, "name": name, "labels": labels});
            json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata})
        };
        let event = |time: &str| json!({"apiVersion": "v1", "kind": "Event", "lastTimestamp": time});
        let pod = |annotations: Value| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"annotations": annotations}});
        let endpoints = |namespace: &str| json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"namespace": namespace, "name": "kubernetes"}});
        let identity = json!({"apiserver.kubernetes.io/identity": "kube-apiserver"});
        let table = [
            (lease("kube-node-lease", "node-1", json!({})), true),
            (lease("kube-system", "kube-scheduler", json!({})), true),
            (lease("kube-system", "apiserver-x", identity.clone()), true),
            (lease("kube-system", "cert-manager", json!({})), false),
            (lease("shop", "kube-scheduler", identity), false),
            (event("2026-01-01T10:59:59Z"), true),
            (event("2026-01-01T11:00:01Z"), false),
            (pod(json!({"kubernetes.io/config.mirror": "x"})), true),
            (pod(json!({"kubernetes.io/config.hash": "x"})), false),
            (endpoints("default"), true),
            (endpoints("shop"), false),
        ];
        for (object, expected) in table {
            assert_eq!(excluded(&object, now).is_some(), expected, "{object}");
        }
        let keys = [
            ("/registry/ranges/serviceips", true),
            ("/registry/masterleases/10.0.0.1", true),
            ("/registry/health", true),
            ("/registry/healthchecks.example.com/a/b", false),
            ("/registry/services/specs/a/b", false),
            ("/registry/example.com/ranges/a/b", false),
        ];
        for (key, expected) in keys {
            assert_eq!(excluded_key(key).is_some(), expected, "{key}");
        }
    }

    #[test]
    fn old_versions_with_the_same_fields_are_read_as_current_ones() {
        let table = [
            ("policy/v1beta1", "PodDisruptionBudget", Some("policy/v1")),
            ("policy/v1beta1", "PodSecurityPolicy", None),
            ("rbac.authorization.k8s.io/v1beta1", "Role", Some("rbac.authorization.k8s.io/v1")),
            // Its fields have other names since v1.
            ("networking.k8s.io/v1beta1", "Ingress", None),
            ("v1", "Pod", None),
        ];
        for (version, kind, expected) in table {
            assert_eq!(current_version(version, kind), expected, "{version} {kind}");
        }
        let known = |version: &str, kind: &str| api::protobuf::is_known(version, kind);
        for (_, kind, current) in SAME_FIELDS.iter().filter(|(_, kind, _)| !kind.is_empty()) {
            assert!(known(current, kind), "{current} {kind}");
        }
    }

    #[test]
    fn the_range_of_pods_contains_those_of_all_nodes() {
        let table: [(&[&str], Option<&str>); 5] = [
            (&[], None),
            (&["10.42.0.0/24"], Some("10.42.0.0/16")),
            (&["10.42.3.0/24", "10.42.0.0/24"], Some("10.42.0.0/16")),
            (&["10.244.0.0/24", "10.245.1.0/24"], Some("10.244.0.0/15")),
            (&["10.0.0.0/12"], Some("10.0.0.0/12")),
        ];
        for (nodes, expected) in table {
            let range = common_range(nodes.iter().map(|node| node.parse().unwrap()));
            assert_eq!(range.map(|range| range.to_string()).as_deref(), expected, "{nodes:?}");
        }
        let ranges = one_per_family(["fd00::/48, 10.42.0.0/16", "10.43.0.0/16"]);
        assert_eq!(Vec::from_iter(ranges.iter().map(ToString::to_string)), ["fd00::/48", "10.42.0.0/16"]);
    }
}
