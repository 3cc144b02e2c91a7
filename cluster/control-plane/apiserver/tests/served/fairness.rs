//! API priority and fairness: classification of requests, queueing, and the built-in configuration objects.

use crate::support::{ApiResponse, Client, Cluster};
use serde_json::{Value, json};
use test_support::wait;

const SCHEMAS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas";
const LEVELS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations";
const FLOW_SCHEMA: &str = "x-kubernetes-pf-flowschema-uid";
const PRIORITY_LEVEL: &str = "x-kubernetes-pf-prioritylevel-uid";

async fn until(
    client: &Client,
    path: &str,
    what: &str,
    mut good: impl FnMut(&ApiResponse) -> bool,
) -> ApiResponse {
    wait::until_async(what, async || {
        let answer = client.get(path).await;
        if good(&answer) { Ok(answer) } else { Err(format!("{path}: {} {}", answer.code, answer.text)) }
    })
    .await
}

fn header<'a>(answer: &'a ApiResponse, name: &str) -> &'a str {
    answer.headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default()
}

/// Returns a priority level without seats and without borrowing: its requests are queued or rejected.
fn level_without_seats(name: &str, shares: i64) -> Value {
    json!({
        "apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "PriorityLevelConfiguration",
        "metadata": {"name": name},
        "spec": {"type": "Limited", "limited": {
            "nominalConcurrencyShares": shares, "borrowingLimitPercent": 0,
            "limitResponse": {"type": "Queue", "queuing": {"queues": 1, "handSize": 1, "queueLengthLimit": 1}},
        }},
    })
}

fn schema_for(name: &str, level: &str, user: &str) -> Value {
    json!({
        "apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "FlowSchema", "metadata": {"name": name},
        "spec": {
            "priorityLevelConfiguration": {"name": level}, "matchingPrecedence": 1000,
            "distinguisherMethod": {"type": "ByUser"},
            "rules": [{
                "subjects": [{"kind": "User", "user": {"name": user}}],
                "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
            }],
        },
    })
}

fn uid(object: &Value) -> String {
    object["metadata"]["uid"].as_str().unwrap().to_owned()
}

fn dangling_condition(schema: &Value) -> Value {
    let conditions = schema["status"]["conditions"].as_array().into_iter().flatten();
    conditions.filter(|c| c["type"] == "Dangling").map(|c| c["status"].clone()).collect()
}

/// Returns the value of one sample of the metrics.
async fn metric(admin: &Client, sample: &str) -> Option<f64> {
    let text = admin.get("/metrics").await.text;
    text.lines().find_map(|line| line.strip_prefix(sample)?.trim().parse().ok())
}

async fn until_metric(admin: &Client, sample: &str, wanted: f64) {
    let attempt = async || wait::check(metric(admin, sample).await, |found| *found == Some(wanted));
    wait::until_async(&format!("{sample} is {wanted}"), attempt).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_have_headers_with_flow_schema_and_priority_level() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let level = admin.post(LEVELS, &level_without_seats("gold", 10)).await.expect(201);
    let schema = admin.post(SCHEMAS, &schema_for("gold", "gold", "noxu")).await.expect(201);
    let noxu = cluster.user("noxu", &[]);
    let foo = cluster.user("foo", &[]);
    let found = until(&noxu, "/version", "classified", |a| header(a, FLOW_SCHEMA) == uid(&schema)).await;
    assert_eq!(header(&found, PRIORITY_LEVEL), uid(&level));
    // The status code does not matter.
    let global = admin.get(&format!("{SCHEMAS}/global-default")).await.expect(200);
    let refused = foo.get("/api/v1/nodes").await;
    assert_eq!((refused.code.as_u16(), header(&refused, FLOW_SCHEMA)), (403, uid(&global).as_str()));
    let exempt = admin.get(&format!("{LEVELS}/exempt")).await;
    assert_eq!(header(&exempt, PRIORITY_LEVEL), uid(&exempt.body));
    let flow = "{flow_schema=\"global-default\",priority_level=\"global-default\"}";
    let dispatched = metric(&admin, &format!("apiserver_flowcontrol_dispatched_requests_total{flow}")).await;
    assert!(dispatched >= Some(1.0), "{dispatched:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn priority_levels_without_seats_queue_and_reject_requests() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    admin.post(LEVELS, &level_without_seats("closed", 0)).await.expect(201);
    let schema = admin.post(SCHEMAS, &schema_for("closed", "closed", "noxu")).await.expect(201);
    let noxu = cluster.user("noxu", &[]);
    // Until the server applies the new FlowSchema, the default level handles the request.
    let late = until(&noxu, "/version?timeout=400ms", "refused", |a| a.code.as_u16() == 429).await;
    assert_eq!(header(&late, FLOW_SCHEMA), uid(&schema));
    assert_eq!((late.body["reason"].as_str(), header(&late, "retry-after")), (Some("TooManyRequests"), "1"));
    let flow = "{flow_schema=\"closed\",priority_level=\"closed\"}";
    let waiting = tokio::spawn({
        let noxu = noxu.clone();
        async move { noxu.get("/version").await }
    });
    until_metric(&admin, &format!("apiserver_flowcontrol_current_inqueue_requests{flow}"), 1.0).await;
    // The queue is full.
    noxu.get("/version").await.expect(429);
    let rejected = |reason: &str| {
        let labels = format!("{{flow_schema=\"closed\",priority_level=\"closed\",reason=\"{reason}\"}}");
        format!("apiserver_flowcontrol_rejected_requests_total{labels}")
    };
    assert!(metric(&admin, &rejected("queue-full")).await >= Some(1.0));
    assert!(metric(&admin, &rejected("time-out")).await >= Some(1.0));
    let text = admin.get("/metrics").await.text;
    let mut lines = text.lines().filter(|line| line.starts_with("apiserver_request_terminations_total{"));
    assert!(lines.any(|line| line.contains("code=\"429\"") && line.contains("verb=\"GET\"")), "{text}");
    check_queue_dumps(&cluster).await;
    // The level gets seats, and the queued request is executed.
    admin
        .merge(&format!("{LEVELS}/closed"), &json!({"spec": {"limited": {"nominalConcurrencyShares": 100}}}))
        .await
        .expect(200);
    waiting.await.unwrap().expect(200);
    assert_eq!(
        metric(&admin, &format!("apiserver_flowcontrol_current_inqueue_requests{flow}")).await,
        Some(0.0)
    );
    cluster.stop().await;
}

async fn check_queue_dumps(cluster: &Cluster) {
    let admin = cluster.admin();
    let path = |what: &str| format!("/debug/api_priority_and_fairness/{what}");
    let levels = admin.get(&path("dump_priority_levels")).await.text;
    let row = levels.lines().find(|line| line.starts_with("closed,")).unwrap();
    let cells: Vec<&str> = row.split(',').map(str::trim).collect();
    // Active queues, idle, quiescing, waiting requests, executing requests.
    assert_eq!(cells[1..6], ["1", "false", "false", "1", "0"], "{levels}");
    let queues = admin.get(&path("dump_queues")).await.text;
    assert!(queues.lines().any(|line| line.starts_with("closed,")), "{queues}");
    let requests = admin.get(&path("dump_requests?includeRequestDetails=1")).await.text;
    let row = requests.lines().find(|line| line.starts_with("closed,")).unwrap();
    let cells: Vec<&str> = row.split(',').map(str::trim).collect();
    assert_eq!(
        (cells[1], cells[4], cells[11], cells[12]),
        ("closed", "noxu", "get", "/version"),
        "{requests}"
    );
    cluster.user("foo", &[]).get(&path("dump_requests")).await.expect(403);
    admin.get(&path("dump_everything")).await.expect(404);
}

#[tokio::test(flavor = "multi_thread")]
async fn flow_control_bootstrap_objects_are_reconciled() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    for (path, count) in [(SCHEMAS, 11), (LEVELS, 8)] {
        let list = admin.get(path).await.expect(200);
        assert_eq!(list["items"].as_array().unwrap().len(), count, "{path}");
    }
    // Mandatory objects cannot be changed, and are recreated after a deletion.
    let catch_all = format!("{SCHEMAS}/catch-all");
    let refused = admin.merge(&catch_all, &json!({"spec": {"matchingPrecedence": 9000}})).await.expect(422);
    assert!(refused["message"].as_str().unwrap().contains("spec of 'catch-all' must equal the fixed value"));
    let before = uid(&admin.get(&catch_all).await.expect(200));
    admin.delete(&catch_all).await.expect(200);
    until(&admin, &catch_all, "made again", |a| a.code.as_u16() == 200 && uid(&a.body) != before).await;
    // Only the shares of the exempt level can be changed.
    let shares = json!({"spec": {"exempt": {"nominalConcurrencyShares": 5}}});
    admin.merge(&format!("{LEVELS}/exempt"), &shares).await.expect(200);
    // The server updates suggested objects until the operator changes them.
    let low = format!("{LEVELS}/workload-low");
    let change = json!({"spec": {"limited": {"nominalConcurrencyShares": 7}}});
    admin.merge(&low, &change).await.expect(200);
    let shares = |a: &ApiResponse| a.body["spec"]["limited"]["nominalConcurrencyShares"].clone();
    until(&admin, &low, "set back", |a| shares(a) == 100).await;
    let mine = json!({"metadata": {"annotations": {"apf.kubernetes.io/autoupdate-spec": "false"}}});
    admin.merge(&low, &mine).await.expect(200);
    admin.merge(&low, &change).await.expect(200);
    // The server reverts this change. This shows that it has processed the previous one, too.
    admin.merge(&format!("{LEVELS}/system"), &change).await.expect(200);
    until(&admin, &format!("{LEVELS}/system"), "set back", |a| shares(a) == 30).await;
    assert_eq!(shares(&admin.get(&low).await), 7);
    assert_eq!(
        admin.get(&format!("{LEVELS}/exempt")).await.body["spec"]["exempt"]["nominalConcurrencyShares"],
        5
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dangling_flow_schemas_are_skipped() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let schema = admin.post(SCHEMAS, &schema_for("lost", "missing", "noxu")).await.expect(201);
    let path = format!("{SCHEMAS}/lost");
    until(&admin, &path, "dangling", |a| dangling_condition(&a.body) == json!(["True"])).await;
    let noxu = cluster.user("noxu", &[]);
    assert_ne!(header(&noxu.get("/version").await, FLOW_SCHEMA), uid(&schema));
    admin.post(LEVELS, &level_without_seats("missing", 10)).await.expect(201);
    until(&admin, &path, "found", |a| dangling_condition(&a.body) == json!(["False"])).await;
    until(&noxu, "/version", "classified", |a| header(a, FLOW_SCHEMA) == uid(&schema)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_release_their_seat_after_the_initial_events() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
    admin.post("/api/v1/namespaces/default/configmaps", &map).await.expect(201);
    let node = cluster.user("system:node:n1", &["system:nodes"]);
    let masters = cluster.user("boss", &["system:masters"]);
    // The watch is open during the request for the metrics, which is the only executing request.
    let sample =
        "apiserver_flowcontrol_current_executing_requests{flow_schema=\"exempt\",priority_level=\"exempt\"}";
    let watch = tokio::spawn(async move {
        let path = "/api/v1/namespaces/default/configmaps?watch=1&timeoutSeconds=60";
        masters.watch(path, |events| events.iter().any(|e| e["object"]["metadata"]["name"] == "last")).await
    });
    until_metric(&admin, "apiserver_flowcontrol_request_execution_seconds_count{flow_schema=\"exempt\",priority_level=\"exempt\",type=\"watch\"}", 1.0).await;
    until_metric(&admin, sample, 1.0).await;
    let last = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "last"}});
    admin.post("/api/v1/namespaces/default/configmaps", &last).await.expect(201);
    watch.await.unwrap();
    // Requests of nodes match their own FlowSchema.
    let own = admin.get(&format!("{SCHEMAS}/system-nodes")).await.expect(200);
    assert_eq!(header(&node.get("/version").await, FLOW_SCHEMA), uid(&own));
    cluster.stop().await;
}
