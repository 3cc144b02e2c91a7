//! Admission webhooks (MutatingWebhookConfiguration and ValidatingWebhookConfiguration) with a real webhook server.
//! The assertions follow Kubernetes' test/e2e/apimachinery/webhook.go.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use test_support::wait;

use crate::support::hooks::{HookResponse, Hooks, allow, deny, patch, rule, wait_for_server_config_maps};
use crate::support::{Client, Cluster};

const MUTATING: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
const VALIDATING: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn configure(admin: &Client, path: &str, name: &str, webhooks: &[Value]) {
    let kind =
        if path == MUTATING { "MutatingWebhookConfiguration" } else { "ValidatingWebhookConfiguration" };
    let object = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": kind,
        "metadata": {"name": name}, "webhooks": webhooks,
    });
    wait_for_server_config_maps(admin).await;
    admin.post(path, &object).await.expect(201);
}

fn map(name: &str, data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data})
}

fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"containers": [{"name": "main", "image": "i"}]},
    })
}

fn message(body: &Value) -> &str {
    body["message"].as_str().unwrap()
}

#[tokio::test]
async fn webhooks_mutate_and_reject_objects() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let hooks = Hooks::start(&cluster.pki, |path, request| match path {
        "/stage1" if request["object"]["data"]["start"] == "yes" => {
            patch(&json!([{"op": "add", "path": "/data/stage-1", "value": "yes"}]))
        }
        "/stage2" if request["object"]["data"]["stage-1"] == "yes" => {
            patch(&json!([{"op": "add", "path": "/data/stage-2", "value": "yes"}]))
        }
        // Webhooks in Go send this for an empty patch.
        "/null" => patch(&Value::Null),
        "/check" if request["object"]["data"]["bad"] == "yes" => HookResponse::Response(json!({
            "allowed": false, "status": {"message": "the map contains bad data", "code": 403, "reason": "Forbidden"},
        })),
        "/check" => HookResponse::Response(json!({"allowed": true, "warnings": ["looked at"]})),
        _ => allow(),
    })
    .await;
    let rules = [rule("CREATE,UPDATE v1 configmaps")];
    configure(&admin, MUTATING, "b", &[hooks.webhook("stage2", &rules), hooks.webhook("null", &rules)]).await;
    configure(&admin, MUTATING, "a", &[hooks.webhook("stage1", &rules)]).await;
    configure(&admin, VALIDATING, "c", &[hooks.webhook("check", &rules)]).await;
    let answer = admin.post(MAPS, &map("m", json!({"start": "yes"}))).await;
    assert_eq!(answer.headers["warning"], "299 - \"looked at\"");
    let made = answer.expect(201);
    assert_eq!(made["data"], json!({"start": "yes", "stage-1": "yes", "stage-2": "yes"}));
    // Fields added by a webhook have no manager.
    let fields = made["metadata"]["managedFields"][0]["fieldsV1"]["f:data"].as_object().unwrap();
    assert_eq!(fields.keys().collect::<Vec<_>>(), [".", "f:start"]);
    let refused = admin.post(MAPS, &map("n", json!({"bad": "yes"}))).await.expect(403);
    let expected = "admission webhook \"check.example.com\" denied the request: the map contains bad data";
    assert_eq!((message(&refused), &refused["reason"]), (expected, &json!("Forbidden")));
    for patched in [
        admin.merge(&format!("{MAPS}/m"), &json!({"data": {"bad": "yes"}})).await,
        admin.put(&format!("{MAPS}/m"), &map("m", json!({"bad": "yes"}))).await,
    ] {
        assert_eq!(message(&patched.expect(403)), expected);
    }
    assert_eq!(admin.get(&format!("{MAPS}/m")).await.expect(200)["data"]["bad"], Value::Null);
    let request = &hooks.reviews("/check")[0];
    assert_eq!(request["operation"], "CREATE");
    assert_eq!(request["object"]["data"]["stage-2"], "yes");
    assert_eq!(request["object"]["metadata"]["namespace"], "default");
    assert_eq!(request["userInfo"]["username"], "kubernetes-admin");
    assert_eq!(request["options"]["kind"], "CreateOptions");
    let update = hooks.reviews("/check").pop().unwrap();
    assert_eq!(
        (&update["operation"], &update["oldObject"]["data"]["start"]),
        (&json!("UPDATE"), &json!("yes"))
    );
    cluster.stop().await;
}

#[tokio::test]
async fn webhooks_review_deletes_subresources_and_connects() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let hooks = Hooks::start(&cluster.pki, |_, _| deny("no")).await;
    let account = "/api/v1/namespaces/default/serviceaccounts/default";
    admin.post("/api/v1/namespaces/default/pods", &pod("p")).await.expect(201);
    admin.post(MAPS, &map("m", json!({}))).await.expect(201);
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"},
        "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": {
            "metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "main", "image": "i"}]},
        }},
    });
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    admin.post(deployments, &deployment).await.expect(201);
    let rules = [
        rule("DELETE v1 configmaps"),
        rule("CREATE v1 pods/binding,pods/eviction,serviceaccounts/token"),
        rule("UPDATE v1 pods/status"),
        rule("UPDATE apps/v1 deployments/scale"),
        rule("CONNECT v1 pods/attach,pods/exec,pods/portforward,*/proxy"),
    ];
    configure(&admin, VALIDATING, "all", &[hooks.webhook("all", &rules)]).await;
    let at = "/api/v1/namespaces/default/pods/p";
    let named =
        |kind: &str, version: &str| json!({"apiVersion": version, "kind": kind, "metadata": {"name": "p"}});
    let mut binding = named("Binding", "v1");
    binding["target"] = json!({"kind": "Node", "name": "n"});
    let attach = http::Method::POST;
    let upgrade = [("connection", "Upgrade"), ("upgrade", "SPDY/3.1")];
    let connect = |path: String| admin_connect(&admin, attach.clone(), path, &upgrade);
    let answers = [
        admin.delete(&format!("{MAPS}/m")).await,
        admin.delete(MAPS).await,
        admin.post(&format!("{at}/binding"), &binding).await,
        admin.post("/api/v1/namespaces/default/pods/p/eviction", &named("Eviction", "policy/v1")).await,
        admin.post(&format!("{account}/token"), &json!({"spec": {}})).await,
        admin.merge(&format!("{at}/status"), &json!({"status": {"phase": "Running"}})).await,
        admin.merge(&format!("{deployments}/d/scale"), &json!({"spec": {"replicas": 3}})).await,
        connect(format!("{at}/attach?stdin=true&container=main")).await,
        connect(format!("{at}/exec?command=ls&command=-l&stdout=1")).await,
        connect(format!("{at}/portforward?ports=80")).await,
        admin.get(&format!("{at}/proxy/x/y")).await,
        admin.get("/api/v1/namespaces/default/services/s:80/proxy/z").await,
        admin.get("/api/v1/nodes/n/proxy/metrics").await,
    ];
    let expected = "admission webhook \"all.example.com\" denied the request: no";
    for answer in answers {
        assert_eq!(message(&answer.expect(400)), expected);
    }
    check_reviews(&hooks.reviews("/all"));
    cluster.stop().await;
}

async fn admin_connect(
    admin: &Client,
    method: http::Method,
    path: String,
    headers: &[(&str, &str)],
) -> crate::support::ApiResponse {
    admin.request(method, &path, headers, "").await
}

fn check_reviews(reviews: &[Value]) {
    let about = |sub: &str| reviews.iter().find(|r| r["subResource"] == sub).unwrap();
    let kind = |sub: &str| about(sub)["kind"]["kind"].as_str().unwrap();
    for (sub, expected) in [
        ("binding", "Binding"),
        ("eviction", "Eviction"),
        ("token", "TokenRequest"),
        ("status", "Pod"),
        ("scale", "Scale"),
        ("attach", "PodAttachOptions"),
        ("exec", "PodExecOptions"),
        ("portforward", "PodPortForwardOptions"),
    ] {
        assert_eq!(kind(sub), expected);
    }
    assert_eq!(about("scale")["object"]["spec"]["replicas"], 3);
    assert_eq!(about("exec")["object"]["command"], json!(["ls", "-l"]));
    assert_eq!((&about("exec")["operation"], &about("exec")["options"]), (&json!("CONNECT"), &Value::Null));
    assert_eq!(about("portforward")["object"]["ports"], json!([80]));
    assert_eq!(about("proxy")["object"]["path"], "x/y");
    let deleted = reviews.iter().find(|r| r["operation"] == "DELETE").unwrap();
    assert_eq!(deleted["object"], Value::Null);
    assert_eq!(deleted["oldObject"]["metadata"]["name"], "m");
    assert_eq!(deleted["options"]["kind"], "DeleteOptions");
}

/// Returns a webhook for objects with the label `case: NAME`.
fn webhook_for_case(hooks: &Hooks, name: &str, policy: &str, rules: &[Value]) -> Value {
    let mut hook = hooks.webhook(name, rules);
    hook["failurePolicy"] = policy.into();
    hook["objectSelector"] = json!({"matchLabels": {"case": format!("{name}-{policy}").to_lowercase()}});
    hook
}

fn labelled(name: &str, case: &str) -> Value {
    let mut map = map(name, json!({"start": "yes"}));
    map["metadata"]["labels"] = json!({"case": case.to_lowercase()});
    map
}

/// Name of a webhook with an error, a part of the expected message, and whether its failure policy can ignore the
/// error.
const INVALID_RESPONSES: [(&str, &str, bool); 9] = [
    ("garbage", "failed to call webhook: cannot decode the response", true),
    ("other-uid", "received invalid webhook response: expected response.uid=", true),
    ("absent", "received invalid webhook response: webhook response was absent", true),
    ("undecodable", "received undecodable patch in webhook response", true),
    ("half", "webhook returned response.patch but not response.patchType", true),
    ("error", "failed to call webhook: an error on the server (\"oh\") has prevented", true),
    ("huge", "the response is larger than 16777216 bytes", true),
    ("misfit", "", false),
    ("typeless", "", false),
];

fn invalid_response(path: &str) -> HookResponse {
    match path {
        "/garbage" => HookResponse::Raw(200, "<html>".into()),
        "/other-uid" => HookResponse::Response(json!({"allowed": true, "uid": "x"})),
        "/absent" => HookResponse::Raw(
            200,
            r#"{"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1"}"#.into(),
        ),
        "/undecodable" => patch(&json!({"op": "add"})),
        "/half" => HookResponse::Response(json!({"allowed": true, "patch": "W10="})),
        "/error" => HookResponse::Raw(500, "oh".into()),
        "/huge" => HookResponse::Raw(200, vec![b' '; (16 << 20) + 1].into()),
        "/misfit" => patch(&json!([{"op": "remove", "path": "/data/nothing"}])),
        "/typeless" => patch(&json!([{"op": "replace", "path": "/data/start", "value": {"a": 1}}])),
        _ => allow(),
    }
}

#[tokio::test]
async fn invalid_webhook_responses_follow_the_failure_policy() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let hooks = Hooks::start(&cluster.pki, |path, _| invalid_response(path)).await;
    let rules = [rule("CREATE v1 configmaps")];
    let mut all: Vec<Value> = Vec::new();
    for (name, ..) in INVALID_RESPONSES {
        all.extend(["Fail", "Ignore"].map(|policy| webhook_for_case(&hooks, name, policy, &rules)));
    }
    let mut untrusted = webhook_for_case(&hooks, "untrusted", "Fail", &rules);
    untrusted["clientConfig"].as_object_mut().unwrap().remove("caBundle");
    let mut nobody = webhook_for_case(&hooks, "nobody", "Fail", &rules);
    nobody["clientConfig"] = json!({"service": {"namespace": "default", "name": "nobody", "path": "/p"}});
    all.extend([untrusted, nobody]);
    for (i, hook) in all.iter_mut().enumerate() {
        let name = hook["name"].as_str().unwrap().replace(".example", &format!(".n{i}.example"));
        hook["name"] = name.into();
    }
    configure(&admin, MUTATING, "wrong", &all).await;
    for (name, part, ignorable) in INVALID_RESPONSES {
        let failed = admin.post(MAPS, &labelled(name, &format!("{name}-fail"))).await.expect(500);
        assert!(message(&failed).starts_with("Internal error occurred: "), "{failed}");
        assert!(message(&failed).contains(part), "{name}: {failed}");
        let code = if ignorable { 201 } else { 500 };
        admin.post(MAPS, &labelled(name, &format!("{name}-ignore"))).await.expect(code);
    }
    let failed = admin.post(MAPS, &labelled("u", "untrusted-fail")).await.expect(500);
    let expected =
        "?timeout=20s\": tls: failed to verify certificate: x509: certificate signed by unknown authority";
    assert!(message(&failed).contains(expected), "{failed}");
    let failed = admin.post(MAPS, &labelled("n", "nobody-fail")).await.expect(500);
    let expected = "failed calling webhook \"nobody.n19.example.com\": failed to call webhook: Post \"https://nobody.default.svc:443/p?timeout=20s\": service \"nobody\" not found";
    assert_eq!(message(&failed), format!("Internal error occurred: {expected}"));
    let metrics = admin.get("/metrics").await.text;
    let open =
        "apiserver_admission_webhook_fail_open_count{name=\"garbage.n1.example.com\",type=\"admit\"} 1";
    let refused = "apiserver_admission_webhook_rejection_count{error_type=\"calling_webhook_error\",name=\"error.n10.example.com\",operation=\"CREATE\",rejection_code=\"500\",type=\"admit\"} 1";
    assert!(metrics.contains(open) && metrics.contains(refused), "{metrics}");
    cluster.stop().await;
}

#[tokio::test]
async fn unresponsive_webhooks_do_not_block_the_control_plane() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let hooks = std::sync::Arc::new(Hooks::start(&cluster.pki, |_, _| HookResponse::Delayed).await);
    let rules = [rule("CREATE,UPDATE v1 configmaps"), rule("* coordination.k8s.io/v1 leases")];
    let [mut short, mut long] = ["short", "long"].map(|case| {
        let mut hook = webhook_for_case(&hooks, case, "Fail", &rules);
        hook["clientConfig"] = hooks.client_config("/later");
        hook
    });
    short["timeoutSeconds"] = 1.into();
    short["objectSelector"] =
        json!({"matchExpressions": [{"key": "case", "operator": "NotIn", "values": ["long-fail"]}]});
    long["timeoutSeconds"] = 30.into();
    configure(&admin, VALIDATING, "later", &[short, long]).await;
    for n in 0..3 {
        let failed = admin.post(MAPS, &map(&format!("m{n}"), json!({}))).await.expect(500);
        let url = format!("\"https://127.0.0.1:{}/later?timeout=1s\"", hooks.port);
        let expected = format!(
            "Internal error occurred: failed calling webhook \"short.example.com\": failed to call webhook: Post {url}: context deadline exceeded"
        );
        assert_eq!(message(&failed), expected);
    }
    let probe = admin.clone();
    let count = hooks.paths().len();
    let probing = tokio::spawn(async move { probe.post(MAPS, &labelled("probe", "long-fail")).await.code });
    wait::until_async("the webhook is called", async || hooks.paths().len() > count).await;
    let failed = admin.post(MAPS, &map("m", json!({}))).await.expect(500);
    assert!(message(&failed).contains("not called: it did not answer in time before"), "{failed}");
    check_control_plane_works(&cluster, &admin).await;
    hooks.release();
    assert_eq!(probing.await.unwrap(), 201);
    admin.post(MAPS, &map("m", json!({}))).await.expect(201);
    cluster.stop().await;
}

/// Requests that must succeed without the webhook.
async fn check_control_plane_works(cluster: &Cluster, admin: &Client) {
    let lease = |name: &str| {
        json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": name},
            "spec": {"holderIdentity": "me"},
        })
    };
    let leases = |namespace: &str| format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
    admin.post("/api/v1/namespaces/kube-system/configmaps", &map("m", json!({}))).await.expect(201);
    let controllers = cluster.user("system:kube-controller-manager", &["system:masters"]);
    controllers.post(&leases("default"), &lease("controllers")).await.expect(201);
    let node = cluster.user("system:node:n", &["system:nodes", "system:masters"]);
    node.post(&leases("kube-node-lease"), &lease("n")).await.expect(201);
    let refused = admin.post(&leases("default"), &lease("mine")).await.expect(500);
    assert!(message(&refused).contains("not called"), "{refused}");
}

#[tokio::test]
async fn webhooks_are_reinvoked_after_changes_by_others() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let hooks = Hooks::start(&cluster.pki, |path, request| {
        let data = &request["object"]["data"];
        match path {
            "/counts" if data["second"] == "yes" => {
                patch(&json!([{"op": "add", "path": "/data/again", "value": "yes"}]))
            }
            "/changes" if data["second"].is_null() => {
                patch(&json!([{"op": "add", "path": "/data/second", "value": "yes"}]))
            }
            _ => allow(),
        }
    })
    .await;
    let rules = [rule("CREATE v1 configmaps")];
    let mut counts = hooks.webhook("counts", &rules);
    counts["reinvocationPolicy"] = "IfNeeded".into();
    configure(&admin, MUTATING, "a", &[counts, hooks.webhook("changes", &rules)]).await;
    let mut after = hooks.webhook("after", &rules);
    after["reinvocationPolicy"] = "IfNeeded".into();
    configure(&admin, MUTATING, "b", &[after]).await;
    let made = admin.post(MAPS, &map("m", json!({"first": "yes"}))).await.expect(201);
    assert_eq!(made["data"], json!({"first": "yes", "second": "yes", "again": "yes"}));
    let order: Vec<String> = hooks.paths().iter().map(|p| p.split('?').next().unwrap().to_owned()).collect();
    // A webhook that was called after the last change is called again only if the second round changes the object.
    assert_eq!(order, ["/counts", "/changes", "/after", "/counts", "/after"]);
    // Successive calls reuse one connection.
    assert_eq!(hooks.connections(), 1);
    // The webhook is also called for dry runs, which change nothing.
    let tried =
        admin.post(&format!("{MAPS}?dryRun=All"), &map("n", json!({"first": "yes"}))).await.expect(201);
    assert_eq!(tried["data"]["again"], "yes");
    assert_eq!(hooks.reviews("/after").pop().unwrap()["dryRun"], true);
    admin.get(&format!("{MAPS}/n")).await.expect(404);
    cluster.stop().await;
}

#[tokio::test]
async fn injected_containers_mount_the_service_account_token() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let hooks = Hooks::start(&cluster.pki, |_, _| {
        patch(&json!([
            {"op": "add", "path": "/spec/initContainers", "value": [{"name": "added", "image": "i", "oddity": 1}]},
            {"op": "add", "path": "/metadata/managedFields", "value": [{"manager": "m"}]},
        ]))
    })
    .await;
    configure(&admin, MUTATING, "a", &[hooks.webhook("adds", &[rule("CREATE v1 pods")])]).await;
    let answer = admin.post("/api/v1/namespaces/default/pods", &pod("p")).await;
    let warning = answer.headers["warning"].to_str().unwrap().to_owned();
    assert!(warning.contains(".metadata.managedFields was in an invalid state after admission"), "{warning}");
    let made = answer.expect(201);
    assert_eq!(made["metadata"]["managedFields"][0]["manager"], "unknown");
    let added = &made["spec"]["initContainers"][0];
    // With defaults, and without unknown fields.
    assert_eq!((&added["terminationMessagePolicy"], &added["oddity"]), (&json!("File"), &Value::Null));
    let volumes = made["spec"]["volumes"].as_array().unwrap();
    assert_eq!(volumes.len(), 1, "{volumes:?}");
    for container in [added, &made["spec"]["containers"][0]] {
        assert_eq!(container["volumeMounts"][0]["name"], volumes[0]["name"]);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn reviews_reach_no_webhook_but_requests_for_tokens_do() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    admin.post(accounts, &json!({"metadata": {"name": "a"}})).await.expect(201);
    let hooks = Hooks::start(&cluster.pki, |_, _| deny("no")).await;
    let rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]});
    for path in [MUTATING, VALIDATING] {
        configure(&admin, path, "all", &[hooks.webhook("all", std::slice::from_ref(&rule))]).await;
    }
    let access = json!({"user": "u", "resourceAttributes": {"namespace": "default", "verb": "get"}});
    for (path, spec) in [
        ("authentication.k8s.io/v1/tokenreviews", &json!({"token": "t"})),
        ("authentication.k8s.io/v1/selfsubjectreviews", &json!({})),
        ("authorization.k8s.io/v1/subjectaccessreviews", &access),
        ("authorization.k8s.io/v1/namespaces/default/localsubjectaccessreviews", &access),
        ("authorization.k8s.io/v1/selfsubjectaccessreviews", &access),
        ("authorization.k8s.io/v1/selfsubjectrulesreviews", &json!({"namespace": "default"})),
    ] {
        admin.post(&format!("/apis/{path}"), &json!({"spec": spec})).await.expect(201);
    }
    admin.post(&format!("{accounts}/a/token"), &json!({"spec": {}})).await.expect(400);
    cluster.stop().await;
}

#[tokio::test]
async fn webhook_selectors_equivalent_versions_and_exemptions() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let hooks = Hooks::start(&cluster.pki, |path, _| match path {
        "/marks" => patch(&json!([
            {"op": "add", "path": "/spec/mark", "value": "x"}, {"op": "add", "path": "/spec/odd", "value": "x"},
        ])),
        _ => deny("no"),
    })
    .await;
    widgets(&admin).await;
    let mut exact = hooks.webhook("exact", &[rule("* example.com/v1 widgets")]);
    exact["matchPolicy"] = "Exact".into();
    let mut namespaced = hooks.webhook("namespaced", &[rule("CREATE v1 configmaps,namespaces")]);
    namespaced["namespaceSelector"] = json!({"matchLabels": {"strict": "yes"}});
    let everything = json!({
        "operations": ["*"], "apiGroups": ["admissionregistration.k8s.io"], "apiVersions": ["*"], "resources": ["*/*"],
    });
    configure(&admin, VALIDATING, "a", &[exact, namespaced, hooks.webhook("everything", &[everything])])
        .await;
    configure(&admin, MUTATING, "b", &[hooks.webhook("marks", &[rule("CREATE example.com/v1 widgets")])])
        .await;
    let widget =
        json!({"apiVersion": "example.com/v2", "kind": "Widget", "metadata": {"name": "w"}, "spec": {}});
    let v2 = "/apis/example.com/v2/namespaces/default/widgets";
    let made = admin.post(v2, &widget).await.expect(201);
    assert_eq!((&made["apiVersion"], &made["spec"]), (&json!("example.com/v2"), &json!({"mark": "x"})));
    let review = &hooks.reviews("/marks")[0];
    assert_eq!(review["object"]["apiVersion"], "example.com/v1");
    assert_eq!((&review["kind"]["version"], &review["requestKind"]["version"]), (&json!("v1"), &json!("v2")));
    assert_eq!(
        (&review["resource"]["version"], &review["requestResource"]["version"]),
        (&json!("v1"), &json!("v2"))
    );
    let mut v1 = widget.clone();
    v1["apiVersion"] = "example.com/v1".into();
    admin.post(&v2.replace("v2", "v1"), &v1).await.expect(400);
    namespaces(&admin).await;
    // An invalid configuration can still be deleted.
    admin.delete(&format!("{VALIDATING}/a")).await.expect(200);
    assert_eq!(hooks.reviews("/everything").len(), 0);
    admin
        .post(
            &v2.replace("v2", "v1"),
            &json!({
                "apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "x"}, "spec": {},
            }),
        )
        .await
        .expect(201);
    cluster.stop().await;
}

async fn namespaces(admin: &Client) {
    let namespace = |name: &str, strict: &str| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": {"strict": strict}}});
    admin.post("/api/v1/namespaces", &namespace("strict", "yes")).await.expect(400);
    admin.post("/api/v1/namespaces", &namespace("loose", "no")).await.expect(201);
    admin.post("/api/v1/namespaces/loose/configmaps", &map("m", json!({}))).await.expect(201);
    admin
        .merge("/api/v1/namespaces/loose", &json!({"metadata": {"labels": {"strict": "yes"}}}))
        .await
        .expect(200);
    admin.post("/api/v1/namespaces/loose/configmaps", &map("n", json!({}))).await.expect(400);
}

/// Creates `widgets.example.com` in two versions with the same schema.
async fn widgets(admin: &Client) {
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {
        "spec": {"type": "object", "properties": {"mark": {"type": "string"}}},
    }}});
    let version =
        |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [version("v1"), version("v2")],
        },
    });
    admin.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await.expect(201);
}

#[tokio::test]
async fn match_conditions_filter_webhook_requests() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let hooks = Hooks::start(&cluster.pki, |_, _| deny("no")).await;
    let rules = [rule("* v1 configmaps")];
    let mut skips = hooks.webhook("skips", &rules);
    skips["matchConditions"] = json!([
        {"name": "not-skip-me", "expression": "(request.operation == 'DELETE' ? oldObject : object).metadata.name != 'skip-me'"},
        {"name": "may", "expression": "!authorizer.group('').resource('secrets').namespace('default').check('get').allowed()"},
    ]);
    let mut broken = hooks.webhook("broken", &[rule("CREATE v1 configmaps")]);
    broken["matchConditions"] = json!([
        {"name": "missing", "expression": "object.data.missing == 'x'"},
        {"name": "only-broken", "expression": "object.metadata.name == 'broken'"},
    ]);
    configure(&admin, VALIDATING, "a", &[skips, broken.clone()]).await;
    // The match condition excludes users that can read Secrets. Other users are included, except for one name.
    admin.post(MAPS, &map("m", json!({}))).await.expect(201);
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "maps"},
        "rules": [{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["*"]}],
    });
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "maps"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "maps"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "jane"}],
    });
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    admin.post(&format!("{rbac}/clusterroles"), &role).await.expect(201);
    admin.post(&format!("{rbac}/clusterrolebindings"), &binding).await.expect(201);
    let jane = cluster.user("jane", &["system:authenticated"]);
    jane.until_code(MAPS, 200).await;
    let refused = jane.post(MAPS, &map("n", json!({}))).await.expect(400);
    assert_eq!(message(&refused), "admission webhook \"skips.example.com\" denied the request: no");
    jane.delete(&format!("{MAPS}/m")).await.expect(400);
    jane.post(MAPS, &map("skip-me", json!({}))).await.expect(201);
    jane.delete(&format!("{MAPS}/skip-me")).await.expect(200);
    let metrics = admin.get("/metrics").await.text;
    let excluded = "apiserver_admission_match_condition_exclusions_total{kind=\"webhook\",name=\"skips.example.com\",operation=\"DELETE\",type=\"validating\"}";
    assert!(metrics.contains(excluded), "{metrics}");
    // An error in a match condition fails the request, or skips the webhook.
    let failed = admin.post(MAPS, &map("broken", json!({"a": "b"}))).await.expect(403);
    assert!(message(&failed).starts_with("configmaps \"broken\" is forbidden: "), "{failed}");
    assert!(message(&failed).contains("no such key: missing"), "{failed}");
    broken["failurePolicy"] = "Ignore".into();
    let change = json!({"webhooks": [broken]});
    admin.merge(&format!("{VALIDATING}/a"), &change).await.expect(200);
    admin.post(MAPS, &map("broken", json!({}))).await.expect(201);
    cluster.stop().await;
}

#[tokio::test]
async fn injected_sidecars_pass_all_admission_plugins() {
    let cluster = Cluster::start_with(|config| {
        config.admission =
            apiserver::AdmissionConfig::switched(&["AlwaysPullImages".to_owned()], &[]).unwrap();
    })
    .await;
    let admin = cluster.admin();
    let hooks = Hooks::start(&cluster.pki, |_, _| {
        let sidecar = json!({"name": "proxy", "image": "proxy:1", "imagePullPolicy": "IfNotPresent"});
        patch(&json!([{"op": "add", "path": "/spec/containers/-", "value": sidecar}]))
    })
    .await;
    configure(&admin, MUTATING, "inject", &[hooks.webhook("inject", &[rule("CREATE v1 pods")])]).await;
    let created = admin.post("/api/v1/namespaces/default/pods", &pod("p")).await.expect(201);
    let sidecar = &created["spec"]["containers"][1];
    assert_eq!((&sidecar["name"], &sidecar["imagePullPolicy"]), (&json!("proxy"), &json!("Always")));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_behind_an_external_name_are_called() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let issued = "hook.default.svc".to_owned();
    let hooks = Hooks::start_as(&cluster.pki, &[issued], |_, _| deny("asked")).await;
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "hook"},
        // Only the resolver turns this into 127.0.0.1. Unlike `localhost`, it needs no /etc/hosts.
        "spec": {"type": "ExternalName", "externalName": "127.1"},
    });
    admin.post("/api/v1/namespaces/default/services", &service).await.expect(201);
    let mut webhook = hooks.webhook("check", &[rule("CREATE v1 configmaps")]);
    let bundle = webhook["clientConfig"]["caBundle"].clone();
    webhook["clientConfig"] = json!({
        "caBundle": bundle, "service": {"namespace": "default", "name": "hook", "port": hooks.port},
    });
    configure(&admin, VALIDATING, "c", &[webhook]).await;
    let refused = admin.post(MAPS, &map("m", json!({}))).await.expect(400);
    assert!(message(&refused).ends_with("denied the request: asked"), "{refused}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_are_called_with_configured_credentials() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("webhooks.kubeconfig");
    let cluster = Cluster::start_with(|config| {
        let issued = config.pki.issue_client("apiserver", &[]).unwrap();
        let encoded = |text: &str| STANDARD.encode(text);
        let user = json!({
            "client-certificate-data": encoded(&issued.cert_pem), "client-key-data": encoded(issued.key_pem.expose()),
            "token": "secret",
        });
        let file = json!({"apiVersion": "v1", "kind": "Config", "users": [{"name": "*", "user": user}]});
        std::fs::write(&path, file.to_string()).unwrap();
        config.admission.validating_credentials = apiserver::WebhookCredentials::read(&path).unwrap();
    })
    .await;
    let admin = cluster.admin();
    let hooks = Hooks::start(&cluster.pki, |_, _| allow()).await;
    let rules = [rule("CREATE v1 configmaps")];
    configure(&admin, MUTATING, "m", &[hooks.webhook("mutate", &rules)]).await;
    configure(&admin, VALIDATING, "v", &[hooks.webhook("validate", &rules)]).await;
    admin.post(MAPS, &map("m", json!({}))).await.expect(201);
    assert_eq!(hooks.callers(), [" ", "apiserver Bearer secret"]);
    cluster.stop().await;
}
