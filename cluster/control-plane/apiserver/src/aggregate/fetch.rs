//! Fetches the discovery and OpenAPI documents of the backends, on every server, when an APIService changes and
//! periodically. Responses are not trusted: only the expected fields are used.

use std::sync::Arc;
use std::time::Duration;

use api::json::{Map, Value, json};
use base::Backoff;
use base::go_json::{self, Rules};
use http::header::{ACCEPT, ETAG, IF_NONE_MATCH};
use tokio::sync::Notify;

use super::backend::Backend;
use super::backend_documents::BackendDocuments;
use super::backend_tasks;
use super::proxy::{BackendResponse, get_from_backend};
use super::table::Aggregator;

const DISCOVERY_LIMITS: (usize, Duration) = (4 << 20, Duration::from_secs(5));
const SCHEMA_LIMITS: (usize, Duration) = (16 << 20, Duration::from_secs(20));
/// Delay after the first failure; doubled after each failure, up to the refresh interval.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const AGGREGATED_DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
    application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList";

pub(super) async fn task(aggregator: Arc<Aggregator>) {
    backend_tasks::run(aggregator, false, refresh_periodically).await;
}

/// Keeps the documents of one backend up to date.
async fn refresh_periodically(aggregator: Arc<Aggregator>, backend: Arc<Backend>, changed: Arc<Notify>) {
    let max_interval = aggregator.backend_refresh;
    let mut backoff = Backoff::jittered(INITIAL_BACKOFF, max_interval);
    loop {
        let discovered = fetch_resources(&aggregator, &backend).await;
        let wait = match &discovered {
            Ok(_) => {
                backoff.reset();
                max_interval
            }
            Err(why) => {
                tracing::debug!(api_service = backend.name, "discovery of a backend: {why}");
                backoff.next_delay()
            }
        };
        let is_current = discovered.is_ok();
        let resources = discovered.unwrap_or_default();
        update_documents(&aggregator, &backend, |old| BackendDocuments {
            resources,
            fresh: is_current,
            ..old
        });
        if is_current {
            fetch_openapi(&aggregator, &backend).await;
        }
        tokio::select! {
            () = changed.notified() => {}
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// Publishes a change of the documents.
fn update_documents(
    aggregator: &Aggregator,
    backend: &Backend,
    change: impl FnOnce(BackendDocuments) -> BackendDocuments,
) {
    let before = backend.documents();
    let after = change((*before).clone());
    if after != *before {
        backend.set_documents(after);
        aggregator.invalidate_documents();
    }
}

/// Fetches the resources of the backend's group-version.
async fn fetch_resources(aggregator: &Arc<Aggregator>, backend: &Backend) -> Result<Vec<Value>, String> {
    let headers = [(ACCEPT.as_str(), AGGREGATED_DISCOVERY)];
    let response = get_from_backend(aggregator, backend, "/apis", &headers, DISCOVERY_LIMITS).await?;
    match response.code {
        503 => return Err(format!("/apis returned {}", response.code)),
        200 if is_aggregated(response.content_type()) => {
            return Ok(resources_from_aggregated_discovery(&parsed(&response)?, backend));
        }
        _ => {}
    }
    let path = backend.path();
    let headers = [(ACCEPT.as_str(), "application/json")];
    let response = get_from_backend(aggregator, backend, &path, &headers, DISCOVERY_LIMITS).await?;
    match response.code {
        200 => Ok(resources_from_resource_list(&parsed(&response)?, backend)),
        code => Err(format!("{path} returned {code}")),
    }
}

fn parsed(response: &BackendResponse) -> Result<Value, String> {
    go_json::read(&response.body, Rules::Kubernetes).map_err(|e| e.to_string())
}

fn is_aggregated(content_type: &str) -> bool {
    let has = |word: &str| content_type.split(';').any(|part| part.trim() == word);
    has("g=apidiscovery.k8s.io") && has("as=APIGroupDiscoveryList") && (has("v=v2") || has("v=v2beta1"))
}

fn list<'v>(value: &'v Value, field: &str) -> impl Iterator<Item = &'v Value> {
    value[field].as_array().into_iter().flatten()
}

fn texts(value: &Value, field: &str) -> Vec<String> {
    list(value, field).filter_map(Value::as_str).map(str::to_owned).collect()
}

fn text<'v>(value: &'v Value, field: &str) -> &'v str {
    value[field].as_str().unwrap_or_default()
}

/// Extracts the resources from an APIGroupDiscoveryList; empty if it does not contain the group-version.
fn resources_from_aggregated_discovery(document: &Value, backend: &Backend) -> Vec<Value> {
    list(document, "items")
        .filter(|group| group["metadata"]["name"] == backend.group.as_str())
        .flat_map(|group| list(group, "versions"))
        .filter(|version| version["version"] == backend.version.as_str())
        .flat_map(|version| list(version, "resources"))
        .filter_map(resource)
        .collect()
}

/// Copies the known fields of a resource.
fn resource(given: &Value) -> Option<Value> {
    let scope = text(given, "scope");
    if text(given, "resource").is_empty() || !matches!(scope, "Cluster" | "Namespaced") {
        return None;
    }
    let mut made = json!({
        "resource": text(given, "resource"),
        "responseKind": kind(&given["responseKind"]),
        "scope": scope,
        "singularResource": text(given, "singularResource"),
        "verbs": texts(given, "verbs"),
    });
    optional(&mut made, given);
    let subresources: Vec<Value> = list(given, "subresources").filter_map(subresource).collect();
    if !subresources.is_empty() {
        made["subresources"] = subresources.into();
    }
    Some(made)
}

fn subresource(given: &Value) -> Option<Value> {
    let name = text(given, "subresource");
    let kind = kind(&given["responseKind"]);
    (!name.is_empty())
        .then(|| json!({"subresource": name, "responseKind": kind, "verbs": texts(given, "verbs")}))
}

fn optional(made: &mut Value, given: &Value) {
    for field in ["shortNames", "categories"] {
        let values = texts(given, field);
        if !values.is_empty() {
            made[field] = values.into();
        }
    }
}

/// Always complete, because some clients require all three fields.
fn kind(given: &Value) -> Value {
    json!({"group": text(given, "group"), "version": text(given, "version"), "kind": text(given, "kind")})
}

/// Converts an APIResourceList, the discovery format of older servers.
fn resources_from_resource_list(document: &Value, backend: &Backend) -> Vec<Value> {
    let kind_of = |given: &Value| {
        let or = |field: &str, own: &str| match text(given, field) {
            "" => own.to_owned(),
            other => other.to_owned(),
        };
        json!({
            "group": or("group", &backend.group), "version": or("version", &backend.version),
            "kind": text(given, "kind"),
        })
    };
    let mut made: Map = Map::new();
    for given in list(document, "resources").filter(|r| !text(r, "name").contains('/')) {
        let mut resource = json!({
            "resource": text(given, "name"),
            "responseKind": kind_of(given),
            "scope": if given["namespaced"] == true { "Namespaced" } else { "Cluster" },
            "singularResource": text(given, "singularName"),
            "verbs": texts(given, "verbs"),
        });
        optional(&mut resource, given);
        made.insert(text(given, "name").to_owned(), resource);
    }
    for given in list(document, "resources") {
        let Some((parent, name)) = text(given, "name").split_once('/') else { continue };
        let Some(resource) = made.get_mut(parent) else { continue };
        let sub =
            json!({"subresource": name, "responseKind": kind_of(given), "verbs": texts(given, "verbs")});
        match resource["subresources"].as_array_mut() {
            Some(all) => all.push(sub),
            None => resource["subresources"] = json!([sub]),
        }
    }
    made.remove("");
    made.into_iter().map(|(_, resource)| resource).collect()
}

/// Fetches the OpenAPI documents. After a failure the previous document stays in use.
async fn fetch_openapi(aggregator: &Arc<Aggregator>, backend: &Backend) {
    let json = (ACCEPT.as_str(), "application/json");
    match get_from_backend(aggregator, backend, "/openapi/v3", &[json], DISCOVERY_LIMITS).await {
        Ok(response) if matches!(response.code, 200 | 404) => {
            let path = backend.path();
            let index: Value = parsed(&response).unwrap_or_default();
            let url = index["paths"][path.trim_start_matches('/')]["serverRelativeURL"].as_str();
            // Clients see this URL as a path of this server.
            let url = url.filter(|url| url.starts_with("/openapi/v3/")).map(str::to_owned);
            update_documents(aggregator, backend, |old| BackendDocuments { v3_url: url, ..old });
        }
        Ok(response) => tracing::debug!(api_service = backend.name, code = response.code, "OpenAPI v3"),
        Err(why) => tracing::debug!(api_service = backend.name, "OpenAPI v3: {why}"),
    }
    let documents = backend.documents();
    let mut headers = vec![json];
    if documents.v2.is_some() && !documents.v2_etag.is_empty() {
        headers.push((IF_NONE_MATCH.as_str(), &documents.v2_etag));
    }
    match get_from_backend(aggregator, backend, "/openapi/v2", &headers, SCHEMA_LIMITS).await {
        Ok(response) if response.code == 304 => {}
        Ok(response) if response.code == 200 => match parsed(&response) {
            Ok(document) => {
                let v2_etag = response.header(ETAG).to_owned();
                update_documents(aggregator, backend, |old| BackendDocuments {
                    v2: Some(Arc::new(document)),
                    v2_etag,
                    ..old
                });
            }
            Err(why) => tracing::debug!(api_service = backend.name, "OpenAPI v2: {why}"),
        },
        Ok(response) if response.code == 404 => {
            update_documents(aggregator, backend, |old| BackendDocuments { v2: None, ..old })
        }
        Ok(response) => tracing::debug!(api_service = backend.name, code = response.code, "OpenAPI v2"),
        Err(why) => tracing::debug!(api_service = backend.name, "OpenAPI v2: {why}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_fields_of_valid_resources_are_used() {
        let odd = json!({
            "resource": "things", "scope": "Namespaced", "verbs": ["list", 7], "shortNames": "t",
            "responseKind": null, "extra": {"deep": []},
            "subresources": [{"subresource": "status", "verbs": ["get"]}, 7, {}],
        });
        let none = json!({"group": "", "version": "", "kind": ""});
        let expected = json!({
            "resource": "things", "scope": "Namespaced", "verbs": ["list"], "singularResource": "",
            "responseKind": none,
            "subresources": [{"subresource": "status", "verbs": ["get"], "responseKind": none}],
        });
        assert_eq!(resource(&odd), Some(expected));
        for bad in [json!(7), json!({}), json!({"resource": "x", "scope": "Everywhere"})] {
            assert_eq!(resource(&bad), None);
        }
    }

    #[test]
    fn aggregated_discovery_is_detected_by_content_type() {
        let own = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
        assert!(is_aggregated(own));
        assert!(is_aggregated(&own.replace(";v=v2;", "; v=v2beta1; ")));
        assert!(!is_aggregated("application/json"));
        assert!(!is_aggregated(&own.replace("v2", "v3")));
    }
}
