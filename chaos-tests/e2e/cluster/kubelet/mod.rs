//! A mixed cluster: two nodes of Trireme, and two with a kubelet, containerd and `trireme agent --network-only`. The first of
//! those has kube-proxy. These tests run only with `--ignored`: they need `kubeadm`, `kubelet` and `kube-proxy` on the PATH.

mod export;

use libtest_mimic::Trial;
use serde_json::json;
use test_support::machine::{LocalCluster, Machine};
use test_support::{debian, oci};

use super::images::BUSYBOX;
use super::security::webhook;
use super::support::local::Cluster;
use crate::steps::Group;

const NODES: [&str; 3] = ["node-1", "kubelet-1", "kubelet-2"];
const READY_SINCE: &str = r#".status.conditions[?(@.type=="Ready")].lastTransitionTime"#;

/// The machines stop before the cluster does.
struct Mixed {
    machines: [Machine; 2],
    cluster: Cluster,
}

pub fn tests() -> Vec<Trial> {
    let group = Group::new("kubelet", start);
    vec![
        group.step("logs_exec_and_usage", |mixed| streams_and_usage(&mixed.cluster)),
        group.step("pods_services_and_dns", |mixed| all_reach_each_other(&mixed.cluster)),
        group.step("network_policies", |mixed| policies(&mixed.cluster)),
        group.step("webhooks", |mixed| webhook::is_called_on(&mixed.cluster, "kubelet-1")),
        group.step("local_volumes", |mixed| local_volume(&mixed.cluster)),
        group.step("kill_leader_and_agent", survives_kills),
        group.end("reset", |mixed| reset_leaves_the_kubelet(&mixed.machines[1])),
        crate::steps::test("kubelet::an_exported_cluster_runs_on_kubernetes", export::run),
    ]
}

/// Checks that the programs of a node and these further ones are on the PATH.
fn require(programs: &[&str]) {
    for program in ["kubeadm", "kubelet"].iter().chain(programs) {
        let found = std::process::Command::new(program).arg("--help").output();
        assert!(found.is_ok(), "{program} is not on the PATH: see docs/develop/release.md");
    }
}

/// Boots a machine with containerd and the image of the tests.
fn boot(cluster: &Cluster, number: u8) -> Machine {
    for program in ["containerd", "iptables", "conntrack"] {
        debian::installed(program, program);
    }
    let program = env!("CARGO_BIN_EXE_trireme").into();
    let local =
        LocalCluster { program, id: cluster.id(), kubeconfig: cluster.kubeconfig(), port: cluster.port };
    let machine = Machine::boot(local, cluster.scratch(&format!("kubelet-{number}")), number, None);
    machine.start_containerd();
    machine.import(&oci::busybox(), BUSYBOX);
    machine
}

/// Starts the cluster, with a web server and its Service for each of [`NODES`], named like the node.
fn start() -> Mixed {
    require(&["kube-proxy"]);
    let cluster = super::start(&[]);
    let mixed = Mixed { machines: [1, 2].map(|number| boot(&cluster, number)), cluster };
    let Mixed { machines: [first, second], cluster } = &mixed;
    first.join_with_kubeadm("serviceProxy: off");
    first.start_kube_proxy();
    second.join_with_kubeadm("");
    cluster.k("wait --for=condition=Ready node --all --timeout=120s");
    for node in NODES {
        run_pod(
            cluster,
            node,
            node,
            "hostname | busybox tee /tmp/index.html; exec busybox httpd -f -h /tmp",
            json!({}),
        );
        cluster.k(&format!("-n box expose pod {node} --port=80"));
    }
    mixed
}

/// `volume`: the source of the volume at `/data`.
fn run_pod(cluster: &Cluster, name: &str, node: &str, script: &str, mut volume: serde_json::Value) {
    volume["name"] = "data".into();
    let mounts = json!([{"name": "data", "mountPath": "/data"}]);
    let spec = json!({
        "nodeSelector": {"kubernetes.io/hostname": node}, "terminationGracePeriodSeconds": 1, "volumes": [volume],
        "containers": [{"name": "main", "image": BUSYBOX, "command": ["sh", "-c", script], "volumeMounts": mounts}],
    });
    let metadata = json!({"name": name, "labels": {"app": name}});
    cluster
        .k_create("-n box", &json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
    cluster.k(&format!("-n box wait --for=condition=Ready pod/{name} --timeout=120s"));
}

fn streams_and_usage(cluster: &Cluster) {
    assert!(
        cluster
            .field("node/kubelet-1", ".status.nodeInfo.containerRuntimeVersion")
            .starts_with("containerd://")
    );
    cluster.k_until("get nodes -l trireme.io/kubelet -o name", |names| {
        names == "node/kubelet-1\nnode/kubelet-2\n"
    });
    cluster.k_until("-n box logs kubelet-1", |log| log == "kubelet-1\n");
    assert_eq!(cluster.k_with_input("-n box exec -i kubelet-1 -- cat", "typed"), "typed");
    let port = super::support::local::free_port();
    let forward = cluster.k_follow(&format!("-n box port-forward kubelet-1 {port}:80"));
    forward.wait_for(|line| line.contains("Forwarding from 127.0.0.1"));
    assert_eq!(oci::http(&format!("127.0.0.1:{port}"), "GET", "/", "text/plain", &[]).0, 200);
    cluster.k_until("top node kubelet-1", |shown| shown.contains("Mi"));
    cluster.k_until("-n box top pod kubelet-1", |shown| shown.contains("Mi"));
    cluster.k_until("get --raw /api/v1/namespaces/box/services/kubelet-1:80/proxy/", |page| {
        page == "kubelet-1\n"
    });
}

fn get(from: &str, host: &str) -> String {
    format!("-n box exec {from} -- busybox timeout 3 wget -q -O - http://{host}/")
}

fn all_reach_each_other(cluster: &Cluster) {
    for from in NODES {
        for to in NODES {
            let [pod, service] = [("pod", ".status.podIP"), ("service", ".spec.clusterIP")]
                .map(|(kind, path)| cluster.field(&format!("-n box {kind}/{to}"), path));
            for host in [pod, service] {
                cluster.k_until(&get(from, &host), |page| page.trim() == to);
            }
        }
        let address = cluster.field("-n hello service/hello", ".spec.clusterIP");
        let dns = "10.96.0.10";
        cluster.k_until(
            &format!("-n box exec {from} -- busybox nslookup hello.hello.svc.cluster.local"),
            |shown| shown.contains(&address) && shown.contains(dns),
        );
        // A query for the cluster's zone over TCP. Its ID is "id".
        let query = r"\0\37id\1\0\0\1\0\0\0\0\0\0\7cluster\5local\0\0\6\0\1";
        cluster.k_until(
            &format!("-n box exec {from} -- sh -c 'printf \"{query}\" | nc -w 3 {dns} 53'"),
            |response| response.contains("id"),
        );
    }
}

fn policies(cluster: &Cluster) {
    let from = json!([{"from": [{"podSelector": {"matchLabels": {"app": "node-1"}}}]}]);
    let spec = json!({"podSelector": {"matchLabels": {"app": "kubelet-1"}}, "ingress": from});
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "one"}, "spec": spec});
    cluster.k_create("-n box", &policy);
    let address = cluster.field("-n box pod/kubelet-1", ".status.podIP");
    cluster.until_refused(&get("kubelet-2", &address), "exit code");
    cluster.k_until(&get("node-1", &address), |page| page == "kubelet-1\n");
    cluster.k("-n box delete networkpolicy one");
    cluster.k_until(&get("kubelet-2", &address), |page| page == "kubelet-1\n");
}

fn local_volume(cluster: &Cluster) {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    cluster.k_create("-n box", &json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": spec}));
    for expected in ["started\n", "started\nstarted\n"] {
        let claim = json!({"persistentVolumeClaim": {"claimName": "data"}});
        run_pod(cluster, "writer", "kubelet-2", "echo started >>/data/starts; sleep 1000", claim);
        cluster.k_until("-n box exec writer -- cat /data/starts", |starts| starts == expected);
        cluster.k("-n box delete pod writer");
    }
    cluster.k("-n box delete pvc data");
    cluster.k_until("get pv -o name", |left| !left.contains("persistentvolume/"));
}

/// Pods keep their network without the agent, and new ones start with the next one. No node has been NotReady.
fn survives_kills(Mixed { machines, cluster }: &Mixed) {
    let since = || cluster.field("nodes", &format!(".items[*]{READY_SINCE}"));
    let before = since();
    machines[1].sh("kill -9 $(cat agent.pid)");
    let leader = cluster.leader();
    cluster.kill(&leader);
    assert!(cluster.run_up().status.success());
    all_reach_each_other(cluster);
    machines[1].start_agent();
    run_pod(cluster, "later", "kubelet-2", "sleep 1000", json!({}));
    cluster.k_until(&get("later", &cluster.field("-n box service/node-1", ".spec.clusterIP")), |page| {
        page == "node-1\n"
    });
    assert_eq!(since(), before);
    let events = cluster.k("get events -A --field-selector reason=NodeNotReady");
    assert!(!events.contains("kubelet-"), "{events}");
    assert_eq!(cluster.field("-n box pods", ".items[*].status.containerStatuses[0].restartCount"), "0 0 0 0");
}

fn reset_leaves_the_kubelet(machine: &Machine) {
    machine.sh(&format!("{} reset --yes", env!("CARGO_BIN_EXE_trireme")));
    let left = machine
        .sh("nft list tables; ip -o link show type vxlan; ls /etc/cni/net.d /opt/cni/bin /var/lib/kubelet");
    assert!(!left.contains("trireme") && !left.contains("vxlan") && left.contains("config.yaml"), "{left}");
}
