//! Runs the model, and fetches what it asks for with the permissions of the user.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::json::Value;
use futures::{AsyncReadExt, StreamExt};

use super::{List, Read, Request, Response, Snapshot, Unread};
use crate::kinds::{CONFIG_MAP, Kind, POD, SECRET};
use crate::object::{Object, items, text};

const TIMEOUT: Duration = Duration::from_secs(15);
/// A slow node must not delay the rest of the answer.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);
const LOG_BYTES: u64 = 256 << 10;
const PAGE_SIZE: u32 = 2000;
const CONCURRENT_REQUESTS: usize = 32;
/// More requests for one kind than this are replaced by one for all its objects.
const SINGLE_REQUESTS: usize = 24;
/// Stands for the kind of a document.
const DOCUMENT: &str = "server report";

/// Runs `model` until the snapshot has all that it asks for, and returns its last result.
pub async fn evaluate<T: Send + 'static>(
    client: &kube::Client,
    mut snapshot: Snapshot,
    mut model: impl Fn(&Snapshot) -> T + Send + 'static,
) -> Read<T> {
    let fetcher = Fetcher { client, is_silent: AtomicBool::new(false) };
    let panicked = || Unread::failed("object", "the examination panicked");
    loop {
        let run = tokio::task::spawn_blocking(move || {
            base::panics::catch(|| model(&snapshot)).ok().map(|result| (result, snapshot, model))
        });
        let result;
        (result, snapshot, model) = run.await.ok().flatten().ok_or_else(panicked)?;
        let wanted = widened(snapshot.wanted.take(), &snapshot);
        if wanted.is_empty() {
            return Ok(result);
        }
        let requests = futures::stream::iter(wanted).map(async |request| {
            let response = fetcher.fetch(&request).await;
            (request, response)
        });
        let responses: Vec<_> = requests.buffer_unordered(CONCURRENT_REQUESTS).collect().await;
        snapshot.responses.extend(responses);
    }
}

/// Replaces many requests for one kind by one list. Only the Secrets and ConfigMaps that are in use are ever read.
fn widened(mut wanted: BTreeSet<Request>, snapshot: &Snapshot) -> BTreeSet<Request> {
    let kind_in_scope = |request: &Request| match request {
        Request::List { kind, namespace, .. } | Request::Get { kind, namespace, .. } => {
            let is_in_scope = ["", namespace].contains(&snapshot.namespace.as_str()) || !kind.is_namespaced;
            (is_in_scope && ![SECRET, CONFIG_MAP].contains(kind)).then_some(*kind)
        }
        _ => None,
    };
    let mut counts = HashMap::<Kind, usize>::new();
    wanted.iter().filter_map(kind_in_scope).for_each(|kind| *counts.entry(kind).or_default() += 1);
    for (kind, count) in counts {
        let all = Request::all(kind, &snapshot.namespace);
        if count > SINGLE_REQUESTS && !snapshot.responses.contains_key(&all) {
            wanted.retain(|request| kind_in_scope(request) != Some(kind));
            wanted.insert(all);
        }
    }
    wanted
}

struct Fetcher<'a> {
    client: &'a kube::Client,
    /// A read of objects has timed out. The remaining ones fail at once, so that a cluster without a quorum has a quick verdict.
    is_silent: AtomicBool,
}

enum Failure {
    Status(u16, String),
    Other(String),
}

impl Fetcher<'_> {
    async fn fetch(&self, request: &Request) -> Read<Response> {
        let place = |namespace: &str| match namespace {
            "" => String::new(),
            _ => format!(" in the namespace {namespace}"),
        };
        let (kind, permission, response) = match request {
            Request::List { kind, namespace, query } => {
                let permission = format!("list {}{}", kind.plural, place(namespace));
                let mut list = self.list(*kind, namespace, query).await;
                // Permissions are checked first, and no role names a group that is not installed.
                if matches!(list, Err(Failure::Status(403, _)))
                    && let Err(absent @ Failure::Status(404, _)) =
                        self.json(&format!("/{}", kind.prefix)).await
                {
                    list = Err(absent);
                }
                (kind.name, permission, list)
            }
            Request::Get { kind, namespace, name } => {
                let object = self.objects(&format!("{}/{name}", kind.path(namespace))).await;
                let response = object.map(|value| Response::List(List::new(vec![Object::new(*kind, value)])));
                (kind.name, format!("get {}{}", kind.plural, place(namespace)), response)
            }
            Request::Document(path) => {
                (DOCUMENT, format!("get {path}"), self.json(path).await.map(Response::Document))
            }
            Request::Text(path) => (
                DOCUMENT,
                format!("get {path}"),
                self.send(http::Request::get(path), "").await.map(Response::Text),
            ),
            Request::Log(path) => (POD.name, "get pods/log".to_owned(), self.log(path).await),
            Request::DryRun { namespace, pod } => {
                let permission =
                    format!("create pods{}, which a dry run of admission needs", place(namespace));
                (POD.name, permission, self.dry_run(namespace, pod).await)
            }
        };
        match response {
            Ok(response) => Ok(response),
            Err(Failure::Status(404, _)) if matches!(request, Request::List { .. }) => {
                Ok(Response::List(List::new(Vec::new())))
            }
            Err(Failure::Status(404, _)) if !matches!(request, Request::Log(_)) => Ok(Response::Nothing),
            Err(Failure::Status(403, _)) => {
                Err(Unread { kind, reason: format!("you may not {permission}"), is_forbidden: true })
            }
            Err(Failure::Status(_, reason) | Failure::Other(reason)) => Err(Unread::failed(kind, reason)),
        }
    }

    async fn list(&self, kind: Kind, namespace: &str, query: &str) -> Result<Response, Failure> {
        let mut objects = Vec::new();
        let mut token = String::new();
        loop {
            let path = format!("{}?limit={PAGE_SIZE}&continue={token}&{query}", kind.path(namespace));
            let page = self.objects(&path).await?;
            objects.extend(items(&page["items"]).map(|item| Object::new(kind, item.clone())));
            token = client::url_encode(text(&page["metadata"]["continue"]));
            if token.is_empty() {
                return Ok(Response::List(List::new(objects)));
            }
        }
    }

    async fn objects(&self, path: &str) -> Result<Value, Failure> {
        if self.is_silent.load(Ordering::Relaxed) {
            return Err(Failure::timeout());
        }
        let response = self.json(path).await;
        if matches!(&response, Err(Failure::Status(504, _))) {
            self.is_silent.store(true, Ordering::Relaxed);
        }
        response
    }

    async fn json(&self, path: &str) -> Result<Value, Failure> {
        parse(&self.send(http::Request::get(path), "").await?)
    }

    async fn dry_run(&self, namespace: &str, pod: &str) -> Result<Response, Failure> {
        let request = http::Request::post(format!("{}?dryRun=All", POD.path(namespace)));
        match self.send(request.header(http::header::CONTENT_TYPE, "application/json"), pod).await {
            Ok(admitted) => parse(&admitted).map(Response::Document),
            Err(Failure::Status(code, message)) if is_refusal(code, &message) => Ok(Response::Text(message)),
            Err(failure) => Err(failure),
        }
    }

    async fn send(&self, request: http::request::Builder, body: &str) -> Result<String, Failure> {
        let request = request.body(body.into()).map_err(kube::Error::HttpError)?;
        let response = tokio::time::timeout(TIMEOUT, self.client.request_text(request)).await;
        Ok(response.map_err(|_| Failure::timeout())??)
    }

    async fn log(&self, path: &str) -> Result<Response, Failure> {
        let request = http::Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
        let read = async {
            let mut bytes = Vec::new();
            let body = Box::pin(self.client.request_stream(request).await?);
            body.take(LOG_BYTES).read_to_end(&mut bytes).await.map_err(kube::Error::ReadEvents)?;
            match (bytes.len() as u64) < LOG_BYTES {
                true => Ok(Response::Text(String::from_utf8_lossy(&bytes).into_owned())),
                false => Err(Failure::Other("its last lines are too long".to_owned())),
            }
        };
        let response = tokio::time::timeout(LOG_TIMEOUT, read).await;
        response.unwrap_or_else(|_| Err(Failure::Other("the node does not respond".to_owned())))
    }
}

fn parse(body: &str) -> Result<Value, Failure> {
    // A document may be an array.
    let parsed =
        api::json::parse_lazily(body.as_bytes()).map_or_else(|| api::json::parse(body.as_bytes()), Ok);
    parsed.map_err(|error| Failure::Other(format!("the response is not JSON: {error}")))
}

/// Returns whether the failure of a dry run is the decision of admission, which the pod of a controller would get, too.
fn is_refusal(code: u16, message: &str) -> bool {
    let is_about_request = ["cannot create resource", "does not support dry run"];
    let is_final = matches!(code, 400 | 403 | 422) || message.contains("webhook");
    is_final && !is_about_request.iter().any(|part| message.contains(part))
}

impl Failure {
    fn timeout() -> Failure {
        Failure::Status(504, format!("the API server does not respond within {} s", TIMEOUT.as_secs()))
    }
}

impl From<kube::Error> for Failure {
    fn from(error: kube::Error) -> Failure {
        match error {
            kube::Error::Api(status) => Failure::Status(status.code, status.message),
            error => Failure::Other(terminal::errors::with_causes(&terminal::errors::api_error(error))),
        }
    }
}
