//! Auditing to a log file and to a webhook.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::hooks::{HookResponse, Hooks};
use crate::support::{ApiResponse, Cluster, JSON};
use apiserver::{AuditConfig, AuditMode, Batching, LogConfig, WebhookConfig};
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};
use test_support::wait;
use tokio::runtime::Handle;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
omitManagedFields: true
rules:
- {level: None, nonResourceURLs: ['/healthz*']}
- {level: Metadata, resources: [{group: '', resources: [secrets]}]}
- {level: RequestResponse, resources: [{group: '', resources: [configmaps]}], namespaces: [default], verbs: [create, patch]}
- {level: Metadata, omitStages: [], users: [received]}
- {level: Metadata}
";

fn policy(folder: &Path, text: &str) -> PathBuf {
    let path = folder.join("policy.yaml");
    std::fs::write(&path, text).unwrap();
    path
}

/// Returns the events of one request.
fn events(log: &Path, id: &str) -> Vec<Value> {
    let text = std::fs::read_to_string(log).unwrap();
    let all = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    all.filter(|event| event["auditID"] == id).collect()
}

fn stages(events: &[Value]) -> Vec<&str> {
    events.iter().map(|e| e["stage"].as_str().unwrap()).collect()
}

/// Starts a cluster with a blocking audit log: when a response arrives, its event is in the file.
async fn cluster_with_audit_log(folder: &Path, text: &str) -> (Cluster, PathBuf) {
    let path = folder.join("log").join("audit.log");
    let mut log = LogConfig::new(&path);
    log.mode = AuditMode::BlockingStrict;
    let audit = AuditConfig { policy_file: policy(folder, text), log: Some(log), webhook: None };
    let cluster = Cluster::start_with(|config| config.audit = Some(audit)).await;
    (cluster, path)
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_policy_selects_the_level() {
    let folder = tempfile::tempdir().unwrap();
    let (cluster, log) = cluster_with_audit_log(folder.path(), POLICY).await;
    let admin = cluster.admin();
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"k": "v"}});
    let headers =
        [JSON[0], ("audit-id", "mine-1"), ("user-agent", "tests/1"), ("x-forwarded-for", "10.9.8.7")];
    let made = admin.request(Method::POST, MAPS, &headers, &map.to_string()).await;
    assert_eq!((made.code.as_u16(), made.headers["audit-id"].to_str().unwrap()), (201, "mine-1"));
    let found = events(&log, "mine-1");
    assert_eq!(stages(&found), ["ResponseComplete"]);
    let event = &found[0];
    assert_eq!((&event["kind"], &event["apiVersion"]), (&json!("Event"), &json!("audit.k8s.io/v1")));
    assert_eq!((&event["level"], &event["verb"]), (&json!("RequestResponse"), &json!("create")));
    assert_eq!(event["user"]["username"], "kubernetes-admin");
    assert_eq!((&event["userAgent"], &event["sourceIPs"]), (&json!("tests/1"), &json!(["10.9.8.7"])));
    let about = json!({"resource": "configmaps", "namespace": "default", "name": "a", "apiVersion": "v1"});
    assert_eq!(event["objectRef"], about);
    assert_eq!(event["responseStatus"], json!({"metadata": {}, "code": 201}));
    assert_eq!(event["requestObject"], map);
    assert_eq!(event["responseObject"]["data"], json!({"k": "v"}));
    assert!(event["responseObject"]["metadata"]["uid"].is_string());
    assert!(event["responseObject"]["metadata"]["managedFields"].is_null());
    assert_eq!(event["annotations"]["authorization.k8s.io/decision"], "allow");
    let patched = admin.merge(&format!("{MAPS}/a"), &json!({"data": {"k": "w"}})).await;
    let event = &events(&log, patched.headers["audit-id"].to_str().unwrap())[0];
    assert_eq!(
        (&event["requestObject"], &event["requestURI"]),
        (&json!({"data": {"k": "w"}}), &json!(format!("{MAPS}/a")))
    );
    // Content of Secrets is not logged unless the policy requests it.
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "stringData": {"password": "hunter2"},
    });
    let made = admin.post("/api/v1/namespaces/default/secrets", &secret).await;
    let event = &events(&log, made.headers["audit-id"].to_str().unwrap())[0];
    assert_eq!((&event["level"], &event["objectRef"]["name"]), (&json!("Metadata"), &json!("s")));
    let text = std::fs::read_to_string(&log).unwrap();
    assert!(!text.contains("hunter2") && !text.contains("aHVudGVyMg"), "{text}");
    assert_eq!(std::fs::metadata(&log).unwrap().permissions().mode() & 0o777, 0o600);
    let quiet = admin.get("/healthz").await;
    assert_eq!(events(&log, quiet.headers["audit-id"].to_str().unwrap()), Vec::<Value>::new());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_body_cannot_add_or_break_lines_of_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let policy = POLICY.replace("omitManagedFields: true", "omitManagedFields: false");
    let (cluster, log) = cluster_with_audit_log(folder.path(), &policy).await;
    let admin = cluster.admin();
    let forged = json!({"kind": "Event", "auditID": "forged"});
    let deep = "[".repeat(20_000) + &"]".repeat(20_000);
    for (id, body, recorded) in
        [("lines", format!("[\n{forged}\n]"), json!([forged])), ("deep", deep, Value::Null)]
    {
        admin.request(Method::POST, MAPS, &[JSON[0], ("audit-id", id)], &body).await.expect(400);
        assert_eq!(events(&log, id)[0]["requestObject"], recorded, "{id}");
    }
    assert_eq!(events(&log, "forged"), Vec::<Value>::new());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_events_of_rejections_impersonation_and_watches() {
    let folder = tempfile::tempdir().unwrap();
    let all = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n";
    let (cluster, log) = cluster_with_audit_log(folder.path(), all).await;
    let admin = cluster.admin();
    let foo = cluster.user("foo", &[]);
    let refused = foo.get("/api/v1/nodes").await;
    let found = events(&log, refused.headers["audit-id"].to_str().unwrap());
    assert_eq!(stages(&found), ["RequestReceived", "ResponseComplete"]);
    assert!(found[0]["responseStatus"].is_null());
    let status = &found[1]["responseStatus"];
    assert_eq!(
        (&status["code"], &status["reason"], &status["status"]),
        (&json!(403), &json!("Forbidden"), &json!("Failure"))
    );
    assert_eq!(found[1]["annotations"]["authorization.k8s.io/decision"], "forbid");
    let acting = admin.request(Method::GET, "/version", &[("impersonate-user", "foo")], "").await;
    let event = &events(&log, acting.headers["audit-id"].to_str().unwrap())[1];
    assert_eq!(event["user"]["username"], "kubernetes-admin");
    assert_eq!((&event["impersonatedUser"]["username"], &event["objectRef"]), (&json!("foo"), &Value::Null));
    // A watch has a stage at the start and one at the end of the response.
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
    admin.post(MAPS, &map).await.expect(201);
    admin.watch(&format!("{MAPS}?watch=1"), |events| !events.is_empty()).await;
    let of_watch = || {
        let text = std::fs::read_to_string(&log).unwrap();
        let all = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        all.filter(|e| e["verb"] == "watch").collect::<Vec<_>>()
    };
    // The last event is written when the server notices that the client has disconnected.
    wait::until_async("three events", async || wait::check(of_watch(), |events| events.len() >= 3)).await;
    assert_eq!(stages(&of_watch()), ["RequestReceived", "ResponseStarted", "ResponseComplete"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_webhook_batches_are_retried() {
    let folder = tempfile::tempdir().unwrap();
    let calls = AtomicUsize::new(0);
    let mut receiver = None;
    let cluster = Cluster::start_with(|config| {
        let pki = config.pki.clone();
        // The first batch is rejected with a temporary error.
        let say = move |_: &str, _: &Value| match calls.fetch_add(1, Ordering::Relaxed) {
            0 => HookResponse::Raw(503, Bytes::new()),
            _ => HookResponse::Raw(200, Bytes::from_static(b"{}")),
        };
        let started = tokio::task::block_in_place(|| Handle::current().block_on(Hooks::start(&pki, say)));
        let mut webhook = WebhookConfig::new(&kubeconfig(folder.path(), &started));
        webhook.batching =
            Batching { max_size: 3, max_wait: Duration::from_secs(3600), ..Batching::default() };
        webhook.initial_backoff = Duration::from_millis(10);
        let policy_file = policy(folder.path(), OF_ADA);
        config.audit = Some(AuditConfig { policy_file, log: None, webhook: Some(webhook) });
        receiver = Some(started);
    })
    .await;
    let receiver = receiver.unwrap();
    let ada = cluster.user("ada", &[]);
    let mut ids = Vec::new();
    for _ in 0..3 {
        ids.push(id(&ada.get("/version").await));
    }
    let batches = wait_for_batches(&receiver, 2).await;
    assert_eq!(batches[0], batches[1]);
    let batch = &batches[0];
    assert_eq!((&batch["kind"], &batch["apiVersion"]), (&json!("EventList"), &json!("audit.k8s.io/v1")));
    assert_eq!(ids_of(batch), ids);
    // An incomplete batch is sent when the server stops.
    let last = id(&ada.get("/version").await);
    cluster.stop().await;
    assert_eq!(ids_of(&wait_for_batches(&receiver, 3).await[2]), [last]);
}

const OF_ADA: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules: [{level: Metadata, users: [ada]}]
";

fn id(answer: &ApiResponse) -> String {
    answer.headers["audit-id"].to_str().unwrap().to_owned()
}

fn ids_of(batch: &Value) -> Vec<String> {
    let events = batch["items"].as_array().unwrap().iter();
    events.map(|e| e["auditID"].as_str().unwrap().to_owned()).collect()
}

async fn wait_for_batches(receiver: &Hooks, count: usize) -> Vec<Value> {
    wait::until_async("enough batches", async || wait::check(receiver.bodies(), |all| all.len() >= count))
        .await
}

fn kubeconfig(folder: &Path, receiver: &Hooks) -> PathBuf {
    let to = receiver.client_config("/events");
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "audit",
        "contexts": [{"name": "audit", "context": {"cluster": "receiver", "user": ""}}],
        "clusters": [{"name": "receiver", "cluster": {
            "server": to["url"], "certificate-authority-data": to["caBundle"],
        }}],
    });
    let path = folder.join("receiver.yaml");
    std::fs::write(&path, config.to_string()).unwrap();
    path
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_do_not_wait_for_a_blocking_log_that_hangs() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
    // Never read, so that the log hangs when the pipe is full.
    let pipe = std::fs::File::options().read(true).write(true).open(&path).unwrap();
    let rules =
        "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: RequestResponse, verbs: [patch]}]}";
    let log = Some(LogConfig::new(&path));
    let audit = AuditConfig { policy_file: policy(folder.path(), rules), log, webhook: None };
    let cluster = Cluster::start_with(|config| config.audit = Some(audit)).await;
    let admin = cluster.admin();
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let metadata = json!({"name": "n1", "annotations": {"a": "x".repeat(80_000)}});
    admin.post(leases, &json!({"metadata": metadata})).await.expect(201);
    for count in 0..20 {
        let path = format!("{leases}/n1");
        let patch = json!({"spec": {"leaseTransitions": count}});
        tokio::time::timeout(Duration::from_secs(30), admin.merge(&path, &patch)).await.unwrap().expect(200);
    }
    drop(pipe);
    cluster.stop().await;
}
