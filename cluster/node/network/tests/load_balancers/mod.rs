//! Addresses of LoadBalancer Services on a real Ethernet segment.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::lab::{Lab, TIMEOUT, eventually};

const ADDRESS: &str = "192.0.2.200:80";

/// Creates or updates the Service `web` with an address that the cluster's controller has assigned.
fn assign(lab: &Lab, policy: &str) {
    let condition = json!({"type": "trireme.io/AddressAssigned", "status": "True", "reason": "Assigned", "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z"});
    lab.api.put(
        "services",
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "default"},
            "spec": crate::spec(json!({"type": "LoadBalancer", "externalTrafficPolicy": policy})),
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.200"}]}, "conditions": [condition]}}),
    );
}

fn owners(lab: &Lab) -> Vec<usize> {
    (0..lab.nodes.len()).filter(|node| lab.nodes[*node].announced_addresses() > 0).collect()
}

#[test]
fn an_address_follows_the_endpoints_and_leaves_a_failed_node() {
    let lab = Lab::new(2);
    let pods = [0, 1].map(|node| lab.nodes[node].pod(&format!("pod{node}"), &[]));
    pods.iter().for_each(|pod| pod.namespace.serve(&pod.reference.name, 8080));
    let answers = |node: usize| {
        let expected = format!("pod{node} 192.0.2.100");
        eventually(&expected, || {
            let connect =
                || TcpStream::connect_timeout(&ADDRESS.parse().unwrap(), Duration::from_millis(100));
            let mut stream = lab.client.run(connect).ok()?;
            stream.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
            std::io::read_to_string(&mut stream).ok().filter(|text| *text == expected)
        });
    };
    // The address of another controller is not announced.
    lab.api.balanced_service("other", crate::spec(json!({"clusterIP": "10.96.0.21"})), "192.0.2.201");
    lab.api.endpoints("web", &[(pods[0].ip, "n1")]);
    assign(&lab, "Local");
    answers(0);
    lab.api.endpoints("web", &[(pods[1].ip, "n2")]);
    answers(1);
    eventually("only one address is announced", || {
        (lab.nodes.iter().map(|node| node.announced_addresses()).eq([0, 1])).then_some(())
    });
    lab.nodes[1].namespace.serve("node", 9000);
    assert!(lab.client.tcp("192.0.2.200:9000").is_err(), "a port of the node");

    lab.api.endpoints("web", &[(pods[0].ip, "n1"), (pods[1].ip, "n2")]);
    let owner = eventually("one owner", || Some(owners(&lab)).filter(|all| all.len() == 1))[0];
    answers(owner);
    let failed_at = Instant::now();
    lab.unplug(owner);
    answers(1 - owner);
    println!("failover: {:?}", failed_at.elapsed());

    lab.api.delete("services", "web");
    eventually("no owner", || owners(&lab).is_empty().then_some(()));
}

#[test]
fn connections_survive_a_restart_of_the_announcing_agent() {
    let mut lab = Lab::new(2);
    let pod = lab.nodes[0].pod("a", &[]);
    let api = lab.api.clone();
    let listener = pod.namespace.run(|| TcpListener::bind("0.0.0.0:8080").unwrap());
    api.endpoints("web", &[(pod.ip, "n1")]);
    assign(&lab, "Cluster");
    let owner = eventually("one owner", || Some(owners(&lab)).filter(|all| all.len() == 1))[0];
    let connect = |lab: &Lab| {
        let attempt = || TcpStream::connect_timeout(&ADDRESS.parse().unwrap(), Duration::from_secs(5));
        eventually("the address answers", || lab.client.run(attempt).ok())
    };
    let mut stream = connect(&lab);
    let mut accepted = listener.accept().unwrap().0;
    accepted.set_read_timeout(Some(TIMEOUT)).unwrap();
    lab.nodes[owner].restart(&api);
    eventually("an owner again", || Some(owners(&lab)).filter(|all| all.len() == 1));
    stream.write_all(b"x").unwrap();
    assert_eq!(accepted.read(&mut [0; 1]).unwrap(), 1);
    connect(&lab);
}

#[test]
fn deleted_services_are_freed_while_an_address_is_announced() {
    let lab = Lab::new(1);
    let pod = lab.nodes[0].pod("a", &[]);
    lab.api.endpoints("web", &[(pod.ip, "n1")]);
    assign(&lab, "Cluster");
    eventually("an owner", || owners(&lab).pop());
    lab.api.service("other", crate::spec(json!({"clusterIP": "10.96.0.21"})));
    lab.api.endpoints("other", &[(pod.ip, "n1")]);
    let caches = lab.nodes[0].caches();
    let service = Arc::downgrade(&eventually("the Service", || caches.services.get("default", "other")));
    let slice = Arc::downgrade(&eventually("its slice", || caches.slices.get("default", "other-1")));
    lab.api.delete("services", "other");
    lab.api.delete("endpointslices", "other-1");
    eventually("both are freed", || service.strong_count() + slice.strong_count() == 0);
}
