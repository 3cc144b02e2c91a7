//! `trireme why --to`: reads the objects that a connection depends on.
//!
//! `destination` parses and resolves the other end; `verdict` decides and words the answer.

mod destination;
mod verdict;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use kube::ResourceExt;
use network::trace::{CLUSTER_POLICY_GROUP, CLUSTER_POLICY_KINDS, Objects};
use serde_json::Value;

use crate::cause::{Kind, check_name, parse_kind};
use crate::reader::{Access, Reader, Resource, join, require};
use destination::Host;
use verdict::Question;

pub use destination::Destination;

const NODE: Resource = ["v1", "Node", "nodes"];
const NAMESPACE: Resource = ["v1", "Namespace", "namespaces"];
const SERVICE: Resource = ["v1", "Service", "services"];
/// A connection to a pod needs only the first two.
const NAMESPACED: [Resource; 4] = [
    ["v1", "Pod", "pods"],
    ["networking.k8s.io/v1", "NetworkPolicy", "networkpolicies"],
    SERVICE,
    ["discovery.k8s.io/v1", "EndpointSlice", "endpointslices"],
];

/// Returns the answer for connections from a pod, or from all pods of a workload.
pub fn describe(
    connect: &dyn Fn() -> Result<kube::Client>,
    kind: &str,
    namespace: &str,
    name: &str,
    to: &Destination,
) -> Result<String> {
    let kind = parse_kind(kind)?;
    let has_pods = kind.name == "pod" || kind.is_workload();
    ensure!(has_pods, "the kind {} opens no connections: with --to, name a pod or a workload", kind.name);
    [name, namespace].into_iter().try_for_each(check_name)?;
    let reader = Reader::connect(connect)?;
    let owners = owners(&reader, kind, namespace, name)?;
    let mut notes = Vec::new();
    let objects = Objects::new(read(&reader, namespace, to, &mut notes)?).context("cannot read an object")?;
    let sources = objects.pods.iter().filter(|pod| match kind.name {
        "pod" => pod.uid().is_some_and(|uid| owners.contains(&uid)),
        _ => pod.owner_references().iter().any(|owner| owners.contains(&owner.uid)),
    });
    let source = format!("{}/{name}", kind.name);
    let question = Question { objects: &objects, namespace, source, to, is_complete: notes.is_empty() };
    verdict::answer(&question, &sources.collect::<Vec<_>>(), notes)
}

/// Returns the uid of an object; for a Deployment, those of its ReplicaSets.
fn owners(reader: &Reader, kind: Kind, namespace: &str, name: &str) -> Result<BTreeSet<String>> {
    let version = kind.prefix.split_once('/').map_or("", |(_, version)| version);
    let found = require(reader.get([version, kind.name, kind.plural], namespace, name)?)?;
    let object = found
        .first()
        .with_context(|| format!("{}/{name} does not exist in the namespace {namespace}", kind.name))?;
    let uid = |object: &Value| object["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
    if kind.name != "deployment" {
        return Ok([uid(object)].into());
    }
    let sets = require(reader.list(["apps/v1", "ReplicaSet", "replicasets"], namespace)?)?;
    let is_owned = |set: &&Value| {
        let mut owners = set["metadata"]["ownerReferences"].as_array().into_iter().flatten();
        owners.any(|owner| owner["uid"] == object["metadata"]["uid"])
    };
    Ok(sets.iter().filter(is_owned).map(uid).collect())
}

/// Reads the namespaces of both ends, and as much of the cluster as matters and is permitted. Adds a note for the rest.
fn read(reader: &Reader, namespace: &str, to: &Destination, notes: &mut Vec<String>) -> Result<Vec<Value>> {
    let mut objects = read_ends(reader, namespace, to, notes)?;
    let nodes = reader.list(NODE, "")?;
    let nodes = optional(nodes, "nodes: their addresses, zones and network add-ons", notes);
    objects.extend(nodes.unwrap_or_default());
    for (kind, resource) in CLUSTER_POLICY_KINDS {
        if let Some(version) = reader.find_version(CLUSTER_POLICY_GROUP, resource)? {
            let policies = reader.list([&version, kind, resource], "")?;
            let policies = optional(policies, "cluster-wide policies, which may overrule it", notes);
            objects.extend(policies.unwrap_or_default());
        }
    }
    Ok(objects)
}

/// Reads the namespaces that may contain an end of the connection, and their objects.
fn read_ends(
    reader: &Reader,
    namespace: &str,
    to: &Destination,
    notes: &mut Vec<String>,
) -> Result<Vec<Value>> {
    let resources = match to.host {
        Host::Pod(_) => &NAMESPACED[..2],
        Host::Address(_) | Host::Service(_) => &NAMESPACED[..],
    };
    if may_be_in_any_namespace(reader, to)? {
        let lists = resources.iter().chain([&NAMESPACE]).map(|resource| reader.list(*resource, ""));
        if let Some(objects) = optional(join(lists)?, "other namespaces", notes) {
            return Ok(objects);
        }
    }
    let namespaces = BTreeSet::from([namespace, to.namespace.as_str()]);
    let contents = namespaces.into_iter().map(|name| read_namespace(reader, name, resources));
    require(join(contents)?)
}

/// Returns whether the pods behind a destination may be outside of its namespace.
fn may_be_in_any_namespace(reader: &Reader, to: &Destination) -> Result<bool> {
    let name = match &to.host {
        Host::Pod(_) => return Ok(false),
        Host::Address(_) => return Ok(true),
        Host::Service(name) => name,
    };
    match reader.get(SERVICE, &to.namespace, name)? {
        Access::Granted(services) => Ok(services.iter().any(has_manual_endpoints)),
        // The permissions that the answer requires are reported when the namespace is read.
        Access::Denied(_) => Ok(false),
    }
}

fn has_manual_endpoints(service: &Value) -> bool {
    service["spec"]["selector"].is_null() && service["spec"]["type"] != "ExternalName"
}

/// Reads a Namespace and its objects of these resources.
fn read_namespace(reader: &Reader, name: &str, resources: &[Resource]) -> Result<Access> {
    let lists = resources.iter().map(|resource| reader.list(*resource, name));
    join(lists.chain([reader.get(NAMESPACE, "", name)]))
}

/// Returns objects that the answer can do without. If access was denied, adds a note that the answer ignores `subject`.
fn optional(access: Access, subject: &str, notes: &mut Vec<String>) -> Option<Vec<Value>> {
    match access {
        Access::Granted(objects) => Some(objects),
        Access::Denied(missing) => {
            notes.push(format!("The answer ignores {subject}. Missing permissions: {missing}."));
            None
        }
    }
}
