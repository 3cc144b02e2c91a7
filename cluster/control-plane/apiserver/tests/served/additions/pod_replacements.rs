//! Evictions that wait for a replacement, and rolls for changes of configuration, with the real controllers and without nodes.

use crate::support::{ApiResponse, Client, Cluster, controllers, until};
use api::annotations::{REPLACE_BEFORE_EVICTION, REPLACEMENT_REQUESTED};
use serde_json::{Value, json};
use test_support::wait;

const CORE: &str = "/api/v1/namespaces/default";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const DIGESTS: &str = "trireme.io/configuration-digests";

fn deployment(name: &str, annotations: Value) -> Value {
    let labels = json!({"app": name});
    let sources = json!([{"secretRef": {"name": "db"}}]);
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name, "annotations": annotations},
        "spec": {"selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {"containers": [{"name": "c", "image": "v1", "envFrom": sources}]},
        }},
    })
}

/// Waits until `web` has this number of pods. Returns their names.
async fn pods(admin: &Client, count: usize) -> Vec<String> {
    let path = format!("{CORE}/pods?labelSelector=app%3Dweb");
    let list = until(|| admin.get(&path), |list| list.body["items"].as_array().unwrap().len() == count).await;
    let items = list.body["items"].as_array().unwrap();
    items.iter().map(|pod| pod["metadata"]["name"].as_str().unwrap().to_owned()).collect()
}

/// Reports the pod as ready since this many seconds.
async fn set_ready(admin: &Client, pod: &str, seconds: i64) {
    let since = api::meta::time(jiff::Timestamp::now() - jiff::SignedDuration::from_secs(seconds));
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": since});
    let status = json!({"status": {"phase": "Running", "conditions": [ready]}});
    admin.merge(&format!("{CORE}/pods/{pod}/status"), &status).await.expect(200);
}

async fn evict(admin: &Client, pod: &str, options: Value) -> ApiResponse {
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}, "deleteOptions": options});
    admin.post(&format!("{CORE}/pods/{pod}/eviction"), &eviction).await
}

async fn annotate(admin: &Client, path: &str, key: &str, value: Value) {
    admin.merge(path, &json!({"metadata": {"annotations": {key: value}}})).await.expect(200);
}

fn warning(response: &ApiResponse) -> &str {
    response.headers.get("warning").map_or("", |warning| warning.to_str().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_eviction_waits_for_the_replacement_and_respects_the_budget() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let _controllers = cluster.start_controllers();
    annotate(&admin, CORE, REPLACE_BEFORE_EVICTION, "true".into()).await;
    let mut web = deployment("web", json!({}));
    // As in a template that was copied from a pod.
    web["spec"]["template"]["metadata"]["annotations"] =
        json!({REPLACEMENT_REQUESTED: api::meta::time(jiff::Timestamp::now())});
    admin.post(DEPLOYMENTS, &web).await.expect(201);
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "web"},
        "spec": {"maxUnavailable": 0, "selector": {"matchLabels": {"app": "web"}}}});
    admin.post(budgets, &budget).await.expect(201);
    let first = pods(&admin, 1).await.remove(0);
    set_ready(&admin, &first, 0).await;

    let dry = evict(&admin, &first, json!({"dryRun": ["All"]})).await;
    assert!(dry.code == 201 && warning(&dry).contains("would wait"), "{}", dry.text);
    evict(&admin, &first, json!({"preconditions": {"uid": "other"}})).await.expect(409);
    let pod = admin.get(&format!("{CORE}/pods/{first}")).await.expect(200);
    assert_eq!(pod["metadata"]["annotations"][REPLACEMENT_REQUESTED], Value::Null);

    // A client that retries.
    let refused = evict(&admin, &first, json!({})).await;
    assert_eq!(refused.headers["retry-after"], "1");
    assert_eq!(refused.expect(429)["details"]["causes"][0]["reason"], "ReplacementPending");
    let second = pods(&admin, 2).await.into_iter().find(|pod| *pod != first).unwrap();
    evict(&admin, &first, json!({})).await.expect(429);
    set_ready(&admin, &second, 0).await;
    until(|| evict(&admin, &first, json!({})), |answer| answer.code == 201 || answer.code == 404).await;
    assert_eq!(pods(&admin, 1).await, [second.as_str()]);

    // One that does not, and a budget that the replacement does not satisfy.
    let budget = format!("{budgets}/web");
    let spec = |least| json!({"spec": {"maxUnavailable": null, "minAvailable": least}});
    admin.merge(&budget, &spec(2)).await.expect(200);
    evict(&admin, &second, json!({})).await.expect(429);
    let third = pods(&admin, 2).await.into_iter().find(|pod| *pod != second).unwrap();
    set_ready(&admin, &third, 60).await;
    let events = format!("{CORE}/events?fieldSelector=reason%3DFailedEvict");
    until(|| admin.get(&events), |events| events.text.contains("disruption budget")).await;
    admin.merge(&budget, &spec(1)).await.expect(200);
    assert_eq!(pods(&admin, 1).await, [third.as_str()]);
    let web = admin.get(&format!("{DEPLOYMENTS}/web")).await.expect(200);
    assert_eq!(web["metadata"]["generation"], 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ordinary_eviction_applies_after_the_time_limit_or_an_opt_out() {
    let cluster = Cluster::start_with(|config| drains::register(config, true)).await;
    let admin = cluster.admin();
    let _controllers = cluster.start_controllers();
    admin.post(DEPLOYMENTS, &deployment("web", json!({}))).await.expect(201);
    let unready = pods(&admin, 1).await.remove(0);
    evict(&admin, &unready, json!({})).await.expect(201);

    let first = pods(&admin, 1).await.remove(0);
    set_ready(&admin, &first, 0).await;
    evict(&admin, &first, json!({})).await.expect(429);
    pods(&admin, 2).await;
    let long_ago = api::meta::time(jiff::Timestamp::now() - jiff::SignedDuration::from_secs(600));
    annotate(&admin, &format!("{CORE}/pods/{first}"), REPLACEMENT_REQUESTED, long_ago.into()).await;
    let late = evict(&admin, &first, json!({})).await;
    assert!(late.code == 201 && warning(&late).contains("within 600 s"), "{}", late.text);

    let second = pods(&admin, 1).await.remove(0);
    set_ready(&admin, &second, 0).await;
    annotate(&admin, &format!("{DEPLOYMENTS}/web"), REPLACE_BEFORE_EVICTION, "false".into()).await;
    let ordinary = evict(&admin, &second, json!({})).await;
    assert_eq!((ordinary.code.as_u16(), warning(&ordinary)), (201, ""));
    cluster.stop().await;
}

/// Changes the Secret `db`. Returns the stamp of a roll for this change.
async fn change_secret(admin: &Client, value: &str) -> String {
    let changed =
        admin.merge(&format!("{CORE}/secrets/db"), &json!({"stringData": {"a": value}})).await.expect(200);
    format!("Secret/db@{}", changed["metadata"]["resourceVersion"].as_str().unwrap())
}

/// Waits for a pod of a roll. Returns its name.
async fn pod_of_roll(admin: &Client, stamp: &str) -> String {
    let find = |list: &Value| {
        let mut pods = list["items"].as_array()?.iter();
        let pod = pods.find(|pod| pod["metadata"]["annotations"][api::annotations::ROLLED_FOR] == stamp)?;
        pod["metadata"]["name"].as_str().map(str::to_owned)
    };
    let path = format!("{CORE}/pods");
    find(&until(|| admin.get(&path), |list| find(&list.body).is_some()).await.body).unwrap()
}

/// Creates the Secret and a workload with one ready pod, and rolls it. Returns the new pod, which is not ready.
async fn start_roll(admin: &Client, kind: &str) -> String {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"}});
    admin.post(&format!("{CORE}/secrets"), &secret).await.expect(201);
    let annotations =
        json!({"trireme.io/roll-on-change": "true", "deployment.reloader.stakater.com/pause-period": "1ms"});
    let mut web = deployment("web", annotations);
    web["kind"] = kind.into();
    let path = format!("/apis/apps/v1/namespaces/default/{}s", kind.to_lowercase());
    admin.post(&path, &web).await.expect(201);
    set_ready(admin, &pods(admin, 1).await[0], 0).await;
    until(|| admin.get(&path), |list| list.text.contains("Secret/db")).await;
    pod_of_roll(admin, &change_secret(admin, "1").await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_roll_waits_for_the_one_in_progress() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let _controllers = cluster.start_controllers();
    let starting = start_roll(&admin, "Deployment").await;
    let waiting = change_secret(&admin, "2").await;
    let events = format!("{CORE}/events?fieldSelector=reason%3DRollWaiting");
    until(|| admin.get(&events), |events| events.text.contains("Secret/db")).await;
    assert!(!admin.get(DEPLOYMENTS).await.text.contains(&waiting));
    // The pod may have started with the value 2.
    let reverted = change_secret(&admin, "1").await;
    set_ready(&admin, &starting, 0).await;
    pod_of_roll(&admin, &reverted).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_survives_a_failover_during_a_rotation_of_the_servers_ca() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let leader = cluster.start_controllers();
    let take_over = controllers::prepare(&cluster.api, &cluster.pki, Default::default(), None);
    let first = start_roll(&admin, "Deployment").await;
    drop(leader);
    let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager";
    until(
        || admin.get(lease),
        |lease| lease.body["spec"]["holderIdentity"].as_str().is_none_or(str::is_empty),
    )
    .await;
    set_ready(&admin, &first, 0).await;
    let stamp = change_secret(&admin, "2").await;
    let rotation = cluster.pki.add_for_rotation(&[pki::rotation::Kind::PeerCa]).unwrap();
    let _next = take_over();
    pod_of_roll(&admin, &stamp).await;
    drop(rotation);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_correction_repairs_the_stuck_roll_of_an_ordered_stateful_set() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let _controllers = cluster.start_controllers();
    let broken = start_roll(&admin, "StatefulSet").await;
    let container = json!({"name": "c", "image": "v1", "imageID": "", "ready": false, "restartCount": 1,
        "state": {"waiting": {"reason": "CrashLoopBackOff"}}});
    let status = json!({"status": {"containerStatuses": [container]}});
    admin.merge(&format!("{CORE}/pods/{broken}/status"), &status).await.expect(200);
    pod_of_roll(&admin, &change_secret(&admin, "2").await).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn applying_a_manifest_with_empty_annotations_does_not_cancel_a_roll() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let _controllers = cluster.start_controllers();
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"}});
    admin.post(&format!("{CORE}/secrets"), &secret).await.expect(201);
    // The patch that client-side apply sends for such a manifest.
    let apply = json!({"spec": {"template": {"metadata": {"annotations": null}}}});
    let annotations = json!({
        "trireme.io/roll-on-change": "true", "deployment.reloader.stakater.com/pause-period": "1ms",
        "kubectl.kubernetes.io/last-applied-configuration": apply.to_string(),
    });
    let manifest = deployment("web", annotations);
    admin.post(DEPLOYMENTS, &manifest).await.expect(201);
    let seen = with_other_digests(&admin, "web", &Value::Null).await;
    change_secret(&admin, "1").await;
    let rolled = with_other_digests(&admin, "web", &seen).await;
    assert_ne!(rolled["spec"], seen["spec"]);
    let path = format!("{DEPLOYMENTS}/web");
    assert_eq!(admin.merge(&path, &apply).await.expect(200)["spec"], rolled["spec"]);
    assert_eq!(admin.put(&path, &manifest).await.expect(200)["spec"], rolled["spec"]);
    cluster.stop().await;
}

/// Waits until the digests of the Deployment differ from `old`. Returns it.
async fn with_other_digests(admin: &Client, name: &str, old: &Value) -> Value {
    let digests = |deployment: &Value| deployment["metadata"]["annotations"][DIGESTS].clone();
    wait::until_async(&format!("the digests of {name} change"), async || {
        let found = admin.get(&format!("{DEPLOYMENTS}/{name}")).await.expect(200);
        wait::check(found, |found| digests(found) != digests(old))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_reloader_with_permissions_takes_over_its_annotations() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let _controllers = cluster.start_controllers();
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"}, "stringData": {"a": "1"}});
    admin.post(&format!("{CORE}/secrets"), &secret).await.expect(201);
    let mut reloader = deployment("reloader", json!({}));
    reloader["spec"]["template"]["spec"]["containers"][0]["image"] = "ghcr.io/stakater/reloader:v1".into();
    admin.post(DEPLOYMENTS, &reloader).await.expect(201);
    let annotations = json!({"secret.reloader.stakater.com/reload": "d.*", "deployment.reloader.stakater.com/pause-period": "1ms"});
    admin.post(DEPLOYMENTS, &deployment("web", annotations)).await.expect(201);
    let seen = with_other_digests(&admin, "web", &Value::Null).await;
    assert_eq!(seen["spec"]["template"]["metadata"]["annotations"], Value::Null);
    let changed =
        admin.merge(&format!("{CORE}/secrets/db"), &json!({"stringData": {"a": "2"}})).await.expect(200);
    let rolled = with_other_digests(&admin, "web", &seen).await;
    let stamp = format!("Secret/db@{}", changed["metadata"]["resourceVersion"].as_str().unwrap());
    assert_eq!(
        rolled["spec"]["template"]["metadata"]["annotations"],
        json!({"trireme.io/rolled-for": stamp})
    );

    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": "r"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "name": "default", "namespace": "default"}]});
    admin
        .post("/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings", &binding)
        .await
        .expect(201);
    let account = cluster.user("system:serviceaccount:default:default", &[]);
    account.until_code(DEPLOYMENTS, 200).await;
    annotate(&admin, &format!("{DEPLOYMENTS}/web"), "changed", "true".into()).await;
    let left = with_other_digests(&admin, "web", &rolled).await;
    assert_eq!(left["metadata"]["annotations"][DIGESTS], Value::Null);
    admin.delete(&format!("{DEPLOYMENTS}/reloader")).await.expect(200);
    assert_eq!(with_other_digests(&admin, "web", &left).await["spec"], rolled["spec"]);
    cluster.stop().await;
}
