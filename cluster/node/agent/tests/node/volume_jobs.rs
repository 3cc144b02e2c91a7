//! Jobs on local volumes: the stream of a move, and the hooks that a backup has left.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::serving::{ask, ask_with_body};
use crate::support::{Node, eventually};
use crate::volumes::{claim, user};

const JOBS: &str = "/apis/trireme.io/v1/volumejobs";

async fn put(node: &Node, path: &str, body: &Value) -> Value {
    let (status, text) =
        ask_with_body(node, "PUT", &format!("/localVolumes/{path}"), true, &body.to_string()).await;
    assert_eq!(status, 200, "{text}");
    serde_json::from_str(&text).unwrap()
}

/// Creates a VolumeJob, and returns its path.
fn submit(node: &Node, directory: &str, task: &Value) -> String {
    let path = format!("{JOBS}/job-{}", node.api.list(JOBS).len());
    let spec = json!({"nodeName": "n1", "directory": directory, "request": {"id": "1", "task": task}});
    node.api.put(&path, json!({"metadata": {"uid": path}, "spec": spec}));
    path
}

/// Waits for the end of a job, and returns its status.
async fn result(node: &Node, job: &str, expected_phase: &str) -> Value {
    let has_ended = |job: &Value| job["status"]["phase"] == "Complete" || job["status"]["phase"] == "Failed";
    let status = node.api.wait(job, |job| job.is_some_and(has_ended)).await.unwrap()["status"].take();
    assert_eq!(status["phase"], expected_phase, "{status}");
    status
}

/// Starts a node whose pod uses the volume `v`. Returns the node, the directory and the path of the pod.
async fn start(name: &str) -> (Node, PathBuf, String) {
    let node = Node::start_tuned(name, Some(160), |_| {}).await;
    for (plural, definition) in ::volumes::kinds::objects() {
        if plural == "customresourcedefinitions" {
            let request = http::Request::post(format!("/apis/apiextensions.k8s.io/v1/{plural}"));
            node.api
                .client()
                .request::<Value>(request.body(definition.to_string().into_bytes()).unwrap())
                .await
                .unwrap();
        }
    }
    // This starts the watch of the jobs. Servers of the previous release use VolumeJobs only with this answer.
    assert_eq!(put(&node, "-/directories", &json!({})).await["watchesJobs"], true);
    let dir = PathBuf::from(put(&node, "v", &json!({})).await["path"].as_str().unwrap());
    claim(&node, &dir, "Filesystem");
    let pod = node.bind("user", user("trap exit TERM; sleep 1000 & wait", false));
    node.ready(&pod).await;
    (node, dir, pod)
}

/// The node is its own neighbour.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_appears_only_after_the_last_pod_has_left() {
    let (node, dir, pod) = start("move").await;
    node.add_neighbour(node.port).await;
    let copy = |is_final: bool| json!({"copy": {"transfer": "t", "node": "n2", "directory": "v", "isFinal": is_final}});
    let mistaken = result(&node, &submit(&node, "w", &copy(false)), "Failed").await;
    assert!(mistaken["message"].to_string().contains("has the certificate of"), "{mistaken}");
    node.serve_as("n2");
    let refused = result(&node, &submit(&node, "w", &copy(false)), "Failed").await;
    assert!(refused["message"].to_string().contains("403"), "{refused}");
    let source = json!({"transfer": "t", "reader": "n1", "seal": false});
    assert_eq!(put(&node, "v/source", &source).await["inUse"], true);
    assert_eq!(ask(&node, "GET", "/volumeData/v?transfer=t", true).await.0, 403);
    fs::write(dir.join("rows"), "old").unwrap();
    assert_eq!(result(&node, &submit(&node, "w", &copy(false)), "Complete").await["outcome"]["bytes"], 3);
    let last_pass = submit(&node, "w", &copy(true));
    node.api.wait(&last_pass, |job| job.is_some_and(|job| job["status"]["phase"] == "Running")).await;
    assert_eq!(put(&node, "-/directories", &json!({})).await["directories"], json!(["v"]));
    fs::write(dir.join("rows"), "new").unwrap();
    node.delete(&pod);
    assert_eq!(
        result(&node, &last_pass, "Complete").await["outcome"]["path"],
        json!(dir.with_file_name("w"))
    );
    assert_eq!(fs::read_to_string(dir.with_file_name("w").join("rows")).unwrap(), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_after_hook_of_a_killed_agent_runs() {
    let (mut node, dir, _) = start("hooks").await;
    let minute = json!({"secs": 60, "nanos": 0});
    let left = json!([{"pod": {"uid": "uid-user"}, "container": "a", "after": ["sh", "-c", "echo > /v/after"],
        "timeout": minute, "max_pause": minute}]);
    let record = dir.with_file_name(".after-hooks.json");
    node.restart_after(|| fs::write(&record, left.to_string()).unwrap()).await;
    eventually("the hook of a killed agent has run", || dir.join("after").exists() && !record.exists()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_annotation_fails_a_backup_before_it_opens_its_repository() {
    let (node, _, pod) = start("annotation").await;
    let key = api::annotations::BACKUP_HOOK_CONTAINER;
    node.api.edit(&pod, |pod| pod["metadata"]["annotations"] = json!({key: "absent"}));
    test_support::wait::until_async("the agent has the annotation", async || {
        ask(&node, "GET", "/pods", true).await.1.contains(key)
    })
    .await;
    let task = json!({"backup": {"repository": {"server": "s", "name": "v"}}});
    let failed = result(&node, &submit(&node, "v", &task), "Failed").await;
    assert!(failed["message"].to_string().contains(key), "{failed}");
}
