//! Tokens of external issuers and of a webhook, anonymous requests, and configuration reloads.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use apiserver::{Config, StartError, TokenReviewVersion, TokenWebhookConfig};
use pki::Pki;
use serde_json::{Value, json};
use test_support::wait;

use crate::support::bearer::BearerClient;
use crate::support::https::HttpsServer;
use crate::support::jwt::{SigningKey, now};
use crate::support::{Cluster, loopback};

/// Token issuer that publishes its keys.
struct Issuer {
    https: HttpsServer,
    keys: Arc<Mutex<Vec<Value>>>,
}

impl Issuer {
    async fn start(pki: &Pki) -> Issuer {
        let keys = Arc::new(Mutex::new(Vec::new()));
        let https = HttpsServer::start(pki, |_, _| (503, Value::Null)).await;
        let url = https.url.clone();
        let published = keys.clone();
        https.set_handler(move |path, _| match path {
            "/.well-known/openid-configuration" => {
                (200, json!({"issuer": url, "jwks_uri": format!("{url}/keys")}))
            }
            "/keys" => (200, json!({"keys": *published.lock().unwrap()})),
            _ => (404, Value::Null),
        });
        Issuer { https, keys }
    }

    fn publish(&self, keys: &[&SigningKey]) {
        *self.keys.lock().unwrap() = keys.iter().map(|key| key.web_key()).collect();
    }

    /// Returns an entry of `jwt` in the AuthenticationConfiguration.
    fn entry(&self, pki: &Pki, mappings: Value) -> Value {
        json!({
            "issuer": {"url": self.https.url, "audiences": ["cluster"], "certificateAuthority": pki.ca_pem()},
            "claimMappings": mappings,
        })
    }

    fn claims(&self, name: &str) -> Value {
        json!({"iss": self.https.url, "aud": "cluster", "sub": name, "exp": now() + 600, "groups": ["devs"]})
    }
}

fn file(jwt: &[Value], more: Value) -> String {
    let mut file = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": jwt,
    });
    for (name, value) in more.as_object().into_iter().flatten() {
        file[name] = value.clone();
    }
    file.to_string()
}

/// Directory for the configuration, and keys for the parts that must exist before the cluster.
struct TestDir {
    dir: tempfile::TempDir,
    pki: Pki,
}

impl TestDir {
    fn new() -> TestDir {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::create(&dir.path().join("keys")).unwrap();
        TestDir { dir, pki }
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(self.dir.path().join("next"), text).unwrap();
        std::fs::rename(self.dir.path().join("next"), &path).unwrap();
        path
    }

    async fn start(&self, change: impl FnOnce(&mut Config)) -> Cluster {
        Cluster::start_with(change).await
    }
}

/// Repeats a request until the server accepts the token: it fetches the issuer's keys in the background.
async fn wait_until_accepted(client: &mut BearerClient, token: &str) -> Value {
    wait::until_async("the token is accepted", async || {
        client.whoami(token).await.map_err(|refusal| format!("{refusal:?}"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn token_algorithms_can_be_restricted() {
    let place = TestDir::new();
    let issuer = Issuer::start(&place.pki).await;
    let key = SigningKey::new("k1");
    issuer.publish(&[&key]);
    let text =
        file(&[issuer.entry(&place.pki, json!({"username": {"claim": "sub", "prefix": ""}}))], json!({}));
    let cluster = place
        .start(|config| {
            config.authentication_text = Some(text);
            config.token_algorithms = vec!["RS256".to_owned(), "ES512".to_owned()];
        })
        .await;
    let review = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview",
        "spec": {"token": key.token(&issuer.claims("ada"))},
    });
    let answer =
        cluster.admin().post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await.expect(201);
    let message = answer["status"]["error"].as_str().unwrap_or_default().to_owned();
    assert!(
        message.contains("unsupported algorithm, expected [\"RS256\", \"ES512\"] got \"ES256\""),
        "{answer}"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_of_configured_issuers_are_accepted() {
    let place = TestDir::new();
    let one = Issuer::start(&place.pki).await;
    let two = Issuer::start(&place.pki).await;
    let key = SigningKey::new("k1");
    let other = SigningKey::new("k2");
    one.publish(&[&key]);
    two.publish(&[&other]);
    let by_claim =
        json!({"username": {"claim": "sub", "prefix": "one:"}, "groups": {"claim": "groups", "prefix": ""}});
    let by_cel = json!({"username": {"expression": "'two:' + claims.sub"}});
    let text = file(&[one.entry(&place.pki, by_claim), two.entry(&place.pki, by_cel)], json!({}));
    let path = place.write("authn.yaml", &text);
    let cluster = place.start(|config| config.authentication_config = Some(path)).await;
    let mut client = BearerClient::connect(&cluster).await;

    let ada = wait_until_accepted(&mut client, &key.token(&one.claims("ada"))).await;
    assert_eq!(ada, json!({"username": "one:ada", "groups": ["devs", "system:authenticated"]}));
    let bob = wait_until_accepted(&mut client, &other.token(&two.claims("bob"))).await;
    assert_eq!(bob["username"], "two:bob");

    let with = |name: &str, value: Value| {
        let mut claims = one.claims("eve");
        claims[name] = value;
        claims
    };
    let table = [
        ("another issuer's key", other.token(&one.claims("eve"))),
        ("unknown issuer", key.token(&with("iss", json!("https://elsewhere")))),
        ("the other issuer's name", key.token(&with("iss", json!(two.https.url)))),
        ("wrong audience", key.token(&with("aud", json!(["x"])))),
        ("no audience", key.token(&with("aud", Value::Null))),
        ("expired", key.token(&with("exp", json!(now() - 1)))),
        ("no end", key.token(&with("exp", Value::Null))),
        ("not yet", key.token(&with("nbf", json!(now() + 300)))),
        ("no name", key.token(&with("sub", Value::Null))),
    ];
    for (what, token) in table {
        assert_eq!(client.whoami(&token).await, Err(401), "{what}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unavailable_issuers_do_not_affect_others_and_new_keys_are_fetched() {
    let place = TestDir::new();
    let issuer = Issuer::start(&place.pki).await;
    let key = SigningKey::new("k1");
    let names = json!({"username": {"claim": "sub", "prefix": ""}});
    let text = file(&[issuer.entry(&place.pki, names)], json!({}));
    let path = place.write("authn.yaml", &text);
    // No server listens there.
    let away = issuer.https.url.clone();
    let text = text.replace(&away, &format!("https://{}", crate::support::free_address()));
    std::fs::write(&path, &text).unwrap();
    let watched = path.clone();
    let cluster = place.start(|config| config.authentication_config = Some(watched)).await;
    let mut client = BearerClient::connect(&cluster).await;
    let mut claims = issuer.claims("ada");
    assert_eq!(client.whoami(&key.token(&claims)).await, Err(401));
    cluster.admin().get("/api/v1/namespaces").await.expect(200);

    // The file is corrected: no restart is needed.
    issuer.publish(&[&key]);
    place.write("authn.yaml", &text.replace(text_url(&text), &away));
    claims["iss"] = away.clone().into();
    let user = wait_until_accepted(&mut client, &key.token(&claims)).await;
    assert_eq!(user["username"], "ada");

    // An invalid file changes nothing, and neither does a change of the anonymous authentication.
    place.write("authn.yaml", "jwt: 7");
    place.write("authn.yaml", &file(&[], json!({"anonymous": {"enabled": false}})));
    assert!(client.whoami(&key.token(&claims)).await.is_ok());
    assert_eq!(client.send(&[], "/version", &Value::Null).await.code, 200);
    cluster.stop().await;
}

fn text_url(text: &str) -> &str {
    let begin = text.find("https://127").unwrap();
    let rest = &text[begin..];
    &rest[..rest.find('"').unwrap()]
}

#[tokio::test(flavor = "multi_thread")]
async fn webhook_authenticates_tokens_that_others_do_not_accept() {
    let place = TestDir::new();
    let hook = HttpsServer::start(&place.pki, |_, review| {
        let known = review["spec"]["token"] == "sesame";
        let user = json!({"username": "ali", "groups": ["thieves"], "extra": {"cave": ["open"]}});
        (200, json!({"status": {"authenticated": known, "user": user}}))
    })
    .await;
    let kubeconfig = place.write("hook.kubeconfig", &hook.kubeconfig(&place.pki, "/authenticate"));
    let webhook = TokenWebhookConfig {
        kubeconfig,
        version: TokenReviewVersion::V1beta1,
        cache: TokenWebhookConfig::CACHE,
    };
    let cluster = place.start(|config| config.token_webhook = Some(webhook)).await;
    let mut client = BearerClient::connect(&cluster).await;
    for _ in 0..3 {
        let user = client.whoami("sesame").await.unwrap();
        assert_eq!(user["username"], "ali");
        assert_eq!(user["groups"], json!(["thieves", "system:authenticated"]));
        assert_eq!(user["extra"], json!({"cave": ["open"]}));
    }
    assert_eq!(hook.count(), 1, "the response is cached");
    let (path, review) = hook.requests.lock().unwrap()[0].clone();
    assert_eq!(path, "/authenticate");
    assert_eq!(review["apiVersion"], "authentication.k8s.io/v1beta1");
    assert_eq!(review["spec"]["audiences"], json!(["https://kubernetes.default.svc.cluster.local"]));
    assert_eq!(client.whoami("simsalabim").await, Err(401));
    assert_eq!(client.whoami("simsalabim").await, Err(401));
    assert_eq!(hook.count(), 2, "a no is kept too");
    // Errors are not cached.
    hook.set_handler(|_, _| (403, json!({})));
    assert_eq!(client.whoami("hocuspocus").await, Err(401));
    hook.set_handler(|_, _| (200, json!({"status": {"authenticated": true, "user": {"username": "hou"}}})));
    assert_eq!(client.whoami("hocuspocus").await.unwrap()["username"], "hou");
    // The cluster's own tokens are never sent to the webhook.
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let token = cluster.admin().post(path, &request).await.expect(201)["status"]["token"].clone();
    let before = hook.count();
    assert!(client.whoami(token.as_str().unwrap()).await.is_ok());
    assert_eq!(hook.count(), before);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_requests_can_read_only_public_paths() {
    let place = TestDir::new();
    let path = place.write(
        "authn.yaml",
        &file(&[], json!({"anonymous": {"enabled": true, "conditions": [{"path": "/livez"}]}})),
    );
    let cluster = place.start(|config| config.authentication_config = Some(path)).await;
    let mut client = BearerClient::connect(&cluster).await;
    let mut code = async |path: &str| client.send(&[], path, &Value::Null).await.code.as_u16();
    assert_eq!([code("/livez").await, code("/version").await, code("/api").await], [200, 401, 401]);
    cluster.stop().await;

    // By default anonymous requests are accepted, and may read health and version.
    let cluster = place.start(|_| {}).await;
    let mut client = BearerClient::connect(&cluster).await;
    let mut code = async |path: &str| client.send(&[], path, &Value::Null).await.code.as_u16();
    let codes = [code("/livez").await, code("/version").await, code("/api").await, code("/metrics").await];
    assert_eq!(codes, [200, 200, 403, 403]);
    let refused = client.send(&[], "/api/v1/nodes", &Value::Null).await.expect(403);
    let message = "nodes is forbidden: User \"system:anonymous\" cannot list resource \"nodes\" in API group \"\" at the cluster scope";
    assert_eq!(refused["message"], message);
    cluster.stop().await;

    let cluster = place.start(|config| config.anonymous_auth = Some(false)).await;
    let mut client = BearerClient::connect(&cluster).await;
    assert_eq!(client.send(&[], "/livez", &Value::Null).await.code, 401);
    assert_eq!(client.send(&[("authorization", "Basic eA==")], "/livez", &Value::Null).await.code, 401);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_configuration_files_prevent_the_start() {
    let place = TestDir::new();
    let text = file(&[json!({"issuer": {"url": "http://x"}, "claimMappings": {}})], json!({}));
    let path = place.write("authn.yaml", &text);
    let both = place.write("both.yaml", &file(&[], json!({"anonymous": {"enabled": true}})));
    type Change = Box<dyn Fn(&mut Config)>;
    let table: [(Change, &str); 3] = [
        (Box::new(|c| c.authentication_config = Some("/nowhere/x".into())), "/nowhere/x: No such file"),
        (
            Box::new(move |c| c.authentication_config = Some(path.clone())),
            "jwt[0].issuer.url: Invalid value: \"http://x\": URL scheme must be https",
        ),
        (
            Box::new(move |c| {
                c.authentication_config = Some(both.clone());
                c.anonymous_auth = Some(true);
            }),
            "--anonymous-auth flag cannot be set",
        ),
    ];
    let store_dir = place.dir.path().join("store");
    let store = crate::support::open_store(&place.pki, &store_dir, prometheus::Registry::new()).await;
    for (change, expected) in table {
        let dir = place.dir.path().join("api");
        let mut config = Config::new("s1", loopback(), "10.0.0.1:6443", dir, place.pki.clone());
        change(&mut config);
        let refused = crate::support::start(config, store.clone()).await.err().expect("it does not start");
        assert!(matches!(refused, StartError::Authentication(_)), "{refused}");
        assert!(refused.to_string().contains(expected), "{expected}\n{refused}");
    }
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn distributed_groups_are_fetched_and_verified() {
    let place = TestDir::new();
    let issuer = Issuer::start(&place.pki).await;
    let other = Issuer::start(&place.pki).await;
    let key = SigningKey::new("k1");
    let other_key = SigningKey::new("k2");
    issuer.publish(&[&key]);
    other.publish(&[&other_key]);
    let mut expired = issuer.claims("ada");
    expired["exp"] = (now() - 600).into();
    let responses = json!({
        "/same": key.token(&issuer.claims("ada")), "/other": other_key.token(&other.claims("ada")),
        "/wrong-key": other_key.token(&issuer.claims("ada")), "/expired": key.token(&expired), "/text": "no token",
    });
    let respond =
        move |path: &str, _: &Value| responses.get(path).map_or((404, Value::Null), |r| (200, r.clone()));
    let endpoint = HttpsServer::start(&place.pki, respond).await;
    let mappings =
        json!({"username": {"claim": "sub", "prefix": ""}, "groups": {"claim": "groups", "prefix": "o:"}});
    let text = file(&[issuer.entry(&place.pki, mappings)], json!({}));
    let cluster = place.start(|config| config.authentication_text = Some(text)).await;
    let token = |path: &str| {
        let mut claims = issuer.claims("ada");
        claims.as_object_mut().unwrap().remove("groups");
        claims["_claim_names"] = json!({"groups": "s"});
        claims["_claim_sources"] =
            json!({"s": {"endpoint": format!("{}{path}", endpoint.url), "access_token": "t"}});
        key.token(&claims)
    };
    let mut client = BearerClient::connect(&cluster).await;
    for path in ["/same", "/other"] {
        assert_eq!(wait_until_accepted(&mut client, &token(path)).await["groups"][0], "o:devs", "{path}");
    }
    for path in ["/wrong-key", "/expired", "/text", "/missing"] {
        assert_eq!(client.whoami(&token(path)).await, Err(401), "{path}");
    }
    cluster.stop().await;
}
