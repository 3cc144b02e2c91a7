//! Decisions that need scheduler, controllers and their permissions together: preemption, allocation of devices, gangs.

use serde_json::{Value, json};

use test_support::wait;

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::{Cluster, text};

fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn pod(name: &str, mut spec: Value) -> Value {
    spec["containers"] = json!([{"name": "main", "image": BUSYBOX, "command": ["sleep", "1000"]}]);
    spec["terminationGracePeriodSeconds"] = json!(1);
    object("v1", "Pod", name, spec)
}

fn create_namespace(cluster: &Cluster, name: &str) {
    cluster.k(&format!("create namespace {name}"));
    cluster.k_until(&format!("-n {name} get serviceaccount default"), |_| true);
}

pub fn preemption(cluster: &Cluster) {
    create_namespace(cluster, "preemption");
    cluster.k("create priorityclass important --value=100");
    for (name, class, port) in
        [("victim", "", 9301), ("bystander", "", 9302), ("preemptor", "important", 9301)]
    {
        let mut pod = pod(
            name,
            json!({"priorityClassName": class, "nodeSelector": {"kubernetes.io/hostname": "node-1"}}),
        );
        pod["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": port}]);
        cluster.k_with_input("-n preemption create -f -", &pod.to_string());
        cluster.k(&format!("-n preemption wait --for=condition=Ready pod/{name} --timeout=120s"));
    }
    assert_eq!(cluster.k("-n preemption get pods -o name"), "pod/bystander\npod/preemptor\n");
    assert_eq!(cluster.field("pod/preemptor -n preemption", ".status.nominatedNodeName"), "");
    cluster.k_until("-n preemption get events --field-selector=reason=Preempted", |events| {
        events.contains("pod/victim")
    });
    cluster.k("delete namespace/preemption priorityclass/important --timeout=120s");
}

/// No driver runs: the pods are scheduled, and wait on their node.
pub fn resource_claims(cluster: &Cluster) {
    const CREATE: &str = "-n devices create -f -";
    create_namespace(cluster, "devices");
    let manifest = |kind, spec| object("resource.k8s.io/v1", kind, "gpu", spec).to_string();
    let claim = |request: Value| json!({"devices": {"requests": [{"name": "r", "exactly": request}]}});
    let pool = json!({"name": "p", "generation": 1, "resourceSliceCount": 1});
    let slice = |taints: Value| {
        manifest(
            "ResourceSlice",
            json!({"driver": "example.com", "allNodes": true, "pool": pool, "devices": [{"name": "d", "taints": taints}]}),
        )
    };
    cluster.apply(&slice(json!([])));
    cluster.apply(&manifest("DeviceClass", json!({})));
    cluster.k("-n devices create quota gpus --hard=gpu.deviceclass.resource.k8s.io/devices=2");
    cluster.k_until("-n devices get quota gpus", |quota| quota.contains("0/2"));
    for (request, reason) in [
        (json!({"deviceClassName": "gpu", "adminAccess": true}), "admin access to devices requires"),
        (json!({"deviceClassName": "gpu", "count": 3}), "exceeded quota"),
        (
            json!({"deviceClassName": "gpu", "selectors": [{"cel": {"expression": "device.x"}}]}),
            "compilation failed",
        ),
    ] {
        let refusal = text(&cluster.try_k_with_input(CREATE, &manifest("ResourceClaim", claim(request))));
        assert!(refusal.contains(reason), "{refusal}");
    }
    cluster.k_with_input(
        CREATE,
        &manifest("ResourceClaimTemplate", json!({"spec": claim(json!({"deviceClassName": "gpu"}))})),
    );
    let reports = |name: &str, message: &str| {
        cluster.k_until(
            &format!("-n devices get events --field-selector=involvedObject.name={name}"),
            |events| events.contains(message),
        );
    };
    let waits_for_driver = "DRA driver example.com is not registered";
    for (name, message) in [("first", waits_for_driver), ("second", "cannot allocate all claims")] {
        let pod = pod(name, json!({"resourceClaims": [{"name": "c", "resourceClaimTemplateName": "gpu"}]}));
        cluster.k_with_input(CREATE, &pod.to_string());
        reports(name, message);
    }
    cluster.k("-n devices delete pod first --timeout=120s");
    reports("second", waits_for_driver);
    cluster.k_with_input("replace -f -", &slice(json!([{"key": "broken", "effect": "NoExecute"}])));
    cluster.k_until("-n devices get pods,resourceclaims -o name", str::is_empty);
    cluster.k("delete namespace/devices resourceslice/gpu deviceclass/gpu --timeout=120s");
}

pub fn gang(cluster: &Cluster) {
    const CREATE: &str = "-n gang create -f -";
    create_namespace(cluster, "gang");
    let policy = json!({"schedulingPolicy": {"gang": {"minCount": 2}}});
    cluster
        .k_with_input(CREATE, &object("scheduling.k8s.io/v1alpha2", "PodGroup", "pair", policy).to_string());
    let group = json!({"podGroupName": "pair"});
    for (name, spec) in [
        ("free", json!({"schedulingGroup": group})),
        ("picky", json!({"schedulingGroup": group, "nodeSelector": {"gang": "welcome"}})),
    ] {
        cluster.k_with_input(CREATE, &pod(name, spec).to_string());
    }
    cluster.k_until("-n gang describe pod free", |pod| pod.contains("no label gang=welcome. Label a node"));
    cluster.k_until("-n gang get podgroups", |groups| groups.contains("Unschedulable"));
    assert_eq!(cluster.field("pod/free -n gang", ".spec.nodeName"), "");
    cluster.k("label node node-1 gang=welcome");
    cluster.k("-n gang wait --for=condition=Ready pod/free pod/picky --timeout=120s");
    cluster.k_until("-n gang get podgroups", |groups| groups.contains("Scheduled"));
    cluster.k("label node node-1 gang-");
    cluster.k("delete namespace/gang --timeout=120s");
}

/// The controllers and the scheduler do not run on the threads of Raft and the API.
pub fn own_threads(cluster: &Cluster) {
    let threads = |server: usize| {
        let pid = cluster.pid(&format!("server-{server}"));
        std::fs::read_dir(format!("/proc/{pid}/task")).expect("the server runs").flatten()
    };
    for name in ["controllers", "scheduler"] {
        let ticks = |thread: std::fs::DirEntry| {
            let stat = std::fs::read_to_string(thread.path().join("stat")).ok()?;
            stat.split_once(&format!("({name}) "))?.1.split(' ').nth(11)?.parse::<u64>().ok()
        };
        wait::until(&format!("CPU time of the threads {name}"), || {
            wait::check((1..=3).flat_map(threads).filter_map(ticks).sum::<u64>(), |user_ticks| {
                *user_ticks >= 2
            })
        });
    }
}
