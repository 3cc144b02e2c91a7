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
    let id = |list: &str| pod["status"][list][0]["containerID"].as_str().unwrap().replace("trireme://", "");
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
