//! A namespace uses the hosts and Services of another only with its consent, or if it did so before the upgrade.

use super::{
    lab::{Backend, Proxy, key_pair, with_backends},
    objects::{Objects, ingress, site, with},
};
use crate::plan::ingress::upgrade;
use serde_json::{Value, json};

const ROOT: (&str, &str) = ("Prefix", "/");
const PROXY: &str = "trireme-ingress";
const SHARE: &str = "trireme.io/share-hosts-with";

fn of_tenant(object: Value) -> Value {
    with(object, "/namespace", json!("tenant"))
}

fn tenant_path(name: &str, host: &str, path: &str) -> Value {
    of_tenant(ingress(name, host, ("Prefix", path), "b", &[]))
}

/// Adds the Services `a` and `b` to the namespace `app`, and the latter also to `tenant`.
async fn with_tenant(objects: Objects) -> (Objects, Backend, Backend) {
    let (objects, a, b) = with_backends(objects).await;
    let objects = objects.with(&format!(
        "{{kind: Service, namespace: tenant, name: b, spec: {{ports: [{{port: 80}}]}}}}\n\
         {{kind: EndpointSlice, namespace: tenant, name: b, labels: {{kubernetes.io/service-name: b}}, addressType: IPv4,
           ports: [{{port: {}}}], endpoints: [{{addresses: [127.0.0.1]}}]}}",
        b.address.port()
    ));
    (objects, a, b)
}

fn annotations<'o>(objects: &'o mut Objects, kind: &str, name: &str) -> &'o mut Value {
    let object =
        objects.0.iter_mut().find(|object| object["kind"] == kind && object["metadata"]["name"] == name);
    &mut object.unwrap()["metadata"]["annotations"]
}

/// Applies the annotations of the upgrade, and returns them.
fn upgrade(objects: &mut Objects) -> Value {
    upgrade_after(objects, String::new())
}

fn upgrade_after(objects: &mut Objects, refusals: String) -> Value {
    let outdated = [(PROXY.to_owned(), refusals)].into();
    let classes = upgrade::annotations(&objects.snapshot(), &objects.lookup(), &outdated);
    let added = classes.into_iter().next().map(|(_, added)| added).unwrap_or_default();
    for (key, value) in &added {
        annotations(objects, "IngressClass", "trireme")[key] = json!(value);
    }
    json!(added)
}

#[tokio::test]
async fn a_host_is_shared_only_by_its_owner_or_the_class() {
    let regex = ("ImplementationSpecific", "/.*");
    let (base, _a, _b) = with_tenant(Objects::new("").and([
        site("shop", &[]),
        of_tenant(ingress("taker", "shop.test", regex, "b", &[("use-regex", "true"), (SHARE, "*")])),
        site("blog", &[]),
    ]))
    .await;
    let remedy = "kubectl -n app annotate ingress shop 'trireme.io/share-hosts-with=tenant/shop.test'";
    assert!(
        base.warnings().iter().any(|text| text.starts_with("taker HostReserved") && text.ends_with(remedy))
    );
    let mut proxy = Proxy::start(&base).await;
    for (kind, name, value, expected) in [
        ("Ingress", "shop", "", "a HTTP"),
        ("Ingress", "shop", "other, tenant/blog.test", "a HTTP"),
        ("Ingress", "blog", "*", "a HTTP"),
        ("Ingress", "shop", "other, tenant", "b HTTP"),
        ("Ingress", "shop", "tenant/shop.test", "b HTTP"),
        ("Ingress", "shop", "*", "b HTTP"),
        ("IngressClass", "trireme", "other/shop.test", "a HTTP"),
        ("IngressClass", "trireme", "tenant/shop.test", "b HTTP"),
    ] {
        let mut objects = base.clone();
        annotations(&mut objects, kind, name)[SHARE] = value.into();
        proxy.load(&objects).await;
        assert!(proxy.get("GET shop.test/cart").await.contains(expected), "{name}: {value}");
    }
    proxy.load(&base.settings(&[("reserve-hosts", "false")])).await;
    proxy.check(&[("GET shop.test/cart", &["b HTTP"])]).await;
}

#[test]
fn a_refused_ingress_does_not_take_the_host_while_the_owner_replaces_its_own() {
    let taker = |name: &str| tenant_path(name, "shop.test", "/");
    let mut owners = crate::plan::Snapshot::default().owners;
    for (ingresses, expected) in [
        (vec![site("shop", &[]), taker("first")], Some("app")),
        (vec![taker("first")], None),
        (vec![taker("first")], None),
        (vec![taker("first"), site("shop", &[])], Some("app")),
        (vec![taker("again")], Some("tenant")),
    ] {
        let objects = Objects::new("").and(ingresses);
        owners =
            crate::plan::plan(&crate::plan::Snapshot { owners, ..objects.snapshot() }, &objects.lookup())
                .owners;
        assert_eq!(owners[PROXY].get("shop.test").map(String::as_str), expected, "{owners:?}");
    }
}

/// Returns the ways in which the tenant can get requests for the hosts of `app`, and one request for each.
async fn with_shared_hosts() -> (Objects, Backend, Backend, [&'static str; 7]) {
    let default = json!({"defaultBackend": {"service": {"name": "b", "port": {"number": 80}}}});
    let (objects, a, b) = with_tenant(Objects::new("").and([
        site("shop", &[]),
        site("private", &[]),
        ingress("wild", "*.wild.test", ROOT, "a", &[]),
        ingress("any", "", ("Prefix", "/a"), "a", &[]),
        ingress("partial", "partial.test", ("Prefix", "/a"), "a", &[]),
        tenant_path("longer", "shop.test", "/b"),
        tenant_path("solver", "shop.test", "/.well-known/acme-challenge/token"),
        tenant_path("twin", "private.test", "/"),
        tenant_path("below", "b.wild.test", "/"),
        tenant_path("hostless", "", "/b"),
        of_tenant(ingress("aliasing", "own.test", ROOT, "b", &[("server-alias", "alias.wild.test")])),
        of_tenant(ingress("redirecting", "www.to.wild.test", ROOT, "b", &[("from-to-www-redirect", "true")])),
        of_tenant(json!({"kind": "Ingress", "name": "default", "spec": default})),
    ]))
    .await;
    let requests = [
        "GET shop.test/b",
        "GET shop.test/.well-known/acme-challenge/token",
        "GET b.wild.test/",
        "GET unknown.test/b",
        "GET alias.wild.test/",
        "GET to.wild.test/",
        "GET partial.test/other",
    ];
    (objects, a, b, requests)
}

#[tokio::test]
async fn hosts_that_are_shared_at_the_upgrade_stay_shared_and_no_others() {
    let (mut objects, _a, _b, requests) = with_shared_hosts().await;
    let mut proxy = Proxy::start(&objects).await;
    let is_taken = |response: String| response.contains("b HTTP") || response.contains(" 308 ");
    for request in requests {
        assert!(!is_taken(proxy.get(request).await), "{request}");
    }
    assert_eq!(upgrade(&mut objects.clone().settings(&[("reserve-hosts", "true")])), json!({}));
    upgrade(&mut objects);
    assert_eq!(upgrade(&mut objects), json!({}));
    let later = [tenant_path("later", "private.test", "/b"), tenant_path("further", "c.wild.test", "/")];
    let mut objects = objects.and(later);
    proxy.load(&objects).await;
    for request in requests {
        assert!(is_taken(proxy.get(request).await), "{request}");
    }
    proxy.check(&[("GET private.test/b", &["a HTTP"]), ("GET c.wild.test/", &["a HTTP"])]).await;
    // The owner installs its application again.
    objects.add(with(site("shop", &[]), "/name", json!("reinstalled")));
    objects.0.retain(|object| object["metadata"]["name"] != "shop");
    proxy.load(&objects).await;
    proxy.check(&[("GET shop.test/", &["a HTTP"]), ("GET shop.test/b", &["b HTTP"])]).await;
}

#[test]
fn an_upgrade_after_a_rollback_allows_nothing_that_was_refused() {
    let objects = Objects::new("").service("a", "TCP", &[]).and([
        site("shop", &[]),
        site("blog", &[]),
        ingress("wild", "*.wild.test", ROOT, "a", &[]),
        tenant_path("longer", "shop.test", "/b"),
        tenant_path("below", "b.wild.test", "/"),
        of_tenant(site("login", &[("auth-url", "http://a.app.svc/")])),
    ]);
    let refusals = objects.plan().refusals[PROXY].clone().unwrap();
    let mut objects = objects.and([tenant_path("meanwhile", "blog.test", "/b")]);
    let mut owners = objects.clone().settings(&[("reserve-hosts", "false")]).plan().owners;
    assert_eq!(owners[PROXY]["b.wild.test"], "tenant");
    upgrade::forget_refused(&mut owners, &[(PROXY.to_owned(), refusals.clone())].into());
    assert!(!owners[PROXY].contains_key("b.wild.test"));
    assert_eq!(upgrade_after(&mut objects, refusals), json!({SHARE: "app/blog.test,tenant/blog.test"}));
}

#[tokio::test]
async fn a_certificate_for_the_hosts_of_others_stays_in_use_after_the_upgrade() {
    let tls = json!([{"hosts": ["*.app.test"], "secretName": "tls"}]);
    let objects = Objects::new("").certificate("app", "tls", "*.app.test");
    let mut objects =
        objects.and([with(site("platform", &[]), "/spec/tls", tls), of_tenant(site("shop.app", &[]))]);
    for is_upgraded in [false, true] {
        let proxy = Proxy::start(&objects).await;
        assert_eq!(
            proxy.tls("shop.app.test", key_pair(&objects, "tls"), None, false).await.is_some(),
            is_upgraded
        );
        upgrade(&mut objects);
    }
}

#[tokio::test]
async fn auth_url_reaches_another_namespace_only_with_its_consent() {
    let guarded =
        |name, key, url| of_tenant(ingress(name, &format!("{name}.test"), ROOT, "b", &[(key, url)]));
    let (mut objects, _a, _b) = with_tenant(Objects::new("").and([
        guarded("own", "auth-url", "http://b.tenant.svc/"),
        guarded("full", "auth-url", "http://a.app.svc.cluster.local./"),
        guarded("short", "auth-url", "http://A.App/"),
        guarded("global", "global-auth-url", "http://a.app.svc/"),
        guarded("chained", "auth-url", "http://login.tenant.svc/"),
        of_tenant(json!({"kind": "Service", "name": "login", "spec": {"type": "ExternalName", "externalName": "a.app.svc"}})),
        of_tenant(ingress("variable", "a.app.svc", ROOT, "b", &[("auth-url", "http://$host/")])),
        guarded("address", "auth-url", "http://10.244.0.9/"),
        guarded("absent", "auth-url", "http://absent.app.svc/"),
        guarded("outside", "auth-url", "http://192.0.2.1/"),
        guarded("public", "auth-url", "https://login.example/"),
    ]))
    .await;
    let closed = |objects: &Objects| {
        let warnings = objects.warnings();
        warnings
            .iter()
            .filter_map(|text| Some(text.split_once(" RequestsRefused")?.0))
            .collect::<Vec<_>>()
            .join(" ")
    };
    let refused_networks = |objects: &Objects| {
        let upstreams = objects.plan().workloads.remove(0).config.upstreams;
        upstreams
            .into_iter()
            .find(|upstream| upstream.name == "login.example:443")
            .unwrap()
            .external
            .unwrap()
            .len()
    };
    assert_eq!(closed(&objects), "full short global chained variable address absent");
    assert!(
        objects.warnings()[0]
            .contains("-n app annotate service a trireme.io/allow-external-name-from=tenant")
    );
    assert_eq!(refused_networks(&objects), 1);
    let mut proxy = Proxy::start(&objects).await;
    proxy.check(&[("GET own.test/", &["b HTTP"]), ("GET full.test/", &["503"])]).await;

    let mut allowed = objects.clone();
    annotations(&mut allowed, "Service", "a")["trireme.io/allow-external-name-from"] = "tenant".into();
    assert_eq!(closed(&allowed), "address absent");
    proxy.load(&allowed).await;
    proxy.check(&[("GET full.test/", &["b HTTP"]), ("GET chained.test/|status-a: 401", &["401"])]).await;

    let added = upgrade(&mut objects).to_string();
    assert!(!added.contains("192.0.2.1") && !added.contains("b.tenant"), "{added}");
    assert_eq!((closed(&objects).as_str(), refused_networks(&objects)), ("absent", 0));
    let objects = objects.and([guarded("later", "auth-url", "http://b.app.svc/")]);
    proxy.load(&objects).await;
    proxy.check(&[("GET full.test/", &["b HTTP"]), ("GET later.test/", &["503"])]).await;
}

#[tokio::test]
async fn the_authorization_server_of_the_class_serves_all_namespaces() {
    let objects = Objects::new("").settings(&[("global-auth-url", "http://a.app.svc/")]);
    let (objects, _a, _b) = with_tenant(objects.and([tenant_path("site", "site.test", "/")])).await;
    let rows: [(_, &[_]); 2] = [("GET site.test/", &["b HTTP"]), ("GET site.test/|status-a: 401", &["401"])];
    Proxy::start(&objects).await.check(&rows).await;
}
