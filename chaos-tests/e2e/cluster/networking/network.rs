//! Services: reached by cluster IP, node port, load balancer and DNS name, from nodes and from pods. NetworkPolicies.

use std::collections::BTreeSet;

use test_support::wait;

use crate::cluster::networking::published;
use crate::cluster::support::local::{Cluster, text};
use crate::cluster::workloads::hello::first_pod;

pub fn services(cluster: &Cluster) {
    let address = cluster.field("service/hello -n hello", ".spec.clusterIP");
    let pod = first_pod(cluster);
    let get = |url: &str| cluster.k(&format!("-n hello exec {pod} -- wget -q -O - {url}"));
    for url in [
        format!("http://{address}/"),
        "http://hello/".to_owned(),
        "http://hello.hello/".to_owned(),
        "http://hello.hello.svc.cluster.local/".to_owned(),
    ] {
        let response = get(&url);
        assert!(response.contains("hello-") && response.contains("node-"), "{url}: {response}");
    }
    assert!(get(&format!("http://{address}/config/greeting")).contains("Rowed by three."));
    every_pod_answers(&|| get(&format!("http://{address}/")));
    from_nodes(cluster, &address);
    headless(cluster, &pod);
    the_api_from_a_pod(cluster, &pod);
}

/// The ConfigMap `coredns-custom` of k3s applies without a Corefile, and beside a line that is not supported.
pub fn custom_dns(cluster: &Cluster) {
    let address = cluster.field("service/hello -n hello", ".spec.clusterIP");
    let block =
        format!("home.example {{\n  k8s_external a\n  hosts {{\n    {address} nas.home.example\n  }}\n}}");
    let map = serde_json::json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "coredns-custom"}, "data": {"home.server": block},
    });
    let created = text(&cluster.try_k_with_input("-n kube-system create -f -", &map.to_string()));
    assert!(created.contains("Warning: custom/home.server line 2"), "{created}");
    let get = format!("-n hello exec {} -- wget -q -O - http://nas.home.example/", first_pod(cluster));
    cluster.k_until(&get, |response| response.contains("hello-"));
    cluster.k("-n kube-system delete configmap coredns-custom");
}

/// A Service gets an address that a machine outside the pod network reaches. Another one waits for that address.
pub fn load_balancers(cluster: &Cluster) {
    let create = |name: &str, spec: &str| {
        cluster.apply(&format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}, namespace: hello}}\nspec: {{type: LoadBalancer, {spec} \
             selector: {{app: hello}}, ports: [{{port: 80, targetPort: http}}]}}\n"
        ))
    };
    let status = |name: &str, part: &str| {
        cluster.k_until(&format!("-n hello get service {name} -o jsonpath={{.status}}"), |shown| {
            shown.contains(part)
        })
    };
    let answers = || {
        let response = until_answered(cluster, "server-1", "10.200.0.201 80");
        assert!(response.contains("hello-"), "{response}");
    };
    create("first", "");
    status("first", r#""ip":"10.200.0.201""#);
    answers();
    published::answers(cluster, "Service", "first");
    let pod = cluster.field(&format!("pod/{} -n hello", first_pod(cluster)), ".status.podIP");
    for (address, reason) in [("10.200.0.201", "pool of load balancers"), (pod.trim(), "pod network")] {
        let patch = format!(r#"-n hello patch service hello -p {{"spec":{{"externalIPs":["{address}"]}}}}"#);
        assert!(cluster.k_fails(&patch).contains(reason), "{address}");
    }
    cluster.k_until("-n default get endpointslice kubernetes -o jsonpath={.metadata.annotations}", |shown| {
        (11..=13).all(|server| shown.contains(&format!("10.200.0.{server}:2380")))
    });
    create("second", "loadBalancerIP: 10.200.0.201, externalTrafficPolicy: Local,");
    status("second", "AddressInUse");
    cluster.k(r#"-n hello patch service first -p {"spec":{"type":"ClusterIP"}}"#);
    status("second", r#""ip":"10.200.0.201""#);
    answers();
    cluster.k_until("-n hello get service first -o jsonpath={.status}", |shown| {
        !shown.contains("AddressAssigned") && !shown.contains("Published")
    });
    cluster.k("-n hello delete service first second");
}

const POLICY: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: clients, namespace: hello}
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
  ingress:
    - from: [{podSelector: {matchLabels: {role: client}}}]
      ports: [{port: http}]
  egress:
    - to: [{podSelector: {}}]
    - to:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
          podSelector: {matchLabels: {k8s-app: kube-dns}}
";

/// A pod reaches a pod of another node only while it has the label that a policy requires.
pub fn policies(cluster: &Cluster) {
    let client = first_pod(cluster);
    let node = cluster.field(&format!("pod/{client} -n hello"), ".spec.nodeName");
    let others = format!("-n hello get pods -l app=hello --field-selector spec.nodeName!={node}");
    let server = cluster.k(&format!("{others} -o jsonpath={{.items[0].status.podIP}}"));
    // By name, so that the cluster DNS has to be allowed, too.
    let url = format!("http://{}.hello.pod.cluster.local:8080/", server.trim().replace('.', "-"));
    let get = format!("-n hello exec {client} -- wget -T 1 -q -O - {url}");
    let is_answered = |shown: &str| shown.contains("hello-");
    cluster.k_until(&get, is_answered);
    cluster.apply(POLICY);
    cluster.until_refused(&get, "exit code");
    cluster.k(&format!("-n hello label pod {client} role=client"));
    cluster.k_until(&get, is_answered);
    cluster.k(&format!("-n hello label pod {client} role-"));
    cluster.until_refused(&get, "exit code");
    cluster.k("-n hello delete networkpolicy clients");
    cluster.k_until(&get, is_answered);
    for node in ["node-1", "node-2"] {
        let metrics = format!("get --raw /api/v1/nodes/{node}/proxy/metrics");
        cluster.k_until(&metrics, |shown| shown.contains("trireme_network_policy_isolated_pods 0"));
    }
}

/// The service proxy balances requests over all three pods.
fn every_pod_answers(get: &dyn Fn() -> String) {
    let mut seen = BTreeSet::new();
    for _try in 0..60 {
        let response = get();
        let name = response.split_whitespace().find(|word| word.starts_with("hello-"));
        seen.extend(name.map(str::to_owned));
        if seen.len() == 3 {
            return;
        }
    }
    panic!("60 requests reached only {seen:?}");
}

/// Requests from the network namespaces of nodes and servers.
fn from_nodes(cluster: &Cluster, address: &str) {
    cluster.apply(
        "apiVersion: v1\nkind: Service\nmetadata: {name: hello-port, namespace: hello}\nspec:\n  type: NodePort\n  selector: {app: hello}\n  ports: [{port: 80, targetPort: http, nodePort: 30080}]\n",
    );
    for (node, target) in [("node-1", format!("{address} 80")), ("node-2", format!("{address} 80"))] {
        let response = fetch(cluster, node, &target);
        assert!(response.contains("hello-"), "{node} to {target}: {response}");
    }
    for (node, target) in [
        ("server-1", "10.200.0.101 30080"),
        ("server-1", "10.200.0.102 30080"),
        ("node-1", "10.200.0.101 30080"),
    ] {
        let response = until_answered(cluster, node, target);
        assert!(response.contains("hello-"), "{node} to {target}: {response}");
    }
    cluster.k("-n hello delete service hello-port");
}

pub fn until_answered(cluster: &Cluster, node: &str, target: &str) -> String {
    wait::until(&format!("{target} answers {node}"), || {
        wait::check(fetch(cluster, node, target), |response| response.contains("hello-"))
    })
}

/// Sends an HTTP GET with bash only, so that no program needs to be installed. `target` is `HOST PORT`.
pub fn fetch(cluster: &Cluster, node: &str, target: &str) -> String {
    let (host, port) = target.split_once(' ').expect("HOST PORT");
    let script =
        format!("exec 3<>/dev/tcp/{host}/{port}; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; timeout 5 cat <&3");
    text(&cluster.on(node, &["timeout", "5", "bash", "-c", &script]))
}

fn headless(cluster: &Cluster, pod: &str) {
    cluster.apply(
        "apiVersion: v1\nkind: Service\nmetadata: {name: each, namespace: hello}\nspec:\n  clusterIP: None\n  selector: {app: hello}\n  ports: [{port: 8080}]\n",
    );
    let found = cluster
        .k_until(&format!("-n hello exec {pod} -- nslookup each.hello.svc.cluster.local"), |shown| {
            shown.matches("10.244.").count() >= 3
        });
    assert!(found.contains("10.244."), "{found}");
    cluster.k("-n hello delete service each");
}

/// In-cluster configuration of client libraries: the service account's token and CA, and the service `kubernetes`.
fn the_api_from_a_pod(cluster: &Cluster, pod: &str) {
    let token =
        cluster.k(&format!("-n hello exec {pod} -- cat /var/run/secrets/kubernetes.io/serviceaccount/token"));
    assert_eq!(token.matches('.').count(), 2, "not a JWT: {token}");
    let ca = cluster
        .k(&format!("-n hello exec {pod} -- cat /var/run/secrets/kubernetes.io/serviceaccount/ca.crt"));
    assert!(ca.contains("BEGIN CERTIFICATE"), "{ca}");
    let who = cluster.try_k(&format!("--token={} auth can-i list pods -n hello", token.trim()));
    assert!(text(&who).contains("yes") || text(&who).contains("no"), "{}", text(&who));
}
