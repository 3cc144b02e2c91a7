//! Follows an object to the cause that holds it up, and names a command that helps.
//!
//! `objects` reads the API, `answer` is the result. The other files each examine one kind, and call each other where the
//! chain continues: `service` and `workload` lead to `pod`, which leads to `container`, `claim` and `node`.
//! `route` leads to `service`, `claim` to `local_volume`. `failover` has the answers about fencing, `rollout` those about unfinished rollouts.
//! `volume_size` has those about the sizes of local volumes.

mod answer;
mod claim;
mod container;
mod failover;
mod local_volume;
mod namespace;
mod node;
mod objects;
mod pod;
mod rollout;
mod route;
mod service;
#[cfg(test)]
mod tests;
mod volume_size;
mod workload;

use anyhow::{Context, Result, bail};
use api::Status;
use api::json::Value;
use futures::future::BoxFuture;

use answer::Answer;
use objects::{Lookup, Object, Objects};

pub use objects::{Kind, printable};

type Examine = fn(&Objects, &Object) -> Result<Answer>;

/// Kinds with their short names in kubectl.
const KINDS: [(Kind, &str, Examine); 14] = [
    (objects::POD, "po", pod::examine),
    (objects::DEPLOYMENT, "deploy", workload::examine),
    (objects::REPLICA_SET, "rs", workload::examine),
    (objects::STATEFUL_SET, "sts", workload::examine),
    (objects::DAEMON_SET, "ds", workload::examine),
    (objects::JOB, "job", workload::examine),
    (objects::SERVICE, "svc", service::examine),
    (objects::INGRESS, "ing", route::examine_ingress),
    (objects::HTTP_ROUTE, "httproute", route::examine_route),
    (objects::GRPC_ROUTE, "grpcroute", route::examine_route),
    (objects::GATEWAY, "gtw", route::examine_gateway),
    (objects::CLAIM, "persistentvolumeclaim", claim::examine),
    (objects::NODE, "no", node::examine),
    (objects::NAMESPACE, "ns", namespace::examine),
];

/// Returns the answer as text, for the command line. Calls `connect` inside a tokio runtime, if the names are valid.
pub fn describe(
    connect: &dyn Fn() -> Result<kube::Client>,
    kind: &str,
    namespace: &str,
    name: &str,
) -> Result<String> {
    let (kind, examine) = find_kind(kind)?;
    [name, namespace].into_iter().try_for_each(check_name)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let client = runtime.block_on(async { connect() })?;
    let objects = Objects { runtime: runtime.handle().clone(), client };
    let place = if kind.is_namespaced { format!(" in the namespace {namespace}") } else { String::new() };
    match objects.get(kind, namespace, name)? {
        Lookup::Found(object) => Ok(examine(&objects, &object)?.to_string()),
        Lookup::Missing => bail!("{}/{name} does not exist{place}", kind.name),
        Lookup::Forbidden(message) => bail!("{message}"),
    }
}

/// Answers in a server, for the console. `client` has the permissions of the user.
pub fn explain(
    client: kube::Client,
    [resource, namespace, name]: [String; 3],
) -> BoxFuture<'static, Result<Value, Status>> {
    let objects = Objects { runtime: tokio::runtime::Handle::current(), client };
    let examine = move || {
        let failed = |error: anyhow::Error| Status::service_unavailable(format!("{error:#}"));
        let (kind, examine) = find_kind(&resource).map_err(failed)?;
        match objects.get(kind, &namespace, &name).map_err(failed)? {
            Lookup::Found(object) => Ok(api::json::json!(examine(&objects, &object).map_err(failed)?)),
            Lookup::Missing => Err(Status::not_found("", &resource, &name)),
            Lookup::Forbidden(message) => Err(Status::failure(403, "Forbidden", message)),
        }
    };
    let caught = move || {
        base::panics::catch(examine).unwrap_or_else(|_| Err(Status::internal("the examination panicked")))
    };
    Box::pin(async {
        tokio::task::spawn_blocking(caught).await.map_err(|error| Status::internal(error.to_string()))?
    })
}

/// Fails unless `name` is valid for an object.
pub(crate) fn check_name(name: &str) -> Result<()> {
    api::formats::names::subdomain(name)
        .first()
        .map_or(Ok(()), |reason| bail!("invalid name {name:?}: {reason}"))
}

/// Returns the kind with this name or short name.
pub fn parse_kind(text: &str) -> Result<Kind> {
    find_kind(text).map(|(kind, _)| kind)
}

/// Accepts names as kubectl prints and reads them: `deployment.apps`, `deployments`, `deploy`.
fn find_kind(text: &str) -> Result<(Kind, Examine)> {
    let name = text.split('.').next().unwrap_or(text).to_lowercase();
    let found =
        KINDS.iter().find(|(kind, other, _)| [kind.name, kind.plural, other].contains(&name.as_str()));
    let known = || KINDS.map(|(kind, ..)| kind.name).join(", ");
    found
        .map(|(kind, _, examine)| (*kind, *examine))
        .with_context(|| format!("unknown kind {text:?}: use {}", known()))
}
