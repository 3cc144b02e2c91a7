//! The read-only CRI socket. Messages have the field numbers of `k8s.io/cri-api`.

use std::collections::BTreeMap;

use grpc::{Client, Code, RpcError};
use prost::Message;
use serde_json::json;
use test_support::wait::TIMEOUT;

use crate::support::{Node, shell};

#[derive(Clone, PartialEq, Message)]
struct Id {
    #[prost(string, tag = "1")]
    id: String,
}

/// A message whose first field has other messages.
#[derive(Clone, PartialEq, Message)]
struct Items {
    #[prost(bytes = "vec", repeated, tag = "1")]
    items: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(int32, tag = "3")]
    state: i32,
    #[prost(int32, tag = "7")]
    exit_code: i32,
    #[prost(string, tag = "10")]
    reason: String,
    #[prost(btree_map = "string, string", tag = "12")]
    labels: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "14")]
    mounts: Vec<Mount>,
    #[prost(message, optional, tag = "16")]
    resources: Option<Items>,
    #[prost(message, optional, tag = "18")]
    user: Option<Items>,
}

#[derive(Clone, PartialEq, Message)]
struct Mount {
    #[prost(string, tag = "1")]
    container_path: String,
    #[prost(string, tag = "2")]
    host_path: String,
    #[prost(bool, tag = "3")]
    readonly: bool,
}

#[derive(Clone, PartialEq, Message)]
struct User {
    #[prost(int64, tag = "1")]
    uid: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Resources {
    #[prost(int64, tag = "4")]
    memory_limit_in_bytes: i64,
}

#[derive(Clone, PartialEq, Message)]
struct StatusRequest {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(bool, tag = "2")]
    verbose: bool,
}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    status: Option<Status>,
    #[prost(btree_map = "string, string", tag = "2")]
    info: BTreeMap<String, String>,
}

async fn call<M: Message + Default>(
    client: &Client,
    method: &'static str,
    id: &str,
) -> Result<Vec<M>, RpcError> {
    let response: Items = client.call(method, Id { id: id.to_owned() }, TIMEOUT).await?;
    Ok(response.items.iter().map(|item| M::decode(&item[..]).unwrap()).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_are_listed_and_cannot_be_changed() {
    let node = Node::start("cri").await;
    let spec =
        json!({"initContainers": [shell("first", "true")], "containers": [shell("main", "sleep 1000")]});
    let pod = node.ready(&node.bind("p", spec)).await;
    let id =
        |list: &str| pod["status"][list][0]["containerID"].as_str().unwrap().replace("containerd://", "");
    let ended = id("initContainerStatuses");
    let running = id("containerStatuses");
    let client = Client::new(&node.dir.join("agent/cri/cri.sock"));

    let sandboxes: Vec<Id> = call(&client, "/runtime.v1.RuntimeService/ListPodSandbox", "").await.unwrap();
    assert_eq!(sandboxes, [Id { id: "uid-p".into() }]);
    let containers: Vec<Id> = call(&client, "/runtime.v1.RuntimeService/ListContainers", "").await.unwrap();
    assert!(
        [&ended, &running].iter().all(|id| containers.iter().any(|found| found.id == **id)),
        "{containers:?}"
    );
    let status =
        async |id: &str| call::<Status>(&client, "/runtime.v1.RuntimeService/ContainerStatus", id).await;
    let first = status(&ended).await.unwrap().remove(0);
    let main = status(&running[..13]).await.unwrap().remove(0);
    assert_eq!((first.state, first.exit_code, &first.reason[..], main.state), (2, 0, "Completed", 1));
    assert_eq!(
        (&main.labels["io.kubernetes.pod.name"][..], &main.labels["io.kubernetes.container.name"][..]),
        ("p", "main")
    );
    assert_eq!(status("missing").await.unwrap_err().code, Code::NotFound);

    let usage: Vec<Items> = call(&client, "/runtime.v1.RuntimeService/ListContainerStats", "").await.unwrap();
    assert_eq!(
        Vec::from_iter(usage.iter().map(|one| Id::decode(&one.items[0][..]).unwrap().id)),
        [running.as_str()]
    );
    let stopped = call::<Id>(&client, "/runtime.v1.RuntimeService/StopContainer", &running).await;
    assert_eq!(stopped.unwrap_err().code, Code::Unimplemented);
}

#[tokio::test(flavor = "multi_thread")]
async fn security_agents_see_privileges_mounts_users_and_limits() {
    let node = Node::start("cri-status").await;
    let mut container = shell("main", "sleep 1000");
    container["securityContext"] = json!({"privileged": true, "runAsUser": 33});
    container["resources"] = json!({"limits": {"memory": "64Mi"}});
    container["volumeMounts"] =
        json!([{"name": "v", "mountPath": "/v", "subPath": "share", "readOnly": true}]);
    let spec = json!({"containers": [container], "volumes": [{"name": "v", "hostPath": {"path": "/usr"}}]});
    let pod = node.ready(&node.bind("p", spec)).await;
    let id =
        pod["status"]["containerStatuses"][0]["containerID"].as_str().unwrap().replace("containerd://", "");
    let client = Client::new(&node.dir.join("crio/crio.sock"));
    let request = StatusRequest { id, verbose: true };
    let response: StatusResponse =
        client.call("/runtime.v1.RuntimeService/ContainerStatus", request, TIMEOUT).await.unwrap();
    assert!(response.info["info"].contains(r#""privileged":true"#), "{response:?}");
    let status = response.status.unwrap();
    assert_eq!(
        status.mounts[0],
        Mount { container_path: "/v".into(), host_path: "/usr/share".into(), readonly: true }
    );
    assert_eq!(User::decode(&status.user.unwrap().items[0][..]).unwrap().uid, 33);
    assert_eq!(
        Resources::decode(&status.resources.unwrap().items[0][..]).unwrap().memory_limit_in_bytes,
        64 << 20
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_keeps_its_prefix_of_container_ids() {
    let prefix = std::sync::Arc::new(std::sync::Mutex::new(Some(agent::IdPrefix::Trireme)));
    let configured = prefix.clone();
    let mut node = Node::start_tuned("id-prefix", None, move |cfg| {
        cfg.container_id_prefix = *configured.lock().unwrap()
    })
    .await;
    let spec = json!({"containers": [shell("a", "sleep 1000")]});
    let id = async |node: &Node, path: &str| {
        node.ready(path).await["status"]["containerStatuses"][0]["containerID"].as_str().unwrap().to_owned()
    };
    let first = node.bind("first", spec.clone());
    let before = id(&node, &first).await;
    assert!(before.starts_with("trireme://"), "{before}");
    node.restart_after(|| *prefix.lock().unwrap() = None).await;
    assert!(id(&node, &node.bind("second", spec)).await.starts_with("containerd://"));
    assert_eq!(id(&node, &first).await, before);
}
