//! The trial of a container, and its effect on the Node.

use std::sync::atomic::{AtomicBool, Ordering};

use rules::trials::MACHINE_PROBLEM;
use serde_json::json;

use crate::support::{Node, eventually, is_true, shell};

const NODE: &str = "/api/v1/nodes/n1";

/// Waits for the condition, and returns whether the node is Ready with it.
async fn is_ready_with_problem(node: &Node, has_problem: bool) -> bool {
    let found =
        node.api.wait(NODE, |found| found.is_some_and(|n| is_true(n, MACHINE_PROBLEM) == has_problem)).await;
    is_true(&found.unwrap(), "Ready")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_trial_holds_up_only_a_new_node() {
    let is_first_start = AtomicBool::new(true);
    let mut node = Node::launch("trial", None, move |cfg| {
        let runtime = runtime::RuntimeConfig {
            root: cfg.data_dir.with_file_name("trial"),
            // No container starts until this link exists.
            shim_exe: cfg.data_dir.with_file_name("shim"),
            cgroup_parent: format!("trireme-test-{}-tried", std::process::id()),
            ..Default::default()
        };
        cfg.trials = Some(agent::TrialConfig {
            runtime,
            needs_limits: true,
            is_first_start: is_first_start.swap(false, Ordering::SeqCst),
        });
    })
    .await;
    assert!(!is_ready_with_problem(&node, true).await);

    let [shim, passed, pending] = ["shim", "trial.passed", "trial.pending"].map(|name| node.dir.join(name));
    eventually("the node is recorded as new", || pending.exists()).await;
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_agent-shim"), &shim).unwrap();
    assert!(is_ready_with_problem(&node, false).await);
    eventually("the trial is recorded", || passed.exists() && !pending.exists()).await;
    assert!(!node.dir.join("trial").exists());

    let pod = node.bind("p", json!({"containers": [shell("a", "sleep 1000")]}));
    node.ready(&pod).await;
    node.restart_after(|| [shim, passed].iter().for_each(|path| std::fs::remove_file(path).unwrap())).await;
    assert!(is_ready_with_problem(&node, true).await);
    assert_eq!(node.api.get(&pod).unwrap()["status"]["containerStatuses"][0]["restartCount"], 0);
}
