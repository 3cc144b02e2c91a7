//! Service account tokens: their properties, and the rejection of all kinds of invalid tokens.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use crate::support::bearer::BearerClient;
use crate::support::jwt::{SigningKey, now, part, read};
use crate::support::{Client, Cluster};

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";

async fn request(admin: &Client, account: &str, spec: Value) -> Value {
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
    admin.post(&format!("{ACCOUNTS}/{account}/token"), &request).await.expect(201)
}

fn token_of(answer: &Value) -> String {
    answer["status"]["token"].as_str().unwrap().to_owned()
}

async fn review(admin: &Client, token: &str) -> Value {
    let review =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
    admin.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await.expect(201)["status"].clone()
}

async fn account(admin: &Client, name: &str) {
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}});
    admin.post(ACCOUNTS, &account).await.expect(201);
}

/// Returns tokens that are signed with the cluster's key but have one invalid property.
fn tokens_with_invalid_claims(key: &SigningKey, good: &Value) -> Vec<(&'static str, String, &'static str)> {
    let with = |pointer: &str, value: Value| {
        let mut claims = good.clone();
        let (of, name) = pointer.rsplit_once('/').unwrap();
        claims.pointer_mut(of).unwrap()[name] = value;
        key.token(&claims)
    };
    let without = |name: &str| {
        let mut claims = good.clone();
        claims.as_object_mut().unwrap().remove(name);
        key.token(&claims)
    };
    let header = json!({"alg": "ES256", "kid": key.id});
    let text = good.to_string();
    let twice = format!("{}, \"sub\": \"system:admin\"}}", text.trim_end_matches('}'));
    let twice = format!("{twice}{}", "}".repeat(text.len() - text.trim_end_matches('}').len() - 1));
    vec![
        ("expired", with("/exp", json!(now() - 61)), "has expired"),
        ("not yet valid", with("/nbf", json!(now() + 120)), "is not valid yet"),
        ("issued in the future", with("/iat", json!(now() + 120)), "is issued in the future"),
        ("without an end", without("exp"), "has no expiry"),
        ("for another audience", with("/aud", json!(["vault"])), "is invalid for the target audiences"),
        ("for no audience", with("/aud", json!([])), "is invalid for the target audiences"),
        ("of another issuer", with("/iss", json!("https://elsewhere")), "invalid bearer token"),
        ("namespace swapped", with("/kubernetes.io/namespace", json!("kube-system")), "sub claim is invalid"),
        (
            "subject swapped",
            with("/sub", json!("system:serviceaccount:kube-system:default")),
            "sub claim is invalid",
        ),
        ("account without uid", with("/kubernetes.io/serviceaccount/uid", Value::Null), "claim is missing"),
        (
            "account of another uid",
            with("/kubernetes.io/serviceaccount/uid", json!("0")),
            "does not match claim",
        ),
        ("bound to a pod without uid", with("/kubernetes.io/pod", json!({"name": "p"})), "claim is missing"),
        ("bound to no pod", with("/kubernetes.io/pod", json!({"name": "p", "uid": "1"})), "does not exist"),
        ("a claim twice", key.sign(&header, &URL_SAFE_NO_PAD.encode(twice)), "duplicate name"),
        ("claims that are a list", key.sign(&header, &part(&json!([good]))), "expected an object"),
    ]
}

/// Returns tokens with an invalid signature or format.
fn tokens_with_invalid_signature(
    key: &SigningKey,
    good: &Value,
) -> Vec<(&'static str, String, &'static str)> {
    let foreign = SigningKey::new("foreign");
    let same_name = SigningKey::new(&key.id);
    let claims = part(good);
    let none = |alg: &str| format!("{}.{claims}.", part(&json!({"alg": alg, "kid": key.id})));
    let hmac = {
        let signed = format!("{}.{claims}", part(&json!({"alg": "HS256", "kid": key.id})));
        let secret = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, key.public());
        let signature = ring::hmac::sign(&secret, signed.as_bytes());
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    };
    let signed = key.token(good);
    let cut = signed[..signed.len() - 2].to_owned();
    let mut other = good.clone();
    other["sub"] = "system:serviceaccount:default:root".into();
    let swapped = signed.replace(&claims, &part(&other));
    vec![
        ("algorithm none", none("none"), "signed by another key or algorithm"),
        ("algorithm None", none("None"), "signed by another key or algorithm"),
        ("HS256 with the public key", hmac, "signed by another key or algorithm"),
        ("an unknown key", foreign.token(good), "signed by another key or algorithm"),
        ("another cluster's key by our key's name", same_name.token(good), "signature does not verify"),
        ("claims exchanged", swapped, "signature does not verify"),
        ("signature cut", cut, "signature does not verify"),
        ("no base64", format!("{}.$$$.x", part(&json!({"alg": "ES256"}))), "not base64url"),
        ("not JSON", "aaaa.bbbb.cccc".to_owned(), "is not JSON"),
        ("oversized", format!("{signed}{}", "A".repeat(17_000)), "longer than"),
        ("no token at all", "secret".to_owned(), "invalid bearer token"),
        ("an unknown bootstrap token", "abcdef.0123456789abcdef".to_owned(), "no such bootstrap token"),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_tokens_are_rejected() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let real = token_of(&request(&admin, "default", json!({})).await);
    let (header, claims) = read(&real);
    let pem = std::fs::read_to_string(cluster.dir.path().join("pki/sa.key")).unwrap();
    let key = SigningKey::read(header["kid"].as_str().unwrap(), &pem);
    let mut client = BearerClient::connect(&cluster).await;
    assert!(client.whoami(&real).await.is_ok());
    assert!(client.whoami(&key.token(&claims)).await.is_ok(), "the test signs as the cluster does");
    for (what, token, expected) in tokens_with_invalid_claims(&key, &claims)
        .into_iter()
        .chain(tokens_with_invalid_signature(&key, &claims))
    {
        assert_eq!(client.whoami(&token).await, Err(401), "{what}");
        let status = review(&admin, &token).await;
        let stopped = status["error"].as_str().unwrap_or_default().to_owned();
        println!("{what}: {stopped}");
        assert!(status["authenticated"].is_null() && stopped.contains(expected), "{what}: {status}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_invalid_after_their_bound_object_is_deleted() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    account(&admin, "cart").await;
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
        "spec": {"serviceAccountName": "cart", "nodeName": "n1", "containers": [{"name": "c", "image": "busybox"}]},
    });
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}});
    admin.post("/api/v1/nodes", &node).await.expect(201);
    admin.post("/api/v1/namespaces/default/pods", &pod).await.expect(201);
    admin.post("/api/v1/namespaces/default/secrets", &secret).await.expect(201);
    let mut client = BearerClient::connect(&cluster).await;
    for (kind, name, path) in [
        ("Pod", "p", "/api/v1/namespaces/default/pods/p?gracePeriodSeconds=0"),
        ("Secret", "s", "/api/v1/namespaces/default/secrets/s"),
        ("Node", "n1", "/api/v1/nodes/n1"),
        ("", "cart", "/api/v1/namespaces/default/serviceaccounts/cart"),
    ] {
        let spec = match kind {
            "" => json!({}),
            kind => json!({"boundObjectRef": {"apiVersion": "v1", "kind": kind, "name": name}}),
        };
        let token = token_of(&request(&admin, "cart", spec).await);
        let user = client.whoami(&token).await.unwrap();
        let extra = |key: &str| user["extra"][format!("authentication.kubernetes.io/{key}")][0].clone();
        match kind {
            "Pod" => assert_eq!([extra("pod-name"), extra("node-name")], ["p", "n1"]),
            "Node" => assert_eq!(extra("node-name"), "n1"),
            _ => assert_eq!(extra("pod-name"), Value::Null),
        }
        admin.delete(path).await.expect(200);
        assert_eq!(client.whoami(&token).await, Err(401), "{kind}");
        println!("{kind} deleted: {}", review(&admin, &token).await["error"]);
    }
    cluster.stop().await;
}

async fn secret(admin: &Client, name: &str, account: &str) {
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": name, "annotations": {"kubernetes.io/service-account.name": account}},
    });
    admin.post("/api/v1/namespaces/default/secrets", &secret).await.expect(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn token_secrets_are_filled_in_and_deleted_with_their_service_account() {
    use base64::engine::general_purpose::STANDARD;
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    account(&admin, "old").await;
    secret(&admin, "old-token", "old").await;
    let watch = "/api/v1/namespaces/default/secrets?watch=1&fieldSelector=metadata.name%3Dold-token";
    let filled = |e: &[Value]| e.iter().any(|e| e["object"]["data"]["token"].is_string());
    let events = admin.watch(watch, filled).await;
    let object = &events.last().unwrap()["object"];
    let data = |name: &str| {
        let text = object["data"][name].as_str().unwrap();
        String::from_utf8(STANDARD.decode(text).unwrap()).unwrap()
    };
    assert_eq!((data("namespace").as_str(), data("ca.crt")), ("default", cluster.pki.ca_pem().to_owned()));
    let token = data("token");
    let (_, claims) = read(&token);
    assert_eq!(claims["iss"], "kubernetes/serviceaccount");
    assert!(claims["exp"].is_null());
    let mut client = BearerClient::connect(&cluster).await;
    let user = client.whoami(&token).await.unwrap();
    assert_eq!(user["username"], "system:serviceaccount:default:old");
    let used = |e: &[Value]| {
        e.iter()
            .any(|e| e["object"]["metadata"]["labels"]["kubernetes.io/legacy-token-last-used"].is_string())
    };
    admin.watch(watch, used).await;

    // The token depends on its Secret: the Secret can be marked as invalid, replaced, or deleted with the service
    // account.
    let path = "/api/v1/namespaces/default/secrets/old-token";
    let label =
        |value: Value| json!({"metadata": {"labels": {"kubernetes.io/legacy-token-invalid-since": value}}});
    admin.merge(path, &label(json!("2026-01-01"))).await.expect(200);
    assert_eq!(client.whoami(&token).await, Err(401));
    let told = review(&admin, &token).await["error"].to_string();
    assert!(told.contains("has been marked invalid"), "{told}");
    admin.merge(path, &label(Value::Null)).await.expect(200);
    assert!(client.whoami(&token).await.is_ok());
    admin.merge(path, &json!({"data": {"token": STANDARD.encode("another")}})).await.expect(200);
    assert_eq!(client.whoami(&token).await, Err(401));
    // Watches from this version, since the Secret may be deleted before the watch starts.
    let version = admin.get(path).await.expect(200)["metadata"]["resourceVersion"].clone();
    admin.delete(&format!("{ACCOUNTS}/old")).await.expect(200);
    let gone = |e: &[Value]| e.iter().any(|e| e["type"] == "DELETED");
    admin.watch(&format!("{watch}&resourceVersion={}", version.as_str().unwrap()), gone).await;
    assert_eq!(client.whoami(&token).await, Err(401));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn token_requests_are_validated() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let post = |metadata: Value, spec: Value| {
        let admin = admin.clone();
        async move {
            let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "metadata": metadata, "spec": spec});
            admin.post(&format!("{ACCOUNTS}/default/token"), &body).await
        }
    };
    let bind = |version: &str, kind: &str| json!({"boundObjectRef": {"apiVersion": version, "kind": kind, "name": "x"}});
    let table = [
        (
            json!({"name": "other"}),
            json!({}),
            422,
            "metadata.name: Invalid value: \"other\": must match the service account name",
        ),
        (json!({"namespace": "other"}), json!({}), 422, "metadata.namespace: Invalid value: \"other\""),
        (json!({"uid": "0"}), json!({}), 409, "the UID in the token request (0) does not match the UID"),
        (
            json!({}),
            json!({"expirationSeconds": 599}),
            422,
            "may not specify a duration less than 10 minutes",
        ),
        (
            json!({}),
            json!({"expirationSeconds": 1_i64 << 33}),
            422,
            "may not specify a duration larger than 2^32 seconds",
        ),
        (
            json!({}),
            bind("apps/v1", "Deployment"),
            400,
            "cannot bind token to object of type apps/v1, Kind=Deployment",
        ),
        (json!({}), bind("v1", "ConfigMap"), 400, "cannot bind token to object of type"),
        (json!({}), bind("v1", "Pod"), 404, "pods \"x\" not found"),
    ];
    for (metadata, spec, code, expected) in table {
        let told = post(metadata, spec).await.expect(code)["message"].as_str().unwrap().to_owned();
        assert!(told.contains(expected), "{expected}\n{told}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn token_options_are_applied() {
    let issuers = ["https://one", "https://two"].map(str::to_owned).to_vec();
    let cluster = Cluster::start_with(|config| {
        config.service_account_issuers = issuers;
        config.service_account_jwks_uri = Some("https://elsewhere/keys".to_owned());
        config.max_token_expiration = Some(std::time::Duration::from_secs(7200));
    })
    .await;
    let admin = cluster.admin();
    let body = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": 9000},
    });
    let long = admin.post(&format!("{ACCOUNTS}/default/token"), &body).await;
    let warning = long.headers["warning"].to_str().unwrap().to_owned();
    assert!(warning.contains("requested expiration of 9000 seconds shortened to 7200 seconds"), "{warning}");
    let (_, claims) = read(&token_of(&long.expect(201)));
    assert_eq!(claims["exp"].as_i64().unwrap() - claims["iat"].as_i64().unwrap(), 7200);
    assert_eq!(
        (&claims["iss"], &claims["aud"]),
        (&json!("https://one"), &json!(["https://one", "https://two"]))
    );
    let document = admin.get("/.well-known/openid-configuration").await;
    assert_eq!(document.headers["cache-control"], "public, max-age=3600");
    let document = document.expect(200);
    assert_eq!(
        (&document["issuer"], &document["jwks_uri"]),
        (&json!("https://one"), &json!("https://elsewhere/keys"))
    );
    let keys = admin.get("/openid/v1/jwks").await;
    assert_eq!(keys.headers["content-type"], "application/jwk-set+json");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_requested_by_admission_have_extended_lifetime() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
        "spec": {"containers": [{"name": "c", "image": "i"}]},
    });
    admin.post("/api/v1/namespaces/default/pods", &pod).await.expect(201);
    let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "p"});
    // Tokens are only extended if they have the properties that admission requests for pods, with this API as
    // audience.
    let table = [
        (json!({"expirationSeconds": 3607, "boundObjectRef": bound}), true),
        (json!({"expirationSeconds": 3600, "boundObjectRef": bound}), false),
        (json!({"expirationSeconds": 3607}), false),
        (json!({"expirationSeconds": 3607, "boundObjectRef": bound, "audiences": ["vault"]}), false),
    ];
    for (spec, extended) in table {
        let answer = request(&admin, "default", spec.clone()).await;
        let (_, claims) = read(&token_of(&answer));
        let end: jiff::Timestamp = answer["status"]["expirationTimestamp"].as_str().unwrap().parse().unwrap();
        let seconds = |end: i64| end - claims["iat"].as_i64().unwrap();
        let requested = spec["expirationSeconds"].as_i64().unwrap();
        assert_eq!(seconds(end.as_second()), requested, "{spec}");
        let life = if extended { 365 * 24 * 3600 } else { requested };
        assert_eq!(seconds(claims["exp"].as_i64().unwrap()), life, "{spec}");
        let warning = claims["kubernetes.io"]["warnafter"].as_i64().map(seconds);
        assert_eq!(warning, extended.then_some(requested), "{spec}");
    }
    cluster.stop().await;
}
