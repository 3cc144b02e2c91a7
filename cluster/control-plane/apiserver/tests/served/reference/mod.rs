//! Comparison with the recorded responses of kube-apiserver 1.36.2. The table leaves out the differences that docs/reference/limits.md
//! lists. The rows of kinds and volumes that are stable in 1.37 are from their beta versions.

mod stored;
mod table;
mod webhooks;

use std::collections::HashMap;

use http::{Method, Request};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use test_support::wait;

use crate::support::Cluster;
use table::{Group, Leaves, leaves, summary};

struct Server(kube::Client);

impl Server {
    async fn call(&self, method: Method, path: &str, body: &Value) -> (u16, Value) {
        let format = match method {
            Method::PATCH if body.is_array() => "application/json-patch+json",
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let request = Request::builder().method(method).uri(path).header("content-type", format);
        let (parts, body) = self.0.send(request.body(body.into()).unwrap()).await.unwrap().into_parts();
        (parts.status.as_u16(), serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap())
    }

    async fn create(&self, url: &str, object: &Value) {
        let (code, body) = self.call(Method::POST, url, object).await;
        assert!(matches!(code, 201 | 409), "{url}: {body}");
    }

    /// Reads an object. Servers complete the status of a CustomResourceDefinition after its creation.
    async fn settled(&self, path: &str) -> Value {
        let is_settled = |object: &Value| {
            let conditions = object["status"]["conditions"].as_array();
            object["kind"] != "CustomResourceDefinition"
                || conditions
                    .into_iter()
                    .flatten()
                    .any(|c| c["type"] == "Established" && c["status"] == "True")
        };
        wait::until_async(path, async || {
            wait::check(self.call(Method::GET, path, &Value::Null).await.1, is_settled)
        })
        .await
    }

    /// Sends the requests of a group as dry runs. Returns the response to its object, and then one for each row.
    async fn responses(&self, group: &Group) -> Vec<Value> {
        self.create("/api/v1/namespaces", &json!({"metadata": {"name": "answers"}})).await;
        self.create("/api/v1/namespaces/answers/serviceaccounts", &json!({"metadata": {"name": "default"}}))
            .await;
        let collection = format!("{}?dryRun=All", group.url);
        let own = format!("{}/{}", group.url, group.object["metadata"]["name"].as_str().unwrap());
        let first = self.call(Method::POST, &collection, &group.object).await;
        let mut responses = vec![summary(&first, &Leaves::new())];
        let mut before =
            HashMap::from([("create", if first.0 < 300 { leaves(&first.1) } else { Leaves::new() })]);
        for row in &group.rows {
            let verb = row.verb.as_str();
            let path = if verb == "update" { own.clone() } else { format!("{own}/{verb}") };
            if !before.contains_key(verb) {
                self.create(&group.url, &group.object).await;
                before.insert(verb, leaves(&self.settled(if verb == "scale" { &path } else { &own }).await));
            }
            let response = match verb {
                "create" => self.call(Method::POST, &collection, &row.apply_to(&group.object)).await,
                _ => self.call(Method::PATCH, &format!("{path}?dryRun=All"), &row.patch()).await,
            };
            responses.push(summary(&response, &before[verb]));
        }
        if before.len() > 1 {
            self.call(Method::DELETE, &format!("{own}?propagationPolicy=Background"), &Value::Null).await;
            self.call(Method::PATCH, &own, &json!({"metadata": {"finalizers": null}})).await;
        }
        responses
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_responses_are_those_of_kubernetes() {
    let cluster = Cluster::start().await;
    let server = Server(client::in_process(cluster.admin().service));
    let mut differences = Vec::new();
    for group in table::read() {
        let rows = group
            .rows
            .iter()
            .map(|row| (format!("{} {} = {}", row.verb, row.pointer, row.value), &row.response));
        let expected = [("create".to_owned(), &group.response)].into_iter().chain(rows);
        for ((request, expected), mut found) in expected.zip(server.responses(&group).await) {
            // Autoscalers have a generation since 1.37.
            if group.url.starts_with("/apis/autoscaling/")
                && let Some(fields) = found.as_object_mut()
            {
                fields.remove("/metadata/generation");
            }
            if found != *expected && !expected.is_null() {
                let name = &group.object["metadata"]["name"];
                differences.push(format!(
                    "{} {name}: {request}\n  expected {expected}\n  found    {found}",
                    group.url
                ));
            }
        }
    }
    assert!(
        differences.is_empty(),
        "{} differ:\n{}",
        differences.len(),
        differences[..differences.len().min(50)].join("\n")
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "no test: rewrites the table; needs a kube-apiserver without controllers: see docs/develop/contributing.md"]
async fn record() {
    let variable = |name| std::env::var(name).unwrap_or_else(|_| panic!("set {name}"));
    let urls = vec![variable("REFERENCE_URL")];
    let token = Some(variable("REFERENCE_TOKEN").into());
    let endpoints = client::Endpoints { urls, token, trust: client::Trust::Anyone, ..Default::default() };
    let server = Server(client::connect(endpoints).unwrap());
    let mut groups = table::read();
    for group in &mut groups {
        let mut responses = server.responses(group).await.into_iter();
        group.response = responses.next().filter(|_| !group.response.is_null()).unwrap_or_default();
        group.rows.iter_mut().zip(responses).for_each(|(row, response)| row.response = response);
    }
    table::write(&groups);
}
