//! Nodes behind masquerading routers: what users and servers can do with them, and what their routers see. `chaos-tests cluster`
//! judges the times after faults.
//!
//! `lab.rs` has the cluster and its pods, and `requests.rs` the requests to them.

mod lab;
mod requests;

use std::collections::BTreeSet;
use std::time::Instant;

use faults::api::{is_ready, items, text};
use faults::local_cluster::SWITCH;
use serde_json::{Value, json};
use test_support::site::Unknown;
use test_support::wait;

use crate::cluster::images::BUSYBOX;
use lab::{HOME, Lab, PRIVATE, PUBLIC, SERVERS, SHOP, object, signature};
use requests::{await_tunnels, on_each_server};

const AT_SITES: [&str; 3] = ["shop", "shop-host", "home-host"];
/// Size of a large copy, and the rate of the uplink, which needs over a minute for three.
const COPY_BYTES: usize = 6 << 20;
const SLOW_UPLINK: &str = "2mbit";

type Step = fn(&Lab);

/// Each step relies on the earlier ones.
const STEPS: [(&str, Step); 10] = [
    ("labels and addresses", labels_and_addresses),
    ("requests to pods", requests_to_pods),
    ("no unencrypted traffic by default", no_unencrypted_traffic),
    ("a firewall that looks like NAT", firewall_like_nat),
    ("unencrypted traffic with consent", unencrypted_traffic),
    ("fencing", fencing),
    ("requests to Services", requests_to_services),
    ("new connections, and moves of a volume", new_connections),
    ("weak uplinks", weak_uplinks),
    ("no label after the port is open again", |lab| await_tunneled(lab, &[SHOP, HOME])),
];

pub fn all() {
    let lab = Lab::start();
    for (name, step) in STEPS {
        let start = Instant::now();
        step(&lab);
        println!("    {name}: {:.1} s", start.elapsed().as_secs_f64());
    }
}

fn get(lab: &Lab, path: &str) -> Value {
    wait::until(path, || lab.daemons.api.get(path))
}

fn node(lab: &Lab, name: &str) -> Value {
    get(lab, &format!("/api/v1/nodes/{name}"))
}

fn await_tunneled(lab: &Lab, nodes: &[&str]) {
    let line = "get nodes -l trireme.io/tunneled=true -o jsonpath={.items[*].metadata.name}";
    lab.cluster.k_until(line, |shown| shown == nodes.join(" "));
}

fn labels_and_addresses(lab: &Lab) {
    await_tunneled(lab, &[SHOP, HOME]);
    for site in [SHOP, HOME] {
        let addresses = node(lab, site)["status"]["addresses"].take();
        let external = json!({"type": "ExternalIP", "address": lab.router(site).external_ip()});
        assert!(items(&addresses, "").contains(&external), "{site} has the addresses {addresses}");
    }
}

fn requests_to_pods(lab: &Lab) {
    lab.deploy();
    on_each_server(|server| {
        await_tunnels(lab, server, &AT_SITES);
        AT_SITES.iter().for_each(|pod| requests::to_pod(lab, server, pod));
    });
}

/// Returns an error unless one pod gets a response from another one.
fn call(lab: &Lab, from: &str, to: &str) -> Result<(), String> {
    let address = lab.cluster.field(&format!("pod {to}"), ".status.podIP");
    let line = format!("exec {from} -- busybox timeout 1 wget -qO- http://{address}:8080/");
    lab.expect(SERVERS[0], &line, &signature(to))
}

/// The routers have counted since before their nodes joined.
fn no_unencrypted_traffic(lab: &Lab) {
    for (from, to) in [("shop", "public"), ("public", "shop"), ("private", "home"), ("home", "shop")] {
        assert!(call(lab, from, to).is_err(), "{from} reaches {to}");
    }
    wait::until("the direct nodes reach each other", || call(lab, "public", "private"));
    let names_nodes = |message: &String| [PUBLIC, PRIVATE].iter().all(|other| message.contains(other));
    for site in [SHOP, HOME] {
        let condition = "jsonpath={.status.conditions[?(@.type==\"PodNetworkProblem\")]}";
        lab.cluster.k_until(&format!("get node {site} -o {condition}"), |shown| {
            shown.contains("\"True\"") && names_nodes(&shown.to_owned())
        });
        wait::until("why names the nodes", || {
            wait::check(lab.trireme(&format!("why node/{site}")), names_nodes)
        });
        assert!(!is_ready(&node(lab, site)), "{site} is Ready, although its pods reach no other node");
        let count = lab.router(site).public_vxlan_packets().expect("a counter");
        assert_eq!(count, 0, "VXLAN packets to public addresses at the router of {site}");
    }
}

/// A working node connects to the servers from another address than its own, and a firewall closes its port to them.
fn firewall_like_nat(lab: &Lab) {
    let run = |program: &str, line: &[&str]| lab.daemons.run(PRIVATE, program, line).expect("a setting");
    run("ip", &["address", "add", "10.200.0.99/32", "dev", "eth0"]);
    run(
        "nft",
        &["table ip closed {
            chain out { type nat hook postrouting priority 50; oifname eth0 tcp dport 6443 snat to 10.200.0.99; }
            chain in { type filter hook input priority 0; ip saddr 10.200.0.11-10.200.0.13 tcp dport 10250 drop; }
        }"],
    );
    lab.restart_agent(PRIVATE);
    await_tunneled(lab, &[PRIVATE, SHOP, HOME]);
    assert_eq!(node(lab, PRIVATE)["metadata"]["labels"]["trireme.io/behind-nat"], Value::Null);
    wait::until("the pods of the node keep their network", || call(lab, "public", "private"));
    run("nft", &["delete table ip closed"]);
}

fn unencrypted_traffic(lab: &Lab) {
    lab.restart_agents("--allow-unencrypted-external-traffic");
    for (from, to) in [("shop", "public"), ("public", "shop"), ("private", "home"), ("home", "shop")] {
        wait::until("pods of two sites reach each other", || call(lab, from, to));
    }
    assert_ne!(lab.router(SHOP).public_vxlan_packets().expect("a counter"), 0, "the counter is blind");
    lab.cluster.k("wait nodes --all --for=condition=Ready --timeout=120s");
    // From here on, one site can connect to nothing but the port of the API.
    let others = "meta l4proto tcp ct original proto-dst != 6443";
    lab.router(HOME).drop_packets(Some(others)).expect("a rule");
}

fn requests_to_services(lab: &Lab) {
    on_each_server(|server| {
        await_tunnels(lab, server, &["shop", "home"]);
        AT_SITES.iter().for_each(|pod| requests::to_service(lab, server, pod));
        wait::until("the node has metrics", || {
            lab.expect(server, &format!("top node {HOME} --no-headers"), "Mi")
        });
    });
}

fn sleeper() -> Value {
    let container = json!({"name": "main", "image": BUSYBOX, "command": ["sleep", "3600"]});
    json!({"terminationGracePeriodSeconds": 0, "containers": [container]})
}

/// The shop reaches its witnesses. The home does not, unless the tunnel leads to them.
fn fencing(lab: &Lab) {
    for site in [SHOP, HOME] {
        let mut pod = object("v1", "Pod", &format!("fenced-{site}"), sleeper());
        pod["spec"]["nodeName"] = site.into();
        pod["metadata"]["annotations"] = json!({"trireme.io/fencing": "true"});
        lab.cluster.apply(&pod.to_string());
    }
    lab.cluster.k(&format!("wait pod/fenced-{SHOP} --for=condition=trireme.io/Fenced --timeout=120s"));
}

/// The event takes some seconds, so a later step looks for it.
fn await_fenced_or_warned(lab: &Lab) {
    wait::until("the pod without witnesses is fenced, or has a warning", || {
        let pod = get(lab, &format!("/api/v1/namespaces/default/pods/fenced-{HOME}"));
        let is_fenced = |found: &Value| found["type"] == "trireme.io/Fenced" && found["status"] == "True";
        let events = lab.cluster.k(&format!("events --for=pod/fenced-{HOME} --types=Warning"));
        wait::check(events, |events| {
            events.contains("witness") || items(&pod, "/status/conditions").iter().any(is_fenced)
        })
    });
}

/// One router forgets its connections, the other one gets a new address, a server restarts, and a firewall closes the port of
/// a node that the servers have reached so far. A volume moves meanwhile.
fn new_connections(lab: &Lab) {
    let chain = format!("type filter hook postrouting priority 0; oifname {PRIVATE} tcp dport 10250 drop;");
    let nft = |script: &str| lab.daemons.run(SWITCH, "nft", &[script]).expect("a rule");
    nft(&format!("table bridge closed {{ chain closed {{ {chain} }}; }}"));
    lab.router(SHOP).forget_connections(Unknown::Drop).expect("a rule");
    lab.router(HOME).change_address().expect("an address");
    lab.cluster.kill(SERVERS[2]);
    lab.daemons.start(SERVERS[2]).expect("the server starts");
    await_tunneled(lab, &[PRIVATE, SHOP, HOME]);
    on_each_server(|server| await_tunnels(lab, server, &["private", "shop", "home"]));
    std::thread::scope(|scope| {
        scope.spawn(|| volume_moves(lab));
        requests::all(lab, &["private", "shop", "home-host"]);
    });
    nft("delete table bridge closed");
}

/// The volume goes to a site, from there to the other one, and to the private node.
fn volume_moves(lab: &Lab) {
    let cluster = &lab.cluster;
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let mut claim = object("v1", "PersistentVolumeClaim", "data", claim);
    claim["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": PUBLIC});
    let mut pod = sleeper();
    pod["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    let container = &mut pod["containers"][0];
    container["command"] =
        json!(["sh", "-c", "echo -n $NODE, >>/data/nodes; cat /data/nodes; echo; sleep 3600"]);
    container["env"] = json!([{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}]);
    container["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    cluster.apply(&claim.to_string());
    cluster.apply(&workload("StatefulSet", "db", pod).to_string());
    let mut visited = String::new();
    for node in [PUBLIC, SHOP, HOME, PRIVATE] {
        if !visited.is_empty() {
            lab.trireme(&format!("volume move data --to-node={node}"));
        }
        visited += &format!("{node},");
        cluster.k_until("logs db-0", |shown| shown.trim() == visited);
    }
}

fn workload(kind: &str, name: &str, pod: Value) -> Value {
    let labels = json!({"app": name});
    let spec = json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}});
    object("apps/v1", kind, name, spec)
}

/// Large copies fill the uplink of the shop, whose Lease must be renewed meanwhile. For the same time, which is more than a
/// silent machine gets, the uplink of the home pauses.
fn weak_uplinks(lab: &Lab) {
    let cluster = &lab.cluster;
    await_fenced_or_warned(lab);
    cluster.k(&format!("delete pod fenced-{HOME}"));
    let mut pod = sleeper();
    let term =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [HOME]}]});
    let preferred = json!([{"weight": 100, "preference": term}]);
    pod["affinity"] = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}});
    cluster.apply(&workload("Deployment", "web", pod).to_string());
    cluster.k_until("get pods -l app=web -o wide", |shown| shown.contains("1/1") && shown.contains(HOME));
    let content = Vec::from_iter(std::iter::repeat_with(rand::random::<u8>).take(COPY_BYTES));
    let file = |name: &str| cluster.scratch(name).display().to_string();
    std::fs::write(file("large"), &content).expect("a file");
    let copy = |server: &str, line: String| {
        let mut command = lab.kubectl(server, 120, &line);
        test_support::run(command.env("PATH", "/usr/bin:/bin"));
    };
    copy(SERVERS[0], format!("cp {} shop:/tmp/large", file("large")));

    lab.router(SHOP).limit_rate(Some(SLOW_UPLINK)).expect("a limit");
    lab.router(HOME).drop_packets(Some("meta l4proto { tcp, udp }")).expect("a rule");
    std::thread::scope(|scope| {
        // Heartbeats go to one of the servers.
        let copies = SERVERS
            .map(|server| scope.spawn(move || copy(server, format!("cp shop:/tmp/large {}", file(server)))));
        let observed = scope.spawn(|| await_renewals(lab)).join();
        let has_ended = copies.iter().any(|copy| copy.is_finished());
        lab.router(SHOP).limit_rate(None).and(lab.router(HOME).drop_packets(None)).expect("the uplinks heal");
        assert!(observed.is_ok() && !has_ended, "a check has failed, or a copy has ended before it");
    });
    for server in SERVERS {
        assert!(std::fs::read(file(server)).expect("a copy") == content, "the copy through {server} differs");
    }
}

/// Waits for two renewals of the shop's Lease, which take at least 10 s. Meanwhile, nothing may happen to either site. The shop
/// has a fenced pod, so 5 s without a heartbeat would taint it.
fn await_renewals(lab: &Lab) {
    let mut renewals = BTreeSet::new();
    let start = Instant::now();
    wait::until("the Lease is renewed during the copies", || {
        for site in [SHOP, HOME] {
            let node = node(lab, site);
            assert!(is_ready(&node) && items(&node, "/spec/taints").is_empty(), "{site}: {node}");
        }
        let replicas = get(lab, "/api/v1/namespaces/default/pods?labelSelector=app%3Dweb");
        assert_eq!(items(&replicas, "/items").len(), 1, "an extra replica: {replicas}");
        let endpoints = get(lab, "/api/v1/namespaces/default/endpoints/home");
        assert_eq!(items(&endpoints, "/subsets/0/addresses").len(), 1, "{endpoints}");
        let lease =
            get(lab, &format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{SHOP}"));
        renewals.insert(text(&lease, "/spec/renewTime").to_owned());
        // An extra replica for a silent machine is due after 10 s.
        wait::check((renewals.len(), start.elapsed().as_secs()), |(count, seconds)| {
            *count > 2 && *seconds >= 15
        })
    });
}
