//! Reads objects as JSON with the permissions of the user, and names the permissions that are missing.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use kube::api::ListParams;
use serde_json::Value;

use crate::cause::printable;

const TIMEOUT: Duration = Duration::from_secs(60);
const PAGE_SIZE: u32 = 500;

/// API version, kind and resource.
pub type Resource<'a> = [&'a str; 3];

/// Result of reading with the permissions of the user.
pub enum Access {
    /// The objects, each with its `kind`.
    Granted(Vec<Value>),
    /// The missing permissions.
    Denied(String),
}

pub struct Reader {
    pub client: kube::Client,
    handle: tokio::runtime::Handle,
    /// Absent in a server, which has its own.
    _runtime: Option<tokio::runtime::Runtime>,
}

enum Response {
    Found(Value),
    Missing,
    Forbidden,
}

impl Reader {
    /// Calls `connect` inside a tokio runtime.
    pub fn connect(connect: &dyn Fn() -> Result<kube::Client>) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let client = runtime.block_on(async { connect() })?;
        Ok(Self { client, handle: runtime.handle().clone(), _runtime: Some(runtime) })
    }

    /// Uses the current runtime. Read only in its blocking threads.
    pub fn in_server(client: kube::Client) -> Self {
        Self { client, handle: tokio::runtime::Handle::current(), _runtime: None }
    }

    /// Lists a namespace, or all if it is empty. A resource that the servers do not serve has no objects.
    pub fn list(&self, resource: Resource, namespace: &str) -> Result<Access> {
        let mut objects = Vec::new();
        let mut params = ListParams::default().limit(PAGE_SIZE);
        loop {
            let mut page = match self
                .send(kube::core::Request::new(path(resource, namespace)).list(&params)?)?
            {
                Response::Found(page) => page,
                Response::Missing => return Ok(Access::Granted(objects)),
                Response::Forbidden => return Ok(Access::Denied(permission("list", resource, namespace))),
            };
            for item in page["items"].as_array_mut().into_iter().flatten() {
                item["kind"] = resource[1].into();
                objects.push(item.take());
            }
            match page["metadata"]["continue"].as_str().filter(|token| !token.is_empty()) {
                Some(token) => params = params.continue_token(token),
                None => return Ok(Access::Granted(objects)),
            }
        }
    }

    /// Returns the object with a name, or none.
    pub fn get(&self, resource: Resource, namespace: &str, name: &str) -> Result<Access> {
        Ok(match self.get_path(&format!("{}/{}", path(resource, namespace), client::url_encode(name)))? {
            Response::Found(object) => Access::Granted(vec![object]),
            Response::Missing => Access::Granted(Vec::new()),
            Response::Forbidden => {
                Access::Denied(format!("{} with the name {name}", permission("get", resource, namespace)))
            }
        })
    }

    /// Returns an API version in which a group serves a resource. All users may read discovery.
    pub fn find_version(&self, group: &str, resource: &str) -> Result<Option<String>> {
        let items = |path: String, field: &str| match self.get_path(&path)? {
            Response::Found(found) => Ok(found[field].as_array().cloned().unwrap_or_default()),
            Response::Missing => Ok(Vec::new()),
            Response::Forbidden => bail!("missing permission: get {path}"),
        };
        for version in items(format!("/apis/{group}"), "versions")? {
            let version = version["groupVersion"].as_str().unwrap_or_default();
            if items(format!("/apis/{version}"), "resources")?.iter().any(|own| own["name"] == resource) {
                return Ok(Some(version.to_owned()));
            }
        }
        Ok(None)
    }

    /// Sends a request inside [`Self::block_on`]. The outer error is a timeout.
    pub async fn request(&self, request: http::Request<Vec<u8>>) -> Result<kube::Result<Value>> {
        tokio::time::timeout(TIMEOUT, self.client.request(request))
            .await
            .context("the API server does not respond")
    }

    /// Runs requests to their end.
    pub fn block_on<T>(&self, requests: impl Future<Output = T>) -> T {
        self.handle.block_on(requests)
    }

    fn get_path(&self, path: &str) -> Result<Response> {
        self.send(http::Request::get(path).body(Vec::new())?)
    }

    fn send(&self, request: http::Request<Vec<u8>>) -> Result<Response> {
        match self.block_on(self.request(request))? {
            Ok(value) => Ok(Response::Found(value)),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(Response::Missing),
            Err(kube::Error::Api(status)) if status.code == 403 => Ok(Response::Forbidden),
            Err(kube::Error::Api(status)) => bail!("{}", printable(&status.message)),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns the objects of all results, or all missing permissions.
pub fn join(results: impl IntoIterator<Item = Result<Access>>) -> Result<Access> {
    let mut objects = Vec::new();
    let mut missing = Vec::new();
    for result in results {
        match result? {
            Access::Granted(more) => objects.extend(more),
            Access::Denied(permission) => missing.push(permission),
        }
    }
    Ok(if missing.is_empty() { Access::Granted(objects) } else { Access::Denied(missing.join(", ")) })
}

/// Fails with the missing permissions.
pub fn require(access: Access) -> Result<Vec<Value>> {
    match access {
        Access::Granted(objects) => Ok(objects),
        Access::Denied(missing) => bail!("missing permissions: {missing}. Ask an administrator for them"),
    }
}

fn path([version, _, resource]: Resource, namespace: &str) -> String {
    let root = if version.contains('/') { "apis" } else { "api" };
    match namespace {
        "" => format!("/{root}/{version}/{resource}"),
        _ => format!("/{root}/{version}/namespaces/{}/{resource}", client::url_encode(namespace)),
    }
}

/// Names the permission that a request needs.
fn permission(verb: &str, [version, _, resource]: Resource, namespace: &str) -> String {
    let group = version.split_once('/').map(|(group, _)| format!(".{group}")).unwrap_or_default();
    match namespace {
        "" if verb == "get" => format!("{verb} {resource}{group}"),
        "" => format!("{verb} {resource}{group} cluster-wide"),
        _ => format!("{verb} {resource}{group} in the namespace {namespace}"),
    }
}
