//! Comparison with kube-apiserver of what becomes of the responses of webhooks: for admission, conversion, tokens and access.
//!
//! `tests/reference/webhooks.jsonl.gz` has a line for each generated case, with its outcome on kube-apiserver 1.36.2.

mod cases;
mod document;
mod mock;
mod servers;

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::ops::Range;

use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use futures::StreamExt;
use http_body_util::BodyExt;
use serde_json::{Map, Value, json};
use test_support::wait;

use super::Server;
use cases::Case;
use mock::Mock;
use servers::Files;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/reference/webhooks.jsonl.gz");
const AUDIENCE: &str = "https://kubernetes.default.svc.cluster.local";
/// Cases that run at the same time: some wait seconds for their retries.
const CONCURRENT: usize = 48;

#[tokio::test(flavor = "multi_thread")]
async fn recorded_responses_have_the_outcomes_of_kubernetes() {
    let lines = BufReader::new(GzDecoder::new(std::fs::File::open(FILE).unwrap())).lines();
    let parse =
        |line: std::io::Result<String>| serde_json::from_str::<(Case, Value)>(&line.unwrap()).unwrap();
    let (cases, expected): (Vec<Case>, Vec<Value>) = lines.map(parse).unzip();
    compare(&cases, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs kube-apiserver and etcd"]
async fn new_responses_have_the_outcomes_of_kubernetes() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = number("FIRST_SEED", 10_000);
    let (cases, expected) = on_kubernetes(first..first + number("WEBHOOK_SEEDS", 5000)).await;
    compare(&cases, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "no test: rewrites the file; needs kube-apiserver and etcd"]
async fn record_again() {
    let (cases, outcomes) = on_kubernetes(0..1500).await;
    let mut file = GzEncoder::new(std::fs::File::create(FILE).unwrap(), Compression::best());
    for line in cases.iter().zip(outcomes) {
        writeln!(file, "{}", json!(line)).unwrap();
    }
    file.finish().unwrap();
}

async fn on_kubernetes(seeds: Range<u64>) -> (Vec<Case>, Vec<Value>) {
    let cases = Vec::from_iter(seeds.map(cases::generate));
    let (files, mock) = prepare(&cases).await;
    let (server, _processes) = files.start_kubernetes().await;
    let outcomes = outcomes(&server, &files, &mock, &cases).await;
    (cases, outcomes)
}

async fn compare(cases: &[Case], expected: &[Value]) {
    let (files, mock) = prepare(cases).await;
    let (server, cluster) = files.start_trireme().await;
    let found = outcomes(&server, &files, &mock, cases).await;
    cluster.stop().await;
    let mut count = 0;
    for ((case, expected), found) in cases.iter().zip(expected).zip(found) {
        if *expected != found {
            println!("{}\n  expected {expected}\n  found    {found}", json!(case));
            count += 1;
        }
    }
    println!("{count} of {} cases differ from kube-apiserver", cases.len());
    assert!(count == 0 && !cases.is_empty());
}

async fn prepare(cases: &[Case]) -> (Files, std::sync::Arc<Mock>) {
    let files = Files::new();
    let mock = Mock::start(&files.pki, cases).await;
    files.write_configuration(&mock.url);
    (files, mock)
}

/// Returns for each case what the client gets, what the webhook gets, and what the audit log says about webhooks.
async fn outcomes(server: &Server, files: &Files, mock: &Mock, cases: &[Case]) -> Vec<Value> {
    files.register(server, &mock.url).await;
    let runs = futures::stream::iter(cases).map(async |case| (&case.name, run(server, case).await));
    let mut found: HashMap<&String, Value> = runs.buffer_unordered(CONCURRENT).collect().await;
    let events = wait::until_async("the audit log has all requests", async || {
        let log = std::fs::read_to_string(files.path("audit.log")).unwrap();
        let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let events: HashMap<String, Value> =
            events.map(|event| (event["auditID"].as_str().unwrap().to_owned(), event)).collect();
        let missing =
            cases.iter().find(|case| !events.contains_key(&case.name)).map(|case| case.name.clone());
        missing.map_or(Ok(events), Err)
    })
    .await;
    let complete = |case: &Case| {
        let mut outcome = found.remove(&case.name).unwrap();
        let annotations = events[&case.name]["annotations"].as_object().into_iter().flatten();
        let annotations =
            annotations.filter(|(key, _)| key.contains("webhook.admission") || key.contains("example.com"));
        let parsed =
            |text: &Value| serde_json::from_str(text.as_str().unwrap()).unwrap_or_else(|_| text.clone());
        outcome["audit"] =
            annotations.map(|(key, text)| (key.clone(), parsed(text))).collect::<Map<_, _>>().into();
        outcome["requests"] = mock.requests(case).into();
        outcome
    };
    cases.iter().map(complete).collect()
}

async fn run(server: &Server, case: &Case) -> Value {
    if let Some((collection, object)) = &case.stored {
        server.create(collection, object).await;
    }
    let (head, mut body) =
        send(server, (&case.method, &case.path), &case.name, document::bytes(&case.body)).await;
    let message = body["message"].as_str().unwrap_or_default();
    let result = match body["kind"].as_str().unwrap_or_default() {
        "Status" if message.contains("denied the request") => {
            json!([message, body["reason"], body["details"]["causes"]])
        }
        "Status" => json!({"failed calling": message.contains("failed calling webhook")}),
        "TokenReview" => {
            json!([body["status"]["authenticated"] == true, without_zeros(&body["status"]["user"])])
        }
        "SubjectAccessReview" => {
            body["status"]["evaluationError"] = body["status"]["evaluationError"].is_string().into();
            without_zeros(&body["status"])
        }
        _ => {
            body["metadata"] = body["metadata"]["labels"].take();
            body
        }
    };
    let warnings =
        head.headers.get_all("warning").iter().map(|text| String::from_utf8_lossy(text.as_bytes()));
    // Requests have warnings about their fields, which have tests of their own.
    let warnings = Vec::from_iter(warnings.take(if case.replies.is_empty() { 0 } else { usize::MAX }));
    json!({"code": head.status.as_u16(), "result": result, "warnings": warnings})
}

/// Removes the members that Go omits or writes depending on their type.
fn without_zeros(value: &Value) -> Value {
    let Value::Object(members) = value else { return value.clone() };
    let zeros = [json!(null), json!(false), json!(""), json!([]), json!({})];
    let members = members.iter().map(|(key, value)| (key.clone(), without_zeros(value)));
    let members = Map::from_iter(members.filter(|(_, value)| !zeros.contains(value)));
    if members.is_empty() { Value::Null } else { members.into() }
}

/// `id` is that of the request in the audit log.
async fn send(
    server: &Server,
    (method, path): (&str, &str),
    id: &str,
    body: Vec<u8>,
) -> (http::response::Parts, Value) {
    let format = if method == "PATCH" { "application/json-patch+json" } else { "application/json" };
    let request = http::Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", format)
        .header("audit-id", id);
    let body = if method == "GET" { Vec::new() } else { body };
    let (head, body) = server.0.send(request.body(body.into()).unwrap()).await.unwrap().into_parts();
    // Go writes whole numbers without a fraction.
    let text = String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes()).replace(".0,", ",");
    (head, serde_json::from_str(&text.replace(".0}", "}").replace(".0]", "]")).unwrap_or_default())
}
