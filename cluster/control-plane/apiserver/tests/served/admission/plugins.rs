//! Admission plugins from a client's view: PodSecurity, NodeRestriction, default classes, enabling and disabling.

use crate::support::https::HttpsServer;
use crate::support::{ApiResponse, Client, Cluster};
use apiserver::{AdmissionConfig, EventLimits, ImagePolicy};
use pki::Pki;
use serde_json::{Value, json};

const PODS: &str = "/api/v1/namespaces/default/pods";
const NAMESPACE: &str = "/api/v1/namespaces/default";

fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"containers": [{"name": "c", "image": "busybox"}]},
    })
}

fn warnings(answer: &ApiResponse) -> Vec<String> {
    let all = answer.headers.get_all("warning").iter();
    all.map(|w| w.to_str().unwrap().trim_start_matches("299 - ").replace("\\\"", "\"")).collect()
}

async fn label(admin: &Client, labels: Value) -> ApiResponse {
    admin.merge(NAMESPACE, &json!({"metadata": {"labels": labels}})).await
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_security_is_enforced_by_namespace_labels() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    admin.post(PODS, &pod("before")).await.expect(201);
    let answer = label(&admin, json!({"pod-security.kubernetes.io/enforce": "restricted"})).await;
    assert_eq!(answer.code, 200, "{}", answer.text);
    let messages = warnings(&answer);
    assert!(messages[0].contains("existing pods in namespace \"default\" violate the new PodSecurity enforce level \"restricted:latest\""), "{messages:?}");
    assert!(
        messages[1].contains("before: allowPrivilegeEscalation != false, unrestricted capabilities"),
        "{messages:?}"
    );

    let refused = admin.post(PODS, &pod("p")).await.expect(403);
    let message = refused["message"].as_str().unwrap();
    let start = "pods \"p\" is forbidden: violates PodSecurity \"restricted:latest\": allowPrivilegeEscalation != false (container \"c\" must set securityContext.allowPrivilegeEscalation=false), ";
    assert!(message.starts_with(start), "{message}");
    let mut good = pod("good");
    good["spec"]["securityContext"] =
        json!({"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}});
    good["spec"]["containers"][0]["securityContext"] =
        json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
    admin.post(PODS, &good).await.expect(201);
    // Existing pods are kept, and fields that the policy does not check can be changed.
    admin.merge(&format!("{PODS}/before"), &json!({"metadata": {"labels": {"a": "b"}}})).await.expect(200);
    let debug = json!({"spec": {"ephemeralContainers": [{"name": "d", "image": "busybox"}]}});
    admin.merge(&format!("{PODS}/before/ephemeralcontainers"), &debug).await.expect(403);

    // Creating a workload that violates the policy causes a warning, not an error.
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"},
        "spec": {
            "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": pod("x")["spec"]},
        },
    });
    let answer = admin.post("/apis/apps/v1/namespaces/default/deployments", &deployment).await;
    let messages = warnings(&answer);
    assert!(
        messages.iter().any(|w| w.contains("would violate PodSecurity \"restricted:latest\"")),
        "{messages:?}"
    );
    answer.expect(201);
    let bad = label(&admin, json!({"pod-security.kubernetes.io/warn": "x"})).await.expect(422);
    assert!(
        bad["message"].as_str().unwrap().contains("must be one of privileged, baseline, restricted"),
        "{bad}"
    );
    cluster.stop().await;
}

/// Creates a node with a bound pod, and returns the node's client.
async fn node(cluster: &Cluster, name: &str) -> Client {
    let client = cluster.user(&format!("system:node:{name}"), &["system:nodes", "system:authenticated"]);
    let object = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {"kubernetes.io/os": "linux"}}});
    let made = client.post("/api/v1/nodes", &object).await.expect(201);
    assert_eq!(
        made["spec"]["taints"],
        json!([{"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}])
    );
    client
}

async fn bind(admin: &Client, name: &str, node: &str, spec: Value) -> Value {
    let mut object = pod(name);
    object["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    admin.post(PODS, &object).await.expect(201);
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name}, "target": {"kind": "Node", "name": node}});
    admin.post(&format!("{PODS}/{name}/binding"), &binding).await.expect(201);
    admin.get(&format!("{PODS}/{name}")).await.expect(200)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_gives_a_node_only_what_it_names_and_only_while_it_is_bound() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let n1 = node(&cluster, "n1").await;
    let n2 = node(&cluster, "n2").await;
    let secret = |name: &str| format!("{NAMESPACE}/secrets/{name}");
    let rule = json!({"apiGroups": [""], "resources": ["secrets"], "resourceNames": ["named", "used"], "verbs": ["get"]});
    admin
        .post(&format!("{RBAC}/roles"), &json!({"metadata": {"name": "r"}, "rules": [rule]}))
        .await
        .expect(201);
    let binding = json!({
        "metadata": {"name": "r"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "r"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "system:node:n1"}],
    });
    admin.post(&format!("{RBAC}/rolebindings"), &binding).await.expect(201);
    bind(&admin, "p", "n1", json!({"volumes": [{"name": "v", "secret": {"secretName": "used"}}]})).await;
    n1.until_code(&secret("named"), 404).await;
    n1.get(&secret("used")).await.expect(404);
    n1.get(&secret("other")).await.expect(403);
    n1.get(&format!("{NAMESPACE}/secrets?fieldSelector=metadata.name%3Dnamed")).await.expect(403);
    n2.get(&secret("named")).await.expect(403);
    admin.delete(&format!("{RBAC}/rolebindings/r")).await.expect(200);
    n1.until_code(&secret("named"), 403).await;
    n1.get(&secret("used")).await.expect(404);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_can_read_only_objects_that_their_pods_use() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let n1 = node(&cluster, "n1").await;
    let n2 = node(&cluster, "n2").await;
    let secrets = "/api/v1/namespaces/default/secrets";
    for name in ["s", "other"] {
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
        admin.post(secrets, &secret).await.expect(201);
    }
    n1.get(&format!("{secrets}/s")).await.expect(403);
    bind(&admin, "p", "n1", json!({"volumes": [{"name": "v", "secret": {"secretName": "s"}}]})).await;
    n1.get(&format!("{secrets}/s")).await.expect(200);
    let refused = n2.get(&format!("{secrets}/s")).await.expect(403);
    let why = "no relationship found between node 'n2' and this object";
    assert!(refused["message"].as_str().unwrap().contains(why), "{refused}");
    for (path, code) in [
        (format!("{secrets}/other"), 403),
        (secrets.to_owned(), 403),
        (format!("{secrets}?fieldSelector=metadata.name%3Ds"), 200),
        (format!("{PODS}/p"), 200),
        (PODS.to_owned(), 403),
        ("/api/v1/pods?fieldSelector=spec.nodeName%3Dn1".to_owned(), 200),
        ("/api/v1/pods?fieldSelector=spec.nodeName%3Dn2".to_owned(), 403),
        ("/api/v1/namespaces/default/configmaps/kube-root-ca.crt".to_owned(), 404),
        ("/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication".to_owned(), 403),
        ("/api/v1/namespaces/default/serviceaccounts/default".to_owned(), 200),
    ] {
        let answer = n1.get(&path).await;
        assert_eq!(answer.code, code, "{path}: {}", answer.text);
    }
    n2.get(&format!("{PODS}/p")).await.expect(403);
    admin.delete(&format!("{PODS}/p?gracePeriodSeconds=0")).await.expect(200);
    n1.until_code(&format!("{secrets}/s"), 403).await;
    cluster.stop().await;
}

async fn expect_forbidden(client: &Client, path: &str, patch: Value, why: &str) {
    let answer = client.merge(path, &patch).await.expect(403);
    let message = answer["message"].as_str().unwrap();
    assert!(message.contains(why), "{path}: {message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_can_modify_only_their_own_objects() {
    let cluster = Cluster::start().await;
    let n1 = node(&cluster, "n1").await;
    let n2 = node(&cluster, "n2").await;
    let own = "/api/v1/nodes/n1";
    n1.merge(own, &json!({"metadata": {"labels": {"mine": "1"}}})).await.expect(200);
    n1.merge(&format!("{own}/status"), &json!({"status": {"phase": "Running"}})).await.expect(200);
    expect_forbidden(
        &n2,
        own,
        json!({"metadata": {"labels": {"a": "b"}}}),
        "node \"n2\" is not allowed to modify node \"n1\"",
    )
    .await;
    expect_forbidden(
        &n2,
        &format!("{own}/status"),
        json!({"status": {"phase": "x"}}),
        "node \"n2\" is not allowed to modify node \"n1\"",
    )
    .await;
    expect_forbidden(
        &n1,
        own,
        json!({"spec": {"taints": []}}),
        "node \"n1\" is not allowed to modify taints",
    )
    .await;
    let label = json!({"metadata": {"labels": {"node-restriction.kubernetes.io/x": "1", "node-role.kubernetes.io/master": ""}}});
    expect_forbidden(
        &n1,
        own,
        label,
        "is not allowed to modify labels: node-restriction.kubernetes.io/x, node-role.kubernetes.io/master",
    )
    .await;
    n1.delete(own).await.expect(403);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_can_modify_only_their_own_pods() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let n1 = node(&cluster, "n1").await;
    let n2 = node(&cluster, "n2").await;
    let bound = bind(&admin, "p", "n1", json!({})).await;
    let status = format!("{PODS}/p/status");
    n1.merge(&status, &json!({"status": {"phase": "Running"}})).await.expect(200);
    expect_forbidden(
        &n2,
        &status,
        json!({"status": {"phase": "Failed"}}),
        "node \"n2\" can only update pod status for pods with spec.nodeName set to itself",
    )
    .await;
    expect_forbidden(
        &n1,
        &status,
        json!({"metadata": {"labels": {"app": "x"}}}),
        "node \"n1\" cannot update labels through pod status",
    )
    .await;
    let made = n1.post(PODS, &pod("q")).await.expect(403);
    assert!(made["message"].as_str().unwrap().contains("node \"n1\" can only create mirror pods"), "{made}");

    let token = |uid: Value, audiences: Value| {
        json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
            "spec": {"audiences": audiences, "boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": "p", "uid": uid}},
        })
    };
    let uid = bound["metadata"]["uid"].clone();
    let tokens = "/api/v1/namespaces/default/serviceaccounts/default/token";
    n1.post(tokens, &token(uid.clone(), json!([]))).await.expect(201);
    n1.post(tokens, &token(uid.clone(), json!(["vault"]))).await.expect(403);
    n1.post(tokens, &token(json!(null), json!([]))).await.expect(403);
    n2.post(tokens, &token(uid, json!([]))).await.expect(403);

    let lease = |name: &str| json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": name}});
    let leases = |namespace: &str| format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
    n1.post(&leases("kube-node-lease"), &lease("n1")).await.expect(201);
    n1.post(&leases("kube-node-lease"), &lease("n2")).await.expect(403);
    n1.post(&leases("default"), &lease("n1")).await.expect(403);

    n2.delete(&format!("{PODS}/p")).await.expect(403);
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}});
    n2.post(&format!("{PODS}/p/eviction"), &eviction).await.expect(403);
    n1.delete(&format!("{PODS}/p?gracePeriodSeconds=0")).await.expect(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn default_classes_are_applied() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    let claim = |name: &str| {
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
        })
    };
    let first = admin.post(claims, &claim("first")).await.expect(201);
    assert_eq!(first["spec"]["storageClassName"], "local-path", "every cluster has it");
    assert_eq!(first["metadata"]["finalizers"], json!(["kubernetes.io/pvc-protection"]));
    let unmarked =
        json!({"metadata": {"annotations": {"storageclass.kubernetes.io/is-default-class": "false"}}});
    admin.merge("/apis/storage.k8s.io/v1/storageclasses/local-path", &unmarked).await.expect(200);
    let none = admin.post(claims, &claim("a")).await.expect(201);
    assert!(none["spec"]["storageClassName"].is_null());
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "x", "allowVolumeExpansion": false,
        "metadata": {"name": "fast", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
    });
    admin.post("/apis/storage.k8s.io/v1/storageclasses", &class).await.expect(201);
    let made = admin.post(claims, &claim("b")).await.expect(201);
    assert_eq!(made["spec"]["storageClassName"], "fast");
    let grown = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}});
    admin.merge(&format!("{claims}/b/status"), &json!({"status": {"phase": "Bound"}})).await.expect(200);
    let refused = admin.merge(&format!("{claims}/b"), &grown).await.expect(403);
    assert!(
        refused["message"].as_str().unwrap().contains("only dynamically provisioned pvc can be resized"),
        "{refused}"
    );
    let class = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "spec": {"controller": "example.com/x"},
        "metadata": {"name": "web", "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}},
    });
    admin.delete("/apis/networking.k8s.io/v1/ingressclasses/trireme").await.expect(200);
    admin.post("/apis/networking.k8s.io/v1/ingressclasses", &class).await.expect(201);
    let ingress = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "i"},
        "spec": {"defaultBackend": {"service": {"name": "s", "port": {"number": 80}}}},
    });
    let made =
        admin.post("/apis/networking.k8s.io/v1/namespaces/default/ingresses", &ingress).await.expect(201);
    assert_eq!(made["spec"]["ingressClassName"], "web");
    let priority = |name: &str| json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name}, "value": 1, "globalDefault": true});
    admin.post("/apis/scheduling.k8s.io/v1/priorityclasses", &priority("one")).await.expect(201);
    let refused =
        admin.post("/apis/scheduling.k8s.io/v1/priorityclasses", &priority("two")).await.expect(403);
    assert!(
        refused["message"]
            .as_str()
            .unwrap()
            .ends_with("PriorityClass one is already marked as default. Only one default can exist"),
        "{refused}"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn admission_plugins_can_be_enabled_and_disabled() {
    let names = ["AlwaysPullImages", "DenyServiceExternalIPs", "PodNodeSelector"].map(str::to_owned);
    let cluster = Cluster::start_with(|config| {
        config.admission =
            apiserver::AdmissionConfig::switched(&names, &["DefaultTolerationSeconds".to_owned()]).unwrap();
    })
    .await;
    let admin = cluster.admin();
    let annotations = json!({"scheduler.alpha.kubernetes.io/node-selector": "zone=a"});
    admin.merge(NAMESPACE, &json!({"metadata": {"annotations": annotations}})).await.expect(200);
    let mut object = pod("p");
    object["spec"]["containers"][0]["imagePullPolicy"] = "Never".into();
    let made = admin.post(PODS, &object).await.expect(201);
    assert_eq!(made["spec"]["containers"][0]["imagePullPolicy"], "Always");
    assert_eq!(made["spec"]["nodeSelector"], json!({"zone": "a"}));
    assert!(made["spec"]["tolerations"].is_null(), "{made}");
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"},
        "spec": {"ports": [{"port": 80}], "externalIPs": ["192.0.2.1"]},
    });
    let refused = admin.post("/api/v1/namespaces/default/services", &service).await.expect(403);
    assert!(
        refused["message"].as_str().unwrap().ends_with("Use of external IPs is denied by admission control")
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn aggregated_roles_require_all_permissions() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let ada = cluster.user("ada", &["system:authenticated", "devs"]);
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let role = |name: &str, rules: Value| {
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
            "metadata": {"name": name}, "rules": rules,
        })
    };
    let clerk = json!([{"verbs": ["create", "update"], "apiGroups": ["rbac.authorization.k8s.io"], "resources": ["clusterroles"]}]);
    admin.post(&format!("{rbac}/clusterroles"), &role("clerk", clerk.clone())).await.expect(201);
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "clerk"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "clerk"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "ada"}],
    });
    admin.post(&format!("{rbac}/clusterrolebindings"), &binding).await.expect(201);
    let roles = format!("{rbac}/clusterroles");
    let own = role("own", clerk);
    crate::support::until(|| ada.post(&roles, &own), |response| response.code != 403).await;
    let mut greedy = role("greedy", json!([]));
    greedy["aggregationRule"] =
        json!({"clusterRoleSelectors": [{"matchLabels": {"kubernetes.io/bootstrapping": "rbac-defaults"}}]});
    let refused = ada.post(&format!("{rbac}/clusterroles"), &greedy).await.expect(403);
    let why = "must have cluster-admin privileges to use the aggregationRule";
    assert!(refused["message"].as_str().unwrap().ends_with(why), "{refused}");
    let secrets = json!([{"verbs": ["list", "get"], "apiGroups": [""], "resources": ["secrets"]}]);
    let refused = ada.post(&format!("{rbac}/clusterroles"), &role("spy", secrets)).await.expect(403);
    let why = "user \"ada\" (groups=[\"system:authenticated\" \"devs\"]) is attempting to grant RBAC permissions not currently held:\n{APIGroups:[\"\"], Resources:[\"secrets\"], Verbs:[\"list\" \"get\"]}";
    assert!(refused["message"].as_str().unwrap().ends_with(why), "{refused}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn image_policy_webhook_and_event_rate_limit() {
    let folder = tempfile::tempdir().unwrap();
    let pki = Pki::create(folder.path()).unwrap();
    let hook = HttpsServer::start(&pki, |_, review| {
        let images = review["spec"]["containers"].as_array().unwrap();
        let allowed = images.iter().all(|c| c["image"] != "evil");
        (200, json!({"status": {"allowed": allowed, "reason": if allowed { "" } else { "evil is unknown" }}}))
    })
    .await;
    let file = folder.path().join("hook.kubeconfig").display().to_string();
    std::fs::write(&file, hook.kubeconfig(&pki, "/images")).unwrap();
    let limits = json!({
        "apiVersion": "eventratelimit.admission.k8s.io/v1alpha1", "kind": "Configuration",
        "limits": [{"type": "Namespace", "qps": 1, "burst": 3}],
    });
    let cluster = Cluster::start_with(|config| {
        let names = ["ImagePolicyWebhook", "EventRateLimit"].map(str::to_owned);
        config.admission = AdmissionConfig::switched(&names, &[]).unwrap();
        let policy = json!({"imagePolicy": {"kubeConfigFile": file}});
        config.admission.image_policy = Some(ImagePolicy::from_value(&policy.into()).unwrap());
        config.admission.event_limits = EventLimits::from_value(&limits.into()).unwrap();
    })
    .await;
    let admin = cluster.admin();

    for name in ["one", "two"] {
        admin.post(PODS, &pod(name)).await.expect(201);
    }
    assert_eq!(hook.count(), 1, "the same images are judged once");
    let mut bad = pod("bad");
    bad["spec"]["containers"][0]["image"] = "evil".into();
    let refused = admin.post(PODS, &bad).await.expect(403)["message"].clone();
    let expected =
        "pods \"bad\" is forbidden: image policy webhook backend denied one or more images: evil is unknown";
    assert_eq!(refused, expected);
    hook.set_handler(|_, _| (400, json!({})));
    bad["spec"]["containers"][0]["image"] = "other".into();
    admin.post(PODS, &bad).await.expect(403);

    let event = |namespace: &str, n: usize| {
        json!({
            "apiVersion": "v1", "kind": "Event", "metadata": {"name": format!("e{n}"), "namespace": namespace},
            "involvedObject": {"kind": "Pod", "namespace": namespace, "name": "one"}, "reason": "Test",
        })
    };
    let mut written = 0;
    let refused = loop {
        let answer = admin.post("/api/v1/namespaces/default/events", &event("default", written)).await;
        if answer.code != 201 {
            break answer;
        }
        written += 1;
        assert!(written < 1000, "the event rate limit is not applied");
    };
    assert!(written >= 3);
    assert_eq!(refused.expect(429)["message"], "limit reached on type Namespace for key default");
    admin.post("/api/v1/namespaces/kube-system/events", &event("kube-system", 0)).await.expect(201);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_can_be_replaced_with_its_manifest() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let spec = json!({"automountServiceAccountToken": false, "serviceAccountName": "default",
        "containers": [{"name": "c", "image": "i"}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec});
    let created = admin.post(PODS, &pod).await.expect(201);
    assert_eq!(admin.put(&format!("{PODS}/p"), &pod).await.expect(200)["spec"], created["spec"]);
}
