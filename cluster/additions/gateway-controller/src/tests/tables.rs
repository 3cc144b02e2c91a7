//! How tables reach the proxies: in parts, with changed endpoints beside them, and in the format of the previous release.

use super::{
    lab::{PORT_OFFSET, Proxy, assert_parts, own_address, send, table_file, with_backends},
    objects::{Objects, ingress, site, with},
};
use crate::backends::Backends;
use crate::plan::{Lookup, secrets::Files};
use gateway::config::{
    ADMIN_PORT, Address,
    files::{self, EndpointChanges, Manifest},
};
use k8s_openapi::ByteString;
use serde_json::json;
use std::process::{Child, Command};
use std::sync::Arc;
use test_support::wait;

const PROXY: &str = "trireme-ingress";

fn files_of(objects: &Objects) -> Files {
    objects.plan().files.remove(0).unwrap()
}

fn write_secret(objects: &mut Objects, name: &str, data: serde_json::Value) {
    let labels = json!({"trireme.io/gateway": PROXY});
    objects.add(
        json!({"kind": "Secret", "namespace": "kube-system", "name": name, "labels": labels, "data": data}),
    );
}

/// Returns the number of hosts in the stored table. It must be complete.
fn stored_hosts(objects: &Objects) -> usize {
    let lookup = objects.lookup();
    let data = |name: &str| {
        lookup.secret("kube-system", name).and_then(|secret| secret.data.clone()).unwrap_or_default()
    };
    let parts: std::collections::BTreeMap<_, _> =
        (0..10).flat_map(|n| data(&format!("{PROXY}.part-{n}"))).collect();
    files::load(&data(PROXY)["routes.json.gz"].0, |name| Ok(parts[name].0.clone())).unwrap().owners.len()
}

#[test]
fn a_large_table_is_stored_in_parts_and_is_complete_after_each_write() {
    let add = |mut objects: Objects, n: usize| {
        // Long random names, so that the certificates do not compress well.
        let names: String =
            (0..3).map(|part| format!("{}.", files::digest(format!("{n} {part}").as_bytes()))).collect();
        objects = objects.certificate("app", &format!("c{n}"), &format!("{names}test"));
        objects.push(with(
            site(&format!("s{n}"), &[]),
            "/spec/tls",
            json!([{"secretName": format!("c{n}")}]),
        ));
        objects
    };
    let mut objects = (0..2500).fold(Objects::new(""), add);
    let mut stored = 0;
    for hosts in [2500, 2501, 2501] {
        let files = files_of(&objects);
        assert!(files.needs_parts_volume);
        let before = objects.clone();
        for (name, data) in &files.parts {
            assert!(data.values().map(|part| part.0.len()).sum::<usize>() <= 1 << 20);
            write_secret(&mut objects, name, json!(data));
            assert!(stored == 0 || stored_hosts(&objects) == stored);
        }
        write_secret(&mut objects, PROXY, json!({"routes.json.gz": ByteString(files.routes.clone())}));
        assert_eq!(stored_hosts(&objects), hosts);
        let parts = files::parts_of(&files.routes);
        let new = parts
            .iter()
            .filter(|part| !before.0.iter().any(|secret| secret["data"].get(part).is_some()))
            .count();
        match stored {
            0 => assert!(parts.len() > 10),
            2500 => assert!(new < parts.len() / 2, "{new} of {} parts have changed", parts.len()),
            _ => assert_eq!(new, 0),
        }
        (objects, stored) = (if stored == 0 { add(objects, 2500) } else { objects }, hosts);
    }
    assert!(files_of(&objects).parts.is_empty());
}

#[tokio::test]
async fn changed_endpoints_apply_until_the_table_that_contains_them_is_loaded() {
    let (objects, a, b) = with_backends(Objects::new("").and([site("shop", &[])])).await;
    let mut proxy = Proxy::start(&objects).await;
    let table = |objects: Objects| table_file(objects.plan().workloads.remove(0).config);
    let first = table(objects.clone());
    let second = table(objects.clone().service("a", "TCP", &[b.address]));
    let change = |proxy: &Proxy, table: &[u8], upstreams: &[(&str, std::net::SocketAddr)]| {
        let upstreams = upstreams
            .iter()
            .map(|(name, address)| (name.to_string(), vec![Address::Socket(*address)]))
            .collect();
        proxy.replace_file(
            "endpoints",
            &files::to_json(&EndpointChanges { table: files::digest(table), upstreams }).unwrap(),
        );
    };
    let until = async |proxy: &Proxy, host: &str, backend: &str| {
        wait::until_async(backend, async || proxy.get(&format!("GET {host}.test/")).await.contains(backend))
            .await;
    };
    change(&proxy, &first, &[("app/a:80", b.address)]);
    until(&proxy, "shop", "b HTTP").await;
    change(&proxy, &first, &[]);
    until(&proxy, "shop", "a HTTP").await;
    change(&proxy, &first, &[("app/a:80", b.address)]);
    until(&proxy, "shop", "b HTTP").await;
    // The changes for the second table arrive before it, and after yet another.
    change(&proxy, &second, &[]);
    proxy.load(&objects.clone().and([site("other", &[])])).await;
    proxy.check(&[("GET other.test/", &["b HTTP"])]).await;
    // Its file arrives before its part.
    let manifest = files::to_json(&Manifest { parts: vec!["part".into()] }).unwrap();
    proxy.replace_file("routes", &manifest);
    change(&proxy, &manifest, &[("app/a:80", a.address)]);
    until(&proxy, "other", "a HTTP").await;
    proxy.replace_file("part", &second);
    until(&proxy, "other", "404").await;
    proxy.check(&[("GET shop.test/", &["a HTTP"])]).await;
    change(&proxy, &manifest, &[]);
    until(&proxy, "shop", "b HTTP").await;
}

#[tokio::test]
async fn a_proxy_reports_which_pods_of_a_service_it_uses() {
    let (objects, ..) = with_backends(Objects::new("").and([site("shop", &[])])).await;
    let proxy = Proxy::start(&objects).await;
    let ask = async |body: &str| {
        let stream = tokio::net::TcpStream::connect((proxy.address, ADMIN_PORT)).await.unwrap();
        send(Box::new(stream), &format!("POST a/endpoints-in-use|content-length: {}", body.len()), body).await
    };
    let backends = r#"[["app/a","127.0.0.1"],["app/a","127.0.0.2"],["app/","127.0.0.1"]]"#;
    assert_parts("before", &ask(backends).await, &["[true,false,false]"]);
    assert_parts("in use", &ask(r#"[["app/a","127.0.0.1"]]"#).await, &["[true]"]);
    assert_parts("invalid", &ask(r#"[["app/a","pod"]]"#).await, &[" 400 ", "invalid list"]);
    let upstreams = [("app/a:80".to_owned(), vec![Address::Socket("127.0.0.2:80".parse().unwrap())])].into();
    proxy.replace_file(
        "endpoints",
        &files::to_json(&EndpointChanges { table: String::new(), upstreams }).unwrap(),
    );
    wait::until_async("the new pod", async || ask(backends).await.ends_with("[false,true,false]")).await;
}

#[test]
fn the_backends_of_a_proxy_are_known_once_its_secrets_have_the_current_endpoints() {
    let [old, new]: [std::net::SocketAddr; 2] =
        ["10.0.0.1:80", "10.0.0.2:80"].map(|text| text.parse().unwrap());
    let shop = || Objects::new("").and([site("shop", &[])]);
    let backends = |objects: &Objects| {
        let lookup = objects.lookup();
        let services = ["a", "unused"].map(|name| Arc::unwrap_or_clone(lookup.service("app", name).unwrap()));
        let slices = ["a", "unused"].into_iter().flat_map(|name| lookup.slices("app", name));
        let secrets = [PROXY, "trireme-ingress.endpoints"].map(|name| lookup.secret("kube-system", name));
        Backends::new(services.into(), slices.map(Arc::unwrap_or_clone).collect())
            .of_proxy(&Vec::from_iter(secrets.iter().filter_map(Option::as_deref)))
            .unwrap()
    };
    let expected = Some(vec![("app/a".to_owned(), new.ip())]);
    for (planned, is_current) in [(vec![old], false), (vec![], false), (vec![new], true)] {
        let mut objects = shop().service("a", "TCP", &[new]).service("unused", "TCP", &[old]);
        let routes = files_of(&shop().service("a", "TCP", &planned)).routes;
        write_secret(&mut objects, PROXY, json!({"routes.json.gz": ByteString(routes)}));
        assert_eq!(backends(&objects), expected.clone().filter(|_| is_current), "{planned:?}");
        let upstreams = [("app/a:80".to_owned(), vec![Address::Socket(new)])].into();
        let changes = files::to_json(&EndpointChanges { table: String::new(), upstreams }).unwrap();
        write_secret(
            &mut objects,
            "trireme-ingress.endpoints",
            json!({"endpoints.json.gz": ByteString(changes)}),
        );
        assert_eq!(backends(&objects), expected, "{planned:?}");
    }
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        _ = (self.0.kill(), self.0.wait());
    }
}

fn with_many_features() -> Objects {
    let ranges = (
        "whitelist-source-range",
        "10.0.0.0/8,192.0.2.0/24,198.51.100.0/24,203.0.113.0/24,172.16.0.0/12,2001:db8::/32",
    );
    let new = [
        ("limit-rps", "1"),
        ("server-alias", "alias.test"),
        ("default-backend", "b"),
        ("upstream-hash-by", "$uri"),
        ("proxy-read-timeout", "99"),
    ];
    Objects::new("").secret("users", &[("auth", "jane:{PLAIN}x")]).settings(&[("use-gzip", "true")]).and([
        site("shop", &new),
        ingress(
            "canary",
            "shop.test",
            ("Prefix", "/"),
            "b",
            &[("canary", "true"), ("canary-by-header", "x-new")],
        ),
        site("office", &[ranges]),
        site("login", &[("auth-url", "http://b.app.svc/"), ("auth-signin", "https://$host/start")]),
        site("header", &[("configuration-snippet", "proxy_set_header X-User '';")]),
        ingress("braces", "regex.test", ("ImplementationSpecific", r"/{id}/[\w-.]+"), "a", &[]),
        site("basic", &[("auth-type", "basic"), ("auth-secret", "users")]),
        ingress(
            "regex",
            "regex.test",
            ("ImplementationSpecific", "/app(/|$)(.*)"),
            "a",
            &[("rewrite-target", "/$2")],
        ),
        site("tuned", &[("proxy-request-buffering", "off"), ("proxy-cookie-path", "/ /a/")]),
        site("added", &[("configuration-snippet", "add_header X-Added 1; expires 1d;")]),
        site("script", &[("server-snippet", "if ($arg_a) { return 403; } location /a { return 200; }")]),
        site("public", &[("auth-url", "http://b.app.svc/"), ("auth-snippet", "if ($arg_a) { return 200; }")]),
        ingress("ahead", "regex.test", ("ImplementationSpecific", "/app/secret(?!s)"), "a", &[ranges]),
    ])
}

#[tokio::test]
#[ignore = "ci: builds the previous release from the git history"]
async fn proxies_of_the_previous_release_serve_the_table() {
    let (objects, _a, _b) = with_backends(with_many_features()).await;
    let file = table_file(objects.plan().workloads.remove(0).config);
    let address = own_address();
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("routes"), &file).unwrap();
    let mut command = Command::new(test_support::releases::previous());
    command.args(["gateway", "--routes=routes", "--access-log=false", &format!("--bind-address={address}")]);
    let _old = Running(command.current_dir(&directory).spawn().unwrap());
    let mut new = Proxy::start(&objects).await;
    new.load_file(&file).await;
    for address in [address, new.address] {
        for (request, part) in [
            ("GET alias.test/", "a HTTP"),
            ("GET shop.test/|x-new: always", "b HTTP"),
            ("GET office.test/", "403"),
            ("GET login.test/|status-b: 401", "https://login.test/start?rd=http://login.test%2F"),
            ("GET basic.test/", "401"),
            ("GET header.test/", "a HTTP"),
            ("GET tuned.test/", "a HTTP"),
            ("GET added.test/", "x-added: 1"),
            ("GET script.test/?a=1", "403"),
            ("GET public.test/?a=1|status-b: 401", "a HTTP"),
            ("GET regex.test/App/x", "GET /x\n"),
            ("GET regex.test/app/secret", "403"),
        ] {
            let connect = async || {
                tokio::net::TcpStream::connect((address, 80 + PORT_OFFSET))
                    .await
                    .map_err(|error| error.to_string())
            };
            let stream = wait::until_async("the proxy", connect).await;
            assert_parts(request, &send(Box::new(stream), request, "").await, &[part]);
        }
    }
}
