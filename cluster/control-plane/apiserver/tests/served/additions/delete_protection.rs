//! Delete protection: of objects, and against the deletion of their namespaces, definitions, owners and claims.

use api::annotations::DELETE_PROTECTION;
use serde_json::{Value, json};
use store::{Consistency, Op, Store, Txn};
use test_support::wait;

use crate::support::replica::start_three_replicas;
use crate::support::{Client, Cluster, ready, serve, until};

const SHOP: &str = "/api/v1/namespaces/shop";
const MAPS: &str = "/api/v1/namespaces/shop/configmaps";
const SECRETS: &str = "/api/v1/namespaces/shop/secrets";
const PODS: &str = "/api/v1/namespaces/shop/pods";
const CLAIMS: &str = "/api/v1/namespaces/shop/persistentvolumeclaims";
const VOLUMES: &str = "/api/v1/persistentvolumes";
const MARKERS: &str = "/trireme/protected/markers/";

fn object(kind: &str, name: &str, owners: &[&Value]) -> Value {
    let reference = |owner: &&Value| {
        let metadata = &owner["metadata"];
        json!({"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": metadata["name"], "uid": metadata["uid"],
            "blockOwnerDeletion": true})
    };
    let owners: Vec<Value> = owners.iter().map(reference).collect();
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "ownerReferences": owners}})
}

fn protected(mut object: Value) -> Value {
    object["metadata"]["annotations"][DELETE_PROTECTION] = "true".into();
    object
}

fn claim(name: &str, owners: &[&Value]) -> Value {
    let mut claim = object("PersistentVolumeClaim", name, owners);
    claim["spec"] = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    claim
}

/// Returns a volume that is deleted with `claim`.
fn volume(name: &str, claim: &Value) -> Value {
    let mut volume = object("PersistentVolume", name, &[]);
    volume["spec"] = json!({
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "persistentVolumeReclaimPolicy": "Delete",
        "csi": {"driver": "example.com", "volumeHandle": name},
        "claimRef": {"namespace": "shop", "name": claim["metadata"]["name"], "uid": claim["metadata"]["uid"]},
    });
    volume
}

fn workload(kind: &str, name: &str) -> Value {
    let template =
        json!({"metadata": {"labels": {"app": name}}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"app": name}}, "template": template}})
}

/// Waits until the object exists, is not being deleted, and has the owner with this UID; no owner for null.
async fn until_owner(client: &Client, path: &str, uid: &Value) -> Value {
    let is_right = |metadata: &Value| {
        metadata["uid"].is_string()
            && metadata["deletionTimestamp"].is_null()
            && metadata["ownerReferences"][0]["uid"] == *uid
    };
    until(|| client.get(path), |found| is_right(&found.body["metadata"])).await.body
}

fn lift() -> Value {
    json!({"metadata": {"annotations": {DELETE_PROTECTION: null}}})
}

async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    admin.post("/api/v1/namespaces", &object("Namespace", "shop", &[])).await.expect(201);
    (cluster, admin)
}

/// Returns the message with which a deletion is refused, also in a dry run.
async fn refusal(client: &Client, path: &str) -> String {
    let dry_run = client.delete(&format!("{path}?dryRun=All")).await.expect(403);
    let status = client.delete(path).await.expect(403);
    assert_eq!((&status, &status["details"]["causes"][0]["reason"]), (&dry_run, &json!("DeleteProtection")));
    status["message"].as_str().unwrap().to_owned()
}

async fn markers(store: &Store) -> Vec<String> {
    let view = store.view(Consistency::Linearizable).await.unwrap();
    view.range(MARKERS, None).map(|marker| marker.head.key.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_their_collections_and_their_namespaces_are_protected() {
    let (cluster, admin) = start().await;
    admin.post(SECRETS, &object("Secret", "a", &[])).await.expect(201);
    admin.post(SECRETS, &protected(object("Secret", "key", &[]))).await.expect(201);
    let stored = cluster.store.view(Consistency::Local).await.unwrap().get("/core/secrets/shop/key").unwrap();
    assert!(!String::from_utf8_lossy(&stored.value.bytes()).contains(DELETE_PROTECTION), "it is encrypted");
    let command =
        "To lift the protection, run: kubectl annotate -n shop secrets/key trireme.io/delete-protection-";
    let key = format!("{SECRETS}/key");
    assert_eq!(
        refusal(&admin, &key).await,
        format!("secrets \"key\" is forbidden: it is protected from deletion. {command}")
    );
    for path in [SECRETS, SHOP] {
        let message = refusal(&admin, path).await;
        assert!(
            message.ends_with(&format!("this would delete the protected secrets \"key\". {command}")),
            "{message}"
        );
    }
    admin.delete(&format!("{SECRETS}?fieldSelector=metadata.name%3Da")).await.expect(200)["items"][0]
        .as_object()
        .unwrap();

    let rbac = "rbac.authorization.k8s.io";
    let mut role =
        json!({"apiVersion": format!("{rbac}/v1"), "kind": "ClusterRole", "metadata": {"name": "cleaner"}});
    let mut binding = role.clone();
    role["rules"] = json!([{"apiGroups": [""], "resources": ["namespaces"], "verbs": ["delete"]}]);
    binding["kind"] = "ClusterRoleBinding".into();
    binding["roleRef"] = json!({"apiGroup": rbac, "kind": "ClusterRole", "name": "cleaner"});
    binding["subjects"] = json!([{"apiGroup": rbac, "kind": "User", "name": "ann"}]);
    admin.post(&format!("/apis/{rbac}/v1/clusterroles"), &role).await.expect(201);
    admin.post(&format!("/apis/{rbac}/v1/clusterrolebindings"), &binding).await.expect(201);
    let ann = cluster.user("ann", &[]);
    let hidden = until(|| ann.delete(SHOP), |response| response.text.contains("you may not read")).await;
    assert!(!hidden.text.contains("key"), "{}", hidden.text);

    admin.merge(&key, &json!({"metadata": {"annotations": {DELETE_PROTECTION: "false"}}})).await.expect(200);
    assert_eq!(markers(&cluster.store).await, [""; 0]);
    admin.delete(&key).await.expect(200);
    ann.delete(SHOP).await.expect(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn owners_definitions_and_claims_cannot_take_protected_objects() {
    let (cluster, admin) = start().await;
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "dbs.example.com"},
        "spec": {"group": "example.com", "scope": "Cluster", "names": {"plural": "dbs", "kind": "Db"}, "versions": [version]},
    });
    admin.post(definitions, &definition).await.expect(201);
    let definition = format!("{definitions}/dbs.example.com");
    let db = "/apis/example.com/v1/dbs/db";
    let top = protected(json!({"apiVersion": "example.com/v1", "kind": "Db", "metadata": {"name": "db"}}));
    let top = admin.post("/apis/example.com/v1/dbs", &top).await.expect(201);
    for path in [&definition, db] {
        assert!(refusal(&admin, path).await.contains("kubectl annotate dbs.example.com/db "));
    }
    admin.merge(db, &lift()).await.expect(200);

    let first = admin.post(MAPS, &object("ConfigMap", "first", &[&top])).await.expect(201);
    let second = admin.post(MAPS, &object("ConfigMap", "second", &[])).await.expect(201);
    let data = admin.post(CLAIMS, &claim("data", &[&first, &second])).await.expect(201);
    admin.post(VOLUMES, &protected(volume("disk", &data))).await.expect(201);
    // One of two owners may go, but not both.
    refusal(&admin, MAPS).await;
    admin.delete(&format!("{MAPS}/second")).await.expect(200);
    for path in [&format!("{CLAIMS}/data"), &format!("{MAPS}/first"), SHOP] {
        assert!(refusal(&admin, path).await.contains("kubectl annotate persistentvolumes/disk "), "{path}");
    }
    admin.delete(db).await.expect(200);
    admin.delete(&format!("{MAPS}/first?propagationPolicy=Foreground")).await.expect(403);
    admin.delete(&format!("{MAPS}/first?propagationPolicy=Orphan")).await.expect(200);
    let retain = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    admin.merge("/api/v1/persistentvolumes/disk", &retain).await.expect(200);
    admin.delete(&format!("{CLAIMS}/data")).await.expect(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn protected_pods_and_copied_annotations_stop_no_rollout() {
    let (cluster, admin) = start().await;
    let _controllers = cluster.start_controllers();
    let spec = |image: &str| json!({"containers": [{"name": "a", "image": image}]});
    let template = protected(json!({"metadata": {"labels": {"app": "web"}}, "spec": spec("old")}));
    let deployment = protected(json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"revisionHistoryLimit": 0, "strategy": {"type": "Recreate"}, "replicas": 1,
            "selector": {"matchLabels": {"app": "web"}}, "template": template},
    }));
    let apps = "/apis/apps/v1/namespaces/shop";
    let web = "/apis/apps/v1/namespaces/shop/deployments/web";
    admin.post(&format!("{apps}/deployments"), &deployment).await.expect(201);
    let pods = until(|| admin.get(PODS), |list| list.body["items"][0].is_object()).await.body;
    let name = pods["items"][0]["metadata"]["name"].as_str().unwrap();
    refusal(&admin, &format!("{PODS}/{name}")).await;
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
    let status = admin.post(&format!("{PODS}/{name}/eviction"), &eviction).await.expect(403);
    assert!(status["message"].as_str().unwrap().contains("it is protected from deletion"), "{status}");

    let change = json!({"spec": {"template": {"spec": spec("new")}}});
    admin.merge(web, &change).await.expect(200);
    until(|| admin.get(PODS), |list| list.body["items"][0]["spec"]["containers"][0]["image"] == "new").await;
    admin.merge(web, &json!({"spec": {"replicas": 0}})).await.expect(200);
    let sets = format!("{apps}/replicasets");
    until(|| admin.get(&sets), |list| list.body["items"].as_array().unwrap().len() == 1).await;
    until(|| admin.get(PODS), |list| list.body["items"][0].is_null()).await;
    refusal(&admin, web).await;
    admin.merge(web, &lift()).await.expect(200);
    admin.delete(web).await.expect(200);
    until(|| admin.get(&sets), |list| list.body["items"][0].is_null()).await;
    assert_eq!(markers(&cluster.store).await, [""; 0]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_protection_holds_and_is_reported() {
    let (cluster, admin) = start().await;
    let owner = admin.post(MAPS, &object("ConfigMap", "owner", &[])).await.expect(201);
    admin.post(SECRETS, &object("Secret", "late", &[])).await.expect(201);
    admin.delete(SHOP).await.expect(200);
    let late = format!("{SECRETS}/late");
    let response = admin.merge(&late, &protected(json!({}))).await;
    assert!(response.headers["warning"].to_str().unwrap().contains("stays Terminating"));
    let orphan = protected(object("Secret", "orphan", &[&owner]));
    admin.post("/api/v1/namespaces/default/secrets", &orphan).await.expect(201);

    let _controllers = cluster.start_controllers();
    until(|| admin.get(SHOP), |namespace| namespace.text.contains("kubectl annotate -n shop secrets/late"))
        .await;
    let events = "/api/v1/namespaces/default/events";
    until(|| admin.get(events), |list| list.text.contains("kubectl annotate -n default secrets/orphan"))
        .await;
    for (path, gone) in [
        (&*late, SHOP),
        ("/api/v1/namespaces/default/secrets/orphan", "/api/v1/namespaces/default/secrets/orphan"),
    ] {
        admin.merge(path, &lift()).await.expect(200);
        admin.until_code(gone, 404).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_starting_server_corrects_the_index() {
    let (cluster, admin) = start().await;
    for name in ["imported", "removed"] {
        admin.post(SECRETS, &protected(object("Secret", name, &[]))).await.expect(201);
    }
    // The writes of release 0.2: an object without its marker, and a marker without its object.
    let imported = markers(&cluster.store).await.remove(0);
    let ops =
        [imported.clone(), "/core/secrets/shop/removed".to_owned()].map(|key| Op::Delete { key }).to_vec();
    cluster.store.propose(Txn { preconditions: Vec::new(), ops }).await.unwrap();
    admin.delete(&format!("{SHOP}?dryRun=All")).await.expect(200);

    let registry = prometheus::Registry::new();
    let second =
        serve("s2", "10.0.0.2:6443", cluster.dir.path(), &cluster.pki, registry, &cluster.store).await;
    ready(&second).await;
    let is_right = async || wait::check(markers(&cluster.store).await, |found| *found == [imported.as_str()]);
    wait::until_async("only the imported object has a marker", is_right).await;
    assert!(refusal(&admin, SHOP).await.contains("secrets/imported"));
    second.shutdown().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acknowledged_protection_holds_on_every_server() {
    let dir = tempfile::tempdir().unwrap();
    let replicas = start_three_replicas(dir.path()).await;
    for round in 0..12 {
        let writer = replicas[round % 3].admin();
        let deleter = replicas[(round + 1) % 3].admin();
        let namespace = format!("/api/v1/namespaces/n{round}");
        deleter.post("/api/v1/namespaces", &object("Namespace", &format!("n{round}"), &[])).await.expect(201);
        let maps = format!("{namespace}/configmaps");
        let owner = deleter.post(&maps, &object("ConfigMap", "owner", &[])).await.expect(201);
        writer.post(&maps, &protected(object("ConfigMap", "child", &[&owner]))).await.expect(201);
        deleter.delete(&if round % 2 == 0 { format!("{maps}/owner") } else { namespace }).await.expect(403);
    }
    for replica in replicas {
        replica.api.shutdown().await;
        replica.store.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stateful_set_scales_up_with_the_claims_that_protection_has_kept() {
    let (cluster, admin) = start().await;
    // Release 0.3 left such claims: their owner is a deleted pod.
    let gone = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db-0", "uid": "gone"}});
    admin.post(CLAIMS, &protected(claim("stuck-db-0", &[&gone]))).await.expect(201);
    let bound = admin.post(CLAIMS, &claim("bound-db-0", &[])).await.expect(201);
    admin.post(VOLUMES, &protected(volume("disk", &bound))).await.expect(201);
    let mut set = workload("StatefulSet", "db");
    set["spec"]["persistentVolumeClaimRetentionPolicy"] = json!({"whenScaled": "Delete"});
    set["spec"]["volumeClaimTemplates"] =
        json!([protected(claim("data", &[])), claim("stuck", &[]), claim("bound", &[])]);
    let scratch = protected(json!({"spec": claim("", &[])["spec"]}));
    set["spec"]["template"]["spec"]["volumes"] =
        json!([{"name": "scratch", "ephemeral": {"volumeClaimTemplate": scratch}}]);
    let sets = "/apis/apps/v1/namespaces/shop/statefulsets";
    let set = admin.post(sets, &set).await.expect(201);
    let _controllers = cluster.start_controllers();

    let pod_path = format!("{PODS}/db-0");
    let claim_uids = async || {
        let pod = until_owner(&admin, &pod_path, &set["metadata"]["uid"]).await;
        let mut uids = Vec::new();
        for name in ["data-db-0", "stuck-db-0", "bound-db-0", "db-0-scratch"] {
            let owner = if name == "db-0-scratch" { pod["metadata"]["uid"].clone() } else { Value::Null };
            uids.push(
                until_owner(&admin, &format!("{CLAIMS}/{name}"), &owner).await["metadata"]["uid"].clone(),
            );
        }
        uids
    };
    let before = claim_uids().await;
    admin.merge(&format!("{sets}/db"), &json!({"spec": {"replicas": 0}})).await.expect(200);
    admin.until_code(&pod_path, 404).await;
    admin.merge(&format!("{sets}/db"), &json!({"spec": {"replicas": 1}})).await.expect(200);
    assert_eq!(claim_uids().await, before);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn namespaced_dependants_outlive_a_cluster_scoped_owner() {
    let (cluster, admin) = start().await;
    let _controllers = cluster.start_controllers();
    for (name, policy) in [("a", "Background"), ("b", "Foreground")] {
        let node = admin.post("/api/v1/nodes", &object("Node", name, &[])).await.expect(201);
        admin.post(SECRETS, &protected(object("Secret", name, &[&node]))).await.expect(201);
        let link = admin.post(MAPS, &object("ConfigMap", name, &[&node])).await.expect(201);
        admin.post(CLAIMS, &protected(claim(name, &[&link]))).await.expect(201);
        let mut pod = protected(object("Pod", name, &[&node]));
        pod["spec"] = json!({"containers": [{"name": "a", "image": "a"}]});
        until(|| admin.post(PODS, &pod), |created| created.body["kind"] == "Pod").await;

        let node = format!("/api/v1/nodes/{name}");
        admin.delete(&format!("{node}?propagationPolicy={policy}")).await.expect(200);
        admin.until_code(&node, 404).await;
        for collection in [SECRETS, MAPS] {
            let kept = until_owner(&admin, &format!("{collection}/{name}"), &Value::Null).await;
            assert_eq!(kept["metadata"]["annotations"]["trireme.io/former-owners"], format!("Node/{name}"));
        }
        until_owner(&admin, &format!("{CLAIMS}/{name}"), &link["metadata"]["uid"]).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_protects_only_the_volume_that_is_bound_to_it() {
    let (cluster, admin) = start().await;
    let create = async |name: &str| {
        let mut claim = protected(claim(name, &[]));
        claim["spec"]["volumeName"] = "disk".into();
        admin.post(CLAIMS, &claim).await.expect(201)
    };
    let data = create("data").await;
    create("stranger").await;
    for name in ["disk", "spare"] {
        admin.post(VOLUMES, &volume(name, &data)).await.expect(201);
    }
    let disk = format!("{VOLUMES}/disk");
    for path in [disk.as_str(), VOLUMES] {
        let message = refusal(&admin, path).await;
        assert!(
            message.contains("the volume of the protected persistentvolumeclaims \"data\". "),
            "{message}"
        );
    }
    admin.delete(&format!("{VOLUMES}/spare")).await.expect(200);
    admin.merge(&format!("{CLAIMS}/data"), &lift()).await.expect(200);
    admin.delete(&disk).await.expect(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_keeps_the_protection_and_other_removals_warn() {
    let (cluster, admin) = start().await;
    let deployments = "/apis/apps/v1/namespaces/shop/deployments";
    admin.post(deployments, &protected(workload("Deployment", "web"))).await.expect(201);
    for (query, template, warning, code) in [
        ("", protected(json!({})), "was kept", 403),
        (
            "?fieldManager=helm",
            json!({"spec": {"hostname": "a"}}),
            "Deployment web is no longer protected",
            200,
        ),
        ("", lift(), "spec.template of Deployment web is no longer protected", 200),
    ] {
        let patch = json!({"metadata": {"annotations": null}, "spec": {"template": template}});
        let response = admin.merge(&format!("{deployments}/web{query}"), &patch).await;
        assert!(response.headers["warning"].to_str().unwrap().contains(warning), "{:?}", response.headers);
        admin.delete(&format!("{deployments}/web?dryRun=All")).await.expect(code);
    }
    cluster.stop().await;
}
