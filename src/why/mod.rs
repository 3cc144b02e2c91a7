//! `trireme why`: follows an object to the cause that holds it up, and names a command that helps.
//!
//! `objects` reads the API, `answer` is the result. The other files each examine one kind, and call each other where the
//! chain continues: `service` and `workload` lead to `pod`, which leads to `container`, `claim` and `node`.

mod answer;
mod claim;
mod container;
mod namespace;
mod node;
mod objects;
mod pod;
mod service;
mod workload;

use anyhow::{Context, Result, bail};
use api::Status;
use futures::future::BoxFuture;
use serde_json::Value;

use crate::admin::connect::Target;
use answer::Answer;
use objects::{Kind, Lookup, Object, Objects};

/// Options of `trireme why`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Object as KIND/NAME. Kinds: pod, deployment, replicaset, statefulset, daemonset, job, service, pvc, node, namespace.
    #[arg(value_name = "KIND/NAME")]
    object: String,
    /// Name of the object, if the first argument is only its kind.
    name: Option<String>,
    /// Namespace of the object.
    #[arg(long, short, default_value = "default")]
    namespace: String,
    #[command(flatten)]
    target: Target,
}

type Examine = fn(&Objects, &Object) -> Result<Answer>;

/// Kinds with their short names in kubectl.
const KINDS: [(Kind, &str, Examine); 10] = [
    (objects::POD, "po", pod::examine),
    (objects::DEPLOYMENT, "deploy", workload::examine),
    (objects::REPLICA_SET, "rs", workload::examine),
    (objects::STATEFUL_SET, "sts", workload::examine),
    (objects::DAEMON_SET, "ds", workload::examine),
    (objects::JOB, "job", workload::examine),
    (objects::SERVICE, "svc", service::examine),
    (objects::CLAIM, "persistentvolumeclaim", claim::examine),
    (objects::NODE, "no", node::examine),
    (objects::NAMESPACE, "ns", namespace::examine),
];

/// Prints the answer.
pub fn run(options: &Options) -> Result<()> {
    let (kind, name) = match &options.name {
        Some(name) => (options.object.as_str(), name.as_str()),
        None => options.object.split_once('/').context("name the object as KIND/NAME, such as pod/web")?,
    };
    let (kind, examine) = find_kind(kind)?;
    for name in [name, &options.namespace] {
        if let Some(reason) = api::names::subdomain(name).first() {
            bail!("invalid name {name:?}: {reason}");
        }
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let client = runtime.block_on(async { options.target.client() })?;
    let objects = Objects { runtime: runtime.handle().clone(), client };
    let place =
        if kind.is_namespaced { format!(" in the namespace {}", options.namespace) } else { String::new() };
    match objects.get(kind, &options.namespace, name)? {
        Lookup::Found(object) => println!("{}", examine(&objects, &object)?),
        Lookup::Missing => bail!("{}/{name} does not exist{place}", kind.name),
        Lookup::Forbidden(message) => bail!("{message}"),
    }
    Ok(())
}

/// Answers in a server, for the console. `api` has the permissions of the user.
pub fn explain(
    api: apiserver::ApiService,
    [resource, namespace, name]: [String; 3],
) -> BoxFuture<'static, Result<Value, Status>> {
    let objects = Objects { runtime: tokio::runtime::Handle::current(), client: client::in_process(api) };
    let examine = move || {
        let failed = |error: anyhow::Error| Status::service_unavailable(format!("{error:#}"));
        let (kind, examine) = find_kind(&resource).map_err(failed)?;
        let is_valid =
            [&name, &namespace].iter().all(|name| name.is_empty() || api::names::subdomain(name).is_empty());
        match if is_valid { objects.get(kind, &namespace, &name).map_err(failed)? } else { Lookup::Missing } {
            Lookup::Found(object) => Ok(serde_json::json!(examine(&objects, &object).map_err(failed)?)),
            Lookup::Missing => Err(Status::not_found("", &resource, &name)),
            Lookup::Forbidden(message) => Err(Status::failure(403, "Forbidden", message)),
        }
    };
    let caught = move || {
        api::panics::catch(examine).unwrap_or_else(|_| Err(Status::internal("the examination panicked")))
    };
    Box::pin(async {
        tokio::task::spawn_blocking(caught).await.map_err(|error| Status::internal(error.to_string()))?
    })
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
