//! The scheduling loop against a minimal API server on loopback.

use super::*;
use crate::{
    decision::Decision,
    queue::QueueState,
    testing::{node, object, pod, pod_requesting, put_device},
};
use client::Change;
use prometheus::Registry;
use serde_json::{Value, json};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

/// Objects by the plural of their kind.
type Objects = HashMap<&'static str, Vec<Value>>;

/// Returns a client of an API server that has `objects`, and the request lines of all its writes.
async fn serve(objects: Objects) -> (kube::Client, mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (recorder, writes) = mpsc::unbounded_channel();
    let objects = Arc::new(objects);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(respond(BufReader::new(stream), objects.clone(), recorder.clone()));
        }
    });
    let config = kube::Config::new(url.parse().unwrap());
    (kube::Client::try_from(config).unwrap(), writes)
}

/// Responds to a watch with all objects of the kind; a write gets no response.
async fn respond(
    mut stream: BufReader<TcpStream>,
    objects: Arc<Objects>,
    recorder: mpsc::UnboundedSender<String>,
) {
    let mut request = String::new();
    stream.read_line(&mut request).await.unwrap();
    if request.starts_with("GET ") {
        let path = request.split('?').next().unwrap_or("");
        let found = objects.get(path.rsplit('/').next().unwrap_or(""));
        let added = found.into_iter().flatten().map(|object| json!({ "type": "ADDED", "object": object }));
        let end = json!({ "type": "BOOKMARK", "object": { "apiVersion": "v1", "kind": "Any", "metadata": {
            "resourceVersion": "1", "annotations": { "k8s.io/initial-events-end": "true" } } } });
        let lines: String = added.chain([end]).map(|line| format!("{line}\n")).collect();
        let reply = format!("HTTP/1.1 200 OK\r\ncontent-type: application/json\r\n\r\n{lines}");
        stream.write_all(reply.as_bytes()).await.unwrap();
    } else {
        // The test may have ended.
        let _ = recorder.send(request);
    }
    // Keep the connection open: no watch ends.
    std::future::pending::<()>().await;
}

#[tokio::test]
async fn no_pod_is_scheduled_before_the_initial_list_is_complete() {
    // More pods than one chunk of changes. The last of them fills the only node.
    let others = (0..1100).map(|n| pod(&format!("b{n}"), json!({ "spec": { "schedulerName": "other" } })));
    let last = pod("z", json!({ "spec": { "nodeName": "n" } }));
    let pods = [pod("a", json!({}))].into_iter().chain(others).chain([last]);
    let pods = pods.map(|pod| serde_json::to_value(&*pod.pod).unwrap()).collect::<Vec<_>>();
    let nodes = vec![serde_json::to_value(&*node("n", json!({ "pods": "1" }))).unwrap()];
    let (client, mut writes) = serve(HashMap::from([("pods", pods), ("nodes", nodes)])).await;
    let caches = Caches::start(&client);
    tokio::join!(caches.pods.synced(), caches.nodes.synced());

    let (_config, config) = watch::channel(Arc::default());
    tokio::spawn(async move {
        scheduling_loop(client.clone()).run(client, &caches, None, config, std::future::pending()).await
    });
    let decision = async {
        loop {
            let write = writes.recv().await.unwrap();
            if write.contains("/pods/a/") {
                return write;
            }
        }
    };
    let decision = tokio::time::timeout(Duration::from_secs(60), decision).await.unwrap();
    assert!(decision.contains("/pods/a/status"), "the pod does not fit anywhere: {decision}");
}

#[tokio::test]
async fn a_standby_of_a_large_cluster_knows_the_pods_and_binds_only_as_the_leader() {
    let pods = [pod("a", json!({})), pod("b", json!({ "spec": { "nodeName": "n0" } }))];
    let pods = pods.map(|pod| serde_json::to_value(&*pod.pod).unwrap()).to_vec();
    let nodes = (0..LARGE_CLUSTER_NODES).map(|n| node(&format!("n{n}"), json!({ "pods": "1" })));
    let nodes = nodes.map(|node| serde_json::to_value(&*node).unwrap()).collect();
    let (client, mut writes) = serve(HashMap::from([("pods", pods), ("nodes", nodes)])).await;
    let caches = Caches::start(&client);
    let mut scheduling = scheduling_loop(client.clone());
    let mut sources = None;
    tokio::join!(caches.pods.synced(), caches.nodes.synced(), caches.replica_sets.synced());
    assert!(futures::FutureExt::now_or_never(scheduling.stand_by(&caches, &mut sources)).is_none());
    assert_eq!(scheduling.queue.counts().iter().sum::<usize>(), 1);
    assert!(sources.is_some() && scheduling.bindings.is_empty() && scheduling.reports.is_empty());

    let (_config, config) = watch::channel(Arc::default());
    let leading = scheduling.run(client, &caches, sources, config, std::future::pending());
    let write = tokio::select! {
        () = leading => unreachable!("it has no end"),
        write = tokio::time::timeout(Duration::from_secs(60), writes.recv()) => write.unwrap().unwrap(),
    };
    assert!(write.contains("/pods/a/binding"), "{write}");
}

fn scheduling_loop(client: kube::Client) -> SchedulingLoop {
    SchedulingLoop::new(client, Arc::default(), Metrics::new(&Registry::new()))
}

/// Returns a loop without backoff, with nodes of 4 CPUs. Its writes get no response.
async fn with_nodes(names: &[&str]) -> SchedulingLoop {
    let mut scheduling = scheduling_loop(serve(HashMap::new()).await.0);
    scheduling.queue.backoff_limits = (Duration::ZERO, Duration::ZERO);
    names.iter().for_each(|name| _ = scheduling.cluster.put_node(node(name, json!({}))));
    scheduling
}

impl SchedulingLoop {
    fn put(&mut self, pod: &PodInfo) {
        self.on_pod(&Change {
            stored: None,
            key: client::ObjectKey::from_object(&*pod.pod),
            old: None,
            new: Some(pod.pod.shared().clone()),
        });
    }

    fn delete(&mut self, pod: &PodInfo) {
        self.on_pod(&Change {
            stored: None,
            key: client::ObjectKey::from_object(&*pod.pod),
            old: Some(pod.pod.shared().clone()),
            new: None,
        });
    }

    /// Schedules all pods that it can. Returns the names of those that are being bound.
    async fn binding(&mut self, names: &str) -> String {
        while self.schedule_batch().await {}
        let is_binding = |name: &char| {
            self.queue.get(&format!("{name}-uid")).is_some_and(|own| own.state == QueueState::Binding)
        };
        names.chars().filter(is_binding).collect()
    }
}

#[tokio::test]
async fn a_pod_with_affinity_is_woken_only_by_pods_that_it_selects() {
    let mut scheduling = with_nodes(&["n1"]).await;
    let term = json!({ "topologyKey": "kubernetes.io/hostname", "labelSelector": { "matchLabels": { "app": "db" } } });
    let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term] });
    scheduling.put(&pod("a", json!({ "spec": { "affinity": { "podAffinity": required } } })));
    assert_eq!(scheduling.binding("a").await, "");
    let placed = |app: &str| pod("b", json!({ "labels": { "app": app }, "spec": { "nodeName": "n1" } }));
    scheduling.put(&placed("other"));
    assert_eq!(scheduling.queue.counts(), [0, 0, 1]);
    scheduling.put(&placed("db"));
    assert_eq!(scheduling.binding("a").await, "a");
}

#[tokio::test]
async fn pods_are_woken_when_the_pod_in_their_way_leaves_or_shrinks() {
    let term = json!({ "topologyKey": "kubernetes.io/hostname", "labelSelector": {} });
    let repels = json!({ "affinity": { "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [term] } } });
    let ports = json!({ "ports": [{ "containerPort": 80, "hostPort": 80 }] });
    let large = json!({ "cpu": "3" });
    for (mut placed, waiting, shrinks) in [
        (large.clone(), large.clone(), false),
        (large.clone(), large, true),
        (ports.clone(), ports, false),
        (json!({ "spec": repels }), json!({}), false),
        (json!({}), json!({ "spec": repels }), false),
    ] {
        let mut scheduling = with_nodes(&["n1"]).await;
        placed["spec"]["nodeName"] = json!("n1");
        scheduling.put(&pod("b", placed.clone()));
        scheduling.put(&pod("a", waiting));
        assert_eq!(scheduling.binding("a").await, "", "{placed}");
        match shrinks {
            true => scheduling.put(&pod("b", json!({ "cpu": "1", "spec": { "nodeName": "n1" } }))),
            false => scheduling.delete(&pod("b", placed.clone())),
        }
        assert_eq!(scheduling.binding("a").await, "a", "{placed}");
    }
}

#[tokio::test]
async fn a_pod_that_preempts_for_a_spread_constraint_waits_for_the_end_of_its_victim() {
    let mut scheduling = with_nodes(&["n1", "n2"]).await;
    let web = json!({ "app": "web" });
    let victim = pod("v", json!({ "labels": web, "spec": { "nodeName": "n1" } }));
    scheduling.put(&victim);
    scheduling.put(&pod("f", json!({ "cpu": "4", "priority": 99, "spec": { "nodeName": "n2" } })));
    let spread = json!({ "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": { "matchLabels": web } });
    let spec = json!({ "topologySpreadConstraints": [spread] });
    let preemptor = pod("a", json!({ "cpu": "1", "priority": 9, "labels": web, "spec": spec }));
    scheduling.put(&preemptor);
    assert_eq!(scheduling.binding("a").await, "");
    assert!(scheduling.cluster.preempted.contains("v-uid"));
    scheduling.on_preempted(&preemptor, std::slice::from_ref(&victim));
    scheduling.put(&pod("v", json!({ "labels": web, "terminating": true, "spec": { "nodeName": "n1" } })));
    assert_eq!(scheduling.binding("a").await, "");
    scheduling.delete(&victim);
    assert_eq!(scheduling.binding("a").await, "a");
}

#[tokio::test]
async fn a_gang_is_bound_when_its_group_exists_and_enough_pods_fit() {
    let mut scheduling = with_nodes(&["n1", "n2"]).await;
    let member =
        |name| pod(name, json!({ "cpu": "2", "spec": { "schedulingGroup": { "podGroupName": "g" } } }));
    let blocker = pod("x", json!({ "cpu": "4", "spec": { "nodeName": "n2" } }));
    [&blocker, &member("a"), &member("b")].into_iter().for_each(|pod| scheduling.put(pod));
    assert_eq!(scheduling.binding("ab").await, "", "the group does not exist");
    let group = json!({ "metadata": { "name": "g", "uid": "g" }, "spec": { "schedulingPolicy": { "gang": { "minCount": 3 } } } });
    scheduling.on_group(&Change {
        stored: None,
        key: client::ObjectKey::new("ns", "g"),
        old: None,
        new: Some(object(group)),
    });
    assert_eq!(scheduling.binding("ab").await, "", "too few pods");
    ["c", "d", "e"].into_iter().for_each(|name| scheduling.put(&member(name)));
    assert_eq!(scheduling.binding("abcde").await, "", "only two fit");
    assert_eq!(scheduling.cluster.pods.len(), 1, "a waiting gang keeps no room");
    scheduling.delete(&blocker);
    assert_eq!(scheduling.binding("abcde").await, "abc");
    let node = scheduling.cluster.node_name(scheduling.cluster.pods.get("a-uid").unwrap().0).to_owned();
    scheduling.put(&pod(
        "a",
        json!({ "cpu": "2", "spec": { "nodeName": node, "schedulingGroup": { "podGroupName": "g" } } }),
    ));
    assert_eq!(scheduling.binding("de").await, "d", "further pods are scheduled one by one");
}

#[tokio::test]
async fn a_new_configuration_adds_and_removes_profiles() {
    let mut scheduling = with_nodes(&["n1"]).await;
    let for_packer =
        |name, cpu: &str| pod(name, json!({ "cpu": cpu, "spec": { "schedulerName": "packer" } }));
    scheduling.put(&for_packer("a", "1"));
    scheduling.put(&for_packer("b", "9"));
    scheduling.put(&pod("c", json!({ "spec": { "schedulingGates": [{ "name": "g" }] } })));
    assert_eq!(scheduling.binding("abc").await, "");
    let text = "{apiVersion: kubescheduler.config.k8s.io/v1, kind: KubeSchedulerConfiguration, profiles: [{}, {schedulerName: packer}]}";
    let mut config = Config::parse(text).unwrap();
    config.backoff = scheduling.queue.backoff_limits;
    scheduling.on_config(Arc::new(config));
    assert_eq!(scheduling.binding("abc").await, "a");
    scheduling.on_config(Arc::default());
    scheduling.put(&pod("c", json!({})));
    assert_eq!(scheduling.binding("abc").await, "ac");
    assert_eq!((scheduling.foreign.len(), scheduling.gated.len(), scheduling.queue.counts()), (1, 0, [0; 3]));
}

#[tokio::test]
async fn a_pod_with_an_extended_resource_is_woken_by_its_class_and_by_freed_capacity() {
    let mut scheduling = with_nodes(&["n1"]).await;
    put_device(&mut scheduling.cluster, "n1");
    let blocker = pod("x", json!({ "cpu": "4", "spec": { "nodeName": "n1" } }));
    let [small, large] = [("a", "0"), ("b", "1")]
        .map(|(name, cpu)| pod_requesting(name, json!({ "cpu": cpu, "example.com/gpu": "1" })));
    let is_claiming = async |scheduling: &mut SchedulingLoop, pod: &PodInfo| {
        scheduling.binding("").await;
        scheduling.cluster.devices.is_being_written(pod.extended_claim.as_ref().unwrap())
    };
    [&blocker, &small, &large].into_iter().for_each(|pod| scheduling.put(pod));
    assert!(!is_claiming(&mut scheduling, &small).await);
    let class = object(json!({ "spec": { "extendedResourceName": "example.com/gpu" } }));
    scheduling.on_device_class(&Change {
        stored: None,
        key: client::ObjectKey::new("", "gpu"),
        old: None,
        new: Some(class),
    });
    assert!(is_claiming(&mut scheduling, &small).await);
    scheduling.cluster.devices.finish_write(small.extended_claim.as_ref().unwrap(), None);
    assert!(!is_claiming(&mut scheduling, &large).await);
    scheduling.delete(&blocker);
    assert!(is_claiming(&mut scheduling, &large).await);
}

#[tokio::test]
async fn metrics_count_the_work_of_plugins_and_extension_points() {
    let mut scheduling = with_nodes(&["n1", "n2"]).await;
    let registry = Registry::new();
    scheduling.metrics = Metrics::new(&registry);
    scheduling
        .cluster
        .put_node(node("tainted", json!({ "taints": [{ "key": "k", "effect": "NoSchedule" }] })));
    let [fitting, huge] = [("a", "1"), ("b", "9")].map(|(name, cpu)| pod(name, json!({ "cpu": cpu })));
    [&fitting, &huge].into_iter().for_each(|pod| scheduling.put(pod));
    assert_eq!(scheduling.binding("ab").await, "a");
    for decision in [Decision::WaitForGang { node: Some("n1".to_owned()) }, Decision::Bind("n1".to_owned())] {
        scheduling.execute(&huge, decision, Instant::now());
    }
    let text = prometheus::TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
    let text =
        text.replace(",profile=\"default-scheduler\"", "").replace("extension_point=", "").replace('"', "");
    for line in [
        "scheduler_plugin_evaluation_total{Filter,plugin=TaintToleration} 6",
        "scheduler_plugin_evaluation_total{Filter,plugin=NodeResourcesFit} 4",
        "scheduler_plugin_evaluation_total{Score,plugin=NodeResourcesFit} 2",
        "scheduler_framework_extension_point_duration_seconds_count{Filter,status=Success} 2",
        "scheduler_framework_extension_point_duration_seconds_count{Score,status=Success} 1",
        "scheduler_framework_extension_point_duration_seconds_count{PostFilter,status=Unschedulable} 1",
        "scheduler_permit_wait_duration_seconds_count{result=Success} 1",
    ] {
        assert!(text.lines().any(|own| own == line), "{line} is not in {text}");
    }
    assert!(!text.contains("plugin=NodePorts"), "the pods have no host ports");
}
