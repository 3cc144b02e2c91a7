use api::json::{Value, json};
use registry::authorization::{Attributes, Target};

use super::*;

fn on<'a>(verb: &'a str, target: Target<'a>) -> Attributes<'a> {
    Attributes { verb, target }
}

fn listed<'a>(verb: &'a str, group: &'a str, resource: &'a str, fields: &'a str) -> Attributes<'a> {
    let mut target = Target::resource(group, resource, "", "");
    if let Target::Resource { fields: of, .. } = &mut target {
        *of = fields;
    }
    on(verb, target)
}

fn core<'a>(verb: &'a str, resource: &'a str, namespace: &'a str, name: &'a str) -> Attributes<'a> {
    on(verb, Target::resource("", resource, namespace, name))
}

fn sub<'a>(
    verb: &'a str,
    resource: &'a str,
    namespace: &'a str,
    name: &'a str,
    sub: &'a str,
) -> Attributes<'a> {
    on(verb, Target::resource("", resource, namespace, name).with("v1", sub))
}

fn lease<'a>(verb: &'a str, namespace: &'a str, name: &'a str) -> Attributes<'a> {
    on(verb, Target::resource("coordination.k8s.io", "leases", namespace, name))
}

fn slices<'a>(verb: &'a str, fields: &'a str) -> Attributes<'a> {
    listed(verb, "resource.k8s.io", "resourceslices", fields)
}

fn pods<'a>(verb: &'a str, fields: &'a str) -> Attributes<'a> {
    listed(verb, "", "pods", fields)
}

fn no_opinion(why: &str) -> Opinion {
    Opinion::Undecided(why.to_owned())
}

fn assert_opinions(table: &[(Attributes<'_>, Opinion)]) {
    for (attributes, expected) in table {
        assert_eq!(opinion("n1", attributes), *expected, "{attributes:?}");
    }
}

#[test]
fn opinions_depend_on_the_resource_type() {
    assert_opinions(&[
        (core("get", "secrets", "shop", "s"), Opinion::Related(Kind::Secret)),
        (core("watch", "configmaps", "shop", "c"), Opinion::Related(Kind::ConfigMap)),
        (core("list", "secrets", "shop", ""), no_opinion("No Object name found")),
        (core("list", "secrets", "", "s"), no_opinion("can only read namespaced object of this type")),
        (core("update", "secrets", "shop", "s"), no_opinion("can only read resources of this type")),
        (
            core("list", "persistentvolumeclaims", "shop", "c"),
            no_opinion("can only get individual resources of this type"),
        ),
        (sub("patch", "persistentvolumeclaims", "shop", "c", "status"), Opinion::Related(Kind::Claim)),
        (sub("create", "serviceaccounts", "shop", "sa", "token"), Opinion::Related(Kind::ServiceAccount)),
        (
            core("create", "serviceaccounts", "shop", ""),
            no_opinion("can only create tokens for individual service accounts"),
        ),
        (core("get", "nodes", "", "n1"), Opinion::Allow),
        (core("get", "nodes", "", "n2"), no_opinion("node 'n1' cannot read 'n2', only its own Node object")),
        (
            core("list", "nodes", "", ""),
            no_opinion("node 'n1' cannot read all nodes, only its own Node object"),
        ),
        (core("watch", "nodes", "", "n1"), Opinion::Allow),
        (core("delete", "nodes", "", "n1"), no_opinion("")),
        (sub("patch", "nodes", "", "n1", "status"), Opinion::Allow),
        (sub("get", "nodes", "", "n1", "proxy"), no_opinion("")),
    ]);
}

#[test]
fn opinions_on_pods_leases_and_resource_slices() {
    assert_opinions(&[
        (core("get", "pods", "shop", "p"), Opinion::Related(Kind::Pod)),
        (pods("list", "spec.nodeName=n1"), Opinion::Allow),
        (pods("watch", "status.phase!=Failed,spec.nodeName=n1"), Opinion::Allow),
        (
            pods("list", "spec.nodeName!=n1"),
            no_opinion("can only list/watch pods with spec.nodeName field selector"),
        ),
        (
            pods("list", "spec.nodeName=n2"),
            no_opinion("can only list/watch pods with spec.nodeName field selector"),
        ),
        (pods("deletecollection", "spec.nodeName=n1"), no_opinion("")),
        (sub("create", "pods", "shop", "p", "eviction"), Opinion::Allow),
        (sub("create", "pods", "shop", "p", "exec"), no_opinion("")),
        (sub("create", "pods", "shop", "p", "binding"), no_opinion("")),
        (lease("update", "kube-node-lease", "n1"), Opinion::Allow),
        (
            lease("update", "kube-node-lease", "n2"),
            no_opinion("can only access node lease with the same name as the requesting node"),
        ),
        (
            lease("get", "kube-system", "n1"),
            no_opinion("can only access leases in the \"kube-node-lease\" system namespace"),
        ),
        (
            lease("list", "kube-node-lease", ""),
            no_opinion("can only get, create, update, patch, or delete a node lease"),
        ),
        (slices("list", "spec.nodeName=n1"), Opinion::Allow),
        (
            slices("deletecollection", ""),
            no_opinion("can only list/watch/deletecollection resourceslices with nodeName field selector"),
        ),
        (core("list", "services", "", ""), Opinion::Rules),
        (on("get", Target::Url("/metrics")), Opinion::Rules),
    ]);
    assert!(RULES.iter().any(|rule| rule.allows(&core("list", "services", "", ""))));
    assert!(!RULES.iter().any(|rule| rule.allows(&core("list", "namespaces", "", ""))));
}

fn pod(node: &str, secret: &str) -> Value {
    json!({
        "metadata": {"name": "p", "namespace": "shop"},
        "spec": {
            "nodeName": node, "serviceAccountName": "sa", "imagePullSecrets": [{"name": secret}],
            "volumes": [{"persistentVolumeClaim": {"claimName": "c"}}],
        },
    })
}

const POD: &str = "/core/pods/shop/p";

/// Applies a change of a pod from `old` to `new`.
fn change(graph: &mut Graph, old: Option<&Value>, new: Option<&Value>) {
    let node = |pod: &'_ Value| pod["spec"]["nodeName"].as_str().unwrap_or_default().to_owned();
    let before = old.map(node);
    let now = new.map(|pod| (node(pod), pod.to_string()));
    let now = now.as_ref().map(|(node, text)| (node.as_str(), text.as_bytes()));
    graph.set_pod(POD, before.as_deref(), now.map(|(node, bytes)| (node, base::CompactBytes::new(bytes))));
}

#[test]
fn nodes_are_related_to_objects_of_their_pods() {
    let mut graph = Graph::default();
    let unbound = pod("", "s");
    let bound = pod("n1", "s");
    change(&mut graph, None, Some(&unbound));
    assert!(graph.is_empty());
    change(&mut graph, Some(&unbound), Some(&bound));
    let table = [
        ("n1", Kind::Secret, "shop", "s", true),
        ("n2", Kind::Secret, "shop", "s", false),
        ("n1", Kind::Secret, "other", "s", false),
        ("n1", Kind::ConfigMap, "shop", "s", false),
        ("n1", Kind::ServiceAccount, "shop", "sa", true),
        ("n1", Kind::Claim, "shop", "c", true),
        ("n1", Kind::Volume, "", "v", false),
    ];
    for (node, kind, namespace, name, expected) in table {
        assert_eq!(
            graph.is_related(node, kind, namespace, name),
            expected,
            "{node} {kind:?} {namespace}/{name}"
        );
    }
    // An ephemeral container adds references.
    let mut debugged = bound.clone();
    debugged["spec"]["ephemeralContainers"] = json!([{"envFrom": [{"secretRef": {"name": "d"}}]}]);
    change(&mut graph, Some(&bound), Some(&debugged));
    assert!(graph.is_related("n1", Kind::Secret, "shop", "d"));
    assert!(graph.is_related("n1", Kind::Secret, "shop", "s"));
    change(&mut graph, Some(&debugged), None);
    assert!(graph.is_empty(), "nothing is kept for ever");
}

#[test]
fn pods_may_change_and_leave_before_their_node_asks() {
    let mut graph = Graph::default();
    let bound = pod("n1", "s");
    change(&mut graph, None, Some(&bound));
    change(&mut graph, Some(&bound), Some(&bound));
    assert!(graph.is_related("n1", Kind::Secret, "shop", "s"));
    change(&mut graph, Some(&bound), None);
    change(&mut graph, None, Some(&bound));
    change(&mut graph, Some(&bound), None);
    assert!(graph.is_empty() && !graph.is_related("n1", Kind::Secret, "shop", "s"));
}

#[test]
fn mirror_pods_are_ignored() {
    let mut graph = Graph::default();
    let mut mirror = pod("n1", "s");
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    change(&mut graph, None, Some(&mirror));
    assert!(!graph.is_related("n1", Kind::Secret, "shop", "s"));
}

#[test]
fn volumes_relate_nodes_to_their_secrets() {
    const VOLUME: &str = "/core/persistentvolumes/v";
    let mut graph = Graph::default();
    let volume = json!({"spec": {
        "claimRef": {"namespace": "shop", "name": "c"},
        "csi": {"nodeStageSecretRef": {"namespace": "vault", "name": "k"}},
    }});
    graph.set_volume(VOLUME, Some(volume.to_string().as_bytes()));
    assert!(!graph.is_related("n1", Kind::Volume, "", "v"));
    let pod = pod("n1", "s");
    change(&mut graph, None, Some(&pod));
    assert!(graph.is_related("n1", Kind::Volume, "", "v"));
    assert!(graph.is_related("n1", Kind::Secret, "vault", "k"));
    assert!(!graph.is_related("n2", Kind::Secret, "vault", "k"));
    graph.set_volume(VOLUME, None);
    assert!(!graph.is_related("n1", Kind::Secret, "vault", "k"));
    change(&mut graph, Some(&pod), None);
    assert!(graph.is_empty());
}
