//! The verbs `get` and `list` of NodeMetrics and PodMetrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::json::{Value, json};
use api::responses::table::{IncludeObject, partial_metadata};
use api::selector::{FieldSelector, LabelSelector};
use api::{Resource, Status};
use http::StatusCode;
use http::header::ACCEPT;
use registry::request::offload;
use registry::served::ServedResources;
use registry::storage::{Object, View};
use serde::Deserialize;

use super::collector::{Collector, Measured};
use super::documents::{self, GROUP, Item, Kind};
use super::usage::NodeUsage;
use crate::nodes::{Endpoint, reachable_agent};
use crate::reply::{self, Reply};
use crate::request::{Negotiated, Representation, Request, ResponseKind};

/// Number of objects above which they are processed outside of the runtime's worker threads.
const MANY_OBJECTS: usize = 100;
/// Maximum number of warnings about single nodes in one response.
const MAX_NODE_WARNINGS: usize = 5;

/// A selected pod or node.
struct Subject {
    object: Object,
    node: String,
}

#[derive(Deserialize)]
struct Head {
    metadata: Metadata,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
    namespace: Option<String>,
    #[serde(default)]
    labels: Value,
}

/// Answers an authorized request. A list omits nodes that do not respond, and their pods, with a warning.
pub(crate) async fn serve(
    collector: &Arc<Collector>,
    served: &ServedResources,
    view: View,
    request: &Request,
) -> Result<Reply, Status> {
    let info = &request.info;
    let name = match (info.resource.as_str(), info.in_namespace, info.subresource.as_str()) {
        ("nodes", false, "") => "NodeMetrics",
        ("pods", in_namespace, "") if in_namespace || info.verb != "get" => "PodMetrics",
        _ => return Err(Status::no_such_path()),
    };
    let kind = Kind { name, version: &info.version };
    if !matches!(info.verb, "get" | "list") {
        return Err(Status::method_not_allowed(GROUP, &info.resource, info.verb));
    }
    let accept = Negotiated::from_accept(request.header(ACCEPT), ResponseKind::Custom)?;
    let resource = served.resource_set.get("", "v1", &info.resource).ok_or_else(Status::no_such_path)?;
    let (subjects, agents, mut measured) =
        offload::run_blocking_if(view.count(&prefix(resource, request)) > MANY_OBJECTS, || {
            let subjects = select(&view, resource, request)?;
            let (agents, unreachable) = agents_of(&view, &subjects);
            Ok::<_, Status>((subjects, agents, unreachable))
        })?;
    drop(view);
    measured.extend(collector.usage(agents).await);
    let mut reply = offload::run_blocking_if(subjects.len() > MANY_OBJECTS, || {
        let mut items = Vec::new();
        for subject in &subjects {
            if let Some(Ok(usage)) = measured.get(&subject.node) {
                items.extend(item(subject, usage)?);
            }
        }
        let body = accept.with_requested_version(document(request, accept, kind, &items)?);
        Ok::<_, Status>(reply::value(StatusCode::OK, accept, &body, request.pretty()))
    })
    .unwrap_or_else(|status| {
        reply::status(&status, Negotiated::for_error(request.header(ACCEPT)), request.pretty())
    });
    reply::warn(&mut reply, &warnings(&measured));
    Ok(reply)
}

fn prefix(resource: &Resource, request: &Request) -> String {
    match request.info.namespace.as_str() {
        "" => resource.key_prefix(),
        namespace => format!("{}{namespace}/", resource.key_prefix()),
    }
}

/// Returns the nodes or running pods that the request selects.
fn select(view: &View, resource: &Resource, request: &Request) -> Result<Vec<Subject>, Status> {
    let info = &request.info;
    let prefix = prefix(resource, request);
    let selector = |name| if info.verb == "list" { request.query.get(name) } else { "" };
    let labels = LabelSelector::parse(selector("labelSelector"))?;
    let fields = FieldSelector::parse(selector("fieldSelector"))?;
    resource.check_field_selector(&fields)?;
    let fields = resource.index_names(fields);
    let mut subjects = Vec::new();
    for object in view.range(&prefix, None) {
        let name = object.key.rsplit('/').next().unwrap_or_default();
        // Authorization for one object covers only that object.
        if !info.name.is_empty() && name != info.name {
            continue;
        }
        let pairs = object.selectable()?;
        let node = match resource.namespaced {
            true => pairs.field("spec.nodeName").filter(|_| pairs.field("status.phase") == Some("Running")),
            false => Some(name),
        };
        let is_selected =
            labels.matches_by(|key| pairs.label(key)) && fields.matches_by(|key| pairs.field(key));
        if let Some(node) = node.filter(|node| is_selected && !node.is_empty()).map(str::to_owned) {
            subjects.push(Subject { object: object.clone(), node });
        }
    }
    Ok(subjects)
}

/// Returns the agents of the subjects' nodes, and the reasons for nodes that are not asked.
fn agents_of(view: &View, subjects: &[Subject]) -> (Vec<(String, Endpoint)>, BTreeMap<String, Measured>) {
    let mut agents = Vec::new();
    let mut unreachable = BTreeMap::new();
    for name in subjects.iter().map(|subject| &subject.node).collect::<BTreeSet<_>>() {
        match reachable_agent(view, name) {
            Ok(agent) => agents.push((name.clone(), agent)),
            Err(why) => drop(unreachable.insert(name.clone(), Err(why))),
        }
    }
    (agents, unreachable)
}

/// Returns the usage of a subject; `None` for a pod that its node does not report. Names and labels come from the
/// store, so a node can only report pods that are bound to it.
fn item(subject: &Subject, usage: &NodeUsage) -> Result<Option<Item>, Status> {
    let Metadata { name, namespace, labels } = subject.object.parse::<Head>()?.metadata;
    let mut metadata = json!({"name": name});
    if labels.is_object() {
        metadata["labels"] = labels;
    }
    let Some(namespace) = namespace.filter(|namespace| !namespace.is_empty()) else {
        return Ok(Some(Item { metadata, parts: vec![(String::new(), usage.node)] }));
    };
    metadata["namespace"] = namespace.as_str().into();
    Ok(usage.pods.get(&(namespace, name)).map(|parts| Item { metadata, parts: parts.clone() }))
}

fn document(request: &Request, accept: Negotiated, kind: Kind<'_>, items: &[Item]) -> Result<Value, Status> {
    let info = &request.info;
    let single = items.first().filter(|_| info.verb == "get");
    if info.verb == "get" && single.is_none() {
        return Err(Status::not_found(GROUP, &info.resource, &info.name));
    }
    Ok(match (accept.representation, single) {
        (Representation::Table, _) => {
            let include = request.query.get("includeObject");
            let invalid = || Status::bad_request(format!("unrecognized includeObject value: {include:?}"));
            documents::table(kind, items, IncludeObject::parse(include).ok_or_else(invalid)?)
        }
        (Representation::Object, Some(item)) => item.object(kind),
        (Representation::Object, None) => documents::list(kind, items),
        (_, Some(item)) => partial_metadata(&item.object(kind)),
        (_, None) => documents::metadata_list(kind, items),
    })
}

fn warnings(measured: &BTreeMap<String, Measured>) -> Vec<String> {
    let mut failed = measured.iter().filter_map(|(node, usage)| Some((node, usage.as_ref().err()?)));
    let named = failed
        .by_ref()
        .take(MAX_NODE_WARNINGS)
        .map(|(node, why)| format!("no metrics of node {node}: {why}"));
    let mut warnings: Vec<String> = named.collect();
    match failed.count() {
        0 => {}
        1 => warnings.push("no metrics of 1 more node".to_owned()),
        more => warnings.push(format!("no metrics of {more} more nodes")),
    }
    warnings
}
