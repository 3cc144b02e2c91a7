//! Pods with real containers and an in-memory API.

use std::time::{Duration, Instant};

use crate::support::{self, Node, container_id, eventually, phase, shell};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_gets_its_configuration_and_is_removed_completely() {
    let node = Node::start("all").await;
    let config =
        json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "c"}, "data": {"k": "one"}});
    node.api.put("/api/v1/namespaces/ns/configmaps/c", config.clone());
    node.api.put(
        "/api/v1/namespaces/ns/secrets/s",
        json!({"kind": "Secret", "apiVersion": "v1", "metadata": {"name": "s"}, "data": {"p": "aHVudGVyMg=="}}),
    );
    let mut main = shell("a", "echo hello; trap 'exit 0' TERM; while :; do sleep 0.1; done");
    main["env"] = json!([
        {"name": "K", "valueFrom": {"configMapKeyRef": {"name": "c", "key": "k"}}},
        {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
        {"name": "BOTH", "value": "$(K)-$(IP)"}]);
    main["volumeMounts"] = json!([{"name": "c", "mountPath": "/c"}, {"name": "t", "mountPath": "/t"},
        {"name": "e", "mountPath": "/e"}, {"name": "m", "mountPath": "/m"}, {"name": "c", "mountPath": "/sub", "subPath": "k"}]);
    let mut init = shell("i", "echo made > /e/init");
    init["volumeMounts"] = json!([{"name": "e", "mountPath": "/e"}]);
    let begun = Instant::now();
    let path = node.bind(
        "p",
        json!({"initContainers": [init], "containers": [main], "hostname": "host", "volumes": [
            {"name": "c", "configMap": {"name": "c"}}, {"name": "e", "emptyDir": {}},
            {"name": "m", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}},
            {"name": "t", "projected": {"sources": [{"secret": {"name": "s"}},
                {"serviceAccountToken": {"path": "token"}},
                {"downwardAPI": {"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}}]}}]}),
    );
    let pod = node.ready(&path).await;
    eprintln!("bound to ready, with an init container: {:?}", begun.elapsed());
    assert_eq!((phase(Some(&pod)), pod["status"]["podIP"].as_str()), ("Running", Some("fd00:10:244::5")));
    let script =
        "echo $BOTH; cat /c/k /sub /t/p /t/token /t/labels /e/init; echo; hostname; cat /etc/resolv.conf";
    let seen = node.exec(&pod, script).await;
    let expected = "one-fd00:10:244::5\noneonehunter2token for the APIapp=\"p\"made\n\nhost\nsearch ns.svc.cluster.local";
    assert!(seen.starts_with(expected), "{seen}");
    let seen = node.exec(&pod, "stat -f -c %T /m /t; cat /etc/hosts").await;
    assert!(seen.starts_with("tmpfs\ntmpfs\n") && seen.contains("fd00:10:244::5\thost"), "{seen}");

    let mut changed = config;
    changed["data"]["k"] = json!("two");
    node.api.put("/api/v1/namespaces/ns/configmaps/c", changed);
    let current = node.exec(&pod, "for i in 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20; do test $(cat /c/k) = two && break; sleep 0.1; done; cat /c/k").await;
    assert_eq!(current, "two");

    node.delete(&path);
    node.api.wait(&path, |p| p.is_none()).await;
    let runtime = node.runtime.clone().unwrap();
    eventually("everything of the pod is removed", || {
        runtime.sandboxes().is_empty() && !node.dir.join("agent/pods/uid-p").exists()
    })
    .await;
    assert!(!node.dir.join("agent/memory/uid-p").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn running_containers_survive_the_agent() {
    let mut node = Node::start("adopt").await;
    let path = node.bind("p", json!({"containers": [shell("a", "echo up; sleep 1000")]}));
    let soon = json!({"containers": [shell("a", "sleep 1000")], "terminationGracePeriodSeconds": 1});
    let gone = node.bind("gone", soon);
    let before = node.ready(&path).await;
    node.ready(&gone).await;
    let api: kube::Api<k8s_openapi::api::core::v1::Pod> = kube::Api::namespaced(node.api.client(), "ns");
    node.restart().await;
    // Force deletion, as if the agent had been unreachable: the object is removed immediately.
    api.delete("gone", &kube::api::DeleteParams { grace_period_seconds: Some(0), ..Default::default() })
        .await
        .unwrap();
    let second = node.bind("second", json!({"containers": [shell("a", "sleep 1000")]}));
    node.ready(&second).await;
    let after = node.api.get(&path).unwrap();
    assert_eq!(container_id(&before), container_id(&after));
    assert_eq!(after["status"]["containerStatuses"][0]["restartCount"], 0);
    assert_eq!(before["status"]["conditions"], after["status"]["conditions"], "no moment of unreadiness");
    let runtime = node.runtime.clone().unwrap();
    eventually("a pod that is gone has no sandbox", || runtime.sandboxes().iter().all(|s| s.name != "gone"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn termination_status_has_exit_code_reason_and_message() {
    let node = Node::start("ends").await;
    let failing = shell("a", "echo bye > /dev/termination-log; exit 3");
    let path = node.bind("f", json!({"restartPolicy": "Never", "containers": [failing]}));
    let pod = node.api.wait(&path, |p| phase(p) == "Failed").await.unwrap();
    let t = &pod["status"]["containerStatuses"][0]["state"]["terminated"];
    assert_eq!((&t["exitCode"], &t["reason"], &t["message"]), (&json!(3), &json!("Error"), &json!("bye\n")));
    let path = node.bind("s", json!({"restartPolicy": "OnFailure", "containers": [shell("a", "exit 0")]}));
    node.api.wait(&path, |p| phase(p) == "Succeeded").await;
    let mut broken = shell("a", "");
    broken["command"] = json!(["/no/such/program"]);
    let path = node.bind("b", json!({"restartPolicy": "Never", "containers": [broken]}));
    let pod = node.api.wait(&path, |p| phase(p) == "Failed").await.unwrap();
    let t = &pod["status"]["containerStatuses"][0]["state"]["terminated"];
    assert_eq!(t["reason"], "StartError", "{t}");
    assert_eq!(t["exitCode"], 128, "{t}");
    let path = node.bind("c", json!({"containers": [shell("a", "exit 1")]}));
    let waiting =
        |p: &serde_json::Value| p["status"]["containerStatuses"][0]["state"]["waiting"]["reason"].clone();
    let pod = node.api.wait(&path, |p| p.is_some_and(|p| waiting(p) == "CrashLoopBackOff")).await.unwrap();
    assert_eq!(pod["status"]["containerStatuses"][0]["restartCount"], 1);
    let mut absent = shell("a", "exit 1");
    absent["image"] = json!("127.0.0.1:1/no/such:image");
    let path = node.bind("d", json!({"containers": [absent]}));
    node.api.wait(&path, |p| p.is_some_and(|p| waiting(p) == "ErrImagePull")).await;
    node.api.wait(&path, |p| p.is_some_and(|p| waiting(p) == "ImagePullBackOff")).await;
    let mut config = shell("a", "exit 1");
    config["envFrom"] = json!([{"configMapRef": {"name": "late"}}]);
    let path = node.bind("e", json!({"restartPolicy": "Never", "containers": [config]}));
    node.api.wait(&path, |p| p.is_some_and(|p| waiting(p) == "CreateContainerConfigError")).await;
    let late = json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "late"}, "data": {}});
    node.api.put("/api/v1/namespaces/ns/configmaps/late", late);
    node.api.wait(&path, |p| phase(p) == "Failed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_process_limit_of_a_pod_survives_a_resize() {
    let node = Node::start_tuned("max-pids", None, |cfg| cfg.pod_max_pids = Some(50)).await;
    let memory = |amount: &str| json!({"requests": {"memory": amount}, "limits": {"memory": amount}});
    let mut main = shell("a", "exec sleep 1000");
    main["resources"] = memory("64Mi");
    let path = node.bind("p", json!({"containers": [main]}));
    let mut pod = node.ready(&path).await;
    let limits = || {
        let counters =
            node.runtime.as_ref().unwrap().sandbox_counters("uid-p", runtime::Detail::All).unwrap();
        (counters.pids_limit, counters.memory_limit)
    };
    assert_eq!(limits(), (Some(50), Some(64 << 20)));
    pod["spec"]["containers"][0]["resources"] = memory("128Mi");
    pod["metadata"]["generation"] = json!(2);
    node.api.put(&path, pod);
    let is_resized = |p: &serde_json::Value| {
        p["status"]["containerStatuses"][0]["resources"]["limits"]["memory"] == "128Mi"
    };
    node.api.wait(&path, |p| p.is_some_and(is_resized)).await;
    assert_eq!(limits(), (Some(50), Some(128 << 20)));
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_set_readiness_and_restart_containers() {
    let node = Node::start("probes").await;
    let mut main = shell("a", "touch /live; sleep 1000");
    main["readinessProbe"] = json!({"exec": {"command": ["cat", "/ready"]}, "periodSeconds": 1});
    main["livenessProbe"] =
        json!({"exec": {"command": ["cat", "/live"]}, "periodSeconds": 1, "failureThreshold": 1});
    let path = node.bind("p", json!({"containers": [main], "terminationGracePeriodSeconds": 1}));
    let pod = node.api.wait(&path, |p| phase(p) == "Running").await.unwrap();
    assert!(!support::is_true(&pod, "Ready"));
    node.exec(&pod, "touch /ready").await;
    let pod = node.ready(&path).await;
    // On a busy machine the pod can be reported as running before its command has created the file.
    node.exec(&pod, "until busybox rm /live; do :; done").await;
    node.api
        .wait(&path, |p| p.is_some_and(|p| p["status"]["containerStatuses"][0]["restartCount"] == 1))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_that_is_redirected_to_another_host_succeeds_with_a_warning() {
    let node = Node::start("redirect").await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let response = format!(
            "HTTP/1.1 302 Found\r\nlocation: http://localhost:{port}/\r\ncontent-length: 4\r\n\r\nmove"
        );
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = BufReader::new(&mut stream).lines();
            while head.next_line().await.is_ok_and(|line| line.is_some_and(|line| !line.is_empty())) {}
            // The probe may have timed out.
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    let mut main = shell("a", "exec sleep 1000");
    main["readinessProbe"] = json!({"httpGet": {"host": "127.0.0.1", "port": port, "path": "/", "scheme": "HTTP"}, "periodSeconds": 1});
    node.ready(&node.bind("p", json!({"containers": [main]}))).await;
    let message = "Readiness probe warning: Probe terminated redirects, Response body: move";
    let is_warning =
        |event: &serde_json::Value| event["reason"] == "ProbeWarning" && event["message"] == message;
    eventually(message, || node.api.list("/api/v1/namespaces/ns/events").iter().any(is_warning)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_corrects_its_unknown_ready_condition() {
    let node = Node::start("silent").await;
    let mut object = node.api.get("/api/v1/nodes/n1").unwrap();
    for condition in object["status"]["conditions"].as_array_mut().unwrap() {
        condition["status"] = json!("Unknown");
    }
    node.api.put("/api/v1/nodes/n1", object);
    node.api.wait("/api/v1/nodes/n1", |n| n.is_some_and(|n| support::is_true(n, "Ready"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ephemeral_container_sees_the_processes_of_its_target() {
    let node = Node::start("debug").await;
    let mut spec = json!({"containers": [shell("a", "exec sleep 1001"), shell("b", "exec sleep 1002")]});
    let path = node.bind("p", spec.clone());
    let before = node.ready(&path).await;
    let mut debugger = shell("debugger", "exec sleep 1003");
    debugger["targetContainerName"] = json!("a");
    let mut astray = shell("astray", "exec sleep 1004");
    astray["targetContainerName"] = json!("none");
    spec = before["spec"].clone();
    spec["ephemeralContainers"] = json!([debugger, astray]);
    let mut changed = before.clone();
    (changed["spec"], changed["metadata"]["generation"]) = (spec, json!(2));
    node.api.put(&path, changed);
    let of = |p: Option<&serde_json::Value>, name: &str| {
        let all = p.and_then(|p| p["status"]["ephemeralContainerStatuses"].as_array());
        all.and_then(|all| all.iter().find(|c| c["name"] == name)).cloned().unwrap_or_default()
    };
    let runs = |p: Option<&serde_json::Value>| !of(p, "debugger")["state"]["running"].is_null();
    let pod = node.api.wait(&path, runs).await.unwrap();
    let id = of(Some(&pod), "debugger")["containerID"]
        .as_str()
        .unwrap()
        .trim_start_matches("containerd://")
        .to_owned();
    let runtime = node.runtime.clone().unwrap();
    for (id, seconds) in [(container_id(&before), 1001), (id.clone(), 1003)] {
        let file = format!("/proc/{}/cmdline", runtime.container(&id).unwrap().pid);
        let sleeps =
            || std::fs::read_to_string(&file).is_ok_and(|line| line == format!("sleep\0{seconds}\0"));
        eventually("the shell has executed sleep", sleeps).await;
    }
    let ps = ["sh", "-c", "cat /proc/[0-9]*/cmdline | busybox tr '\\0' ' '"].map(str::to_owned).to_vec();
    let seen = runtime.exec_sync(&id, ps, Duration::from_secs(60), 1 << 20).await.expect("exec");
    let seen = String::from_utf8_lossy(&seen.stdout).into_owned();
    assert!(seen.starts_with("sleep 1001 ") && seen.contains("sleep 1003"), "{seen}");
    assert!(!seen.contains("sleep 1002"), "another container's are its own: {seen}");
    let refused = |p: Option<&serde_json::Value>| {
        of(p, "astray")["state"]["waiting"]["message"] == "unable to find target container none"
    };
    node.api.wait(&path, refused).await;
    // A debug container in the target's PID namespace ends with the target's main process.
    node.kill(&before);
    let ended = |p: Option<&serde_json::Value>| !of(p, "debugger")["state"]["terminated"].is_null();
    node.api.wait(&path, ended).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sidecar_pre_stop_hooks_run_at_once_and_sidecars_stop_last() {
    let node = Node::start("order").await;
    let trail = node.dir.join("trail");
    std::fs::create_dir(&trail).unwrap();
    let logging_container = |name: &str, hook: &str| {
        let script =
            format!("trap 'echo {name} ends >> /t/log; exit 0' TERM; echo up; while :; do sleep 0.05; done");
        let mut c = shell(name, &script);
        c["volumeMounts"] = json!([{"name": "t", "mountPath": "/t"}]);
        c["lifecycle"] = json!({"preStop": {"exec": {"command": ["sh", "-c", hook]}}});
        c
    };
    let mut sidecars =
        ["s1", "s2"].map(|name| logging_container(name, &format!("echo {name} hook >> /t/log")));
    sidecars.iter_mut().for_each(|c| c["restartPolicy"] = json!("Always"));
    // The main container runs until both sidecars have received SIGTERM.
    let main = logging_container(
        "main",
        "until busybox grep -q 's1 hook' /t/log && busybox grep -q 's2 hook' /t/log; do sleep 0.05; done",
    );
    let path = node.bind(
        "p",
        json!({"containers": [main], "initContainers": sidecars, "terminationGracePeriodSeconds": 60,
            "volumes": [{"name": "t", "hostPath": {"path": trail}}]}),
    );
    node.ready(&path).await;
    for name in ["s1", "s2", "main"] {
        node.script_is_up("p", name, 0).await;
    }
    node.delete(&path);
    node.api.wait(&path, |p| p.is_none()).await;
    let log = std::fs::read_to_string(trail.join("log")).unwrap();
    let ends: Vec<&str> = log.lines().filter(|line| line.ends_with("ends")).collect();
    assert_eq!(ends, ["main ends", "s2 ends", "s1 ends"], "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_for_a_second_network_is_not_ignored_in_silence() {
    let node = Node::start("networks").await;
    let annotations = json!({"k8s.v1.cni.cncf.io/networks": "lan"});
    let pod = json!({"kind": "Pod", "apiVersion": "v1", "status": {"phase": "Pending"},
        "metadata": {"name": "p", "uid": "uid-p", "generation": 1, "annotations": annotations},
        "spec": {"nodeName": "n1", "containers": [shell("main", "sleep 1000")]}});
    node.api.put("/api/v1/namespaces/ns/pods/p", pod);
    node.ready("/api/v1/namespaces/ns/pods/p").await;
    let events = || node.api.list("/api/v1/namespaces/ns/events");
    eventually("a warning", || events().iter().any(|event| event["reason"] == "NetworksIgnored")).await;
}
