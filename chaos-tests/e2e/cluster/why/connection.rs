//! `trireme why --to`: each verdict is compared with real connections.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use test_support::wait;

use crate::cluster::support::local::Cluster;
use crate::cluster::why::{create_all, example, object, pod_spec, why};

/// Connections for each probe. A Service with two endpoints uses only one of them once in 128 attempts, which is repeated.
const CONNECTIONS: usize = 8;

/// Source, destination, the address for real connections, verdict, and a part of the answer. `{NAME}` is the address of a pod,
/// `{sNAME}` that of a Service. `web` and `client` are on node-1, `canary` and `host` on node-2; `guest` is in another namespace.
const CASES: &[[&str; 5]] = &[
    ["client", "service/web:http", "{sweb} 80", "partly allowed", "allowed to pod/web"],
    ["client", "service/web:81", "{sweb} 81", "fails", "no such port; it has 80/TCP (http)"],
    ["client", "service/local:80", "{slocal} 80", "allowed", "internalTrafficPolicy Local"],
    ["client", "service/remote:80", "{sremote} 80", "fails", "no ready endpoint on node-1"],
    ["client", "service/empty:80", "{sempty} 80", "fails", "has no endpoints"],
    ["client", "service/misnamed:80", "{smisnamed} 80", "fails", "targetPort absent, but no container"],
    ["client", "service/headless:8080", "headless 8080", "allowed", "is headless"],
    ["client", "pod/web:8081", "{web} 8081", "denied", "networkpolicy/deny-all, networkpolicy/web"],
    ["client", "{canary}:8081", "{canary} 8081", "allowed", "spec.ingress[0] of networkpolicy/range"],
    ["client", "pod/host:9380", "{host} 9380", "allowed", "no policy applies to nodes"],
    ["web", "service/local:80", "{slocal} 80", "allowed", "a pod may always connect to itself"],
    ["web", "pod/canary:8081", "{canary} 8081", "denied", "no rule matches in networkpolicy/deny-all"],
    ["host", "pod/canary:http", "{canary} 8080", "allowed", "a node may always connect to its own pods"],
    ["host", "pod/web:8081", "{web} 8081", "allowed", "an address of a node): allowed by spec.ingress[1]"],
    ["host", "pod/web:8080", "{web} 8080", "denied", "no policy applies to a pod with hostNetwork"],
    ["guest", "pod/web:http", "{web} 8080", "allowed", "but DNS queries are denied"],
    [
        "guest",
        "pod/canary:8081",
        "{canary} 8081",
        "denied",
        "egress: denied, because no rule matches in networkpolicy/out",
    ],
    ["guest", "10.96.0.10:53", "10.96.0.10 53", "denied", "the cluster DNS"],
];

pub fn agrees_with_connections(cluster: &Cluster) {
    for namespace in ["store", "guests"] {
        cluster.k(&format!("create namespace {namespace}"));
        cluster.k_until(&format!("-n {namespace} get serviceaccount default"), |_| true);
    }
    let pods = [("web", "node-1"), ("client", "node-1"), ("canary", "node-2"), ("host", "node-2")];
    create_all(cluster, "store", &[pods.map(|(name, node)| pod(name, node)).to_vec(), services()].concat());
    create_all(cluster, "guests", &[pod("guest", "node-2")]);
    cluster.k("-n store wait --for=condition=Ready pods --all --timeout=120s");
    cluster.k("-n guests wait --for=condition=Ready pods --all --timeout=120s");
    let all: Value = serde_json::from_str(&cluster.k("-n store get pods,services -o json")).expect("JSON");
    let expand = |text: &str| {
        all["items"].as_array().expect("a list").iter().fold(text.to_owned(), |text, own| {
            let name = own["metadata"]["name"].as_str().expect("a name");
            let [pod, service] = [&own["status"]["podIP"], &own["spec"]["clusterIP"]].map(Value::as_str);
            let prefix = if pod.is_some() { "" } else { "s" };
            text.replace(&format!("{{{prefix}{name}}}"), pod.or(service).unwrap_or_default())
        })
    };
    create_policies(cluster, &expand);
    compare(cluster, &expand);
    let (arguments, lines) = example("--to ");
    let without_digits = |text: &str| text.trim().replace(|c: char| c.is_ascii_digit(), "");
    let answer = why(&cluster.kubeconfig(), arguments).expect("an answer");
    assert_eq!(without_digits(&answer), without_digits(&lines.join("\n")));
    without_connections(cluster);
    with_an_add_on(cluster);
    as_tenant(cluster);
    cluster.k("delete namespace store guests --timeout=120s");
}

fn namespace(source: &str) -> &'static str {
    if source == "guest" { "guests" } else { "store" }
}

fn compare(cluster: &Cluster, expand: &dyn Fn(&str) -> String) {
    for [source, to, _, verdict, part] in CASES {
        let arguments =
            format!("-n {} pod/{source} --to {} --to-namespace store", namespace(source), expand(to));
        wait::until(&format!("why {arguments} says {verdict} and {part:?}"), || {
            wait::check(why(&cluster.kubeconfig(), &arguments)?, |answer| {
                answer.lines().next().is_some_and(|line| line.contains(&format!(": {verdict}")))
                    && answer.contains(part)
            })
        });
    }
    for source in CASES.iter().map(|case| case[0]).collect::<BTreeSet<_>>() {
        let cases: Vec<_> = CASES.iter().filter(|case| case[0] == source).collect();
        let probe = |(i, case): (usize, &&[&str; 5])| {
            format!("nc -w 1 {} -e true 2>/dev/null && echo {i} & ", expand(case[2])).repeat(CONNECTIONS)
        };
        let script: String = cases.iter().enumerate().map(probe).collect();
        wait::until(&format!("the connections of {source} agree"), || {
            let passed =
                cluster.k(&format!("-n {} exec {source} -- sh -c '{script} wait'", namespace(source)));
            let differs = |(i, case): &(usize, &&[&str; 5])| match passed
                .lines()
                .filter(|line| *line == i.to_string())
                .count()
            {
                0 => !matches!(case[3], "denied" | "fails"),
                CONNECTIONS => case[3] != "allowed",
                _ => case[3] != "partly allowed",
            };
            wait::check(cases.iter().enumerate().filter(differs).collect::<Vec<_>>(), Vec::is_empty)
        });
    }
}

fn without_connections(cluster: &Cluster) {
    let ask = |arguments: &str| why(&cluster.kubeconfig(), &format!("-n store {arguments}"));
    for (arguments, part) in [
        ("pod/client --to service/alias:80", "unknown: service/alias is only a DNS alias of example.com"),
        ("pod/client --to pod/web:8080/sctp", "declares the port 8080/SCTP (declared: 8080/TCP (http))"),
    ] {
        let answer = ask(arguments).expect("an answer");
        assert!(answer.contains(part), "{answer}");
    }
    let answer =
        why(&cluster.kubeconfig(), "-n hello deploy/hello --to service/hello:80").expect("an answer");
    assert!(answer.contains(": allowed\nallowed from pod/hello-"), "{answer}");
    for (arguments, part) in [
        ("pod/client --to service/absent:80", "service/absent does not exist in the namespace store"),
        ("service/web --to pod/web:80", "name a pod or a workload"),
        ("pod/client --to service/web", "no port: use service/NAME:PORT"),
    ] {
        let error = ask(arguments).expect_err("an error");
        assert!(error.contains(part), "{error}");
    }
}

/// Changes the settings that the agent has published to those of `--pod-network=cni`, and back.
fn with_an_add_on(cluster: &Cluster) {
    let published = cluster.field("node/node-2", r".metadata.annotations.trireme\.io/network");
    let publish =
        |value: &str| cluster.k(&format!("annotate --overwrite node node-2 trireme.io/network={value}"));
    publish(&published.replacen('{', r#"{"addOns":["pod-network"],"#, 1));
    let answer = why(&cluster.kubeconfig(), "-n store pod/client --to pod/canary:8080");
    publish(&published);
    let answer = answer.expect("an answer");
    assert!(answer.contains(": unknown\n") && answer.contains("network add-on of node-2"), "{answer}");
}

/// A user who may view one namespace gets answers for it, and the missing permissions for the rest.
fn as_tenant(cluster: &Cluster) {
    cluster.k("-n store create rolebinding view --clusterrole=view --serviceaccount=store:default");
    let token = cluster.k("-n store exec client -- cat /var/run/secrets/kubernetes.io/serviceaccount/token");
    let mut config: Value = serde_json::from_str(&cluster.k("config view --raw -o json")).expect("JSON");
    config["users"][0]["user"] = json!({"token": token.trim()});
    let path = cluster.scratch("why-tenant.kubeconfig");
    std::fs::write(&path, config.to_string()).expect("a file");
    let answer = wait::until("an answer", || why(&path, "-n store pod/client --to service/web:80"));
    assert!(answer.contains("partly allowed") && answer.contains("list nodes cluster-wide"), "{answer}");
    for (arguments, missing) in [
        ("-n store pod/client --to pod/guest:80 --to-namespace guests", "list pods in the namespace guests"),
        ("--if-drained node/node-1", "list poddisruptionbudgets.policy cluster-wide"),
    ] {
        let error = why(&path, arguments).expect_err("an error");
        assert!(error.contains(missing), "{error}");
    }
}

/// Listens on 8080, which has the name `http`, and on 8081. `host` has the node's network, and listens on 9380.
fn pod(name: &str, node: &str) -> Value {
    let is_host = name == "host";
    let (port, script) = match is_host {
        true => (9380, "exec busybox httpd -f -p 9380"),
        false => (8080, "busybox httpd -p 8081; exec busybox httpd -f -p 8080"),
    };
    let container =
        json!({"command": ["sh", "-c", script], "ports": [{"name": "http", "containerPort": port}]});
    let mut pod =
        object("v1", "Pod", name, pod_spec(json!({"nodeName": node, "hostNetwork": is_host}), container));
    pod["metadata"]["labels"]["serves"] = matches!(name, "web" | "canary").to_string().into();
    pod
}

fn services() -> Vec<Value> {
    let both = json!({"serves": "true"});
    let app = |name: &str| json!({"app": name});
    let all = [
        ("web", "http", json!({"selector": both})),
        ("local", "http", json!({"selector": both, "internalTrafficPolicy": "Local"})),
        ("remote", "http", json!({"selector": app("canary"), "internalTrafficPolicy": "Local"})),
        ("empty", "http", json!({"selector": app("absent")})),
        ("misnamed", "absent", json!({"selector": both})),
        ("headless", "http", json!({"selector": app("web"), "clusterIP": "None"})),
        ("alias", "http", json!({"type": "ExternalName", "externalName": "example.com"})),
    ];
    let service = |(name, target, mut spec): (&str, &str, Value)| {
        spec["ports"] = json!([{"name": "http", "port": 80, "targetPort": target}]);
        object("v1", "Service", name, spec)
    };
    all.map(service).to_vec()
}

fn create_policies(cluster: &Cluster, expand: &dyn Fn(&str) -> String) {
    let is = |key: &str, value: &str| json!({"matchLabels": {key: value}});
    let policy = |name: &str, spec: Value| object("networking.k8s.io/v1", "NetworkPolicy", name, spec);
    let block = |cidr: &str, except: &[&str]| json!([{"ipBlock": {"cidr": expand(cidr), "except": except.iter().map(|own| expand(own)).collect::<Vec<_>>()}}]);
    let clients = json!([{"podSelector": is("app", "client")}, {"namespaceSelector": is("kubernetes.io/metadata.name", "guests")}]);
    let web = json!([{"from": clients, "ports": [{"port": "http"}]}, {"from": block("{host}/32", &[]), "ports": [{"port": 8081}]}]);
    let range =
        json!([{"from": block("10.244.0.0/16", &["{web}/32"]), "ports": [{"port": 8081, "endPort": 8090}]}]);
    let out = json!([{"to": [{"namespaceSelector": {}, "podSelector": is("app", "web")}]}]);
    let in_store = [
        policy("deny-all", json!({"podSelector": is("serves", "true")})),
        policy("web", json!({"podSelector": is("app", "web"), "ingress": web})),
        policy("range", json!({"podSelector": is("app", "canary"), "ingress": range})),
    ];
    create_all(cluster, "store", &in_store);
    create_all(
        cluster,
        "guests",
        &[policy("out", json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": out}))],
    );
}
