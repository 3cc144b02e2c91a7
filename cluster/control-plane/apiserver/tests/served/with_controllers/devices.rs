//! Scheduler and controllers beside a server: the ResourceClaims of pods, from their creation to their deletion. No
//! agent runs.

use crate::support::{Client, Cluster, until};
use crate::with_controllers::combined::wait_for;
use serde_json::{Value, json};

const PODS: &str = "/api/v1/namespaces/default/pods";
const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
const CLAIMS: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";
const GPU: &str = "example.com/gpu";

/// Creates the class `gpu`, and nodes with these numbers of CPUs and of devices.
async fn create_nodes(admin: &Client, nodes: &[(&str, &str, usize)]) {
    let class = json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": GPU}});
    admin.post("/apis/resource.k8s.io/v1/deviceclasses", &class).await.expect(201);
    for (name, cpu, devices) in nodes {
        let resources = json!({"cpu": cpu, "memory": "1Gi", "pods": "10"});
        let node = json!({"metadata": {"name": name, "labels": {"name": name}},
            "status": {"capacity": resources, "allocatable": resources}});
        admin.post("/api/v1/nodes", &node).await.expect(201);
        let devices: Value = (0..*devices).map(|index| json!({"name": format!("d{index}")})).collect();
        let pool = json!({"name": name, "generation": 1, "resourceSliceCount": 1});
        let slice = json!({"metadata": {"name": name},
            "spec": {"driver": "example.com", "nodeName": name, "pool": pool, "devices": devices}});
        admin.post("/apis/resource.k8s.io/v1/resourceslices", &slice).await.expect(201);
    }
}

/// Returns a pod that tolerates nodes without an agent.
fn pod(name: &str, limits: Value) -> Value {
    let container = json!({"name": "c", "image": "busybox", "resources": {"limits": limits}});
    json!({"metadata": {"name": name}, "spec": {"containers": [container], "tolerations": [{"operator": "Exists"}]}})
}

fn claim(name: &str, count: i64) -> Value {
    let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu", "count": count}});
    json!({"metadata": {"name": name}, "spec": {"devices": {"requests": [request]}}})
}

async fn wait_for_pod(admin: &Client, name: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    wait_for(admin, PODS, |event| {
        event["object"]["metadata"]["name"] == name && is_expected(&event["object"])
    })
    .await
}

async fn bound(admin: &Client, name: &str) -> Value {
    wait_for_pod(admin, name, |pod| pod["spec"]["nodeName"].is_string()).await
}

async fn wait_for_usage(admin: &Client, used: Value) {
    wait_for(admin, QUOTAS, |event| event["object"]["status"]["used"] == used).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_gets_extended_resources_through_a_claim_that_ends_with_it() {
    let cluster = Cluster::start().await;
    let _running = (cluster.start_controllers(), cluster.start_scheduler());
    let admin = cluster.admin();
    create_nodes(&admin, &[("n1", "4", 2), ("n2", "4", 0)]).await;
    let amounts = |pods: &str, devices: &str| {
        json!({"pods": pods, "requests.example.com/gpu": devices, "gpu.deviceclass.resource.k8s.io/devices": devices,
            "requests.deviceclass.resource.kubernetes.io/gpu": devices})
    };
    let mut hard = amounts("5", "9");
    hard["requests.example.com/gpu"] = json!("2");
    admin.post(QUOTAS, &json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})).await.expect(201);
    wait_for_usage(&admin, amounts("0", "0")).await;

    admin.post(PODS, &pod("a", json!({GPU: "2"}))).await.expect(201);
    let first = bound(&admin, "a").await;
    let status = &first["status"]["extendedResourceClaimStatus"];
    let mapping = json!({"containerName": "c", "resourceName": GPU, "requestName": "container-0-request-0"});
    assert_eq!((&first["spec"]["nodeName"], &status["requestMappings"]), (&json!("n1"), &json!([mapping])));
    let path = format!("{CLAIMS}/{}", status["resourceClaimName"].as_str().unwrap());
    let node = |name: &str| cluster.user(&format!("system:node:{name}"), &["system:nodes"]);
    let own_node = node("n1");
    let allocated = until(|| own_node.get(&path), |response| response.code.is_success()).await.expect(200);
    assert_eq!(allocated["status"]["allocation"]["devices"]["results"][1]["device"], "d1");
    node("n2").get(&path).await.expect(403);
    wait_for_usage(&admin, amounts("1", "2")).await;
    let refused = admin.post(CLAIMS, &claim("own", 1)).await.expect(403);
    assert!(
        refused["message"].as_str().unwrap().contains("requested: requests.example.com/gpu=1"),
        "{refused}"
    );

    admin.merge(&format!("{QUOTAS}/q"), &json!({"spec": {"hard": amounts("5", "9")}})).await.expect(200);
    wait_for(&admin, QUOTAS, |event| event["object"]["status"]["hard"] == amounts("5", "9")).await;
    admin.post(PODS, &pod("b", json!({"deviceclass.resource.kubernetes.io/gpu": "1"}))).await.expect(201);
    wait_for_pod(&admin, "b", |pod| pod["status"].to_string().contains("2 cannot allocate all claims")).await;
    admin.merge(&format!("{PODS}/a/status"), &json!({"status": {"phase": "Succeeded"}})).await.expect(200);
    assert_eq!(bound(&admin, "b").await["spec"]["nodeName"], "n1");
    until(|| admin.get(&path), |response| response.code.as_u16() == 404).await;
    wait_for_usage(&admin, amounts("1", "1")).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_whose_binding_is_refused_leaves_its_devices_to_others() {
    const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
    let cluster = Cluster::start().await;
    let _running = (cluster.start_controllers(), cluster.start_scheduler());
    let admin = cluster.admin();
    create_nodes(&admin, &[("n1", "4", 1)]).await;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods/binding"]});
    let policy = json!({"metadata": {"name": "p"}, "spec": {"matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "request.name != 'a'"}]}});
    admin.post(&format!("{ADMISSION}/validatingadmissionpolicies"), &policy).await.expect(201);
    let binding =
        json!({"metadata": {"name": "p"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    admin.post(&format!("{ADMISSION}/validatingadmissionpolicybindings"), &binding).await.expect(201);

    admin.post(PODS, &pod("a", json!({GPU: "1"}))).await.expect(201);
    wait_for_pod(&admin, "a", |pod| pod["status"].to_string().contains("binding rejected")).await;
    admin.post(PODS, &pod("b", json!({GPU: "1"}))).await.expect(201);
    bound(&admin, "b").await;
    until(
        || admin.get(CLAIMS),
        |response| response.body["items"].as_array().is_some_and(|all| all.len() == 1),
    )
    .await;

    // A node with a device plugin needs no claim.
    admin.delete(&format!("{ADMISSION}/validatingadmissionpolicybindings/p")).await.expect(200);
    admin.merge("/api/v1/nodes/n1/status", &json!({"status": {"allocatable": {GPU: "2"}}})).await.expect(200);
    assert_eq!(bound(&admin, "a").await["status"]["extendedResourceClaimStatus"], Value::Null);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_taint_rule_is_tried_out_and_then_evicts_pods_and_keeps_them_away() {
    const RULE: &str = "/apis/resource.k8s.io/v1/devicetaintrules/repair";
    let cluster = Cluster::start().await;
    let _running = (cluster.start_controllers(), cluster.start_scheduler());
    let admin = cluster.admin();
    create_nodes(&admin, &[("n1", "4", 2)]).await;
    admin.post(PODS, &pod("a", json!({GPU: "1"}))).await.expect(201);
    bound(&admin, "a").await;
    let spec = json!({"deviceSelector": {"pool": "n1"}, "taint": {"key": "repair", "effect": "None"}});
    let rule = json!({"metadata": {"name": "repair"}, "spec": spec});
    admin.post("/apis/resource.k8s.io/v1/devicetaintrules", &rule).await.expect(201);
    let reports = async |text: &str| {
        until(|| admin.get(RULE), |response| response.body["status"].to_string().contains(text)).await;
    };
    reports("2 published devices selected. 1 allocated device selected. 1 pod would be evicted").await;

    admin.merge(RULE, &json!({"spec": {"taint": {"effect": "NoExecute"}}})).await.expect(200);
    wait_for_pod(&admin, "a", |pod| pod["metadata"]["deletionTimestamp"].is_string()).await;
    reports("Completed").await;
    admin.post(PODS, &pod("b", json!({GPU: "1"}))).await.expect(201);
    wait_for_pod(&admin, "b", |pod| pod["status"].to_string().contains("cannot allocate all claims")).await;
    admin.delete(RULE).await.expect(200);
    bound(&admin, "b").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gang_moves_its_shared_claim_to_a_node_with_room_for_all_pods() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    create_nodes(&admin, &[("small", "4", 1), ("large", "8", 1)]).await;
    let group = json!({"metadata": {"name": "g"}, "spec": {"schedulingPolicy": {"gang": {"minCount": 2}}}});
    admin.post("/apis/scheduling.k8s.io/v1alpha2/namespaces/default/podgroups", &group).await.expect(201);
    admin.post(CLAIMS, &claim("shared", 1)).await.expect(201);
    let prefers_small = json!({"weight": 100,
        "preference": {"matchExpressions": [{"key": "name", "operator": "In", "values": ["small"]}]}});
    let mut consumers = Vec::new();
    for name in ["a", "b"] {
        let mut member = pod(name, json!({"cpu": "3"}));
        member["spec"]["schedulingGroup"] = json!({"podGroupName": "g"});
        member["spec"]["resourceClaims"] = json!([{"name": "c", "resourceClaimName": "shared"}]);
        member["spec"]["affinity"] =
            json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [prefers_small]}});
        let uid = admin.post(PODS, &member).await.expect(201)["metadata"]["uid"].take();
        consumers.push(json!({"resource": "pods", "name": name, "uid": uid}));
    }
    // As if the room on this node had been taken since the allocation.
    let results = json!([{"request": "r", "driver": "example.com", "pool": "small", "device": "d0"}]);
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["small"]}]});
    let allocation = json!({"devices": {"results": results}, "nodeSelector": {"nodeSelectorTerms": [term]}});
    let status = json!({"status": {"allocation": allocation, "reservedFor": [consumers[0]]}});
    admin.merge(&format!("{CLAIMS}/shared/status"), &status).await.expect(200);

    let _scheduler = cluster.start_scheduler();
    for name in ["a", "b"] {
        assert_eq!(bound(&admin, name).await["spec"]["nodeName"], "large");
    }
    assert_eq!(
        admin.get(&format!("{CLAIMS}/shared")).await.expect(200)["status"]["reservedFor"],
        json!(consumers)
    );
    cluster.stop().await;
}
