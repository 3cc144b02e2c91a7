//! Node authorizer: all nodes have a common set of rules; Secrets, ConfigMaps, volumes and similar objects can be
//! read only if a pod bound to the node refers to them. The admission plugin NodeRestriction checks the contents of a
//! node's writes.

mod graph;
#[cfg(test)]
mod tests;

pub(crate) use graph::{Graph, PODS, VOLUMES};

use std::sync::LazyLock;

use api::Status;
use api::selector::FieldSelector;

use super::policy::rules_of_role;
use api::User;
use parking_lot::RwLock;
use registry::authorization::{Attributes, Decision, PolicyRule, Target};
use registry::storage::Store;
use registry::storage::View;

/// Kinds of objects that a node may access only if they are related to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Secret,
    ConfigMap,
    ServiceAccount,
    ResourceClaim,
    /// A PersistentVolumeClaim.
    Claim,
    Volume,
    Pod,
    VolumeAttachment,
    ResourceSlice,
    PodCertificateRequest,
}

/// Opinion on a request by its attributes alone.
#[derive(Debug, PartialEq, Eq)]
enum Opinion {
    Allow,
    Undecided(String),
    /// Allowed if the requested object is related to the node.
    Related(Kind),
    /// Allowed if the common rules of all nodes allow it.
    Rules,
}

/// Common rules of all nodes, from the bootstrap policy: changes of the ClusterRole in the store have no effect.
static RULES: LazyLock<Vec<PolicyRule>> = LazyLock::new(|| rules_of_role("system:node"));

/// Returns allow or no opinion; the other authorizers may still allow the request. `is_allowed_next` returns whether the next
/// one does.
pub(super) async fn decide(
    store: &Store,
    graph: &RwLock<Graph>,
    user: &User,
    attributes: &Attributes<'_>,
    is_allowed_next: &(dyn Fn() -> bool + Sync),
) -> Result<Decision, Status> {
    let Some(node) = user.node() else { return Ok(Decision::no_opinion("")) };
    if node.is_empty() {
        return Ok(Decision::no_opinion(format!("unknown node for user {:?}", user.name)));
    }
    match opinion(node, attributes) {
        Opinion::Allow => Ok(Decision::allow("")),
        Opinion::Undecided(why) => Ok(Decision::no_opinion(why)),
        Opinion::Rules => match RULES.iter().any(|rule| rule.allows(attributes)) {
            true => Ok(Decision::allow("")),
            false => Ok(Decision::no_opinion("")),
        },
        Opinion::Related(kind) => related(store, graph, node, kind, attributes, is_allowed_next).await,
    }
}

/// Returns whether a node asks for its own objects of one of these groups and resources, or writes a status.
pub(super) fn is_own_work(resources: &[(&str, &str)], user: &User, attributes: &Attributes<'_>) -> bool {
    let Target::Resource { group, resource, subresource, .. } = attributes.target else { return false };
    let Some(node) = user.node().filter(|node| !node.is_empty()) else { return false };
    resources.contains(&(group, resource))
        && match (subresource, attributes.verb) {
            ("", "list" | "watch") => selects(attributes, "spec.nodeName", node),
            ("status", "update" | "patch") => true,
            _ => false,
        }
}

fn opinion(node: &str, attributes: &Attributes<'_>) -> Opinion {
    let Target::Resource { group, resource, subresource, .. } = &attributes.target else {
        return Opinion::Rules;
    };
    match (*group, *resource) {
        _ if *subresource == crate::request::HISTORY => no_opinion(""),
        ("", "secrets") => read(Kind::Secret, attributes),
        ("", "configmaps") => read(Kind::ConfigMap, attributes),
        ("", "persistentvolumeclaims") if *subresource == "status" => update_status(attributes),
        ("", "persistentvolumeclaims") => get(Kind::Claim, attributes),
        ("", "persistentvolumes") => get(Kind::Volume, attributes),
        ("resource.k8s.io", "resourceclaims") => get(Kind::ResourceClaim, attributes),
        ("storage.k8s.io", "volumeattachments") => get(Kind::VolumeAttachment, attributes),
        ("", "serviceaccounts") => service_account(attributes),
        ("coordination.k8s.io", "leases") => lease(node, attributes),
        ("storage.k8s.io", "csinodes") => csi_node(node, attributes),
        ("resource.k8s.io", "resourceslices") => resource_slice(node, attributes),
        ("certificates.k8s.io", "podcertificaterequests") => pod_certificate_request(node, attributes),
        ("", "nodes") => node_object(node, attributes),
        ("", "pods") => pod(node, attributes),
        _ => Opinion::Rules,
    }
}

fn no_opinion(why: impl Into<String>) -> Opinion {
    Opinion::Undecided(why.into())
}

/// Returns name, namespace and subresource of the target.
fn target_names<'a>(attributes: &Attributes<'a>) -> (&'a str, &'a str, &'a str) {
    match attributes.target {
        Target::Resource { name, namespace, subresource, .. } => (name, namespace, subresource),
        Target::Url(_) => ("", "", ""),
    }
}

fn require_name(kind: Kind, name: &str) -> Opinion {
    if name.is_empty() { no_opinion("No Object name found") } else { Opinion::Related(kind) }
}

fn read(kind: Kind, attributes: &Attributes<'_>) -> Opinion {
    let (name, namespace, subresource) = target_names(attributes);
    if !matches!(attributes.verb, "get" | "list" | "watch") {
        return no_opinion("can only read resources of this type");
    }
    if !subresource.is_empty() {
        return no_opinion("cannot read subresource");
    }
    if namespace.is_empty() {
        return no_opinion("can only read namespaced object of this type");
    }
    require_name(kind, name)
}

fn get(kind: Kind, attributes: &Attributes<'_>) -> Opinion {
    let (name, _, subresource) = target_names(attributes);
    if attributes.verb != "get" {
        return no_opinion("can only get individual resources of this type");
    }
    if !subresource.is_empty() {
        return no_opinion("cannot get subresource");
    }
    require_name(kind, name)
}

fn update_status(attributes: &Attributes<'_>) -> Opinion {
    match attributes.verb {
        "update" | "patch" => require_name(Kind::Claim, target_names(attributes).0),
        _ => no_opinion("can only get/update/patch this type"),
    }
}

fn service_account(attributes: &Attributes<'_>) -> Opinion {
    let (name, _, subresource) = target_names(attributes);
    if attributes.verb == "get" && subresource.is_empty() {
        return read(Kind::ServiceAccount, attributes);
    }
    if attributes.verb != "create" || name.is_empty() {
        return no_opinion("can only create tokens for individual service accounts");
    }
    if subresource != "token" {
        return no_opinion("can only create token subresource of serviceaccount");
    }
    Opinion::Related(Kind::ServiceAccount)
}

fn lease(node: &str, attributes: &Attributes<'_>) -> Opinion {
    let (name, namespace, _) = target_names(attributes);
    if !matches!(attributes.verb, "get" | "create" | "update" | "patch" | "delete") {
        return no_opinion("can only get, create, update, patch, or delete a node lease");
    }
    if namespace != "kube-node-lease" {
        return no_opinion("can only access leases in the \"kube-node-lease\" system namespace");
    }
    if attributes.verb != "create" && name != node {
        return no_opinion("can only access node lease with the same name as the requesting node");
    }
    Opinion::Allow
}

fn csi_node(node: &str, attributes: &Attributes<'_>) -> Opinion {
    let (name, _, subresource) = target_names(attributes);
    if !matches!(attributes.verb, "get" | "create" | "update" | "patch" | "delete") {
        return no_opinion("can only get, create, update, patch, or delete a CSINode");
    }
    if !subresource.is_empty() {
        return no_opinion("cannot authorize CSINode subresources");
    }
    if attributes.verb != "create" && name != node {
        return no_opinion("can only access CSINode with the same name as the requesting node");
    }
    Opinion::Allow
}

fn resource_slice(node: &str, attributes: &Attributes<'_>) -> Opinion {
    let (name, _, subresource) = target_names(attributes);
    if !subresource.is_empty() {
        return no_opinion("cannot authorize ResourceSlice subresources");
    }
    match attributes.verb {
        // NodeRestriction checks the node name in the object.
        "create" => Opinion::Allow,
        "get" | "update" | "patch" | "delete" => require_name(Kind::ResourceSlice, name),
        "watch" | "list" | "deletecollection" if selects(attributes, "spec.nodeName", node) => Opinion::Allow,
        "watch" | "list" | "deletecollection" => {
            no_opinion("can only list/watch/deletecollection resourceslices with nodeName field selector")
        }
        _ => no_opinion(
            "only the following verbs are allowed for a ResourceSlice: get, watch, list, create, update, patch, delete, deletecollection",
        ),
    }
}

fn pod_certificate_request(node: &str, attributes: &Attributes<'_>) -> Opinion {
    let (name, _, subresource) = target_names(attributes);
    match attributes.verb {
        _ if !subresource.is_empty() => {
            no_opinion("nodes may not access the status subresource of PodCertificateRequests")
        }
        // NodeRestriction checks that it describes a pod of the node.
        "create" => Opinion::Allow,
        "get" => require_name(Kind::PodCertificateRequest, name),
        "list" | "watch" if selects(attributes, "spec.nodeName", node) => Opinion::Allow,
        "list" | "watch" => {
            no_opinion("can only list/watch podcertificaterequests with nodeName field selector")
        }
        verb => no_opinion(format!("nodes may not {verb} podcertificaterequests")),
    }
}

fn node_object(node: &str, attributes: &Attributes<'_>) -> Opinion {
    let (name, _, subresource) = target_names(attributes);
    match (subresource, attributes.verb) {
        // NodeRestriction checks that it is the node's own object.
        ("", "create" | "update" | "patch") | ("status", "update" | "patch") => Opinion::Allow,
        ("", "get" | "list" | "watch") => match name {
            "" => no_opinion(format!("node '{node}' cannot read all nodes, only its own Node object")),
            own if own == node => Opinion::Allow,
            other => no_opinion(format!("node '{node}' cannot read '{other}', only its own Node object")),
        },
        _ => no_opinion(""),
    }
}

fn pod(node: &str, attributes: &Attributes<'_>) -> Opinion {
    let (name, _, subresource) = target_names(attributes);
    match (subresource, attributes.verb) {
        ("", "get") => require_name(Kind::Pod, name),
        ("", "list" | "watch") if selects(attributes, "spec.nodeName", node) => Opinion::Allow,
        ("", "list" | "watch") if !name.is_empty() => Opinion::Related(Kind::Pod),
        ("", "list" | "watch") => no_opinion("can only list/watch pods with spec.nodeName field selector"),
        // NodeRestriction checks that the pods belong to the node.
        ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => Opinion::Allow,
        _ => no_opinion(""),
    }
}

/// Returns whether the field selector requires this value. An invalid selector does not; it is rejected later.
fn selects(attributes: &Attributes<'_>, field: &str, value: &str) -> bool {
    let Target::Resource { fields, .. } = attributes.target else { return false };
    FieldSelector::parse(fields).is_ok_and(|selector| selector.required(field) == Some(value))
}

/// Checks the relation in this replica's state first. Denies only after a linearizable read, because another replica
/// may just have bound the pod.
async fn related(
    store: &Store,
    graph: &RwLock<Graph>,
    node: &str,
    kind: Kind,
    attributes: &Attributes<'_>,
    is_allowed_next: &(dyn Fn() -> bool + Sync),
) -> Result<Decision, Status> {
    let (name, namespace, _) = target_names(attributes);
    let known = match kind {
        Kind::Pod | Kind::PodCertificateRequest | Kind::VolumeAttachment | Kind::ResourceSlice => {
            is_related(graph, &store.local_view().await?, node, kind, (namespace, name))
        }
        _ => graph.write().is_related(node, kind, namespace, name),
    };
    // Roles let every agent watch some ConfigMaps. That needs neither a linearizable read nor a search of the namespace's pods.
    if known
        || (!is_allowed_next()
            && is_related(graph, &store.fresh_view().await?, node, kind, (namespace, name)))
    {
        return Ok(Decision::allow(""));
    }
    Ok(Decision::no_opinion(format!("no relationship found between node '{node}' and this object")))
}

/// Checks the relation in a view. Only the list of volumes that refer to a secret comes from the index: these
/// references exist long before a pod with such a volume is bound.
fn is_related(
    graph: &RwLock<Graph>,
    view: &View,
    node: &str,
    kind: Kind,
    (namespace, name): (&str, &str),
) -> bool {
    let bound_to = |key: String| {
        let object = view.get(&key).and_then(|o| o.parse_value().ok());
        object.is_some_and(|o| o["spec"]["nodeName"] == node)
    };
    match kind {
        Kind::Pod => bound_to(format!("{PODS}{namespace}/{name}")),
        Kind::VolumeAttachment => bound_to(format!("/storage.k8s.io/volumeattachments/{name}")),
        Kind::ResourceSlice => bound_to(format!("/resource.k8s.io/resourceslices/{name}")),
        Kind::PodCertificateRequest => {
            bound_to(format!("/certificates.k8s.io/podcertificaterequests/{namespace}/{name}"))
        }
        Kind::Volume => self::graph::claim_of(view, name).is_some_and(|(namespace, claim)| {
            self::graph::pod_refers_to(view, node, Kind::Claim, &namespace, &claim)
        }),
        Kind::Secret if self::graph::pod_refers_to(view, node, kind, namespace, name) => true,
        Kind::Secret => {
            let volumes = graph.read().volumes_with(namespace, name);
            volumes.iter().any(|volume| is_related(graph, view, node, Kind::Volume, ("", volume)))
        }
        _ => self::graph::pod_refers_to(view, node, kind, namespace, name),
    }
}
