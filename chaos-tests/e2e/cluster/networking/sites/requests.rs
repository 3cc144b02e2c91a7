//! Requests for which a server must reach a node or its pods.

use faults::local_cluster::SWITCH;
use test_support::wait;

use super::lab::{Lab, PODS, SERVERS, signature};
use crate::cluster::support::kubectl::Follow;
use crate::cluster::support::tools;

/// Runs `check` for all servers at the same time.
pub fn on_each_server(check: impl Fn(&str) + Sync) {
    std::thread::scope(|scope| SERVERS.iter().for_each(|server| drop(scope.spawn(|| check(server)))));
}

/// Makes all requests to these pods through each server.
pub fn all(lab: &Lab, pods: &[&str]) {
    on_each_server(|server| {
        for pod in pods {
            to_pod(lab, server, pod);
            to_service(lab, server, pod);
        }
    });
}

/// Waits until `exec` reaches these pods through a server. Afterwards, their other requests must succeed at once.
pub fn await_tunnels(lab: &Lab, server: &str, pods: &[&str]) {
    for pod in pods {
        wait::until("exec works", || lab.expect(server, &format!("exec {pod} -- env"), &signature(pod)));
    }
}

/// Logs, a port forward, the proxies of the pod and its node, and their metrics. None of them needs a Ready node.
pub fn to_pod(lab: &Lab, server: &str, pod: &str) {
    let (_, node) = PODS.iter().find(|(name, _)| *name == pod).expect("a known pod");
    let own = signature(pod);
    for (line, expected) in [
        (format!("logs {pod}"), own.clone()),
        (format!("get --raw /api/v1/namespaces/default/pods/{pod}:8080/proxy/"), own.clone()),
        (format!("get --raw /api/v1/nodes/{node}/proxy/metrics/resource"), format!("pod=\"{pod}\"")),
    ] {
        lab.expect(server, &line, &expected).unwrap_or_else(|error| panic!("{error}"));
    }
    let forward = Follow::start(lab.kubectl(server, 10, &format!("port-forward {pod} :8080")));
    let line = forward.wait_for(|line| line.starts_with("Forwarding from 127.0.0.1:"));
    let url = format!("http://{}/", line.split(' ').nth(2).expect("an address"));
    let busybox = tools::busybox();
    let wget = ["wget", "-Y", "off", "-qO-", &url];
    let response = lab.daemons.run(SWITCH, busybox.to_str().expect("a path"), &wget).expect("a response");
    assert!(response.contains(&own), "port-forward to {pod} through {server}: {response}");
}

/// The proxy of the pod's Service, its webhook, its API, and `kubectl top`. These wait for endpoints or samples.
pub fn to_service(lab: &Lab, server: &str, pod: &str) {
    let own = signature(pod);
    for (line, expected) in [
        (format!("get --raw /api/v1/namespaces/default/services/{pod}:http/proxy/"), own.as_str()),
        (format!("create configmap {pod} --dry-run=server"), &own),
        (format!("get --raw /apis/{pod}.example.com/v1/things"), &own),
        (format!("top pod {pod} --no-headers"), "Mi"),
    ] {
        wait::until("the request reaches its pod", || {
            let result = lab.expect(server, &line, expected);
            // The pods of two sites have the same address.
            let is_foreign = |error: &String| {
                PODS.iter().any(|(other, _)| *other != pod && error.contains(&signature(other)))
            };
            assert!(!result.as_ref().is_err_and(is_foreign), "another pod has responded: {result:?}");
            result
        });
    }
}
