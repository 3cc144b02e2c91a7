//! The cluster DNS and the trials with CNI plugins, which assign addresses outside of the cluster's range.

use std::net::TcpListener;

use network::{PodAttributes, PodRef};
use rules::trials::Outcome::{Failed, Limited, Passed, Skipped};
use rustix::process::{Signal, kill_process};
use serde_json::json;

use super::{install_reference_plugins, write_configuration};
use crate::lab::{Lab, Namespace, Node, Pod, TIMEOUT, eventually};
use crate::probe::{block, expect};
use crate::spec;

fn start(nodes: u8) -> Lab {
    let mut lab = Lab::new(nodes);
    lab.api.service("web", spec(json!({})));
    for (node, number) in lab.nodes.iter_mut().zip(1..) {
        install_reference_plugins(node);
        let ipam = json!({"type": "host-local", "dataDir": node.state.path().join("ipam"),
            "subnet": format!("10.0.{number}.0/24"), "routes": [{"dst": "0.0.0.0/0"}]});
        write_configuration(node, "1.0.0", json!([{"type": "ptp", "ipam": ipam}]));
        node.configure = |config| (config.uses_cni, config.has_dns_pod) = (true, true);
        node.restart(&lab.api);
    }
    lab
}

fn labelled_pod(node: &Node, namespace: &str) -> Pod {
    let labels = [("trireme.io/dns-pod".to_owned(), "true".to_owned())].into();
    let attributes = PodAttributes { labels, ..PodAttributes::default() };
    let uid = format!("uid-{namespace}");
    node.connect(PodRef { uid, namespace: namespace.into(), name: "dns".into(), attributes }, &[])
}

fn resolves(from: &Namespace, server: &str) -> bool {
    let kind = hickory_proto::rr::RecordType::A;
    let response = from.query(&format!("{server}:53"), "web.default.svc.cluster.local.", kind, TIMEOUT / 10);
    response.is_ok_and(|response| response.answers.len() == 1)
}

#[test]
fn queries_reach_a_pod_so_that_add_ons_can_balance_and_allow_them() {
    let mut lab = start(1);
    let api = lab.api.clone();
    let node = &mut lab.nodes[0];
    let client = labelled_pod(node, "tenant");
    let answers =
        |from: &Namespace, server: &str| eventually(server, || resolves(from, server).then_some(()));
    answers(&client.namespace, "10.96.0.10");
    assert!(!resolves(&node.namespace, &client.ip.to_string()), "a tenant's pod got the cluster DNS");

    // As Calico does under the usual policy rule for DNS.
    block(node, "input", "udp dport 10053 drop");
    let pod = labelled_pod(node, "kube-system");
    let address = pod.ip.to_string();
    let all_answer = |node: &Node| {
        answers(&client.namespace, "10.96.0.10");
        answers(&node.namespace, "10.96.0.10");
        // Cilium translates the address of the Service itself.
        answers(&client.namespace, &address);
    };
    all_answer(node);
    kill_process(node.dns_process(), Signal::KILL).unwrap();
    all_answer(node);
    let previous = node.dns_process();
    node.stop();
    all_answer(node);
    node.restart(&api);
    eventually("the DNS process is replaced", || (node.dns_process() != previous).then_some(()));
    all_answer(node);

    node.detach(&pod);
    node.namespace.nft("delete table inet test");
    answers(&client.namespace, "10.96.0.10");
    eventually("the sockets of the pod are closed", || {
        pod.namespace.run(|| TcpListener::bind("0.0.0.0:53").ok())
    });
}

#[test]
fn the_trials_run_in_the_dns_pod() {
    let lab = start(2);
    let (node, other) = (&lab.nodes[0], &lab.nodes[1]);
    expect(node, [Limited, Skipped, Skipped]);
    let pods = [node, other].map(|node| labelled_pod(node, "kube-system"));
    expect(node, [Limited, Skipped, Skipped]);

    let agent = other.namespace.run(|| TcpListener::bind("0.0.0.0:10250").unwrap());
    std::thread::spawn(move || agent.incoming().for_each(drop));
    for node in &lab.nodes {
        let status = json!({"addresses": [{"type": "InternalIP", "address": node.ip}],
            "nodeInfo": {"containerRuntimeVersion": "trireme://0.6.0"}});
        let metadata = json!({"name": node.name});
        lab.api.put(
            "nodes",
            json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status}),
        );
    }
    let labels = json!({"kubernetes.io/service-name": "kube-dns"});
    lab.api.put(
        "endpointslices",
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": "kube-dns-1", "namespace": "kube-system", "labels": labels},
            "endpoints": [{"addresses": [pods[0].ip], "nodeName": "n1"}, {"addresses": [pods[1].ip], "nodeName": "n2"}]}),
    );
    let trials = expect(node, [Passed, Passed, Failed, Limited]);
    assert!(
        trials[2].remedy.contains("network add-on") && trials[3].message.contains("clusterCidr"),
        "{trials:?}"
    );

    node.namespace.route(pods[1].ip, other.ip);
    other.namespace.route(pods[0].ip, node.ip);
    expect(node, [Passed, Passed, Passed, Limited]);
    block(node, "forward", "udp dport 53 drop");
    expect(node, [Failed, Passed, Passed, Limited]);
}

#[test]
fn a_remaining_dns_pod_takes_no_queries_from_another_cluster_dns() {
    let mut lab = start(1);
    let api = lab.api.clone();
    let node = &mut lab.nodes[0];
    let _remaining = labelled_pod(node, "kube-system");
    let (client, server) = (node.pod("client", &[]), node.pod("server", &[]));
    server.namespace.serve("other", 8080);
    api.service("dns", json!({"clusterIP": "10.96.0.10", "ports": [{"name": "tcp", "port": 53}]}));
    api.endpoints("dns", &[(server.ip, "n1")]);
    node.configure = |config| (config.uses_cni, config.external_dns) = (true, Some(config.dns_ip));
    node.restart(&api);
    let response = eventually("the other DNS answers", || client.namespace.tcp("10.96.0.10:53").ok());
    assert!(response.starts_with("other "), "{response}");
}
