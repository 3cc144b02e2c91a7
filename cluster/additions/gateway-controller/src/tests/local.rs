//! Ingresses as the user of a local cluster sees them: their addresses, host ports and `localhost` names.

use super::{
    lab::{PORT_OFFSET, Proxy, assert_parts, send, with_backends},
    objects::{Objects, ingress, site, with},
};
use gateway::config::{HOST_PORTS_FILE, HostPorts};
use serde_json::json;

const SERVICE: &str = "
{kind: Service, namespace: kube-system, name: trireme-ingress, labels: {trireme.io/gateway: trireme-ingress},
 status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}, conditions: [{type: trireme.io/Published, status: 'True',
 reason: Listening, lastTransitionTime: '2026-01-01T00:00:00Z', message: '80/TCP at 127.0.0.1:18080, 81/UDP at 127.0.0.1:18081'}]}}";

#[test]
fn an_ingress_gets_its_address_when_a_proxy_is_available_and_keeps_it() {
    let served = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    for (available, status, writes, is_warned) in
        [(0, json!({}), 0, true), (1, json!({}), 1, false), (0, served, 0, false)]
    {
        let deployment = json!({
            "kind": "Deployment", "namespace": "kube-system", "name": "trireme-ingress",
            "labels": {"trireme.io/gateway": "trireme-ingress"}, "status": {"availableReplicas": available},
        });
        let plan = Objects::new(SERVICE).and([deployment, with(site("a", &[]), "/status", status)]).plan();
        assert_eq!(plan.ingress_statuses.len(), writes);
        assert_eq!(plan.warnings.iter().any(|warning| warning.reason == "ProxyUnavailable"), is_warned);
        assert_eq!(plan.files[0].as_ref().unwrap().host_ports, HostPorts::from([(80, 18080)]));
    }
}

#[tokio::test]
async fn redirects_lead_to_host_ports_and_localhost_gets_no_hsts() {
    let tls = json!([{"hosts": ["demo.localhost"], "secretName": "tls"}]);
    let demo = with(ingress("demo", "demo.localhost", ("Prefix", "/"), "a", &[]), "/spec/tls", tls);
    let (objects, _a, _b) =
        with_backends(Objects::new("").certificate("app", "tls", "demo.localhost").and([demo])).await;
    let mut proxy = Proxy::start(&objects).await;
    let ports = HostPorts::from([(80 + PORT_OFFSET, 18080), (443, 18443)]);
    proxy.replace_file(HOST_PORTS_FILE, json!(ports).to_string().as_bytes());
    proxy.load(&objects.and([site("plain", &[])])).await;
    proxy
        .check(&[
            ("GET demo.localhost:18080/a?b", &["location: https://demo.localhost:18443/a?b"]),
            ("GET demo.localhost/", &["location: https://demo.localhost/"]),
            ("GET plain.test:18080/", &["x-forwarded-port: 18080"]),
            ("GET plain.test:18080/|reply-a-location: https://plain.test#x", &["https://plain.test:18443#x"]),
            ("GET plain.test:18080/|reply-a-location: https://other.test/", &["!other.test:"]),
        ])
        .await;
    let stream = proxy.tls("demo.localhost", None, None, false).await.unwrap();
    assert_parts("HTTPS", &send(stream, "GET demo.localhost/", "").await, &["a HTTP", "!strict-transport"]);
}
