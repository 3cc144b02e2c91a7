//! Metrics, health checks and debugging pages, as monitoring systems read them.

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;

use crate::nodes::tunnels::{connect, exchange};
use crate::support::Cluster;

const PODS: &str = "/api/v1/namespaces/default/pods";

/// Returns the value of a sample whose labels contain all these pairs.
pub fn sample(metrics: &str, name: &str, labels: &[&str]) -> Option<f64> {
    let mut lines = metrics.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    let line = lines.find(|line| labels.iter().all(|label| line.contains(label)))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_have_the_names_and_labels_of_kubernetes() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}});
    admin.post("/api/v1/namespaces/default/configmaps", &map).await.expect(201);
    admin.get(PODS).await.expect(200);
    exchange(&cluster, "GET /version HTTP/1.0\r\n\r\n").await;
    let text = admin.get("/metrics").await.text;
    let created = ["verb=\"POST\"", "resource=\"configmaps\"", "scope=\"resource\"", "code=\"201\""];
    assert!(sample(&text, "apiserver_request_total", &created) >= Some(1.0), "{text}");
    let listed = ["verb=\"LIST\"", "resource=\"pods\"", "scope=\"namespace\""];
    for name in ["apiserver_request_sli_duration_seconds_count", "apiserver_response_sizes_count"] {
        assert!(sample(&text, name, &listed) >= Some(1.0), "{name}");
    }
    let release = sample(&text, "kubernetes_build_info", &["minor=\"36\"", "git_version=\"v1.36"]);
    assert_eq!(release, Some(1.0));
    for name in [
        "apiserver_client_certificate_expiration_seconds_count",
        "process_cpu_seconds_total",
        "apiserver_storage_size_bytes",
        "process_resident_memory_bytes",
        "process_open_fds",
        "process_start_time_seconds",
        "go_goroutines",
    ] {
        assert!(sample(&text, name, &[]) > Some(0.0), "{name}");
    }
    assert_eq!(
        sample(&text, "apiserver_current_inqueue_requests", &["request_kind=\"readOnly\""]),
        Some(0.0)
    );
    let roles = ["group=\"rbac.authorization.k8s.io\"", "resource=\"clusterroles\""];
    assert!(sample(&text, "apiserver_resource_objects", &roles) > Some(10.0));
    assert!(sample(&text, "rest_client_requests_total", &["method=\"POST\"", "code=\"201\""]) >= Some(1.0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_for_deprecated_apis_are_recorded() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    admin.get("/api/v1/componentstatuses").await.expect(200);
    admin.get(PODS).await.expect(200);
    let text = admin.get("/metrics").await.text;
    let requested = |label: &str| sample(&text, "apiserver_requested_deprecated_apis", &[label]);
    assert_eq!(requested("resource=\"componentstatuses\""), Some(1.0));
    assert_eq!(requested("resource=\"pods\""), None);
    cluster.stop().await;
}

/// Names of checks that monitoring and Kubernetes' own tests require.
const CHECKS: [&str; 6] = [
    "ping",
    "etcd",
    "poststarthook/crd-informer-synced",
    "poststarthook/scheduling/bootstrap-system-priority-classes",
    "poststarthook/apiservice-openapi-controller",
    "autoregister-completion",
];

#[tokio::test(flavor = "multi_thread")]
async fn health_checks_have_the_names_of_kubernetes() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    for path in ["healthz", "livez", "readyz"] {
        let text = admin.get(&format!("/{path}?verbose&exclude=ping&exclude=nonsense")).await.text;
        for check in CHECKS {
            let suffix = if check == "ping" { " excluded:" } else { "" };
            assert!(text.contains(&format!("[+]{check}{suffix} ok\n")), "{path} {check}: {text}");
        }
        let warning = "warn: some health checks cannot be excluded: no matches for \"nonsense\"\n";
        assert!(text.ends_with(&format!("{warning}{path} check passed\n")), "{text}");
    }
    assert_eq!(admin.get("/livez/etcd").await.text, "ok");
    let text = admin.get("/metrics/slis").await.text;
    assert_eq!(sample(&text, "kubernetes_healthcheck", &["name=\"etcd\"", "type=\"readyz\""]), Some(1.0));
    let total = ["name=\"etcd\"", "status=\"success\"", "type=\"livez\""];
    assert_eq!(sample(&text, "kubernetes_healthchecks_total", &total), Some(2.0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn debugging_pages_show_version_and_options() {
    let cluster = Cluster::start_with(|config| {
        config.options.insert("service-cidr".to_owned(), "10.0.0.0/16".to_owned());
    })
    .await;
    let admin = cluster.admin();
    let status = admin.get("/statusz").await.text;
    assert!(status.starts_with("\napiserver statusz\nWarning: This endpoint is not meant"), "{status}");
    assert!(status.contains("Emulation version: 1.36") && status.contains("/metrics"), "{status}");
    assert!(admin.get("/flagz").await.text.ends_with("\nservice-cidr=10.0.0.0/16\n"));
    let accept = |kind: &str| format!("application/json;v=v1beta1;g=config.k8s.io;as={kind}");
    for (path, kind, field) in [("/statusz", "Statusz", "startTime"), ("/flagz", "Flagz", "flags")] {
        let object = admin.request(Method::GET, path, &[("accept", &accept(kind))], "").await.expect(200);
        assert_eq!((&object["kind"], &object["apiVersion"]), (&json!(kind), &json!("config.k8s.io/v1beta1")));
        assert!(object.get(field).is_some(), "{object}");
    }
    admin.request(Method::GET, "/flagz", &[("accept", "application/json")], "").await.expect(406);
    let paths = admin.get("/").await.expect(200)["paths"].clone();
    for path in ["/apis/apps/v1", "/metrics/slis", "/openid/v1/jwks"] {
        assert!(paths.as_array().unwrap().contains(&json!(path)), "{path}: {paths}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn head_over_http2_has_no_body() {
    let cluster = Cluster::start().await;
    let stream = TokioIo::new(connect(&cluster).await);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    for path in ["/healthz", "/api/v1/namespaces/default"] {
        let request = Request::head(format!("https://server{path}")).body(Empty::<Bytes>::new()).unwrap();
        let response = sender.send_request(request).await.unwrap();
        assert_eq!(response.status(), 200, "{path}");
        assert_ne!(response.headers()["content-length"], "0", "{path}");
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "", "{path}");
    }
    cluster.stop().await;
}
