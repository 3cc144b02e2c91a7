//! Failures of a node: power loss, full disk, no servers. Unaffected pods continue, and nothing is leaked.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{Node, eventually, is_true, phase, shell};

/// Exits on SIGTERM.
const POLITE: &str = "trap 'exit 0' TERM; while :; do sleep 0.05; done";

fn restarted(pod: Option<&Value>, times: u64) -> bool {
    pod.is_some_and(|p| is_true(p, "Ready") && p["status"]["containerStatuses"][0]["restartCount"] == times)
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_and_their_volumes_survive_a_reboot() {
    let mut node = Node::start("reboot").await;
    let secret =
        json!({"kind": "Secret", "apiVersion": "v1", "metadata": {"name": "s"}, "data": {"k": "b25l"}});
    node.api.put("/api/v1/namespaces/ns/secrets/s", secret);
    let first = node.bind("first", json!({"containers": [shell("a", POLITE)]}));
    node.ready(&first).await;
    node.delete(&first);
    node.api.wait(&first, |p| p.is_none()).await;
    let runtime = node.runtime.clone().unwrap();
    eventually("nothing of it is left", || runtime.sandboxes().is_empty()).await;
    drop(runtime);
    let idle = node.traces();

    let script =
        "trap 'exit 0' TERM; echo x >> /disk/file; echo x >> /memory/file; sleep 1000 & echo up; wait";
    let mut main = shell("a", script);
    main["volumeMounts"] = json!([{"name": "d", "mountPath": "/disk"}, {"name": "m", "mountPath": "/memory"},
        {"name": "s", "mountPath": "/secret"}]);
    let volumes = json!([{"name": "d", "emptyDir": {}}, {"name": "m", "emptyDir": {"medium": "Memory"}},
        {"name": "s", "secret": {"secretName": "s"}}]);
    let path = node.bind("p", json!({"containers": [main], "volumes": volumes}));
    let once = json!({"restartPolicy": "Never", "containers": [shell("a", "sleep 1000")]});
    let once = node.bind("once", once);
    node.ready(&path).await;
    node.ready(&once).await;
    node.script_is_up("p", "a", 0).await;
    let running = node.traces();
    node.reboot().await;
    let pod = node.api.wait(&path, |p| restarted(p, 1)).await.unwrap();
    node.script_is_up("p", "a", 1).await;
    let seen = node.exec(&pod, "cat /disk/file /memory/file /secret/k").await;
    assert_eq!(seen, "x\nx\nx\none", "what was in memory is gone, what was on the disk is not");
    node.api.wait(&once, |p| phase(p) == "Failed").await;
    node.delete(&once);
    node.api.wait(&once, |p| p.is_none()).await;
    eventually("one pod less than before", || {
        let now = node.traces().counts();
        let before = running.counts();
        now[2] + 2 == before[2] && now[3] + 1 == before[3]
    })
    .await;
    node.delete(&path);
    node.api.wait(&path, |p| p.is_none()).await;
    eventually("as if nothing had run", || node.traces().counts() == idle.counts()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_pods_respects_grace_periods_without_an_agent() {
    let mut node = Node::start("stop-pods").await;
    let volumes = json!([{"name": "e", "emptyDir": {}}]);
    let pod = |signal: &str, grace_s: u32| {
        let script =
            format!("trap 'echo bye >> /e/words; exit 0' {signal}; echo up; while :; do sleep 0.05; done");
        let mut main = shell("a", &script);
        main["volumeMounts"] = json!([{"name": "e", "mountPath": "/e"}]);
        if signal != "TERM" {
            main["lifecycle"] = json!({"stopSignal": format!("SIG{signal}")});
        }
        json!({"containers": [main], "volumes": volumes, "terminationGracePeriodSeconds": grace_s})
    };
    // The last pod ignores SIGTERM; its grace period is short.
    let pods =
        [("usual", pod("TERM", 60)), ("other", pod("USR1", 60))].map(|(name, pod)| node.bind(name, pod));
    let ignoring = json!({"containers": [shell("a", "trap '' TERM; while :; do sleep 0.05; done")],
        "terminationGracePeriodSeconds": 1000});
    let ignoring = node.bind("ignoring", ignoring);
    for path in pods.iter().chain([&ignoring]) {
        node.ready(path).await;
    }
    for name in ["usual", "other"] {
        node.script_is_up(name, "a", 0).await;
    }
    node.stop_pods(Duration::from_secs(2)).await;
    for path in &pods {
        let pod = node.api.wait(path, |p| restarted(p, 1)).await.unwrap();
        assert_eq!(node.exec(&pod, "cat /e/words").await, "bye\n", "{path}");
    }
    node.api.wait(&ignoring, |p| restarted(p, 1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_pods_survive_a_full_disk() {
    let node = Node::start_tuned("full", Some(64), |_| {}).await;
    let path = node.bind("p", json!({"containers": [shell("a", "sleep 1000")]}));
    let pod = node.ready(&path).await;
    let ballast = node.dir.join("ballast");
    let mut file = std::fs::File::create(&ballast).unwrap();
    while std::io::Write::write_all(&mut file, &[1; 4096]).is_ok() {}
    assert_eq!(node.exec(&pod, "echo alive").await, "alive\n");
    let late = node.bind("late", json!({"containers": [shell("a", "sleep 1000")]}));
    let events = "/api/v1/namespaces/ns/events";
    let is_reported =
        || node.api.list(events).iter().any(|e| e["message"].to_string().contains("No space left"));
    eventually("an event with the reason", is_reported).await;
    // The exit is reported although it could not be written to disk.
    node.kill(&pod);
    node.api.wait(&path, |p| p.is_some_and(|p| !is_true(p, "Ready"))).await;
    let left = || std::fs::read_dir(node.dir.join("runtime/containers")).unwrap().count();
    eventually("attempts leave nothing behind", || left() <= 2).await;
    drop(file);
    std::fs::remove_file(ballast).unwrap();
    node.api.wait(&late, |p| restarted(p, 0)).await;
    node.api.wait(&path, |p| restarted(p, 1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_completed_pod_does_not_run_again_when_a_power_cut_has_erased_its_records() {
    let mut node = Node::start("erased").await;
    let dir = node.dir.clone();
    let copy = node.dir.join("agent/cluster/pods.json");
    let bind = |name: &str, policy: &str, then: &str| {
        let mut main = shell("a", &format!("echo started >>/h/{name}; {then}"));
        main["volumeMounts"] = json!([{"name": "h", "mountPath": "/h"}]);
        let volumes =
            json!([{"name": "h", "hostPath": {"path": dir.join("starts"), "type": "DirectoryOrCreate"}}]);
        node.bind(name, json!({"restartPolicy": policy, "containers": [main], "volumes": volumes}))
    };
    let starts = |name: &str| {
        std::fs::read_to_string(dir.join("starts").join(name)).map_or(0, |text| text.lines().count())
    };
    let once = bind("once", "Never", "true");
    let witness = bind("witness", "Always", POLITE);
    node.api.wait(&once, |pod| phase(pod) == "Succeeded").await;
    node.ready(&witness).await;
    let has_both = |text: String| text.contains("uid-once") && text.contains("uid-witness");
    eventually("the copy has both pods", || {
        std::fs::read_to_string(&copy).is_ok_and(has_both) && starts("witness") == 1
    })
    .await;
    node.api.set_down(true);
    node.reboot_after(|| {
        let without_status = std::fs::read_to_string(&copy).unwrap().replace("\"status\":{", "\"lost\":{");
        std::fs::write(&copy, without_status).unwrap();
        for records in ["sandboxes", "containers"].map(|name| dir.join("runtime").join(name)) {
            std::fs::remove_dir_all(&records).and_then(|()| std::fs::create_dir(&records)).unwrap();
        }
    })
    .await;
    eventually("the other pod starts from the copy", || starts("witness") == 2).await;
    node.api.set_down(false);
    node.delete(&witness);
    node.delete(&once);
    assert_eq!(starts("once"), 1);
}
