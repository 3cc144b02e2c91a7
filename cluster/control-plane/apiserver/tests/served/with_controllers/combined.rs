//! Controllers beside a server: effects that depend on several of them.

use crate::support::{Client, Cluster, until};
use serde_json::{Value, json};

const PODS: &str = "/api/v1/namespaces/default/pods";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const STATEFUL_SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
const CRON_JOBS: &str = "/apis/batch/v1/namespaces/default/cronjobs";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const EVENTS: &str = "/api/v1/namespaces/default/events";

/// Watches `path` until an event satisfies `is_expected`, and returns its object.
pub async fn wait_for(admin: &Client, path: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    wait_since(admin, path, "", is_expected).await
}

/// Like [`wait_for`], without events up to the revision `since`.
async fn wait_since(admin: &Client, path: &str, since: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    let mut found = Value::Null;
    let watch = format!("{path}?watch=true&resourceVersion={since}");
    admin
        .watch(&watch, |events| {
            found = events.iter().find(|event| is_expected(event)).cloned().unwrap_or_default();
            !found.is_null()
        })
        .await;
    found["object"].take()
}

/// Waits for the deletion of `object` from the collection `path`.
async fn wait_for_deletion(admin: &Client, path: &str, object: &Value) {
    let uid = &object["metadata"]["uid"];
    let since = object["metadata"]["resourceVersion"].as_str().unwrap();
    let is_deleted = |event: &Value| event["type"] == "DELETED" && event["object"]["metadata"]["uid"] == *uid;
    assert!(!wait_since(admin, path, since, is_deleted).await.is_null(), "the watch ended");
}

fn pod_template() -> Value {
    json!({"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [{"name": "c", "image": "busybox"}]}})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_budget_protects_the_pods_of_a_custom_controller() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let scale = json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "rollouts.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"kind": "Rollout", "plural": "rollouts", "singular": "rollout"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
                "subresources": {"scale": scale, "status": {}}}],
        },
    });
    const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    admin.post(DEFINITIONS, &definition).await.expect(201);
    let rollout = json!({"apiVersion": "example.com/v1", "kind": "Rollout", "metadata": {"name": "db"},
        "spec": {"replicas": 3}});
    let rollout = admin.post("/apis/example.com/v1/namespaces/default/rollouts", &rollout).await.expect(201);
    let owner = json!({"apiVersion": "example.com/v1", "kind": "Rollout", "name": "db",
        "uid": rollout["metadata"]["uid"], "controller": true});
    for name in ["db-0", "db-1", "db-2"] {
        let mut pod = pod_template();
        pod["metadata"] = json!({"name": name, "labels": {"app": "db"}, "ownerReferences": [owner]});
        admin.post(PODS, &pod).await.expect(201);
        let ready =
            json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        admin.merge(&format!("{PODS}/{name}/status"), &ready).await.expect(200);
    }
    const BUDGETS: &str = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let budget = json!({"metadata": {"name": "db"},
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "db"}}}});
    admin.post(BUDGETS, &budget).await.expect(201);
    let allows_one = |event: &Value| event["object"]["status"]["disruptionsAllowed"] == 1;
    let budget = wait_for(&admin, BUDGETS, allows_one).await;
    assert_eq!(budget["status"]["expectedPods"], 3);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_pod_stops_the_creation_of_further_claims() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let claim = json!({"metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let mut template = pod_template();
    template["spec"]["priorityClassName"] = "missing".into();
    let set = json!({"metadata": {"name": "db"}, "spec": {"replicas": 5, "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": {"app": "db"}}, "template": template, "volumeClaimTemplates": [claim]}});
    admin.post(STATEFUL_SETS, &set).await.expect(201);
    wait_for(&admin, EVENTS, |event| event["object"]["reason"] == "FailedCreate").await;
    assert_eq!(admin.get(CLAIMS).await.expect(200)["items"].as_array().unwrap().len(), 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_set_without_an_owner_scales_down_regardless_of_nodes() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let set = json!({"metadata": {"name": "db"},
        "spec": {"replicas": 2, "selector": {"matchLabels": {"app": "db"}}, "template": pod_template()}});
    let set = admin.post("/apis/apps/v1/namespaces/default/replicasets", &set).await.expect(201);
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "db",
        "uid": set["metadata"]["uid"], "controller": true});
    for node in ["n1", "n2"] {
        admin.post("/api/v1/nodes", &json!({"metadata": {"name": node}})).await.expect(201);
    }
    for (name, node, restarts) in [("a", "n1", 0), ("b", "n1", 0), ("c", "n2", 3)] {
        let mut pod = pod_template();
        pod["metadata"] = json!({"name": name, "labels": {"app": "db"}, "ownerReferences": [owner]});
        pod["spec"]["nodeName"] = node.into();
        admin.post(PODS, &pod).await.expect(201);
        let status = json!({"status": {"containerStatuses": [{"name": "c", "restartCount": restarts}]}});
        admin.merge(&format!("{PODS}/{name}/status"), &status).await.expect(200);
    }
    let _controllers = cluster.start_controllers();
    let event = wait_for(&admin, EVENTS, |event| event["object"]["reason"] == "SuccessfulDelete").await;
    assert_eq!(event["message"], "Deleted pod: c");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn claims_of_a_stateful_set_are_deleted_with_surplus_pods_and_with_the_set() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let claim = json!({"metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let set = json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"},
        "spec": {
            "replicas": 2, "serviceName": "db", "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": {"app": "db"}}, "template": pod_template(),
            "volumeClaimTemplates": [claim],
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete", "whenScaled": "Delete"},
        },
    });
    admin.post(STATEFUL_SETS, &set).await.expect(201);
    let is_created = |event: &Value| event["object"]["metadata"]["name"] == "db-1";
    wait_for(&admin, PODS, is_created).await;
    let claims = admin.get(CLAIMS).await.expect(200);
    let since = claims["metadata"]["resourceVersion"].as_str().unwrap();
    let is_deleted =
        |name: &str, event: &Value| event["type"] == "DELETED" && event["object"]["metadata"]["name"] == name;
    admin.merge(&format!("{STATEFUL_SETS}/db"), &json!({"spec": {"replicas": 1}})).await.expect(200);
    wait_since(&admin, CLAIMS, since, |event| is_deleted("data-db-1", event)).await;
    admin.get(&format!("{CLAIMS}/data-db-0")).await.expect(200);
    admin.delete(&format!("{STATEFUL_SETS}/db")).await.expect(200);
    wait_since(&admin, CLAIMS, since, |event| is_deleted("data-db-0", event)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_in_another_namespace_counts_as_absent() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    const SYSTEM_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let owner = admin.post(SYSTEM_MAPS, &json!({"metadata": {"name": "owner"}})).await.expect(201);
    let owner =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner["metadata"]["uid"]});
    let dependent = json!({"metadata": {"name": "dependent", "ownerReferences": [owner]}});
    admin.post(SYSTEM_MAPS, &dependent).await.expect(201);
    let foreign = admin.post(MAPS, &dependent).await.expect(201);
    let _controllers = cluster.start_controllers();
    wait_for_deletion(&admin, MAPS, &foreign).await;
    let event =
        wait_for(&admin, EVENTS, |event| event["object"]["reason"] == "OwnerRefInvalidNamespace").await;
    assert_eq!(event["involvedObject"]["uid"], foreign["metadata"]["uid"]);
    admin.get(&format!("{SYSTEM_MAPS}/dependent")).await.expect(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_stateful_set_adopts_the_orphaned_pods_of_the_old_one() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let set = |policy: &str| {
        json!({"metadata": {"name": "db"}, "spec": {"replicas": 2, "serviceName": "db", "podManagementPolicy": policy,
            "selector": {"matchLabels": {"app": "db"}}, "template": pod_template()}})
    };
    let old = admin.post(STATEFUL_SETS, &set("OrderedReady")).await.expect(201);
    let ready = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
    let mut pods = Vec::new();
    for name in ["db-0", "db-1"] {
        wait_for(&admin, PODS, |event| event["object"]["metadata"]["name"] == name).await;
        let pod = admin.merge(&format!("{PODS}/{name}/status"), &ready).await.expect(200);
        pods.push((name, pod["metadata"]["uid"].clone()));
    }
    // When the garbage collector deletes this pod, it has seen the earlier ones.
    let absent = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "absent", "uid": "absent"});
    let mut marker = pod_template();
    marker["metadata"] = json!({"name": "marker", "ownerReferences": [absent]});
    let marker = admin.post(PODS, &marker).await.expect(201);
    wait_for_deletion(&admin, PODS, &marker).await;

    let deleted = admin.delete(&format!("{STATEFUL_SETS}/db?propagationPolicy=Orphan")).await;
    assert!(deleted.code.is_success(), "{}", deleted.text);
    wait_for_deletion(&admin, STATEFUL_SETS, &old).await;
    let new = admin.post(STATEFUL_SETS, &set("Parallel")).await.expect(201);
    wait_for(&admin, STATEFUL_SETS, |event| event["object"]["status"]["updatedReplicas"] == 2).await;
    for (name, uid) in pods {
        let is_adopted = |event: &Value| {
            let meta = &event["object"]["metadata"];
            meta["name"] == name && meta["ownerReferences"][0]["uid"] == new["metadata"]["uid"]
        };
        assert_eq!(wait_for(&admin, PODS, is_adopted).await["metadata"]["uid"], uid, "{name}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployment_reports_an_exceeded_quota_until_it_is_raised() {
    const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
    const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let quota = |pods: &str| json!({"metadata": {"name": "few"}, "spec": {"hard": {"pods": pods}}});
    admin.post(QUOTAS, &quota("1")).await.expect(201);
    wait_for(&admin, QUOTAS, |event| event["object"]["status"]["used"]["pods"] == "0").await;
    let deployment = json!({"metadata": {"name": "db"},
        "spec": {"replicas": 2, "selector": {"matchLabels": {"app": "db"}}, "template": pod_template()}});
    admin.post(DEPLOYMENTS, &deployment).await.expect(201);
    let failure = |deployment: &Value| {
        let mut conditions = deployment["status"]["conditions"].as_array().into_iter().flatten();
        conditions.find(|condition| condition["type"] == "ReplicaFailure").cloned()
    };
    let blocked = wait_for(&admin, DEPLOYMENTS, |event| failure(&event["object"]).is_some()).await;
    let condition = failure(&blocked).unwrap();
    assert_eq!(condition["reason"], "FailedCreate");
    assert!(condition["message"].as_str().unwrap().contains("exceeded quota: few"), "{condition}");
    admin.merge(&format!("{QUOTAS}/few"), &quota("5")).await.expect(200);
    let has_recovered =
        |event: &Value| event["object"]["status"]["replicas"] == 2 && failure(&event["object"]).is_none();
    assert!(!wait_for(&admin, DEPLOYMENTS, has_recovered).await.is_null());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attributes_class_stays_while_a_claim_uses_it() {
    const CLASSES: &str = "/apis/storage.k8s.io/v1/volumeattributesclasses";
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let claim = json!({"metadata": {"name": "data"}, "spec": {"volumeAttributesClassName": "used",
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    admin.post(CLAIMS, &claim).await.expect(201);
    let _controllers = cluster.start_controllers();
    let mut classes = Vec::new();
    for name in ["used", "unused"] {
        let class =
            json!({"metadata": {"name": name}, "driverName": "csi.example.com", "parameters": {"iops": "1"}});
        admin.post(CLASSES, &class).await.expect(201);
        let is_protected = |event: &Value| {
            let meta = &event["object"]["metadata"];
            meta["name"] == name && meta["finalizers"][0] == "kubernetes.io/vac-protection"
        };
        classes.push(wait_for(&admin, CLASSES, is_protected).await);
        assert!(admin.delete(&format!("{CLASSES}/{name}")).await.code.is_success());
    }
    wait_for_deletion(&admin, CLASSES, &classes[1]).await;
    admin.get(&format!("{CLASSES}/used")).await.expect(200);
    assert!(admin.delete(&format!("{CLAIMS}/data")).await.code.is_success());
    wait_for_deletion(&admin, CLASSES, &classes[0]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn budgets_report_missing_pods_and_missing_controllers() {
    const BUDGETS: &str = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    // The garbage collector keeps objects whose owner has an unknown kind.
    let unknown = json!({"apiVersion": "example.com/v1", "kind": "Unknown", "name": "u", "uid": "u", "controller": true});
    for (name, owners) in [("unmanaged", json!([])), ("unknown", json!([unknown]))] {
        let mut pod = pod_template();
        pod["metadata"] = json!({"name": name, "labels": {"app": name}, "ownerReferences": owners});
        admin.post(PODS, &pod).await.expect(201);
    }
    let _controllers = cluster.start_controllers();
    for (name, reason, kind) in [
        ("empty", "NoPods", "Normal"),
        ("unmanaged", "UnmanagedPods", "Warning"),
        ("unknown", "CalculateExpectedPodCountFailed", "Warning"),
    ] {
        let budget = json!({"metadata": {"name": name},
            "spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"app": name}}}});
        admin.post(BUDGETS, &budget).await.expect(201);
        let event = wait_for(&admin, EVENTS, |event| event["object"]["reason"] == reason).await;
        assert!(event["involvedObject"]["name"] == name && event["type"] == kind, "{event}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_a_taint_cancels_the_deletion_of_a_pod() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = &cluster.admin();
    admin.post("/api/v1/nodes", &json!({"metadata": {"name": "n1"}})).await.expect(201);
    let mut pod = pod_template();
    pod["metadata"]["name"] = "p".into();
    pod["spec"]["nodeName"] = "n1".into();
    pod["spec"]["tolerations"] =
        json!([{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 3600}]);
    admin.post(PODS, &pod).await.expect(201);
    // Repeated, because the controller does not report that it has seen the taint.
    let add_and_remove = || async move {
        for taints in [json!([{"key": "k", "effect": "NoExecute"}]), json!(null)] {
            admin.merge("/api/v1/nodes/n1", &json!({"spec": {"taints": taints}})).await.expect(200);
        }
        admin.get(EVENTS).await
    };
    until(add_and_remove, |events| events.text.contains("Cancelling deletion of Pod default/p")).await;
    let pod = admin.get(&format!("{PODS}/p")).await.expect(200);
    assert!(pod["metadata"]["deletionTimestamp"].is_null(), "{pod}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pod_of_a_stateful_set_is_not_released_from_a_kubelet() {
    let cluster = Cluster::start().await;
    let monitor_grace_period = Some(std::time::Duration::from_secs(3));
    let options = controllers::NodeMonitoring { monitor_grace_period, ..Default::default() };
    let _controllers = crate::support::controllers::start_with(&cluster.api, &cluster.pki, options);
    let admin = &cluster.admin();
    let report = |node: &'static str| async move {
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z",
            "lastHeartbeatTime": jiff::Timestamp::now().strftime("%FT%TZ").to_string()});
        let status = json!({"status": {"conditions": [ready]}});
        admin.merge(&format!("/api/v1/nodes/{node}/status"), &status).await.expect(200);
    };
    for node in ["silent", "alive"] {
        admin.post("/api/v1/nodes", &json!({"metadata": {"name": node}})).await.expect(201);
        report(node).await;
    }
    let mut template = pod_template();
    template["spec"]["nodeName"] = "silent".into();
    template["spec"]["terminationGracePeriodSeconds"] = 1.into();
    template["spec"]["tolerations"] =
        json!([{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1}]);
    let set = json!({"metadata": {"name": "db"}, "spec": {"replicas": 1, "serviceName": "db",
        "selector": {"matchLabels": {"app": "db"}}, "template": template}});
    admin.post(STATEFUL_SETS, &set).await.expect(201);
    let uid = wait_for(admin, PODS, |_| true).await["metadata"]["uid"].take();
    // An agent would have stopped the pod by the end of this loop.
    let mut seconds = tokio::time::interval(std::time::Duration::from_secs(1));
    for _ in 0..12 {
        seconds.tick().await;
        report("alive").await;
        assert_eq!(admin.get(&format!("{PODS}/db-0")).await.expect(200)["metadata"]["uid"], uid);
    }
    admin.delete(&format!("{PODS}/db-0")).await.expect(200);
    let taint = json!({"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"});
    admin.merge("/api/v1/nodes/silent", &json!({"spec": {"taints": [taint]}})).await.expect(200);
    assert!(!wait_for(admin, PODS, |event| event["object"]["metadata"]["uid"] != uid).await.is_null());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cron_job_forgets_an_active_job_that_was_deleted() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let mut template = pod_template();
    template["spec"]["restartPolicy"] = "Never".into();
    // A start with a step: every half hour of the first hour of a year.
    let cron = json!({"metadata": {"name": "backup"}, "spec": {"schedule": "0/30 0 1 1 *", "suspend": true,
        "jobTemplate": {"spec": {"template": template}}}});
    admin.post(CRON_JOBS, &cron).await.expect(201);
    let last_run = json!({"status": {"lastScheduleTime": "2020-01-01T00:00:00Z"}});
    admin.merge(&format!("{CRON_JOBS}/backup/status"), &last_run).await.expect(200);
    admin.merge(&format!("{CRON_JOBS}/backup"), &json!({"spec": {"suspend": false}})).await.expect(200);
    let is_active = |event: &Value| event["object"]["status"]["active"][0]["name"].is_string();
    let cron = wait_for(&admin, CRON_JOBS, is_active).await;
    let job = cron["status"]["active"][0]["name"].as_str().unwrap();
    admin.delete(&format!("{JOBS}/{job}?propagationPolicy=Background")).await.expect(200);
    let is_missing = |event: &Value| event["object"]["reason"] == "MissingJob";
    let event = wait_for(&admin, EVENTS, is_missing).await;
    assert_eq!(event["message"], format!("Active job went missing: {job}"));
    let cron = admin.get(&format!("{CRON_JOBS}/backup")).await.expect(200);
    assert!(cron["status"]["active"].is_null(), "{cron}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn services_get_addresses_from_all_ready_ranges() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let service = |field: &str, value: Value| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"generateName": "s"},
            "spec": {field: value, "ports": [{"port": 80}]}})
    };
    let services = "/api/v1/namespaces/default/services";
    admin.post(services, &service("clusterIP", json!("10.199.0.9"))).await.expect(422);
    let ranges = "/apis/networking.k8s.io/v1/servicecidrs";
    for (name, cidr, status) in [("more", "10.199.0.0/24", "True"), ("pods", "10.244.7.0/24", "False")] {
        let range = json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
            "metadata": {"name": name}, "spec": {"cidrs": [cidr]}});
        admin.post(ranges, &range).await.expect(201);
        let has_status = |event: &Value| {
            let object = &event["object"];
            object["metadata"]["name"] == name && object["status"]["conditions"][0]["status"] == status
        };
        wait_for(&admin, ranges, has_status).await;
    }
    admin.post(services, &service("clusterIP", json!("10.199.0.9"))).await.expect(201);
    admin.post(services, &service("clusterIP", json!("10.244.7.9"))).await.expect(422);
    admin.post(services, &service("externalIPs", json!(["10.199.0.10"]))).await.expect(422);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_address_range_of_services_is_ready() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let is_ready = |event: &Value| event["object"]["status"]["conditions"][0]["type"] == "Ready";
    let range = wait_for(&cluster.admin(), "/apis/networking.k8s.io/v1/servicecidrs", is_ready).await;
    assert_eq!(range["status"]["conditions"][0]["status"], "True");
    assert_eq!(range["metadata"]["finalizers"], json!(["networking.k8s.io/service-cidr-finalizer"]));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_follows_its_labels_into_and_out_of_sets_services_and_budgets() {
    const SETS: &str = "/apis/apps/v1/namespaces/default/replicasets";
    const BUDGETS: &str = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let selector = json!({"matchExpressions": [{"key": "app", "operator": "In", "values": ["db", "cache"]}]});
    let named = |spec: Value| json!({"metadata": {"name": "db"}, "spec": spec});
    let service = named(json!({"selector": {"app": "db", "tier": "back"}, "ports": [{"port": 1}]}));
    admin.post("/api/v1/namespaces/default/services", &service).await.expect(201);
    admin.post(BUDGETS, &named(json!({"selector": selector, "minAvailable": 1}))).await.expect(201);
    let mut pod = pod_template();
    pod["metadata"] = json!({"name": "p", "labels": {"a": "b", "app": "other", "tier": "back"}});
    admin.post(PODS, &pod).await.expect(201);
    let running = json!({"phase": "Running", "podIP": "10.244.0.9", "conditions": [{"type": "Ready", "status": "True"}]});
    admin.merge(&format!("{PODS}/p/status"), &json!({"status": running})).await.expect(200);
    let set = named(json!({"replicas": 1, "selector": selector, "template": pod_template()}));
    admin.post(SETS, &set).await.expect(201);
    wait_for(&admin, SETS, |event| event["object"]["status"]["replicas"] == 1).await;
    for (app, count) in [("db", 1), ("other", 0)] {
        let changed = admin
            .merge(&format!("{PODS}/p"), &json!({"metadata": {"labels": {"app": app}}}))
            .await
            .expect(200);
        let since = changed["metadata"]["resourceVersion"].as_str().unwrap();
        let length = |list: &Value| list.as_array().map_or(0, Vec::len);
        let has_owners = |pod: &Value| {
            pod["metadata"]["name"] == "p" && length(&pod["metadata"]["ownerReferences"]) == count
        };
        wait_since(&admin, PODS, since, |event| has_owners(&event["object"])).await;
        wait_since(&admin, BUDGETS, since, |event| event["object"]["status"]["currentHealthy"] == count)
            .await;
        wait_since(&admin, SLICES, since, |event| length(&event["object"]["endpoints"]) == count).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unused_generated_tokens_are_invalidated() {
    const SECRETS: &str = "/api/v1/namespaces/default/secrets";
    const TRACKING: &str = "kube-apiserver-legacy-service-account-token-tracking";
    const SYSTEM_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let account = json!({"metadata": {"name": "old"}, "secrets": [{"name": "mounted"}, {"name": "unused"}]});
    admin.post("/api/v1/namespaces/default/serviceaccounts", &account).await.expect(201);
    let mut pod = pod_template();
    pod["metadata"]["name"] = "p".into();
    pod["spec"]["volumes"] = json!([{"name": "v", "secret": {"secretName": "mounted"}}]);
    admin.post(PODS, &pod).await.expect(201);
    for name in ["mounted", "unused"] {
        // Written to the store, because the API sets the creation time.
        let kind = "kubernetes.io/service-account-token";
        let annotations = json!({"kubernetes.io/service-account.name": "old"});
        let secret = json!({"kind": "Secret", "apiVersion": "v1", "type": kind, "metadata": {"name": name,
            "namespace": "default", "uid": name, "creationTimestamp": "2020-01-01T00:00:00Z", "annotations": annotations}});
        let resource = kinds::ResourceSet::builtin().get("", "v1", "secrets").unwrap().clone();
        let put =
            registry::write::encoded(&resource, format!("/core/secrets/default/{name}"), &secret.into())
                .unwrap();
        cluster
            .store
            .propose(store::Txn { preconditions: Vec::new(), ops: vec![store::Op::Put(put)] })
            .await
            .unwrap();
    }
    let _controllers = cluster.start_controllers();
    wait_for(&admin, SYSTEM_MAPS, |event| event["object"]["metadata"]["name"] == TRACKING).await;
    admin
        .merge(&format!("{SYSTEM_MAPS}/{TRACKING}"), &json!({"data": {"since": "2020-01-01"}}))
        .await
        .expect(200);
    let is_invalid =
        |secret: &Value| secret["metadata"]["labels"]["kubernetes.io/legacy-token-invalid-since"].is_string();
    let invalid = wait_for(&admin, SECRETS, |event| is_invalid(&event["object"])).await;
    assert_eq!(invalid["metadata"]["name"], "unused");
    assert!(!is_invalid(&admin.get(&format!("{SECRETS}/mounted")).await.expect(200)));
    cluster.stop().await;
}
