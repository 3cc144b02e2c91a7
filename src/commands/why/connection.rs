//! `trireme why --to`: reads the objects that a connection depends on.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use console::why::{Kind, check_name, parse_kind};
use kube::ResourceExt;
use network::trace::{CLUSTER_POLICY_GROUP, CLUSTER_POLICY_KINDS, Objects};
use serde_json::Value;

use super::destination::{Destination, Host};
use super::reader::{Reader, Resource, join, require};
use super::verdict::{self, Question};
use crate::commands::admin::connect::Target;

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
    target: &Target,
    (kind, name): (&str, &str),
    namespace: &str,
    to: &Destination,
) -> Result<String> {
    let kind = parse_kind(kind)?;
    let has_pods = kind.name == "pod" || kind.prefix.starts_with("apis/");
    ensure!(has_pods, "a {} opens no connections: with --to, name a pod or a workload", kind.name);
    [name, namespace].into_iter().try_for_each(check_name)?;
    let reader = Reader::connect(target)?;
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
    let mut optional = |objects: Result<Vec<Value>, String>, subject: &str| {
        let note =
            |missing| notes.push(format!("The answer ignores {subject}. Missing permissions: {missing}."));
        objects.map_err(note).ok()
    };
    let (resources, may_be_anywhere) = match &to.host {
        Host::Pod(_) => (&NAMESPACED[..2], false),
        Host::Address(_) => (&NAMESPACED[..], true),
        Host::Service(name) => {
            let service = reader.get(SERVICE, &to.namespace, name)?.unwrap_or_default();
            let has_own_endpoints =
                |own: &Value| own["spec"]["selector"].is_null() && own["spec"]["type"] != "ExternalName";
            (&NAMESPACED[..], service.iter().any(has_own_endpoints))
        }
    };
    let everywhere = || join(resources.iter().chain([&NAMESPACE]).map(|resource| reader.list(*resource, "")));
    let all = if may_be_anywhere { optional(everywhere()?, "other namespaces") } else { None };
    let in_namespace = |name: &str| {
        join(
            resources
                .iter()
                .map(|resource| reader.list(*resource, name))
                .chain([reader.get(NAMESPACE, "", name)]),
        )
    };
    let mut objects = match all {
        Some(all) => all,
        None => {
            require(join(BTreeSet::from([namespace, to.namespace.as_str()]).into_iter().map(in_namespace))?)?
        }
    };
    let of_nodes = "nodes: their addresses, zones and network add-ons";
    objects.extend(optional(reader.list(["v1", "Node", "nodes"], "")?, of_nodes).unwrap_or_default());
    for (kind, resource) in CLUSTER_POLICY_KINDS {
        if let Some(version) = reader.find_version(CLUSTER_POLICY_GROUP, resource)? {
            let policies = reader.list([&version, kind, resource], "")?;
            objects.extend(
                optional(policies, "cluster-wide policies, which may overrule it").unwrap_or_default(),
            );
        }
    }
    Ok(objects)
}
