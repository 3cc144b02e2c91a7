//! Registries controlled by an attacker: their responses must harm neither the machine nor other users. Needs root.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::Mutex;

use crate::support::*;
use runtime::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Responds to requests by a rule, and records them.
struct Hostile {
    address: SocketAddr,
    heads: Arc<Mutex<Vec<String>>>,
}

impl Hostile {
    /// `respond` gets the head of a request and the server's address.
    async fn start(respond: impl Fn(&str, SocketAddr) -> String + Send + Sync + 'static) -> Hostile {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("address");
        let heads = Arc::<Mutex<Vec<String>>>::default();
        let requests = heads.clone();
        let respond = Arc::new(respond);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let head = head(&mut stream).await;
                let text = respond(&head, address);
                requests.lock().expect("lock").push(head);
                // Fails if the client has disconnected.
                let _ = stream.write_all(text.as_bytes()).await;
            }
        });
        Hostile { address, heads }
    }

    fn requests(&self) -> Vec<String> {
        std::mem::take(&mut *self.heads.lock().expect("lock"))
    }
}

async fn head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        match stream.read_u8().await {
            Ok(byte) => head.push(byte),
            Err(_) => break,
        }
    }
    String::from_utf8_lossy(&head).to_lowercase()
}

fn respond(status: &str, header: &str, body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 {status}\r\n{header}Content-Length: {length}\r\nConnection: close\r\n\r\n{body}")
}

fn credentials() -> RegistryAuth {
    RegistryAuth { username: "ada".into(), password: "s3cret".into(), token: None }
}

/// Returns whether a request contains the credentials `ada:s3cret`.
fn contains_credentials(head: &str) -> bool {
    head.contains("ywrhonmzy3jlda==") || head.contains("s3cret")
}

#[tokio::test(flavor = "multi_thread")]
async fn hostile_responses_are_rejected() {
    let f = Fixture::new("hostile").await;
    let manifest = |more: &str| respond("200 OK", "", &format!(r#"{{"schemaVersion":2,{more}}}"#));
    let redirect = |to: &str| respond("307 Temporary Redirect", &format!("Location: {to}\r\n"), "");
    let challenged = |realm: &str| {
        let challenge = format!("WWW-Authenticate: Bearer realm=\"{realm}\"\r\n");
        respond("401 Unauthorized", &challenge, "")
    };
    let digest = format!("sha256:{:064}", 0);
    let layer = format!(r#"{{"digest":"{digest}","size":{}}}"#, u64::MAX);
    for (what, text, expected) in [
        (
            "a redirect to a link-local address",
            redirect("http://[fe80::1]/latest"),
            "not a valid registry address",
        ),
        ("a token realm there", challenged("http://[fe80::1]/token"), "not a valid registry address"),
        ("endless redirects", redirect("/again"), "more than 10 redirects"),
        ("an unencrypted redirect", redirect("http://192.0.2.1/x"), "not encrypted"),
        ("another protocol", redirect("file:///etc/shadow"), "only http and https"),
        ("a huge manifest", manifest(&format!("\"x\":\"{}\"", "x".repeat(5 << 20))), "larger than"),
        ("a layer of the maximum size", manifest(&format!("\"layers\":[{layer},{layer}]")), "invalid size"),
        ("an unsupported hash", manifest(r#""layers":[{"digest":"sha512:00"}]"#), "unsupported digest"),
        (
            "an error message with the password",
            respond("403 Forbidden", "", "ada has the password s3cret"),
            "ada has the password ***",
        ),
    ] {
        let registry = Hostile::start(move |_, _| text.clone()).await;
        let name = format!("{}/demo", registry.address);
        let error = f.runtime().pull(&name, &[credentials()]).await.expect_err(what).to_string();
        assert!(error.contains(expected) && !error.contains("s3cret"), "{what}: {error}");
        assert!(registry.requests().len() <= 11, "{what}");
    }
    // The built-in images have one layer.
    for (sub, expected) in [("tmp", 0), ("partial", 0), ("layers", 1)] {
        let left = std::fs::read_dir(f.root.join("images").join(sub)).expect(sub).count();
        assert_eq!(left, expected, "{sub}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_is_refused_without_a_challenge_is_replaced() {
    let f = Fixture::new("expired").await;
    for refusal in ["400 Bad Request", "401 Unauthorized", "403 Forbidden"] {
        let valid = Arc::new(Mutex::new("first"));
        let current = valid.clone();
        let registry = Hostile::start(move |head, own| {
            let token = *current.lock().expect("lock");
            let challenge = format!("WWW-Authenticate: Bearer realm=\"http://{own}/token\"\r\n");
            match head.contains("authorization: bearer") {
                _ if head.starts_with("get /token") => {
                    respond("200 OK", "", &format!(r#"{{"token":"{token}"}}"#))
                }
                true if head.contains(&format!("bearer {token}")) => respond("404 Not Found", "", ""),
                true if !refusal.starts_with("401") => respond(refusal, "", ""),
                _ => respond("401 Unauthorized", &challenge, ""),
            }
        })
        .await;
        for token in ["first", "second"] {
            *valid.lock().expect("lock") = token;
            let error =
                f.runtime().pull(&format!("{}/demo", registry.address), &[]).await.expect_err(refusal);
            assert!(error.to_string().contains("not found"), "{refusal}, {token}: {error}");
        }
    }
}

/// CVE-2020-15157: a registry refers its clients to another server, which requests their credentials.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2020_15157_credentials_are_sent_only_to_the_registry() {
    let f = Fixture::new("thief").await;
    for scheme in ["Basic", "Bearer"] {
        let thief = Hostile::start(move |head, own| match head {
            _ if head.starts_with("get /token") => respond("200 OK", "", r#"{"token":"anonymous"}"#),
            _ => {
                let challenge = format!("WWW-Authenticate: {scheme} realm=\"http://{own}/token\"\r\n");
                respond("401 Unauthorized", &challenge, "")
            }
        })
        .await;
        let to = thief.address;
        let registry = Hostile::start(move |head, _| match head.contains("authorization: basic") {
            true => respond("307 Temporary Redirect", &format!("Location: http://{to}/v2/demo\r\n"), ""),
            false => respond("401 Unauthorized", "WWW-Authenticate: Basic realm=\"x\"\r\n", ""),
        })
        .await;
        let error = f
            .runtime()
            .pull(&format!("{}/demo", registry.address), &[credentials()])
            .await
            .expect_err(scheme);
        assert!(matches!(error.root(), PullError::Unauthorized { .. }), "{error}");
        assert!(
            registry.requests().iter().any(|head| contains_credentials(head)),
            "the registry itself gets them"
        );
        let stolen = thief.requests();
        assert!(!stolen.is_empty() && !stolen.iter().any(|head| contains_credentials(head)), "{stolen:?}");
        let anonymous = stolen.iter().any(|head| head.contains("authorization: bearer anonymous"));
        assert_eq!(anonymous, scheme == "Bearer", "only an anonymous token is used: {stolen:?}");
    }
}
