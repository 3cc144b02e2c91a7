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

/// Takes all blocks and inodes of the node's disk, and again whenever some are freed, until `stop` is dropped.
fn keep_disk_full(node: &Node) -> (std::sync::mpsc::Sender<()>, std::thread::JoinHandle<()>) {
    rustix::mount::mount_remount(&node.dir, rustix::mount::MountFlags::empty(), "nr_inodes=3000").unwrap();
    let dir = node.dir.join("filler");
    std::fs::create_dir(&dir).unwrap();
    let mut file = std::fs::File::create(dir.join("blocks")).unwrap();
    let mut names = (0..).map(move |number: u32| dir.join(number.to_string()));
    let mut fill = move || {
        while std::io::Write::write_all(&mut file, &[1; 4096]).is_ok() {}
        while std::fs::File::create(names.next().unwrap()).is_ok() {}
    };
    fill();
    let (stop, stopped) = std::sync::mpsc::channel();
    let thread = std::thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(1))
            == Err(std::sync::mpsc::RecvTimeoutError::Timeout)
        {
            fill();
        }
    });
    (stop, thread)
}

#[tokio::test(flavor = "multi_thread")]
async fn images_and_pods_are_removed_from_a_disk_that_stays_full() {
    let mut node = Node::start_tuned("stays-full", Some(64), |cfg| cfg.eviction.thresholds.clear()).await;
    node.import("unused", 1 << 20).await;
    let path = node.bind("p", json!({"containers": [shell("a", POLITE)]}));
    node.ready(&path).await;
    let count = |node: &Node, dir: &str| std::fs::read_dir(node.dir.join(dir)).unwrap().count();
    let layers = count(&node, "runtime/images/layers");
    let (stop, filler) = keep_disk_full(&node);
    // The server may have stopped on the same disk.
    node.api.set_down(true);
    node.restart().await;
    let pods = node.pod_images.clone().unwrap();
    let needed = test_support::wait::until_async("the agent runs", async || pods.needed().await).await;
    let removal = runtime::Removal::Unneeded(&needed);
    node.runtime.as_ref().unwrap().remove_image("unused", removal).await.expect("the image is removed");
    assert_eq!(count(&node, "runtime/images/layers"), layers - 1);
    node.api.set_down(false);
    node.restart().await;
    assert!(node.runtime.as_ref().unwrap().image("unused").is_none());
    node.delete(&path);
    node.api.wait(&path, |pod| pod.is_none()).await;
    eventually("the container is removed", || count(&node, "runtime/containers") == 0).await;
    drop(stop);
    filler.join().unwrap();
}

/// As after a restore of a backup in which the pod had not started, on a machine whose server restarts the agent.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_starts_only_when_the_other_pod_of_its_name_has_ended() {
    let mut node = Node::start("namesake").await;
    let member = |uid: &str, script: &str| {
        let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "db", "controller": true});
        json!({"kind": "Pod", "apiVersion": "v1", "status": {"phase": "Pending"},
            "metadata": {"name": "db-0", "uid": uid, "generation": 1, "ownerReferences": [owner]},
            "spec": {"nodeName": "n1", "terminationGracePeriodSeconds": 2, "containers": [shell("a", script)]}})
    };
    let path = "/api/v1/namespaces/ns/pods/db-0";
    node.api.put(path, member("uid-db-0", "trap '' TERM; echo up; while :; do sleep 1; done"));
    node.script_is_up("db-0", "a", 0).await;
    let api = node.api.clone();
    node.restart_after(|| api.put(path, member("restored", POLITE))).await;
    let running = || {
        let mut containers = node.runtime.as_ref().unwrap().containers();
        containers.retain(|container| container.state == runtime::ContainerState::Running);
        Vec::from_iter(containers.into_iter().map(|container| container.sandbox_id))
    };
    eventually("the restored pod runs", || running().iter().any(|uid| uid == "restored")).await;
    assert_eq!(running(), ["restored"]);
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
