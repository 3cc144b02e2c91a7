//! Pods whose RuntimeClass names a runtime handler. Needs Debian's runsc.

use std::sync::{Arc, Mutex};

use runtime::Handler;
use serde_json::{Value, json};

use crate::support::*;

fn status(pod: Option<&Value>) -> &Value {
    pod.map_or(&Value::Null, |pod| &pod["status"]["containerStatuses"][0])
}

async fn wait_for_event(node: &Node, pod: &str, text: &str) {
    let matches = |event: &Value| {
        event["involvedObject"]["name"] == pod && event["message"].as_str().is_some_and(|m| m.contains(text))
    };
    eventually(text, || node.api.list("/api/v1/namespaces/ns/events").iter().any(matches)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_stays_in_gvisor_or_does_not_run() {
    let definition = format!("runsc={},--network=none", debian::program("runsc", "runsc").display());
    let handlers = Arc::new(Mutex::new(Handler::load_all(&[definition]).expect("handler")));
    let configured = handlers.clone();
    let mut node = Node::start_tuned("handlers", None, move |cfg| {
        cfg.runtime_handlers = configured.lock().unwrap().clone()
    })
    .await;
    let features = json!({"recursiveReadOnlyMounts": true, "userNamespaces": false});
    let listed = &node.api.get("/api/v1/nodes/n1").unwrap()["status"]["runtimeHandlers"];
    assert_eq!(listed[2], json!({"name": "runsc", "features": features}));
    let class = json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "gvisor"},
        "handler": "runsc"});
    node.api.put("/apis/node.k8s.io/v1/runtimeclasses/gvisor", class);
    let script = "until [ -e /end ]; do sleep 0.2; done; busybox dmesg >/dev/termination-log; exit 4";
    let mut container = shell("a", script);
    container["readinessProbe"] = json!({"exec": {"command": ["cat", "/etc/hosts"]}, "timeoutSeconds": 60});
    let mut spec = json!({"runtimeClassName": "gvisor", "containers": [container]});
    let path = node.bind("in-gvisor", spec.clone());
    spec["hostNetwork"] = json!(true);
    node.bind("in-host", spec);
    wait_for_event(&node, "in-host", "runtime handler \"runsc\" does not support hostNetwork").await;
    let pod = node.ready(&path).await;

    // Without the handler in the configuration, the pod runs on and its containers restart in gVisor.
    handlers.lock().unwrap().clear();
    node.restart().await;
    node.exec(&pod, "touch /end").await;
    let restarted =
        |pod: Option<&Value>| status(pod)["restartCount"] == 1 && status(pod)["state"]["running"].is_object();
    let pod = node.api.wait(&path, restarted).await.unwrap();
    let ended = &status(Some(&pod))["lastState"]["terminated"];
    assert!(ended["exitCode"] == 4 && ended["message"].as_str().unwrap().contains("gVisor"), "{ended}");
    assert!(node.exec(&pod, "busybox dmesg").await.contains("gVisor"));
    assert_eq!(ATTACHED.lock().unwrap().iter().filter(|uid| *uid == "uid-in-gvisor").count(), 1);

    // A new sandbox requires the handler.
    let pid = std::fs::read_to_string(node.dir.join("runtime/sandboxes/uid-in-gvisor/pause/pid")).unwrap();
    let gvisor = rustix::process::Pid::from_raw(pid.parse().unwrap()).unwrap();
    rustix::process::kill_process(gvisor, rustix::process::Signal::KILL).unwrap();
    wait_for_event(&node, "in-gvisor", "no runtime for \"runsc\" is configured").await;
    assert!(!node.runtime.as_ref().unwrap().is_sandbox_busy("uid-in-gvisor"));
    node.delete(&path);
    node.api.wait(&path, |pod| pod.is_none()).await;
}
