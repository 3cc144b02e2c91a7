//! Selects registry credentials for an image by the rules of Docker and Kubernetes. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Secret;
use runtime::RegistryAuth;
use runtime::image::go;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Key of Docker Hub in configuration files.
const DOCKER_HUB: &str = "index.docker.io";

/// Credential, with its source, which determines the pods that may use images pulled with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credential {
    pub auth: RegistryAuth,
    pub source: Source,
}

/// Source of a credential.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Source {
    /// Credential of the node: all its pods may use it.
    Node,
    #[serde(rename_all = "camelCase")]
    Secret {
        namespace: String,
        name: String,
        uid: String,
        /// Detects whether the Secret still contains the same credential.
        credential_hash: String,
    },
    #[serde(rename_all = "camelCase")]
    ServiceAccount { namespace: String, name: String, uid: String },
}

/// Credentials by registry, optionally with a path.
#[derive(Clone, Debug, Default)]
pub struct Keyring {
    entries: BTreeMap<String, Vec<Credential>>,
}

/// Entry of a Docker configuration.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Entry {
    pub username: String,
    pub password: base::Secret,
    /// `USER:PASSWORD` in base64. Overrides the two other fields.
    pub auth: base::Secret,
}

/// Invalid Docker configuration. Its content is not quoted, because it may contain passwords.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidConfig {
    #[error("line {line}, column {column}: the docker configuration is not valid JSON")]
    Syntax { line: usize, column: usize },
    #[error(
        "a value of the docker configuration has the wrong type: each registry needs an object with strings"
    )]
    Type,
}

impl From<serde_json::Error> for InvalidConfig {
    fn from(error: serde_json::Error) -> Self {
        if error.is_data() { Self::Type } else { Self::Syntax { line: error.line(), column: error.column() } }
    }
}

/// `~/.docker/config.json`, as far as Kubernetes reads it.
#[derive(Deserialize)]
struct DockerConfig {
    #[serde(default)]
    auths: BTreeMap<String, Entry>,
}

impl Keyring {
    /// Adds the credentials of a pull secret of either type. Secrets of other types are ignored.
    pub fn add_secret(&mut self, secret: &Secret) -> Result<(), InvalidConfig> {
        let data =
            |key: &str| secret.data.iter().flat_map(|data| data.get(key)).map(|b| b.0.as_slice()).next();
        let entries = match secret.type_.as_deref() {
            Some("kubernetes.io/dockerconfigjson") => data(".dockerconfigjson").map(parse_config),
            Some("kubernetes.io/dockercfg") => data(".dockercfg").map(|bytes| Ok(go::json(bytes)?)),
            _ => None,
        };
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        let meta = &secret.metadata;
        self.add(entries.transpose()?.unwrap_or_default(), |auth| Source::Secret {
            namespace: text(&meta.namespace),
            name: text(&meta.name),
            uid: text(&meta.uid),
            credential_hash: hash(auth),
        });
        Ok(())
    }

    /// Adds entries. `source` returns the source of each.
    pub fn add(&mut self, entries: BTreeMap<String, Entry>, source: impl Fn(&RegistryAuth) -> Source) {
        for (registry, entry) in entries {
            let auth = entry.auth();
            let credential = Credential { source: source(&auth), auth };
            self.entries.entry(key(&registry)).or_default().push(credential);
        }
    }

    /// Credentials for a repository (`docker.io/library/busybox`), the most specific first.
    pub fn lookup(&self, repository: &str) -> Vec<Credential> {
        let matching = self.entries.iter().rev().filter(|(pattern, _)| matches(pattern, repository));
        let found: Vec<Credential> = matching.flat_map(|(_, credentials)| credentials).cloned().collect();
        if found.is_empty() && repository.starts_with("docker.io/") {
            return self.entries.get(DOCKER_HUB).cloned().unwrap_or_default();
        }
        found
    }
}

/// Parses a Docker configuration file.
pub fn parse_config(bytes: &[u8]) -> Result<BTreeMap<String, Entry>, InvalidConfig> {
    Ok(go::json::<DockerConfig>(bytes)?.auths)
}

impl Entry {
    fn auth(&self) -> RegistryAuth {
        let (username, password) = match go::user_and_password(self.auth.expose()) {
            Some((user, password)) => (user, password.into()),
            None => (self.username.clone(), self.password.clone()),
        };
        RegistryAuth { username, password, token: None }
    }
}

fn hash(auth: &RegistryAuth) -> String {
    let text = serde_json::json!([auth.username, auth.password]).to_string();
    hex::encode(Sha256::digest(text))
}

/// Normalizes a key: `https://index.docker.io/v1/` becomes `index.docker.io`. Other paths are kept.
fn key(registry: &str) -> String {
    let bare = registry.trim_start_matches("https://").trim_start_matches("http://");
    let bare = bare.split(['?', '#']).next().unwrap_or_default();
    let (host, path) = bare.split_at(bare.find('/').unwrap_or(bare.len()));
    let host = host.rsplit('@').next().unwrap_or_default();
    let version = path.starts_with("/v1/") || path.starts_with("/v2/");
    let path = if version { &path[3..] } else { path };
    format!("{host}{}", if path == "/" { "" } else { path })
}

/// Returns whether `pattern` (`*.azurecr.io/team`) matches `image`: the host names have the same number of labels and
/// each label matches, the ports are equal, and the image's path starts with the pattern's.
pub fn matches(pattern: &str, image: &str) -> bool {
    let split = |text: &str| {
        let (place, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        let (host, port) = place.rsplit_once(':').unwrap_or((place, ""));
        (host.to_owned(), port.to_owned(), path.to_owned())
    };
    let ((host, port, path), (own_host, own_port, own_path)) = (split(pattern), split(image));
    let parts: Vec<&str> = host.split('.').collect();
    let own_parts: Vec<&str> = own_host.split('.').collect();
    port == own_port
        && own_path.starts_with(&path)
        && parts.len() == own_parts.len()
        && parts.iter().zip(own_parts).all(|(part, own)| glob(part.as_bytes(), own.as_bytes()))
}

/// Glob match: `*` matches any characters, `?` exactly one.
fn glob(pattern: &[u8], text: &[u8]) -> bool {
    match pattern {
        [] => text.is_empty(),
        [b'*', rest @ ..] => (0..=text.len()).any(|at| glob(rest, &text[at..])),
        [b'?', rest @ ..] => !text.is_empty() && glob(rest, &text[1..]),
        [byte, rest @ ..] => text.first() == Some(byte) && glob(rest, &text[1..]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde_json::{Value, json};

    fn secret(name: &str, type_: &str, key: &str, value: &Value) -> Secret {
        let data = json!({key: STANDARD.encode(value.to_string())});
        let metadata = json!({"name": name, "namespace": "ns", "uid": format!("{name}-uid")});
        serde_json::from_value(json!({"metadata": metadata, "type": type_, "data": data})).unwrap()
    }

    #[test]
    fn both_types_of_pull_secrets_are_parsed() {
        let entry = |auth: &str| json!({"auth": auth});
        let padded = STANDARD.encode("u:p:w");
        let new = json!({"auths": {"https://index.docker.io/v1/": entry(&padded),
            "r.example:5000": {"username": "a", "password": "b"}, "bare.io": entry(padded.trim_end_matches('='))}});
        let old = json!({"q.io": {"username": "x", "password": "y"}});
        let mut keyring = Keyring::default();
        keyring
            .add_secret(&secret("new", "kubernetes.io/dockerconfigjson", ".dockerconfigjson", &new))
            .unwrap();
        keyring.add_secret(&secret("old", "kubernetes.io/dockercfg", ".dockercfg", &old)).unwrap();
        keyring.add_secret(&secret("other", "Opaque", ".dockercfg", &json!({"o.io": {}}))).unwrap();
        assert!(
            keyring.add_secret(&secret("bad", "kubernetes.io/dockercfg", ".dockercfg", &json!("?"))).is_err()
        );
        for (image, expected) in [
            ("docker.io/library/busybox", Some(("u", "p:w", "new"))),
            ("r.example:5000/a", Some(("a", "b", "new"))),
            ("bare.io/a", Some(("u", "p:w", "new"))),
            ("q.io/a", Some(("x", "y", "old"))),
            ("o.io/a", None),
            ("r.example/a", None),
        ] {
            let found = keyring.lookup(image);
            let first = found.first().map(|c| match &c.source {
                Source::Secret { name, .. } => {
                    (&*c.auth.username, c.auth.password.expose().as_str(), &**name)
                }
                other => panic!("{other:?}"),
            });
            assert_eq!(first, expected, "{image}");
        }
    }

    #[test]
    fn pull_secrets_are_read_as_in_go() {
        for config in [
            r#"{"Auths": {"r.io": {"Username": "u", "PASSWORD": "p:w"}}}"#,
            r#"{"auths": {"o.io": null, "r.io": {"username": "u", "password": "p:w", "auth": null}}}"#,
            r#"{"auths": {"https://u@r.io/v2/?x": {"auth": "dTpw\nOnc=\n"}}}"#,
            r#"{"auths": {"r.io": {"auth": "x", "auth": "dTpwOnc="}}, "auths": {"o.io": {}}}"#,
        ] {
            let mut keyring = Keyring::default();
            keyring.add(parse_config(config.as_bytes()).expect(config), |_| Source::Node);
            let auth = keyring.lookup("r.io/app").pop().expect(config).auth;
            assert_eq!((auth.username.as_str(), auth.password.expose().as_str()), ("u", "p:w"), "{config}");
        }
    }

    #[test]
    fn errors_do_not_quote_invalid_secrets() {
        for config in [
            r#"{"auths": {"r.io": "s3cret"}}"#,
            r#"{"auths": {"r.io": {"password": 1234567}}}"#,
            r#"{"auths": {"r.io": {"password": "s3cret"}"#,
        ] {
            let error = parse_config(config.as_bytes()).unwrap_err();
            for text in [error.to_string(), format!("{error:?}")] {
                assert!(!text.contains("s3cret") && !text.contains("1234567"), "{text}");
            }
        }
        let entry = Entry { username: "ada".into(), password: "s3cret".into(), auth: "s3cret".into() };
        assert_eq!(
            format!("{entry:?}"),
            "Entry { username: \"ada\", password: <redacted>, auth: <redacted> }"
        );
    }

    #[test]
    fn patterns_match_like_in_kubernetes() {
        for (pattern, image, expected) in [
            ("*.azurecr.io", "x.azurecr.io/a", true),
            ("*.azurecr.io", "x.y.azurecr.io/a", false),
            ("k8s.*", "k8s.io/a", true),
            ("app*.k8s.io", "app-1.k8s.io/a", true),
            ("a?.io", "ab.io/x", true),
            ("gcr.io/team", "gcr.io/team/x", true),
            ("gcr.io/team", "gcr.io/other", false),
            ("gcr.io:1", "gcr.io/x", false),
            ("registry.io:8080/path", "registry.io:8080/path/x", true),
        ] {
            assert_eq!(matches(pattern, image), expected, "{pattern} {image}");
        }
    }

    #[test]
    fn more_specific_credentials_come_first() {
        let mut keyring = Keyring::default();
        let places = ["quay.io", "quay.io/team", "*.io", "https://quay.io/v2/team/app"];
        let entry =
            |place: &str| (place.to_owned(), Entry { username: place.to_owned(), ..Entry::default() });
        keyring.add(places.map(entry).into(), |_| Source::Node);
        let order: Vec<String> =
            keyring.lookup("quay.io/team/app").into_iter().map(|c| c.auth.username).collect();
        assert_eq!(order, ["https://quay.io/v2/team/app", "quay.io/team", "quay.io", "*.io"]);
    }
}
