//! Log files on disk: links for log collectors, and an upgrade of the agent that changes their directory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;

use crate::serving::ask;
use crate::support::{Node, container_id, eventually, shell};

#[tokio::test(flavor = "multi_thread")]
async fn logs_are_linked_and_found_after_their_directory_has_changed() {
    let is_upgraded = Arc::new(AtomicBool::new(false));
    let upgraded = is_upgraded.clone();
    let mut node = Node::start_tuned("logs", None, move |cfg| {
        if upgraded.load(Ordering::SeqCst) {
            cfg.log_dir = cfg.log_dir.with_file_name("new-logs");
        } else {
            cfg.log_links_dir = None;
        }
    })
    .await;
    let script = "trap 'exit 0' TERM; echo first; until rm /signals/end 2>/dev/null; do sleep 0.1; done";
    let signals = tempfile::tempdir().expect("a directory");
    let mut container = shell("a", script);
    container["volumeMounts"] = json!([{"name": "signals", "mountPath": "/signals"}]);
    let volume = json!({"name": "signals", "hostPath": {"path": signals.path()}});
    let spec = json!({"containers": [container], "volumes": [volume]});
    let old = node.bind("old", spec.clone());
    let running = node.ready(&old).await;
    is_upgraded.store(true, Ordering::SeqCst);
    node.restart().await;
    let new = node.bind("new", spec);
    let started = node.ready(&new).await;
    let dir = node.dir.clone();
    for (name, pod) in [("old", &running), ("new", &started)] {
        let link = dir.join(format!("log-links/{name}_ns_a-{}.log", container_id(pod)));
        let has_line = || std::fs::read_to_string(&link).is_ok_and(|text| text.contains(" stdout F first\n"));
        eventually("the link leads to the log", has_line).await;
        let served = ask(&node, "GET", &format!("/containerLogs/ns/{name}/a"), true).await;
        assert_eq!(served, (200, "first\n".into()), "{name}");
    }
    assert!(dir.join("new-logs/ns_new_uid-new/a/0.log").is_file());
    node.delete(&new);
    node.api.wait(&new, |pod| pod.is_none()).await;
    // The container restarts although its pod's logs are in the former directory.
    std::fs::write(signals.path().join("end"), "").expect("written");
    let has_restarted = |pod: &serde_json::Value| {
        let status = &pod["status"]["containerStatuses"][0];
        status["restartCount"] == 1 && status["ready"] == true
    };
    node.api.wait(&old, |pod| pod.is_some_and(has_restarted)).await;
    node.delete(&old);
    node.api.wait(&old, |pod| pod.is_none()).await;
    let count = |name: &str| std::fs::read_dir(dir.join(name)).expect("directory").count();
    eventually("no log is left", || ["logs", "new-logs", "log-links"].map(count) == [0, 0, 0]).await;
}
