//! Workload controllers, budgets and taint eviction, with objects that have ended, are deleted or have no owner.

use crate::support::{Client, Cluster, until};
use serde_json::{Value, json};

const PODS: &str = "/api/v1/namespaces/default/pods";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";

fn pod(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"app": "a"}},
        "spec": {"nodeName": "n", "restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}})
}

async fn set_phase(admin: &Client, pod: &str, phase: &str) {
    admin.merge(&format!("{PODS}/{pod}/status"), &json!({"status": {"phase": phase}})).await.expect(200);
}

/// Waits until the object at `path` has `expected` at a JSON pointer. An absent field is null.
async fn until_field(admin: &Client, path: &str, pointer: &str, expected: Value) {
    let has_field = |text: &str| {
        let object: Value = serde_json::from_str(text).unwrap();
        object.pointer(pointer).unwrap_or(&Value::Null) == &expected
    };
    until(|| admin.get(path), |answer| answer.code == 200 && has_field(&answer.text)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_counts_adopted_pods_and_reports_during_its_deletion() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    admin.post("/api/v1/nodes", &json!({"metadata": {"name": "n"}})).await.expect(201);
    admin.post(PODS, &pod("done")).await.expect(201);
    set_phase(&admin, "done", "Succeeded").await;
    let mut orphan = pod("runs");
    orphan["metadata"]["finalizers"] = json!(["batch.kubernetes.io/job-tracking"]);
    admin.post(PODS, &orphan).await.expect(201);
    let runs = format!("{PODS}/runs");
    until_field(&admin, &runs, "/metadata/finalizers/0", Value::Null).await;

    let job = json!({"metadata": {"name": "j", "finalizers": ["example.com/hold"]},
        "spec": {"completions": 2, "manualSelector": true, "selector": {"matchLabels": {"app": "a"}}, "template": pod("t")}});
    admin.post(JOBS, &job).await.expect(201);
    let job = format!("{JOBS}/j");
    until_field(&admin, &job, "/status/succeeded", json!(1)).await;
    until_field(&admin, &job, "/status/active", json!(1)).await;

    admin.delete(&format!("{job}?propagationPolicy=Background")).await;
    until_field(&admin, &runs, "/metadata/finalizers/0", Value::Null).await;
    set_phase(&admin, "runs", "Succeeded").await;
    until_field(&admin, &job, "/status/active", Value::Null).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn budgets_and_taints_apply_to_ended_and_terminating_pods() {
    const BUDGETS: &str = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    const EVENTS: &str = "/api/v1/namespaces/default/events";
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    admin.post("/api/v1/nodes", &json!({"metadata": {"name": "n"}})).await.expect(201);
    for (name, phase) in [("done", "Failed"), ("runs", "Running")] {
        admin.post(PODS, &pod(name)).await.expect(201);
        set_phase(&admin, name, phase).await;
        let budget = json!({"metadata": {"name": name}, "spec": {"minAvailable": 1, "selector": {}}});
        admin.post(BUDGETS, &budget).await.expect(201);
    }
    until_field(&admin, &format!("{BUDGETS}/runs"), "/status/expectedPods", json!(2)).await;
    let runs = format!("{PODS}/runs");
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "runs"}});
    let refusal = admin.post(&format!("{runs}/eviction"), &eviction).await.expect(500);
    assert!(refusal["message"].as_str().unwrap().starts_with("This pod has"), "{refusal}");
    admin.delete(&runs).await.expect(200);
    until(|| admin.get(EVENTS), |answer| answer.text.contains("MultiplePodDisruptionBudgets")).await;

    let tainted = json!({"spec": {"taints": [{"key": "t", "effect": "NoExecute"}]}});
    admin.merge("/api/v1/nodes/n", &tainted).await.expect(200);
    admin.until_code(&format!("{PODS}/done"), 404).await;
    until(|| admin.get(&runs), |answer| answer.text.contains("DeletionByTaintManager")).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_set_recreates_its_revision() {
    const APPS: &str = "/apis/apps/v1/namespaces/default";
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let mut template = pod("t");
    template["spec"]["restartPolicy"] = "Always".into();
    let set = json!({"metadata": {"name": "d"}, "spec": {"selector": {"matchLabels": {"app": "a"}}, "template": template}});
    admin.post(&format!("{APPS}/daemonsets"), &set).await.expect(201);
    until_field(&admin, &format!("{APPS}/daemonsets/d"), "/status/observedGeneration", json!(1)).await;
    let revisions = format!("{APPS}/controllerrevisions");
    admin.delete(&revisions).await.expect(200);
    until_field(&admin, &revisions, "/items/0/revision", json!(1)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collected_pod_has_its_observed_generation() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let held = json!({"metadata": {"name": "held", "finalizers": ["example.com/hold"]},
        "spec": {"containers": [{"name": "c", "image": "i"}]}});
    admin.post(PODS, &held).await.expect(201);
    let path = format!("{PODS}/held");
    admin.delete(&path).await;
    until_field(&admin, &path, "/status/phase", json!("Failed")).await;
    let failed = admin.get(&path).await.expect(200);
    assert!(failed["status"]["observedGeneration"].is_number(), "{failed}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cron_job_cleans_up_while_its_next_job_is_refused() {
    const CRON_JOBS: &str = "/apis/batch/v1/namespaces/default/cronjobs";
    const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
    const LAST_RUN: &str = "2020-01-01T00:00:00Z";
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let spec = json!({"completions": 0, "template": pod("t")});
    let cron = json!({"metadata": {"name": "c"}, "spec": {"schedule": "0 0 1 1 *", "suspend": true, "jobTemplate": {"spec": spec}}});
    let cron = admin.post(CRON_JOBS, &cron).await.expect(201);
    let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "c", "uid": cron["metadata"]["uid"], "controller": true});
    let old = json!({"metadata": {"name": "old", "ownerReferences": [owner]}, "spec": spec});
    admin.post(JOBS, &old).await.expect(201);
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"count/jobs.batch": "0"}}});
    admin.post(QUOTAS, &quota).await.expect(201);
    let dry_run = format!("{JOBS}?dryRun=All");
    let next = json!({"metadata": {"name": "next"}, "spec": spec});
    until(|| admin.post(&dry_run, &next), |answer| answer.code == 403).await;

    let path = format!("{CRON_JOBS}/c");
    admin
        .merge(&format!("{path}/status"), &json!({"status": {"lastScheduleTime": LAST_RUN}}))
        .await
        .expect(200);
    admin
        .merge(&path, &json!({"spec": {"suspend": false, "successfulJobsHistoryLimit": 0}}))
        .await
        .expect(200);
    admin.until_code(&format!("{JOBS}/old"), 404).await;
    let cron = admin.get(&path).await.expect(200);
    assert_eq!(cron["status"]["lastScheduleTime"], LAST_RUN);
    assert!(cron["status"]["lastSuccessfulTime"].is_string(), "{cron}");

    admin.delete(&format!("{QUOTAS}/q")).await.expect(200);
    until(|| admin.get(&path), |answer| answer.code == 200 && !answer.text.contains(LAST_RUN)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_components_manage_fields_under_their_names_in_kubernetes() {
    let cluster = Cluster::start().await;
    let _components = (cluster.start_controllers(), cluster.start_scheduler());
    let admin = cluster.admin();
    let mut template = pod("");
    template["spec"]["nodeName"].take();
    admin.post(JOBS, &json!({"metadata": {"name": "j"}, "spec": {"template": template}})).await.expect(201);
    let has_managers = |list: &Value| {
        let entries = list["items"][0]["metadata"]["managedFields"].as_array().into_iter().flatten();
        entries
            .map(|entry| &entry["manager"])
            .eq(&[json!("kube-controller-manager"), json!("kube-scheduler")])
    };
    until(|| admin.get(PODS), |pods| has_managers(&pods.body)).await;
    cluster.stop().await;
}
