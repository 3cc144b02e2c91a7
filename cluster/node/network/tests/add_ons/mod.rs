//! CNI plugins, and other programs in place of the service proxy and the cluster DNS.

mod dns_pod;

use std::os::unix::fs::symlink;
use std::process::Command;

use network::{HostPort, NetworkError, PodRef, Protocol};
use serde_json::{Value, json};

use crate::lab::{Lab, Namespace, Node, TIMEOUT, eventually};
use crate::{SERVICE, spec};

/// A plugin that logs its calls, passes the previous result on, and fails while the file `broken` exists.
const RECORDER: &str = r#"#!/bin/sh
dir=${0%/*}; input=$(cat)
echo "$CNI_COMMAND $CNI_CONTAINERID ${CNI_NETNS:+netns} $input" >> "$dir/calls"
if [ -e "$dir/broken" ]; then echo '{"code": 50, "msg": "the daemon is down"}'; exit 1; fi
echo '{"ips": [{"address": "10.1.0.7/24"}]}'
"#;

fn write_configuration(node: &Node, version: &str, plugins: Value) {
    let dir = node.state.path().join("net.d");
    std::fs::create_dir_all(&dir).unwrap();
    let network = json!({"name": "test", "cniVersion": version, "plugins": plugins});
    std::fs::write(dir.join("10-test.conflist"), network.to_string()).unwrap();
}

fn install_reference_plugins(node: &Node) {
    let ptp = test_support::debian::file("/usr/lib/cni/ptp", "containernetworking-plugins");
    symlink(ptp.parent().unwrap(), node.state.path().join("reference-plugins")).unwrap();
}

fn switch_to_cni(lab: &mut Lab) -> Result<(), NetworkError> {
    lab.nodes[0].stop();
    lab.nodes[0].configure = |config| config.uses_cni = true;
    lab.nodes[0].try_start(&lab.api)
}

#[test]
fn pods_of_the_reference_plugins_have_services_dns_and_host_ports() {
    let mut lab = Lab::new(1);
    install_reference_plugins(&lab.nodes[0]);
    test_support::debian::program("iptables", "iptables");
    let api = lab.api.clone();
    let leases = lab.nodes[0].state.path().join("ipam");
    let ipam = json!({"type": "host-local", "dataDir": leases, "routes": [{"dst": "0.0.0.0/0"}]});
    let ptp = json!({"type": "ptp", "ipam": ipam, "capabilities": {"ipRanges": true}});
    write_configuration(
        &lab.nodes[0],
        "1.0.0",
        json!([ptp, {"type": "portmap", "capabilities": {"portMappings": true}}]),
    );

    // The configuration alone changes nothing, and running pods prevent the change.
    lab.nodes[0].restart(&api);
    let old = lab.nodes[0].pod("old", &[]);
    assert!(matches!(switch_to_cni(&mut lab), Err(NetworkError::OtherPodNetwork { pods: 1, .. })));
    drop(old);
    eventually("the pod has ended", || switch_to_cni(&mut lab));
    eventually("the node is ready", || lab.nodes[0].network().ready());
    assert!(!lab.nodes[0].link_names().iter().any(|name| name.starts_with("tr")));

    let ports = [HostPort { protocol: Protocol::Tcp, host_ip: None, host_port: 4000, container_port: 8080 }];
    let a = lab.nodes[0].pod("a", &[]);
    let b = lab.nodes[0].pod("b", &ports);
    b.namespace.serve("b", 8080);
    api.service("web", spec(json!({})));
    api.endpoints("web", &[(b.ip, "n1")]);
    for _before_and_after_a_restart in 0..2 {
        assert_eq!(
            eventually("the Service answers", || a.namespace.tcp(SERVICE).ok()),
            format!("b {}", a.ip)
        );
        eventually("the node reaches the Service", || lab.nodes[0].namespace.tcp(SERVICE));
        assert_eq!(a.namespace.resolve("web.default.svc.cluster.local.", TIMEOUT).unwrap().answers.len(), 1);
        assert_eq!(
            eventually("the host port answers", || lab.client.tcp("192.0.2.1:4000").ok()),
            "b 192.0.2.100"
        );
        lab.nodes[0].restart(&api);
        assert_eq!(lab.nodes[0].attach(&b, &ports), b.ip);
    }

    lab.nodes[0].stop();
    lab.nodes[0].configure = |_| ();
    assert!(matches!(lab.nodes[0].try_start(&api), Err(NetworkError::OtherPodNetwork { pods: 2, .. })));
    switch_to_cni(&mut lab).unwrap();
    let is_reserved = |ip: std::net::Ipv4Addr| leases.join(format!("test/{ip}")).exists();
    lab.nodes[0].retain(&["uid-a"]);
    assert!(is_reserved(a.ip) && !is_reserved(b.ip) && lab.client.tcp("192.0.2.1:4000").is_err());
    lab.nodes[0].detach(&a);
    assert!(!is_reserved(a.ip));
}

#[test]
fn a_failing_plugin_affects_only_new_pods() {
    let mut lab = Lab::new(1);
    let bin = lab.nodes[0].state.path().join("bin");
    std::fs::create_dir(&bin).unwrap();
    // Written by another process: a program cannot be started while a child of this one has it open for writing.
    let write = Command::new("sh")
        .args(["-c", r#"printf %s "$1" > "$0" && chmod +x "$0""#])
        .arg(bin.join("recorder"))
        .arg(RECORDER)
        .status();
    assert!(write.unwrap().success());
    let calls = || std::fs::read_to_string(bin.join("calls")).unwrap();
    switch_to_cni(&mut lab).unwrap();
    let reports = |lab: &Lab, part: &str| {
        eventually(part, || lab.nodes[0].network().ready().err().filter(|reason| reason.contains(part)))
    };
    reports(&lab, "no CNI configuration");
    write_configuration(&lab.nodes[0], "1.1.0", json!([{"type": "missing"}]));
    reports(&lab, "--cni-bin-dir");
    std::fs::write(bin.join("missing"), "").unwrap();
    reports(&lab, "is empty or not executable");
    symlink("calls", bin.join("broken")).unwrap();
    write_configuration(&lab.nodes[0], "1.1.0", json!([{"type": "recorder"}]));
    reports(&lab, "the daemon is down");
    std::fs::remove_file(bin.join("broken")).unwrap();
    eventually("the node is ready", || lab.nodes[0].network().ready());
    let mut pod = lab.nodes[0].pod("a", &[]);
    lab.nodes[0].retain(&["uid-a"]);
    assert!(calls().lines().any(|call| call.starts_with("GC") && call.contains(r#""containerID":"uid-a-"#)));

    symlink("calls", bin.join("broken")).unwrap();
    lab.nodes[0].restart(&lab.api);
    assert_eq!(lab.nodes[0].attach(&pod, &[]), pod.ip);
    let network = lab.nodes[0].network();
    let path = lab.client.path();
    let other = PodRef { uid: "uid-b".into(), ..pod.reference.clone() };
    let error = lab.nodes[0].block_on(async move { network.attach(&other, &path, &[]).await }).unwrap_err();
    assert!(error.to_string().contains("the daemon is down"), "{error}");

    // A new sandbox of the same pod.
    std::fs::remove_file(bin.join("broken")).unwrap();
    pod.namespace = Namespace::new();
    lab.nodes[0].attach(&pod, &[]);
    lab.nodes[0].detach(&pod);
    let calls = calls();
    let (commands, ids): (Vec<&str>, Vec<&str>) =
        calls.lines().filter_map(|call| call.split_once(" netns ")?.0.split_once(" uid-a")).unzip();
    assert_eq!(commands, ["ADD", "CHECK", "DEL", "ADD", "DEL"]);
    assert!(
        ids == [ids[0], ids[0], ids[0], ids[3], ids[3]] && ids[0] != ids[3],
        "one ID for each sandbox: {ids:?}"
    );
}

#[test]
fn the_cluster_dns_and_the_service_proxy_can_be_replaced() {
    let mut lab = Lab::new(1);
    let a = lab.nodes[0].pod("a", &[]);
    let b = lab.nodes[0].pod("b", &[]);
    let api = lab.api.clone();
    b.namespace.serve("b", 8080);
    lab.client.serve("outside", 9000);
    api.service("dns", json!({"clusterIP": "10.96.0.10", "ports": [{"name": "tcp", "port": 53}]}));
    api.endpoints("dns", &[(b.ip, "n1")]);
    lab.nodes[0].configure = |config| config.external_dns = Some(config.dns_ip);
    lab.nodes[0].restart(&api);
    assert_eq!(a.namespace.tcp("10.96.0.10:53").unwrap(), format!("b {}", a.ip));

    api.service("web", spec(json!({})));
    api.endpoints("web", &[(b.ip, "n1")]);
    lab.nodes[0].configure = |config| config.has_service_proxy = false;
    lab.nodes[0].restart(&api);
    assert!(a.namespace.tcp(SERVICE).is_err());
    assert_eq!(a.namespace.resolve("web.default.svc.cluster.local.", TIMEOUT).unwrap().answers.len(), 1);
    assert_eq!(a.namespace.tcp("192.0.2.100:9000").unwrap(), "outside 192.0.2.1");
}
