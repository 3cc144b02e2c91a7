//! Reads the directory, and applies the files that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use api::json::Value;
use client::{EventType, Recorder};
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use kube::discovery::{self, Scope};
use tokio::time::Instant;

use crate::files::Stamp;
use terminal::errors;

/// Interval at which the directory is read. A file is applied when it has not changed for one interval.
const POLL: Duration = Duration::from_secs(1);
/// Interval at which a file is applied again, and the longest delay after a failure.
const REAPPLY: Duration = Duration::from_secs(60);
const FIELD_MANAGER: &str = "trireme-manifests";

/// State of one file.
struct Tracked {
    stamp: Stamp,
    due: Instant,
    /// Delay after the next failure.
    retry: Duration,
    /// Last result that was logged.
    reported: Option<Result<String, String>>,
}

/// Keeps the files of `dir` applied, until the future is dropped. `server`: the name of this server.
pub async fn run(client: kube::Client, dir: PathBuf, server: String) {
    let events = Recorder::new(client.clone(), FIELD_MANAGER, &server);
    let mut tracked: BTreeMap<String, Tracked> = BTreeMap::new();
    let mut is_readable = true;
    let mut ignored = BTreeSet::new();
    loop {
        let listed = crate::files::scan(&dir);
        if let Err(error) = &listed
            && is_readable
        {
            tracing::warn!(dir = %dir.display(), %error, "cannot read the manifests directory");
        }
        is_readable = listed.is_ok();
        let crate::files::Listing { manifests: found, ignored: others } = listed.unwrap_or_default();
        for (file, reason) in others.difference(&ignored) {
            tracing::info!(file, reason, "file in the manifests directory ignored");
        }
        ignored = others;
        tracked.retain(|name, file| found.get(name) == Some(&file.stamp));
        for (name, stamp) in found {
            let new = || Tracked { stamp, due: Instant::now() + POLL / 2, retry: POLL, reported: None };
            let file = tracked.entry(name.clone()).or_insert_with(new);
            if file.due <= Instant::now() {
                let result = apply_file(&client, dir.join(&name), &name, stamp, &server).await;
                let event = file.finish(&name, result.map_err(|error| errors::with_causes(&error)));
                // Without the API, the log has to suffice.
                if let Some((kind, reason, message)) = event
                    && let Ok(map) = crate::record::read(&client).await
                {
                    events.event_for(&map, kind, reason, format!("{name}: {message}"));
                }
            }
        }
        tokio::time::sleep(POLL).await;
    }
}

impl Tracked {
    /// Logs the result, and schedules the next attempt. Returns the Event to record.
    fn finish(
        &mut self,
        name: &str,
        result: Result<String, String>,
    ) -> Option<(EventType, &'static str, String)> {
        let is_new = self.reported.as_ref() != Some(&result);
        match &result {
            Ok(summary) if is_new => tracing::info!(file = name, summary, "manifest applied"),
            Err(reason) if is_new => tracing::warn!(file = name, reason, "manifest not applied"),
            Ok(_) | Err(_) => {}
        }
        self.retry = if result.is_ok() { POLL } else { (2 * self.retry).min(REAPPLY) };
        self.due = Instant::now() + if result.is_ok() { REAPPLY } else { self.retry };
        match self.reported.insert(result) {
            Ok(summary) => is_new.then(|| (EventType::Normal, "Applied", summary.clone())),
            Err(reason) => Some((EventType::Warning, "ApplyFailed", reason.clone())),
        }
    }
}

/// Applies all objects of a file. Returns their number, with advice if some are for another product.
async fn apply_file(
    client: &kube::Client,
    path: PathBuf,
    name: &str,
    stamp: Stamp,
    server: &str,
) -> Result<String> {
    let text = tokio::fs::read(&path).await.and_then(base::config_file::decode).context("read the file")?;
    let objects = crate::files::parse(&text)?;
    crate::record::claim(client, name, crate::record::Entry::new(&text, stamp.modified, server)).await?;
    let foreign = objects.iter().find_map(api::annotations::other_products::foreign_kinds);
    let advice = foreign
        .map_or(String::new(), |kinds| format!(". Unless {} runs: {}", kinds.controller, kinds.advice));
    match apply_all(client, &objects, FIELD_MANAGER).await {
        Ok(()) => Ok(format!("{}{advice}", terminal::plural::counted(objects.len(), "object", "objects"))),
        Err(error) => bail!("{error}{advice}"),
    }
}

/// Applies objects on the server side, also after one has failed.
pub async fn apply_all(client: &kube::Client, objects: &[Value], manager: &str) -> Result<()> {
    let mut kinds = Vec::new();
    let mut failures = Vec::new();
    for object in objects {
        if let Err(error) = apply(client, object, manager, &mut kinds).await {
            let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            failures.push(format!(
                "{} {}: {error}",
                text(&object["kind"]),
                text(&object["metadata"]["name"])
            ));
        }
    }
    if failures.is_empty() { Ok(()) } else { bail!("{}", failures.join("; ")) }
}

/// Applies an object on the server side. `kinds` caches the results of discovery.
async fn apply(
    client: &kube::Client,
    object: &Value,
    manager: &str,
    kinds: &mut Vec<(ApiResource, Scope)>,
) -> Result<()> {
    let text = |path: &str| object.pointer(path).and_then(Value::as_str).unwrap_or_default();
    let api_version = text("/apiVersion");
    let kind = text("/kind");
    let known =
        kinds.iter().find(|(resource, _)| resource.api_version == api_version && resource.kind == kind);
    let (resource, scope) = match known {
        Some(known) => known.clone(),
        None => {
            let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
            let found = discovery::pinned_kind(client, &GroupVersionKind::gvk(group, version, kind)).await;
            let (resource, capabilities) = found
                .map_err(|error| anyhow!("cannot find this kind in {api_version}: {}", message(error)))?;
            kinds.push((resource.clone(), capabilities.scope.clone()));
            (resource, capabilities.scope)
        }
    };
    let api: client::Api<DynamicObject> = match (scope, text("/metadata/namespace")) {
        (Scope::Cluster, _) => client::Api::all_with(client.clone(), &resource),
        (Scope::Namespaced, "") => {
            client::Api::namespaced_with(client.clone(), client.default_namespace(), &resource)
        }
        (Scope::Namespaced, namespace) => client::Api::namespaced_with(client.clone(), namespace, &resource),
    };
    let parameters = PatchParams::apply(manager).force().validation_strict();
    let applied = api.patch(text("/metadata/name"), &parameters, &Patch::Apply(object)).await;
    applied.map(drop).map_err(|error| anyhow!("{}", message(error)))
}

fn message(error: kube::Error) -> String {
    match error {
        kube::Error::Discovery(kube::error::DiscoveryError::MissingKind(_)) => {
            "check the spelling of `kind` and `apiVersion` with `kubectl api-resources`".to_owned()
        }
        other => client::error_message(&other),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_mistyped_kind_gets_advice() {
        let error = kube::error::DiscoveryError::MissingKind("GroupVersionKind".to_owned());
        assert!(super::message(kube::Error::Discovery(error)).starts_with("check the spelling"));
    }
}
