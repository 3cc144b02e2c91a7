//! Restrictions of Ingresses: no way of writing a request gets around them.

use super::{
    lab::{Backend, Proxy, assert_parts, head, send, with_backends},
    objects::{Objects, ingress, site, with},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use gateway::certificates::KeyPair;
use serde_json::json;
use std::process::Command;
use tokio::io::AsyncWriteExt;

const OFFICE: (&str, &str) = ("whitelist-source-range", "192.0.2.0/24");
const LOGIN: (&str, &str) = ("auth-url", "http://b.app.svc.cluster.local/check");
const SPECIFIC: &str = "ImplementationSpecific";

fn basic(credentials: &str) -> String {
    format!("authorization: Basic {}", BASE64_STANDARD.encode(credentials))
}

#[tokio::test]
async fn restricted_paths_do_not_fall_through_to_open_ones() {
    let all = [("use-regex", "true"), ("rewrite-target", "/$1")];
    let objects = Objects::new("").and([
        ingress("all", "regex.test", (SPECIFIC, "/?(.*)"), "a", &all),
        ingress("either", "regex.test", (SPECIFIC, "/(keys|metrics)(/.*)?$"), "a", &[OFFICE]),
        ingress("inner", "regex.test", ("Prefix", "/internal"), "a", &[OFFICE]),
        ingress("as-long", "regex.test", ("Prefix", "/admin"), "a", &[OFFICE]),
        ingress("ahead", "regex.test", (SPECIFIC, "/api/(?!public)"), "a", &[OFFICE]),
        site("plain", &[]),
        ingress("umlaut", "plain.test", (SPECIFIC, "/büro"), "a", &[OFFICE]),
        ingress("colon", "plain.test", ("Prefix", "/wiki/Special:Users"), "a", &[OFFICE]),
        ingress("space", "plain.test", ("Exact", "/my%20files/"), "a", &[OFFICE]),
        site("snippet", &[]),
        ingress("denying", "snippet.test", ("Prefix", "/x"), "a", &[("server-snippet", "auth_jwt realm;")]),
        site("through", &[("ssl-passthrough", "true")]),
        ingress("bypassed", "through.test", ("Prefix", "/admin"), "a", &[OFFICE]),
    ]);
    let (objects, _a, _b) = with_backends(objects).await;
    let proxy = Proxy::start(&objects).await;
    for path in ["keys/1", "metrics", "metrics%0A", "Internal/users", "admin/users", "api/private"] {
        proxy.check(&[(&format!("GET regex.test/{path}"), &["403"])]).await;
    }
    for path in
        ["b%C3%BCro/plan", "b%c3%bcro.php", "büro", "wiki/Special%3AUsers", "my%20files/", "my%20files"]
    {
        proxy.check(&[(&format!("GET plain.test/{path}"), &["403"])]).await;
    }
    let long = format!("GET regex.test/api/{}", "x".repeat(2000));
    proxy
        .check(&[
            ("GET regex.test/api/public", &["a HTTP"]),
            (&long, &["414"]),
            ("GET snippet.test/", &["503"]),
        ])
        .await;
    assert!(
        objects
            .warnings()
            .iter()
            .any(|warning| warning.contains("would bypass the restriction of Ingress/app/bypassed"))
    );
    assert!(proxy.tls("through.test", None, None, false).await.is_none());
}

#[tokio::test]
async fn basic_authentication_admits_only_known_passwords() {
    let hash = "$apr1$12345678$oRnjWzFJKbmNMg6BFMrYW/";
    let file = format!("# Users\r\njane:{hash}:comment\r\nold:plain\r\n");
    let required = [("auth-type", "basic"), ("auth-secret", "file"), ("auth-realm", "Sign in")];
    let with_source =
        |range| [&required[..], &[("satisfy", "any"), ("allowlist-source-range", range)]].concat();
    let objects = Objects::new("").secret("file", &[("auth", &file)]).secret("map", &[("joe", hash)]).and([
        site("file", &required),
        site("map", &[("auth-type", "basic"), ("auth-secret", "app/map"), ("auth-secret-type", "auth-map")]),
        site("near", &with_source("127.0.0.0/8")),
        ingress(
            "solver",
            "far.test",
            ("Prefix", "/.well-known/acme-challenge/"),
            "a",
            &with_source("192.0.2.0/24"),
        ),
        site(
            "passed",
            &[
                required[0],
                required[1],
                ("configuration-snippet", "proxy_set_header Authorization $http_authorization;"),
            ],
        ),
        site("far", &with_source("192.0.2.0/24")),
        with(
            site("foreign", &[("auth-type", "basic"), ("auth-secret", "app/file")]),
            "/namespace",
            json!("other"),
        ),
    ]);
    let (objects, _a, _b) = with_backends(objects).await;
    let proxy = Proxy::start(&objects).await;
    let as_user = |host: &str, credentials| format!("GET {host}.test/|{}", basic(credentials));
    proxy
        .check(&[
            ("GET file.test/", &["401", "www-authenticate: Basic realm=\"Sign in\""]),
            (&as_user("file", "jane:example"), &["a HTTP", "!authorization"]),
            (&as_user("file", "jane:wrong"), &["401"]),
            (&as_user("file", "old:plain"), &["401"]),
            (&as_user("file", "joe:example"), &["401"]),
            (&as_user("map", "joe:example"), &["a HTTP"]),
            ("GET near.test/", &["a HTTP"]),
            ("GET far.test/", &["401"]),
            ("GET far.test/.well-known/acme-challenge/a", &["403"]),
            (&as_user("passed", "jane:example"), &["> authorization: Basic"]),
            (&as_user("far", "jane:example"), &["a HTTP"]),
            (&as_user("foreign", "jane:example"), &["503"]),
        ])
        .await;
    assert!(
        objects
            .warnings()
            .iter()
            .any(|warning| warning.contains("cannot log in: the password hash of \"old\""))
    );
}

const SPLIT_COOKIE: &str = r#"auth_request_set $part $upstream_cookie_name_1;
auth_request_set $user $upstream_http_x_user; # From the approval.
proxy_set_header X-Email "${user}@example.org";
access_by_lua_block {
  if ngx.var.part ~= "" then
    ngx.header["Set-Cookie"] = "name_1=" .. ngx.var.part .. ngx.var.auth_cookie:match("(; .*)")
  end
}"#;

/// Returns Ingresses with the annotations that authorization servers recommend.
fn behind_logins() -> Objects {
    let copied = ("auth-response-headers", "Set-Cookie,X-User,Remote-Groups");
    let snippet = (
        "auth-snippet",
        "proxy_set_header X-Forwarded-Host $http_host;\nproxy_set_header X-Verb $request_method;",
    );
    Objects::new("{kind: ConfigMap, name: extra, data: {X-Extra: $remote_addr}}").and([
        site(
            "authelia",
            &[
                LOGIN,
                ("auth-method", "GET"),
                ("auth-signin", "https://login.test?rm=$request_method"),
                copied,
            ],
        ),
        site(
            "authentik",
            &[
                LOGIN,
                snippet,
                copied,
                ("auth-signin", "https://$host/start?rd=$scheme://$http_host$escaped_request_uri"),
            ],
        ),
        site(
            "oauth2",
            &[("auth-url", "http://b.app.svc$request_uri"), ("configuration-snippet", SPLIT_COOKIE)],
        ),
        site("post", &[LOGIN, ("auth-method", "POST"), ("auth-proxy-set-headers", "extra")]),
        ingress("solver", "authelia.test", ("Exact", "/.well-known/acme-challenge/a"), "a", &[LOGIN]),
    ])
}

#[tokio::test]
async fn authorization_servers_work_with_their_published_settings() {
    let (objects, _a, mut b) = with_backends(behind_logins()).await;
    assert_eq!(objects.warnings(), [""; 0]);
    let mut proxy = Proxy::start(&objects).await;
    let forged = "GET authelia.test/|x_user: admin|remote.groups: admin|remote-groups: admin|proxy: admin|x-scheme: admin|app_key: 1";
    for (request, parts, question) in [
        (
            "PUT authelia.test/x|status-b: 401",
            &["302", "https://login.test?rm=PUT&rd=http://authelia.test%2Fx"][..],
            &["GET /check"][..],
        ),
        (
            forged,
            &["> x-user: b", "> x-request-id: ", "> x-forwarded-scheme: http", "!admin", "!app_key"],
            &["!x_user"],
        ),
        (
            "GET authentik.test/|status-b: 401",
            &["https://authentik.test/start?rd=http://authentik.test%2F\r"],
            &["x-verb: GET"],
        ),
        (
            "GET authentik.test/|reply-b-set-cookie: s=1",
            &["\nset-cookie: s=1"],
            &["x-forwarded-host: authentik.test"],
        ),
        ("GET oauth2.test/x?y|x-email: forged", &["> x-email: b@example.org", "!forged"], &["GET /x?y"]),
        ("GET post.test/|status-b: 403", &["403"], &["POST /check", "x-extra: 127."]),
        ("GET authelia.test/.well-known/acme-challenge/b|status-b: 403", &["403"], &[]),
    ] {
        proxy.check(&[(request, parts)]).await;
        assert_parts(request, &b.requests.recv().await.unwrap(), question);
    }
    proxy.check(&[("GET authelia.test/.well-known/acme-challenge/a|status-b: 403", &["a HTTP"])]).await;
    let global = [("enable-underscores-in-headers", "true"), ("global-auth-url", LOGIN.1)];
    proxy
        .load(
            &objects
                .settings(&global)
                .and([site("any", &[]), site("exempt", &[("enable-global-auth", "false")])]),
        )
        .await;
    proxy
        .check(&[
            (forged, &["app_key", "!admin"]),
            ("GET any.test/|status-b: 403", &["403"]),
            ("GET exempt.test/|status-b: 403", &["a HTTP"]),
        ])
        .await;
}

#[tokio::test]
async fn clients_are_limited_in_rate_and_connections() {
    let rate = [("limit-rpm", "1"), ("limit-burst-multiplier", "2")];
    let objects = Objects::new("").settings(&[("limit-req-status-code", "429")]).and([
        site("rate", &rate),
        site("exempt", &[rate[0], rate[1], ("limit-whitelist", "127.0.0.0/8")]),
        site("one", &[("limit-connections", "1")]),
    ]);
    let (objects, mut a, _b) = with_backends(objects).await;
    let proxy = Proxy::start(&objects).await;
    let mut waiting = proxy.connect(80).await;
    waiting.write_all(head("GET one.test/|wait: 1").as_bytes()).await.unwrap();
    a.requests.recv().await.unwrap();
    proxy.check(&[("GET one.test/", &["503"])]).await;
    drop(waiting);
    test_support::wait::until_async("the end of the request", async || {
        proxy.get("GET one.test/").await.contains("a HTTP")
    })
    .await;
    proxy.check(&[("GET rate.test/", &["a HTTP"][..]); 3]).await;
    proxy.check(&[("GET rate.test/", &["429"])]).await;
    proxy.check(&[("GET exempt.test/", &["a HTTP"][..]); 5]).await;
}

#[tokio::test]
async fn only_trusted_proxies_name_the_client() {
    let secure = with(site("secure", &[]), "/spec/tls", json!([{"secretName": "tls"}]));
    let objects = Objects::new("").certificate("app", "tls", "secure.test").and([
        site("office", &[OFFICE]),
        site("near", &[("whitelist-source-range", "127.0.0.0/8")]),
        secure,
    ]);
    let (objects, _a, _b) = with_backends(objects).await;
    let trusting = |mode, range| objects.clone().settings(&[(mode, "true"), ("proxy-real-ip-cidr", range)]);
    let forwarded = "GET office.test/|x-forwarded-for: 192.0.2.7, 10.0.0.1";
    let https = "GET secure.test/|x-forwarded-proto: https";
    let mut proxy = Proxy::start(&trusting("use-forwarded-headers", "10.0.0.0/8")).await;
    proxy.check(&[(forwarded, &["403"]), (https, &["308"])]).await;
    proxy.load(&trusting("use-forwarded-headers", "10.0.0.0/8,127.0.0.0/8")).await;
    proxy
        .check(&[
            (forwarded, &["> x-forwarded-for: 192.0.2.7\n", "> x-real-ip: 192.0.2.7"]),
            ("GET office.test/|x-forwarded-for: 192.0.2.7, 198.51.100.1", &["403"]),
            (https, &["> x-forwarded-proto: https"]),
            ("GET near.test/|x-forwarded-for: é, 198.51.100.1", &["403"]),
        ])
        .await;
    proxy.load(&trusting("use-proxy-protocol", "127.0.0.0/8")).await;
    let binary =
        [&b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c"[..], &[192, 0, 2, 8, 10, 0, 0, 1, 9, 9, 0, 80]].concat();
    for (header, request, parts) in [
        (
            &b"PROXY TCP4 192.0.2.7 10.0.0.1 999 80\r\n"[..],
            "GET office.test/",
            &["> x-real-ip: 192.0.2.7"][..],
        ),
        (&binary, "GET office.test/", &["> x-real-ip: 192.0.2.8"]),
        (b"PROXY TCP6 2001:db8::1 2001:db8::2 999 80\r\n", forwarded, &["403"]),
        (b"PROXY TCP4 192.0.2.7 10.0.0.1 999 443\r\n", "GET secure.test/", &["> x-forwarded-proto: https"]),
        (b"PROXY UNKNOWN\r\n", "GET office.test/", &["403"]),
        (b"", "GET office.test/", &["!HTTP"]),
    ] {
        let mut stream = proxy.connect(80).await;
        stream.write_all(header).await.unwrap();
        assert_parts(request, &send(stream, request, "").await, parts);
    }
}

#[tokio::test]
async fn rewrites_keep_the_encoding_unless_it_avoids_a_restriction() {
    let objects = Objects::new("").and([
        ingress("open", "a.test", (SPECIFIC, "/api/?(.*)"), "a", &[("rewrite-target", "/$1")]),
        ingress("keys", "a.test", (SPECIFIC, "/api/repos/[^/]+/keys"), "a", &[OFFICE]),
    ]);
    let (objects, _a, _b) = with_backends(objects).await;
    let proxy = Proxy::start(&objects).await;
    proxy
        .check(&[
            ("GET a.test/api/repos/a%2Fb%2B+%24?c=%2F", &["GET /repos/a%2Fb%2B+%24?c=%2F"]),
            ("GET a.test/api//queues/%2F//a%2F%2F", &["GET /queues/%2F/a%2F%2F"]),
            ("GET a.test/api/repos%2Fa%2fkeys", &["403"]),
            ("GET a.test/api/repos/a%2Fb/keys", &["GET /repos/a/b/keys"]),
            ("GET a.test/api%2Frepos/a%2Fb/keys", &["GET /repos/a/b/keys"]),
            ("GET a.test/api/%2Frepos/a%2Fb/keys", &["GET /repos/a/b/keys"]),
            ("GET a.test/api..%2Fx", &["400"]),
            ("GET a.test/api/x/..%3B/y", &["400"]),
        ])
        .await;
}

/// Makes certificates as the usual guides do. With OpenSSL 3.0, those of `x509 -req` without extensions have version 1.
const OPENSSL: &str = r#"
key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
for ca in ca other; do openssl req -x509 $key -keyout $ca.key -out $ca.crt -subj /CN=ca; done
echo extendedKeyUsage=clientAuth >extensions
sign() { openssl req $key -keyout $1.key -subj "/O=Shop, Inc/CN=$1" | openssl x509 -req -CA $2.crt -CAkey $2.key -out $1.crt $3; }
sign plain ca; sign server ca; sign extended ca "-extfile extensions"; sign revoked ca; sign forged other
echo basicConstraints=CA:TRUE >authority
sign lost ca "-extfile authority"; sign below lost "-extfile authority"; sign child lost; sign grandchild below
cat ca.crt lost.crt below.crt >all.crt
printf '[ca]\ndefault_ca=a\n[a]\ndatabase=index\ndefault_md=sha256\n' >conf; touch index
ca="openssl ca -config conf -keyfile ca.key -cert ca.crt"; $ca -revoke revoked.crt; $ca -revoke lost.crt
sign team ca "-extfile authority"; sign member team; cat team.crt >>all.crt
$ca -gencrl -crl_lastupdate 20200101000000Z -crl_nextupdate 20200102000000Z -out old.crl
$ca -gencrl -crldays 1 -out ca.crl"#;

#[tokio::test]
async fn client_certificates_protect_all_paths_of_the_host() {
    test_support::debian::program("openssl", "openssl");
    let directory = tempfile::tempdir().unwrap();
    test_support::run(Command::new("sh").args(["-ec", OPENSSL]).current_dir(&directory));
    let file = |name: &str| std::fs::read_to_string(directory.path().join(name)).unwrap();
    let pair = |name: &str| KeyPair {
        chain: file(&format!("{name}.crt")).into(),
        key: file(&format!("{name}.key")).into(),
    };
    let required = ("auth-tls-secret", "app/ca");
    let objects = Objects::new("")
        .secret("ca", &[("ca.crt", &file("all.crt")), ("ca.crl", &file("ca.crl"))])
        .secret("tls", &[("tls.crt", &file("server.crt")), ("tls.key", &file("server.key"))])
        .and([
            ingress("neighbour", "on.test", ("Prefix", "/other"), "a", &[("ssl-redirect", "false")]),
            with(
                site("on", &[required, ("server-alias", "alias.test")]),
                "/spec/tls",
                json!([{"secretName": "tls"}]),
            ),
            site(
                "optional",
                &[
                    required,
                    ("auth-tls-verify-client", "optional"),
                    ("auth-tls-pass-certificate-to-upstream", "true"),
                ],
            ),
            site(
                "named",
                &[required, ("auth-tls-match-cn", "CN=plain"), ("auth-tls-error-page", "https://help.test")],
            ),
            site("open", &[]),
        ]);
    let a = Backend::start("a", None).await;
    let objects = objects.service("a", "TCP", &[a.address]);
    assert_eq!(objects.warnings(), [""; 0]);
    let proxy = Proxy::start(&objects).await;
    for (name, url, client, parts) in [
        (
            "on",
            "on.test/",
            Some("plain"),
            &["verify: SUCCESS", r"subject-dn: CN=plain,O=Shop\, Inc", "issuer-dn: CN=ca", "!-cert:"][..],
        ),
        ("on", "on.test/other", Some("extended"), &["a HTTP"]),
        ("on", "on.test/other", None, &["400"]),
        ("on", "on.test/", Some("forged"), &["400"]),
        ("on", "on.test/", Some("revoked"), &["400"]),
        ("on", "on.test/", Some("child"), &["400"]),
        ("on", "on.test/", Some("grandchild"), &["400"]),
        ("alias", "alias.test/", None, &["400"]),
        ("alias", "alias.test/", Some("plain"), &["a HTTP"]),
        ("open", "on.test/", Some("plain"), &["421"]),
        ("optional", "optional.test/|ssl-client-subject-dn: forged", None, &["verify: NONE", "!forged"]),
        ("optional", "optional.test/", Some("plain"), &["ssl-client-cert: -----BEGIN%20CERTIFICATE-----%0A"]),
        ("optional", "optional.test/", Some("forged"), &["400"]),
        ("named", "named.test/", Some("plain"), &["a HTTP"]),
        ("named", "named.test/", Some("extended"), &["403"]),
        ("named", "named.test/", None, &["302", "https://help.test"]),
    ] {
        let stream = proxy.tls(&format!("{name}.test"), None, client.map(pair), false).await.unwrap();
        assert_parts(&format!("{url} {client:?}"), &send(stream, &format!("GET {url}"), "").await, parts);
    }
    proxy.check(&[("GET on.test/other", &["400"])]).await;
}

#[tokio::test]
async fn an_expired_revocation_list_refuses_the_clients_below_its_ca() {
    test_support::debian::program("openssl", "openssl");
    let directory = tempfile::tempdir().unwrap();
    test_support::run(Command::new("sh").args(["-ec", OPENSSL]).current_dir(&directory));
    let file = |name: &str| std::fs::read_to_string(directory.path().join(name)).unwrap();
    let a = Backend::start("a", None).await;
    for (lists, warnings, response) in
        [(file("old.crl"), 1, "400"), ([file("ca.crl"), file("old.crl")].concat(), 0, "a HTTP")]
    {
        let objects = Objects::new("")
            .secret("ca", &[("ca.crt", &file("all.crt")), ("ca.crl", &lists)])
            .secret("tls", &[("tls.crt", &file("server.crt")), ("tls.key", &file("server.key"))])
            .and([with(
                site("on", &[("auth-tls-secret", "app/ca")]),
                "/spec/tls",
                json!([{"secretName": "tls"}]),
            )])
            .service("a", "TCP", &[a.address]);
        assert_eq!(objects.warnings().concat().matches("RevocationListExpired").count(), warnings);
        let proxy = Proxy::start(&objects).await;
        for client in ["plain", "member"] {
            let pair = KeyPair {
                chain: file(&format!("{client}.crt")).into(),
                key: file(&format!("{client}.key")).into(),
            };
            let stream = proxy.tls("on.test", None, Some(pair), false).await.unwrap();
            assert_parts(client, &send(stream, "GET on.test/", "").await, &[response]);
        }
    }
}
