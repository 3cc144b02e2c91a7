//! The parts of snippets that plain nginx cannot judge: restrictions, tenants, TLS to backends, and unsupported directives.

use super::{
    lab::{Backend, Proxy, key_pair, send, with_backends},
    objects::{Objects, ingress, site, with},
};
use serde_json::json;

const LOGIN: (&str, &str) = ("auth-url", "http://b.app.svc/");

#[tokio::test]
async fn snippets_lift_no_restriction_of_another_path() {
    let public = "if ($request_uri ~ ^/public/) { return 200; }\nif ($http_x_deny) { return 403; }";
    let rewrites = "rewrite ^/to/(.*) /admin/$1 last; rewrite ^/up/(.*)x /a/$1 break; rewrite ^/raw /$http_x_path break;";
    let cors = "if ($request_method = OPTIONS) { return 204; } add_header X-Always 1 always; add_header X-Private 1;";
    let objects = Objects::new("").certificate("app", "ca", "ca.test").and([
        site("open", &[("configuration-snippet", rewrites)]),
        ingress("admin", "open.test", ("Prefix", "/admin"), "a", &[LOGIN]),
        site(
            "login",
            &[LOGIN, ("auth-snippet", public), ("auth-signin", "/start"), ("configuration-snippet", cors)],
        ),
        site("office", &[LOGIN, ("configuration-snippet", "satisfy any; allow 127.0.0.0/8; deny all;")]),
        site(
            "mutual",
            &[
                ("auth-tls-secret", "ca"),
                ("server-snippet", "if ($arg_a) { return 200; } location /x { return 200; }"),
            ],
        ),
        site(
            "nested",
            &[(
                "configuration-snippet",
                "location /metrics { deny all; } location = /up { return 200 yes; }",
            )],
        ),
        // In nginx, the expression for `/` would hide the location.
        site(
            "regex",
            &[("use-regex", "true"), ("server-snippet", "location /metrics { deny all; } location / { }")],
        ),
    ]);
    let (objects, _a, _b) = with_backends(objects).await;
    assert_eq!(objects.warnings(), [""; 0]);
    let rows: &[(&str, &[&str])] = &[
        ("GET open.test/to/x|status-b: 401", &["401"]),
        ("GET open.test/to/x", &["a HTTP/1.1 GET /admin/x\n"]),
        ("GET open.test/up/..x", &["400"]),
        ("GET open.test/raw|x-path: a HTTP/1.1", &["400"]),
        ("GET login.test/public/x|status-b: 401", &["a HTTP", "x-private: 1"]),
        ("GET login.test/public/../x|status-b: 401", &["302", "x-always: 1", "!x-private"]),
        ("GET login.test/x|x-deny: 1", &["403"]),
        ("OPTIONS login.test/x|status-b: 401", &["204", "x-always: 1"]),
        ("GET office.test/|status-b: 401", &["a HTTP"]),
        ("GET mutual.test/x", &["308"]),
        ("GET mutual.test/?a=1", &["308"]),
        ("GET nested.test/metrics/x", &["403"]),
        ("GET nested.test/up", &["200", "yes"]),
        ("GET nested.test/up/x", &["a HTTP"]),
        ("GET regex.test/metrics", &["403"]),
        ("GET regex.test/other", &["a HTTP"]),
    ];
    let proxy = Proxy::start(&objects).await;
    proxy.check(rows).await;
    for request in ["GET mutual.test/x", "GET mutual.test/?a=1"] {
        let response = send(proxy.tls("mutual.test", None, None, false).await.unwrap(), request, "").await;
        assert!(response.contains("client certificate is required"), "{response}");
    }
}

#[tokio::test]
async fn snippets_keep_their_place_among_annotations() {
    let key = ("configuration-snippet", "if ($http_x_key != k) { return 401; }");
    let optional = [("auth-tls-secret", "ca"), ("auth-tls-verify-client", "optional")];
    let canonical = "if ($host != $server_name) { return 301 https://$server_name/; }";
    let versioned = [("rewrite-target", "/$1"), ("configuration-snippet", "rewrite ^/app/(.*) /app/v1/$1;")];
    let objects = Objects::new("").certificate("app", "ca", "ca.test").and([
        site("key", &[key, ("enable-cors", "true")]),
        site(
            "mutual",
            &[optional[0], optional[1], ("server-snippet", "return 200 verify=$ssl_client_verify;")],
        ),
        site("index", &[("configuration-snippet", "if ($request_uri ~ ^(.*/)index$) { return 301 $1; }")]),
        site("cleared", &[LOGIN, ("configuration-snippet", "more_clear_input_headers status-b;")]),
        site("named", &[("server-alias", "alias.test"), ("server-snippet", canonical)]),
        ingress("versioned", "versioned.test", ("ImplementationSpecific", "/app/(.*)"), "a", &versioned),
        site("through", &[key, ("ssl-passthrough", "true")]),
        site("main", &[]),
        ingress(
            "canary",
            "main.test",
            ("Prefix", "/"),
            "b",
            &[key, ("canary", "true"), ("canary-weight", "100")],
        ),
    ]);
    let (objects, _a, _b) = with_backends(objects).await;
    let warnings = objects.warnings();
    assert!(
        matches!(&warnings[..], [a, b] if a.contains("would bypass") && b.contains("gets no requests")),
        "{warnings:?}"
    );
    let rows: &[(&str, &[&str])] = &[
        ("GET key.test/|x-key: k", &["a HTTP"]),
        ("GET key.test/|x-key: k|x-key: other", &["401"]),
        ("OPTIONS key.test/|origin: http://o|access-control-request-method: PUT", &["204"]),
        ("GET index.test//other.test/index", &["location: http://index.test//other.test/"]),
        ("GET cleared.test/|status-b: 401", &["a HTTP"]),
        ("GET alias.test/", &["location: https://named.test/"]),
        ("GET named.test/", &["a HTTP"]),
        ("GET versioned.test/app/x", &["GET /v1/x\n"]),
        ("GET main.test/", &["a HTTP"]),
    ];
    let proxy = Proxy::start(&objects).await;
    proxy.check(rows).await;
    let response =
        send(proxy.tls("mutual.test", None, None, false).await.unwrap(), "GET mutual.test/", "").await;
    assert!(response.ends_with("verify=NONE"), "{response}");
}

#[tokio::test]
async fn a_host_has_the_server_snippet_of_its_first_ingress() {
    let own = "location /lua { content_by_lua_file a; } underscores_in_headers on; sub_filter a b;";
    let other =
        ingress("other", "shop.test", ("Prefix", "/other"), "a", &[("server-snippet", "return 302 /;")]);
    let objects = Objects::new("").and([
        site("shop", &[("server-snippet", own), ("trireme.io/share-hosts-with", "other")]),
        ingress("same", "shop.test", ("Prefix", "/same"), "a", &[("server-snippet", own)]),
        ingress("second", "shop.test", ("Prefix", "/second"), "a", &[("server-snippet", "return 403;")]),
        with(other, "/namespace", json!("other")),
    ]);
    let (objects, _a, _b) = with_backends(objects).await;
    let warnings = objects.warnings().join("\n");
    for part in [
        "shop RequestsRefused: In the location \"/lua\"",
        "shop AnnotationIgnored: These directives of a snippet have no effect: \"sub_filter\"",
        "second AnnotationIgnored: server-snippet has no effect",
        "other RequestsRefused: Only the namespace",
    ] {
        assert!(warnings.contains(part), "{part}\n{warnings}");
    }
    assert!(!warnings.contains("same AnnotationIgnored: server-snippet"));
    let rows: &[(&str, &[&str])] = &[
        ("GET shop.test/|x_a: 1|x_real_ip: 1", &["a HTTP", "> x_a: 1", "!x_real_ip"]),
        ("GET shop.test/lua", &["503"]),
        ("GET shop.test/second", &["a HTTP"]),
        ("GET shop.test/other", &["503"]),
    ];
    Proxy::start(&objects).await.check(rows).await;
}

#[test]
fn unsupported_and_malformed_snippets_close_their_ingress() {
    let long = "set $a 1;".repeat(501);
    for (snippet, reason) in [
        ("real_ip_header CF-Connecting-IP;", "\"real_ip_header CF-Connecting-IP\" is not supported"),
        ("set $proxy_upstream_name other;", "is not supported"),
        ("if (-f $uri) { return 403; }", "is not supported"),
        ("if ($arg_a) { deny all; }", "\"deny all\" is not supported"),
        ("if ($geoip_country_code = XX) { return 403; }", "the variable \"geoip_country_code\""),
        ("allow 10.0.0.1; deny 10.0.0.0/8;", "overlaps"),
        ("access_by_lua_block { ngx.exit(403) }", "Lua"),
        ("location /a { deny all;", "not closed"),
        ("deny all; }", "has no block"),
        ("return 200 'a;", "quote"),
        ("location ~ ( { deny all; }", "regular expression"),
        (&long, "limit of 500"),
    ] {
        for name in ["configuration-snippet", "server-snippet"] {
            let warnings =
                Objects::new("").service("a", "TCP", &[]).and([site("i", &[(name, snippet)])]).warnings();
            let is_closed =
                |warning: &String| warning.contains(reason) && warning.ends_with("all requests get 503");
            assert!(warnings.iter().any(is_closed), "{snippet}: {warnings:?}");
        }
    }
}

#[tokio::test]
async fn backends_are_verified_as_annotated() {
    let objects =
        Objects::new("").certificate("app", "inner", "inner.test").certificate("app", "wrong", "inner.test");
    let backend = Backend::start("a", key_pair(&objects, "inner")).await;
    let verified =
        |secret| [("backend-protocol", "HTTPS"), ("proxy-ssl-verify", "on"), ("proxy-ssl-secret", secret)];
    let objects = objects.service("a", "TCP", &[backend.address]).and([
        site("named", &[&verified("app/inner")[..], &[("proxy-ssl-name", "inner.test")]].concat()),
        site(
            "inner",
            &[&verified("inner")[..], &[("configuration-snippet", "proxy_ssl_name $host;")]].concat(),
        ),
        site("unnamed", &verified("inner")),
        site("wrong", &[&verified("wrong")[..], &[("proxy-ssl-name", "inner.test")]].concat()),
    ]);
    assert_eq!(objects.warnings(), [""; 0]);
    let config = objects.plan().workloads.remove(0).config;
    assert!(config.upstreams.iter().all(|upstream| upstream.tls.as_ref().unwrap().identity.is_some()));
    let rows: &[(&str, &[&str])] = &[
        ("GET named.test/", &["a HTTP"]),
        ("GET inner.test/", &["a HTTP"]),
        ("GET unnamed.test/", &["502"]),
        ("GET wrong.test/", &["502"]),
    ];
    Proxy::start(&objects).await.check(rows).await;
}
