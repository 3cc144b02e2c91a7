//! One namespace can neither take the hosts of another, nor use up the table or the time of the plans.

use super::{
    lab::{Proxy, key_pair, with_backends},
    objects::{Objects, ingress, site, with},
};
use crate::plan::plan;
use gateway::config::files::json_bytes;
use serde_json::{Value, json};
use std::time::Duration;
use test_support::cpu_time;

const ROOT: (&str, &str) = ("Prefix", "/");
const ACME: &str = "{kind: ConfigMap, name: trireme-acme, namespace: kube-system,
  data: {directory: 'https://ca.test/', agreeToTerms: 'true'}}";

fn of_tenant(object: Value) -> Value {
    with(object, "/namespace", json!("tenant"))
}

fn has_warning(objects: &Objects, part: &str) -> bool {
    objects.warnings().iter().any(|warning| warning.contains(part))
}

#[tokio::test]
async fn the_root_certificate_and_challenges_of_a_host_stay_with_its_owner() {
    let claiming = |name, hosts| {
        let object = site(name, &[("trireme.io/acme", "true")]);
        of_tenant(with(object, "/spec/tls", json!([{"hosts": hosts, "secretName": name}])))
    };
    let secure =
        with(site("secure.app", &[]), "/spec/tls", json!([{"hosts": ["*.app.test"], "secretName": "tls"}]));
    let objects = Objects::new(ACME).certificate("app", "tls", "*.app.test").certificate("tenant", "wild", "*.app.test").and([
        claiming("wild", ["*.app.test", "secure.app.test", "*.example"]),
        claiming("older", ["shop.example"; 3]),
        ingress("shop", "shop.example", ROOT, "a", &[("trireme.io/share-hosts-with", "tenant")]),
        secure,
        claiming("newer", ["shop.example"; 3]),
        of_tenant(ingress("slashes", "shop.example", ("ImplementationSpecific", "//"), "b", &[])),
        of_tenant(ingress("root", "shop.example", ("Prefix", "/x"), "b", &[("app-root", "/x"), ("server-snippet", "deny all;")])),
        of_tenant(json!({"kind": "Secret", "name": "trireme-acme-account", "data": {"thumbprint": k8s_openapi::ByteString(vec![b't'; 43])}})),
    ]);
    let (objects, _a, _b) = with_backends(objects).await;
    for part in [
        "slashes PathIgnored",
        "newer CertificateIgnored",
        "older CertificateNotOrdered",
        "newer CertificateNotOrdered",
    ] {
        assert!(has_warning(&objects, part), "{part}");
    }
    assert!(objects.plan().orders.is_empty());
    let proxy = Proxy::start(&objects).await;
    proxy
        .check(&[
            ("GET shop.example/", &["a HTTP"]),
            ("GET shop.example/.well-known/acme-challenge/x", &["a HTTP"]),
        ])
        .await;
    assert!(proxy.tls("secure.app.test", key_pair(&objects, "tls"), None, false).await.is_some());
}

#[tokio::test]
async fn hosts_are_reserved_also_against_older_ingresses_that_are_edited() {
    let objects = Objects::new("").and([
        of_tenant(site("old", &[])),
        site("shop", &[]),
        ingress("wild", "*.shop.test", ROOT, "a", &[]),
        of_tenant(ingress("longer", "shop.test", ("Prefix", "/login"), "b", &[("use-regex", "true")])),
        of_tenant(ingress("below", "www.shop.test", ROOT, "b", &[])),
        of_tenant(site("aliasing", &[("server-alias", "mail.shop.test")])),
    ]);
    let (mut objects, _a, _b) = with_backends(objects).await;
    for name in ["longer", "below", "aliasing"] {
        assert!(has_warning(&objects, &format!("{name} HostReserved")), "{name}");
    }
    let owners = objects.plan().owners;
    objects.0.iter_mut().find(|object| object["metadata"]["name"] == "old").unwrap()["spec"]["rules"][0]["host"] =
        json!("shop.test");
    let mut proxy = Proxy::start(&objects).await;
    proxy.check(&[("GET shop.test/", &["503"])]).await;
    let config = plan(&crate::plan::Snapshot { owners, ..objects.snapshot() }, &objects.lookup())
        .workloads
        .remove(0)
        .config;
    proxy.load_file(&super::lab::table_file(config)).await;
    for url in ["shop.test/", "shop.test/login", "www.shop.test/", "mail.shop.test/"] {
        proxy.check(&[(&format!("GET {url}"), &["a HTTP"])]).await;
    }
}

/// Returns an Ingress on the host `shop.test` with many paths.
fn with_paths(count: usize, path: impl Fn(usize) -> String, annotations: &[(&str, &str)]) -> Value {
    let backend = json!({"service": {"name": "a", "port": {"number": 80}}});
    let paths = (0..count)
        .map(|n| json!({"path": path(n), "pathType": "ImplementationSpecific", "backend": backend}));
    with(ingress("large", "shop.test", ROOT, "a", annotations), "/spec/rules/0/http/paths", paths.collect())
}

/// Returns the CPU time of a plan, and the bytes of its table.
fn cost(objects: &Objects) -> (Duration, usize) {
    let snapshot = objects.snapshot();
    let lookup = objects.lookup();
    let start = cpu_time();
    let plan = plan(&snapshot, &lookup);
    (cpu_time() - start, json_bytes(&plan.workloads[0].config))
}

#[tokio::test]
async fn objects_past_a_limit_are_refused_alone() {
    let (base, _a, _b) = with_backends(Objects::new("").and([site("shop", &[])])).await;
    let plain = |n| format!("/p{n}");
    let regex = [("use-regex", "true")];
    let url = format!("https://new.test/{}", "x".repeat(100_000));
    let sessions = [
        ("affinity", "cookie"),
        ("session-cookie-domain", &url[..4000]),
        ("denylist-source-range", "10.0.0.1"),
    ];
    let mut proxy = Proxy::start(&base).await;
    for (large, limit, status) in [
        (with_paths(1000, plain, &[("permanent-redirect", &url)]), "the limit is 4096", "503"),
        (with_paths(1, |_| format!("/p{}", r"[\S]".repeat(5000)), &regex), "the limit is 4096", "200"),
        (with_paths(100, |n| format!("/p{n}((a{{99}}){{99}}){{99}}"), &regex), "limited to 8388608", "200"),
        (with_paths(5000, plain, &sessions), "the limit is 16777216", "503"),
    ] {
        let objects = base.clone().and([large]);
        let (time, bytes) = cost(&objects);
        assert!(time < Duration::from_secs(2) && bytes < 1 << 20, "{limit}: {time:?}, {bytes} bytes");
        assert!(has_warning(&objects, limit), "{limit}: {:?}", objects.warnings());
        assert!(
            objects.warnings().len() <= 20 && objects.warnings().iter().all(|warning| warning.len() < 500)
        );
        proxy.load(&objects).await;
        proxy.check(&[("GET shop.test/", &["a HTTP"]), ("GET shop.test/p1", &[status])]).await;
    }
}

#[tokio::test]
async fn a_wildcard_of_another_namespace_does_not_replace_the_default_certificate() {
    let tls = json!([{"hosts": ["*.app.test"], "secretName": "tls"}]);
    let objects =
        Objects::new("").certificate("app", "tls", "*.app.test").certificate("tenant", "tls", "*.app.test");
    let objects = objects.settings(&[("default-ssl-certificate", "app/tls")]);
    let objects = objects.and([of_tenant(with(site("other", &[]), "/spec/tls", tls)), site("shop.app", &[])]);
    assert!(
        Proxy::start(&objects)
            .await
            .tls("shop.app.test", key_pair(&objects, "tls"), None, false)
            .await
            .is_some()
    );
}

#[tokio::test]
async fn the_variables_of_a_request_are_limited() {
    let snippet = |value: &str| (0..100).map(|n| format!("add_header h{n} {value};")).collect::<String>();
    let groups = snippet("$2");
    let cookies = snippet(&"$cookie_a".repeat(100));
    let path = ("ImplementationSpecific", "/(.*a){20}(b)");
    let objects = Objects::new("").and([
        ingress(
            "groups",
            "groups.test",
            path,
            "a",
            &[("use-regex", "true"), ("configuration-snippet", &groups)],
        ),
        site("cookies", &[("configuration-snippet", &cookies)]),
    ]);
    let (objects, _a, _b) = with_backends(objects).await;
    let proxy = Proxy::start(&objects).await;
    let request = format!("GET groups.test/{}b", "a".repeat(8000));
    let start = cpu_time();
    proxy.check(&[(&request, &["h99: b"]), ("GET cookies.test/", &["400"])]).await;
    assert!(cpu_time() - start < Duration::from_secs(1), "{:?}", cpu_time() - start);
}

#[test]
fn objects_that_an_ingress_refers_to_count() {
    let ports = Value::from_iter((1..=100).map(|port| json!({"name": format!("p{port}"), "port": port})));
    let endpoints =
        Value::from_iter((0..2000).map(|n| json!({"addresses": [format!("10.0.{}.{}", n / 250, n % 250)]})));
    let mut objects = Objects::new("").and([
        json!({"kind": "Service", "name": "big", "spec": {"ports": ports}}),
        json!({"kind": "EndpointSlice", "name": "big", "labels": {"kubernetes.io/service-name": "big"},
               "addressType": "IPv4", "ports": ports, "endpoints": endpoints}),
    ]);
    let mut large = with_paths(300, |n| format!("/p{n}"), &[("backend-protocol", "HTTPS")]);
    for (index, name) in ["big.app", "big.app.svc", "big.app.svc.cluster.local"].into_iter().enumerate() {
        objects.add(json!({"kind": "Service", "name": format!("s{index}"), "spec": {"type": "ExternalName", "externalName": name}}));
        for port in 1..=100 {
            let backend = json!({"name": format!("s{index}"), "port": {"number": port}});
            large["spec"]["rules"][0]["http"]["paths"][index * 100 + port - 1]["backend"]["service"] =
                backend;
        }
    }
    let orders = Value::from_iter((0..15_000).map(|_| json!({"secretName": "a"})));
    let objects = objects.secret("users", &[("auth", &":\n".repeat(20_000))]).and([
        large,
        with(site("orders", &[("trireme.io/acme", "true")]), "/spec/tls", orders),
        site("users", &[("auth-type", "basic"), ("auth-secret", "users")]),
    ]);
    let warnings = objects.warnings();
    for (name, limit) in [("large", "16777216"), ("orders", "16777216"), ("users", "10000")] {
        assert!(
            warnings.iter().any(|warning| warning.starts_with(name) && warning.contains(limit)),
            "{warnings:?}"
        );
    }
}

#[test]
fn text_around_a_certificate_does_not_enter_the_table() {
    let objects = Objects::new("").certificate("app", "tls", "a.test");
    let pair = key_pair(&objects, "tls").unwrap();
    let objects = objects.and([with(site("a", &[]), "/spec/tls", json!([{"secretName": "padded"}]))]);
    let padded =
        |chain: String| objects.clone().secret("padded", &[("tls.crt", &chain), ("tls.key", &pair.key)]);
    let noisy = padded(pair.chain.to_string() + &"noise\n".repeat(100_000));
    assert!(cost(&noisy).1 < 5000 && !has_warning(&noisy, "InvalidCertificate"));
    assert!(has_warning(&padded(pair.chain.repeat(200)), "the limit is 65536"));
}

#[test]
fn a_route_that_multiplies_with_hosts_and_listeners_is_refused() {
    let listeners: Value =
        (0..64).map(|n| json!({"name": format!("l{n}"), "port": 8000 + n, "protocol": "HTTP"})).collect();
    let route = |name, rules: Value| {
        let hosts: Value = (0..16).map(|n| format!("h{n}.test")).collect();
        json!({"kind": "HTTPRoute", "name": name, "spec": {"parentRefs": [{"name": "gw"}], "hostnames": hosts, "rules": rules}})
    };
    let headers: Value =
        (0..16).map(|n| json!({"name": format!("h{n}"), "value": "x".repeat(4000)})).collect();
    let folding = json!({"type": "RegularExpression", "value": format!("(?i){}", r"[\S]".repeat(300))});
    let objects = Objects::new("").and([
        json!({"kind": "Gateway", "name": "gw", "spec": {"gatewayClassName": "trireme", "listeners": listeners}}),
        route("large", json!([{"matches": [{"headers": headers}]}])),
        route("folding", json!([{"matches": [{"path": folding}]}])),
        route("small", json!([{}])),
    ]);
    let (time, bytes) = cost(&objects);
    assert!(time < Duration::from_secs(2) && bytes < 1 << 20, "{time:?}, {bytes} bytes");
    let accepted = |name: &str| {
        let update = objects
            .plan()
            .statuses
            .into_iter()
            .find(|update| update.object.metadata.name.as_deref() == Some(name));
        update.unwrap().status["parents"][0]["conditions"][0].to_string()
    };
    assert!(accepted("large").contains("the limit is 16777216") && accepted("folding").contains("limit of"));
    assert!(accepted("small").contains("True"));
}

#[test]
fn the_work_grows_with_the_objects() {
    let ranges = (0..500).map(|n| format!("10.{}.{}.0/24", n / 256, n % 256)).collect::<Vec<_>>().join(",");
    let one_large = |count| {
        Objects::new("").and([with_paths(
            count,
            |n| format!("/p{n}"),
            &[("whitelist-source-range", &ranges)],
        )])
    };
    let many = |count| {
        let mut objects = Objects::new("");
        for n in 0..count {
            let path = ("ImplementationSpecific", &*format!("/app{n}(/|$)(.*)"));
            objects.push(ingress(&format!("i{n}"), "shop.test", path, "a", &[("rewrite-target", "/$2")]));
        }
        objects
    };
    for (make, usual) in [(&one_large as &dyn Fn(usize) -> Objects, 1000), (&many, 200)] {
        let ((short, small), (long, large)) = (cost(&make(usual)), cost(&make(10 * usual)));
        assert!(
            long < 25 * short && large < 11 * small && large < 1000 * 10 * usual,
            "{short:?} {long:?} {small} {large}"
        );
    }
}
