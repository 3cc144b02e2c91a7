//! Lists all objects of a running cluster. Every request is a GET, and needs no other permission than `list`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::json::{Value, items, items_mut, text, texts};
use futures::{StreamExt, stream};
use indicatif::ProgressBar;
use kinds::ResourceSet;

use super::{Original, secrets};
use crate::objects::{GroupKind, api_path};

const PAGE_SIZE: usize = 500;
/// A record of Helm can have a megabyte.
const SECRETS_PAGE_SIZE: usize = 50;
/// Number of requests that the original gets at a time.
const CONCURRENCY: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Number of times that a request is repeated if the server is too busy, and the pause before each.
const RETRIES: (usize, Duration) = (10, Duration::from_secs(1));
const JSON: &str = "application/json";
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";
/// Groups and resources that have no effect on a rehearsal.
const NEEDLESS: [&str; 5] =
    ["events", "componentstatuses", "events.k8s.io", "flowcontrol.apiserver.k8s.io", "metrics.k8s.io"];
/// Resources without which a rehearsal would be worthless.
const REQUIRED: [&str; 3] = ["namespaces", "nodes", "pods"];
const FORBIDDEN: &str = "You may not list these kinds, so the copy lacks them";
const FAILED: &str = "The cluster has failed to list these kinds, so the copy lacks them";
const NOT_SERVED: &str =
    "The copy lacks these kinds, which belong to aggregated APIs, or whose definitions were not read";

/// A resource of the original in one version.
#[derive(Clone)]
struct Listed {
    group: String,
    version: String,
    plural: String,
    kind: String,
}

impl Listed {
    fn name(&self) -> String {
        api::status::qualified(&self.plural, &self.group)
    }

    fn api_version(&self) -> String {
        api::resource::api_version(&self.group, &self.version)
    }
}

/// The form in which a list is requested.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Objects,
    Table,
}

/// Reason why a resource was not listed.
enum Failure {
    Forbidden,
    Other(anyhow::Error),
}

struct Lister<'a> {
    client: &'a kube::Client,
    progress: &'a ProgressBar,
    original: Original,
}

pub async fn read(
    client: &kube::Client,
    wants_secret_values: bool,
    progress: &ProgressBar,
) -> Result<Original> {
    let mut lister = Lister { client, progress, original: Original::default() };
    let version = lister.require("/version").await?;
    lister.original.is_trireme = text(&version, "gitVersion").contains("trireme");
    lister.original.version = Some(version);
    let mut resources = lister.discover().await?;
    let first = ["customresourcedefinitions.apiextensions.k8s.io", "pods", "namespaces", "nodes"];
    // The owners and the node of a pod exist before it does, so they are listed after it.
    let first = Vec::from_iter(first.iter().filter_map(|name| resources.remove(*name)?.into_iter().next()));
    for resource in first {
        let listed = lister.list(&resource, "").await;
        lister.add(&resource, listed)?;
    }
    if !wants_secret_values && let Some(versions) = resources.remove("secrets") {
        let listed = lister.list_secrets(&versions[0]).await;
        lister.add(&versions[0], listed)?;
    }
    let chosen = lister.choose_versions(resources);
    let lists = stream::iter(&chosen).map(|resource| lister.list(resource, "")).buffered(CONCURRENCY);
    for (resource, listed) in chosen.iter().zip(lists.collect::<Vec<_>>().await) {
        lister.add(resource, listed)?;
    }
    Ok(lister.original)
}

impl Lister<'_> {
    async fn get(&self, path: &str, accept: &str) -> Result<Value, Failure> {
        let other = |error: anyhow::Error| Failure::Other(error.context(format!("GET {path}")));
        let (mut retries, pause) = RETRIES;
        loop {
            let request = http::Request::get(path).header(http::header::ACCEPT, accept).body(Vec::new());
            let request = self.client.request_text(request.map_err(|error| other(error.into()))?);
            match tokio::time::timeout(TIMEOUT, request).await.context("no response").map_err(other)? {
                Ok(json) => {
                    let parsed = api::json::parse_lazily(json.as_bytes())
                        .map_or_else(|| api::json::parse(json.as_bytes()), Ok);
                    return parsed.map_err(|error| other(error.into()));
                }
                Err(kube::Error::Api(status)) if status.code == 403 => return Err(Failure::Forbidden),
                Err(kube::Error::Api(status)) if status.code == 429 && retries > 0 => retries -= 1,
                Err(error) => return Err(other(terminal::errors::api_error(error))),
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn require(&self, path: &str) -> Result<Value> {
        match self.get(path, JSON).await {
            Ok(value) => Ok(value),
            Err(Failure::Forbidden) => bail!("missing permission: get {path}"),
            Err(Failure::Other(error)) => Err(error.context("cannot read the cluster")),
        }
    }

    /// Returns the versions of each resource that can be listed, the preferred one first.
    async fn discover(&mut self) -> Result<BTreeMap<String, Vec<Listed>>> {
        let groups = self.require("/apis").await?;
        let groups = items(&groups, "groups").iter().filter(|group| !NEEDLESS.contains(&text(group, "name")));
        let versions =
            groups.flat_map(|group| items(group, "versions")).map(|version| text(version, "groupVersion"));
        let versions = Vec::from_iter(["v1"].into_iter().chain(versions));
        let get = async |version: &&str| self.get(&api_path(version), JSON).await;
        let documents = stream::iter(&versions).map(&get).buffered(CONCURRENCY).collect::<Vec<_>>().await;
        let mut resources = BTreeMap::<String, Vec<Listed>>::new();
        for (api_version, document) in versions.iter().zip(documents) {
            let Ok(document) = document else {
                self.original.unread.notes.add(FAILED, format!("all of {api_version}"));
                continue;
            };
            let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
            for resource in items(&document, "resources") {
                let [group, version, plural, kind] =
                    [group, version, text(resource, "name"), text(resource, "kind")].map(str::to_owned);
                let listed = Listed { group, version, plural, kind };
                if texts(resource, "verbs").any(|verb| verb == "list")
                    && !NEEDLESS.contains(&listed.name().as_str())
                {
                    resources.entry(listed.name()).or_default().push(listed);
                }
            }
        }
        if let Some(missing) = REQUIRED.iter().find(|name| !resources.contains_key(**name)) {
            bail!("cannot read the cluster: its discovery has no {missing}");
        }
        Ok(resources)
    }

    /// Returns each resource in a version that the copy serves. It prefers the stored one, which needs no conversion webhook.
    fn choose_versions(&mut self, resources: BTreeMap<String, Vec<Listed>>) -> Vec<Listed> {
        let definitions =
            self.original.objects.iter().filter(|object| object["kind"] == "CustomResourceDefinition");
        let served =
            definitions.fold(ResourceSet::builtin(), |served, definition| served.with_crd(definition));
        let mut chosen = Vec::new();
        for versions in resources.values() {
            let in_copy = versions.iter().filter_map(|listed| {
                Some((listed, served.get(&listed.group, &listed.version, &listed.plural)?))
            });
            match in_copy
                .min_by_key(|(_, resource)| resource.custom.is_some() && !resource.is_storage_version())
            {
                Some((listed, _)) => chosen.push(listed.clone()),
                None => self.leave_out(&versions[0]).add(NOT_SERVED, versions[0].name()),
            }
        }
        chosen
    }

    /// Returns the objects or rows of all pages. `query` is empty, or begins with `&`.
    async fn pages(&self, resource: &Listed, query: &str, form: Form) -> Result<Vec<Value>, Failure> {
        let (accept, field) = match form {
            Form::Objects => (JSON, "items"),
            Form::Table => (TABLE, "rows"),
        };
        let limit =
            if resource.plural == "secrets" && form == Form::Objects { SECRETS_PAGE_SIZE } else { PAGE_SIZE };
        let path = format!("{}/{}?limit={limit}{query}", api_path(&resource.api_version()), resource.plural);
        let mut page = self.get(&path, accept).await?;
        let rest = api::json::int(&page, "metadata.remainingItemCount").unwrap_or(0);
        self.progress.inc_length(items(&page, field).len() as u64 + rest.unsigned_abs());
        let mut all = Vec::new();
        loop {
            self.progress.inc(items(&page, field).len() as u64);
            all.extend(items_mut(&mut page, field).map(Value::take));
            match text(&page, "metadata.continue") {
                "" => return Ok(all),
                token => {
                    page = self.get(&format!("{path}&continue={}", client::url_encode(token)), accept).await?
                }
            }
        }
    }

    async fn list(&self, resource: &Listed, query: &str) -> Result<Vec<Value>, Failure> {
        let mut objects = self.pages(resource, query, Form::Objects).await?;
        for object in &mut objects {
            object["apiVersion"] = resource.api_version().into();
            object["kind"] = resource.kind.as_str().into();
        }
        Ok(objects)
    }

    /// Lists Helm's records, and all other Secrets as a table, which has no values.
    async fn list_secrets(&mut self, resource: &Listed) -> Result<Vec<Value>, Failure> {
        let by_type = |operator: &str| {
            format!(
                "&fieldSelector={}",
                client::url_encode(&format!("type{operator}{}", secrets::HELM_RECORD))
            )
        };
        let rows =
            self.pages(resource, &format!("{}&includeObject=Metadata", by_type("!=")), Form::Table).await?;
        let mut all = self.list(resource, &by_type("=")).await?;
        all.extend(rows.iter().map(|row| secrets::from_row(row, &mut self.original.unread)));
        Ok(all)
    }

    fn add(&mut self, resource: &Listed, listed: Result<Vec<Value>, Failure>) -> Result<()> {
        let name = resource.name();
        let is_required = REQUIRED.contains(&name.as_str());
        match listed {
            Ok(objects) => self.original.objects.extend(objects),
            Err(Failure::Forbidden) if is_required => {
                bail!(
                    "missing permission: list {name} cluster-wide. Ask an administrator for it, or set --from to a backup"
                )
            }
            Err(Failure::Other(error)) if is_required => return Err(error.context("cannot read the cluster")),
            Err(Failure::Forbidden) => self.leave_out(resource).add(FORBIDDEN, resource.name()),
            Err(Failure::Other(error)) => {
                self.leave_out(resource).add_error(FAILED, resource.name(), error.root_cause())
            }
        }
        Ok(())
    }

    /// Returns the notes, which need the reason.
    fn leave_out(&mut self, resource: &Listed) -> &mut crate::report::Notes {
        self.original.unread.kinds.insert(GroupKind::new(&resource.group, &resource.kind));
        &mut self.original.unread.notes
    }
}
