//! Reads the current context of a kubeconfig.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use api::formats::byte_string;
use base::Secret;
use serde::Deserialize;

use https::{host_and_port, redact_password};

/// Reason why a kubeconfig cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KubeconfigError {
    #[error("{path}: {source}")]
    File { path: PathBuf, source: std::io::Error },
    #[error("{path}: {why}")]
    Content { path: PathBuf, why: String },
}

/// Server and credentials of the current context.
#[derive(Debug, Default)]
pub struct Access {
    pub server: String,
    pub ca_pem: Option<String>,
    /// Name in the server's certificate, if it is not the host of the URL.
    pub server_name: Option<String>,
    /// Client certificate and its key, as PEM.
    pub client: Option<(String, Secret)>,
    pub token: Option<Secret>,
    /// Fields in use that have no effect here.
    pub unsupported: Vec<&'static str>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Kubeconfig {
    current_context: String,
    contexts: Vec<NamedContext>,
    clusters: Vec<NamedCluster>,
    users: Vec<NamedUser>,
}

#[derive(Debug, Deserialize)]
struct NamedContext {
    name: String,
    context: Context,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Context {
    cluster: String,
    user: String,
}

#[derive(Debug, Deserialize)]
struct NamedCluster {
    name: String,
    cluster: Cluster,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Cluster {
    server: String,
    certificate_authority: String,
    certificate_authority_data: String,
    tls_server_name: Option<String>,
    insecure_skip_tls_verify: bool,
    proxy_url: Option<Secret>,
}

#[derive(Debug, Deserialize)]
struct NamedUser {
    name: String,
    #[serde(default)]
    user: AuthInfo,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct AuthInfo {
    client_certificate: String,
    client_certificate_data: String,
    client_key: String,
    client_key_data: Secret,
    token: Option<Secret>,
    #[serde(rename = "tokenFile")]
    token_file: Option<String>,
    username: Option<String>,
    #[serde(rename = "as")]
    impersonate: String,
    exec: Option<serde::de::IgnoredAny>,
    auth_provider: Option<serde::de::IgnoredAny>,
}

impl Access {
    /// Reads a file. Paths in it are relative to its directory.
    ///
    /// # Errors
    /// The file, or one that it names, cannot be read or is invalid.
    pub fn read(path: &Path) -> Result<Self, KubeconfigError> {
        Self::parse(path, &read(path)?)
    }

    /// Parses the text of the file at `path`.
    ///
    /// # Errors
    /// The text is invalid, or a file that it names cannot be read.
    pub fn parse(path: &Path, text: &str) -> Result<Self, KubeconfigError> {
        let wrong = |why: String| KubeconfigError::Content { path: path.to_owned(), why };
        let file: Kubeconfig = base::config_file::read(text).map_err(|e| wrong(e.to_string()))?;
        let missing = |what: &str, name: &str| wrong(format!("{what} {name:?} does not exist"));
        let context = file.contexts.iter().find(|c| c.name == file.current_context);
        let context = &context.ok_or_else(|| missing("context", &file.current_context))?.context;
        let cluster = file.clusters.iter().find(|c| c.name == context.cluster);
        let cluster = &cluster.ok_or_else(|| missing("cluster", &context.cluster))?.cluster;
        let anonymous = AuthInfo::default();
        let user = match context.user.as_str() {
            "" => &anonymous,
            name => &file.users.iter().find(|u| u.name == name).ok_or_else(|| missing("user", name))?.user,
        };
        let url = cluster.server.parse::<http::Uri>().map_err(|_| "not a URL");
        if let Err(why) = url.and_then(|url| host_and_port(&url).map(drop)) {
            return Err(wrong(format!("server {:?}: {why}", redact_password(&cluster.server))));
        }
        let Credentials { client, token } = credentials(path, user)?;
        Ok(Self {
            server: cluster.server.clone(),
            ca_pem: pem(
                path,
                "certificate-authority",
                &cluster.certificate_authority_data,
                &cluster.certificate_authority,
            )?,
            server_name: cluster.tls_server_name.clone().filter(|name| !name.is_empty()),
            client,
            token,
            unsupported: unsupported(cluster, user),
        })
    }
}

/// Client certificate and token of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    /// Client certificate and its key, as PEM.
    pub client: Option<(String, Secret)>,
    pub token: Option<Secret>,
}

/// Reads the credentials of all users of a file, by name. The empty name is that of the current context's user.
///
/// # Errors
/// The file, or one that it names, cannot be read or is invalid, or a user has credentials of another sort.
pub fn read_users(path: &Path) -> Result<BTreeMap<String, Credentials>, KubeconfigError> {
    let wrong = |why: String| KubeconfigError::Content { path: path.to_owned(), why };
    let file: Kubeconfig = base::config_file::read(&read(path)?).map_err(|e| wrong(e.to_string()))?;
    let mut users = BTreeMap::new();
    for NamedUser { name, user } in &file.users {
        if let Some(field) = unsupported(&Cluster::default(), user).first() {
            return Err(wrong(format!("user {name:?}: {field} is not supported")));
        }
        users.insert(name.clone(), credentials(path, user)?);
    }
    let current = file.contexts.iter().find(|context| context.name == file.current_context);
    if let Some(own) = current.and_then(|context| users.get(&context.context.user)).cloned() {
        users.insert(String::new(), own);
    }
    Ok(users)
}

fn credentials(path: &Path, user: &AuthInfo) -> Result<Credentials, KubeconfigError> {
    let certificate =
        pem(path, "client-certificate", &user.client_certificate_data, &user.client_certificate)?;
    let key = pem(path, "client-key", user.client_key_data.expose(), &user.client_key)?;
    if certificate.is_some() != key.is_some() {
        let why = "client certificate and client key must both be given".to_owned();
        return Err(KubeconfigError::Content { path: path.to_owned(), why });
    }
    let token = match (&user.token, &user.token_file) {
        (Some(token), _) if !token.expose().is_empty() => Some(token.clone()),
        (_, Some(file)) => Some(read(&beside(path, file))?.trim().into()),
        _ => None,
    };
    Ok(Credentials { client: certificate.zip(key.map(Secret::new)), token })
}

/// Returns the PEM text in a field `NAME-data`, or in the file that the field `NAME` names.
fn pem(path: &Path, name: &str, data: &str, file: &str) -> Result<Option<String>, KubeconfigError> {
    match (data, file) {
        ("", "") => Ok(None),
        ("", file) => read(&beside(path, file)).map(Some),
        (data, _) => {
            let invalid = |e: &dyn std::fmt::Display| KubeconfigError::Content {
                path: path.to_owned(),
                why: format!("{name}-data: {e}"),
            };
            let bytes = byte_string::decode(data.trim()).map_err(|e| invalid(&e))?;
            String::from_utf8(bytes).map(Some).map_err(|e| invalid(&e))
        }
    }
}

fn beside(path: &Path, name: &str) -> PathBuf {
    path.parent().unwrap_or(Path::new("")).join(name)
}

fn unsupported(cluster: &Cluster, user: &AuthInfo) -> Vec<&'static str> {
    let fields = [
        (cluster.insecure_skip_tls_verify, "insecure-skip-tls-verify"),
        (cluster.proxy_url.is_some(), "proxy-url"),
        (user.exec.is_some(), "exec"),
        (user.auth_provider.is_some(), "auth-provider"),
        (user.username.is_some(), "username"),
        (!user.impersonate.is_empty(), "as"),
    ];
    fields.into_iter().filter(|(used, _)| *used).map(|(_, field)| field).collect()
}

fn read(path: &Path) -> Result<String, KubeconfigError> {
    std::fs::read(path)
        .map(base::config_file::to_text)
        .map_err(|source| KubeconfigError::File { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(cluster: &str, user: &str) -> String {
        format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: c\ncontexts:\n- name: other\n  context: {{cluster: x}}\n\
             - name: c\n  context: {{cluster: a, user: u}}\n\
             clusters:\n- name: a\n  cluster: {{{cluster}}}\nusers:\n- name: u\n  user: {{{user}}}\n"
        )
    }

    #[test]
    fn the_current_context_selects_server_and_credentials() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hook.kubeconfig");
        std::fs::write(dir.path().join("token"), "secret\n").unwrap();
        std::fs::write(dir.path().join("ca.pem"), "PEM").unwrap();
        let text = file(
            "server: 'https://hook:8443/x', certificate-authority: ca.pem, tls-server-name: hook.svc",
            "tokenFile: token, client-certificate-data: QQ==, client-key-data: Qg==",
        );
        let access = Access::parse(&path, &text).unwrap();
        assert_eq!(access.server, "https://hook:8443/x");
        assert_eq!(access.ca_pem.as_deref(), Some("PEM"));
        assert_eq!(access.server_name.as_deref(), Some("hook.svc"));
        assert_eq!(access.token, Some("secret".into()));
        assert_eq!(access.client, Some(("A".to_owned(), "B".into())));
        assert!(access.unsupported.is_empty());
    }

    #[test]
    fn unsupported_fields_are_listed() {
        let text =
            file("server: 'https://hook', insecure-skip-tls-verify: true", "exec: {command: x}, as: ada");
        let access = Access::parse(Path::new("/x/hook.kubeconfig"), &text).unwrap();
        assert_eq!(access.unsupported, ["insecure-skip-tls-verify", "exec", "as"]);
    }

    #[test]
    fn invalid_files_are_rejected_without_showing_passwords() {
        let good = "server: 'https://hook'";
        let table = [
            (file("server: 'http://hook'", ""), "only https is allowed"),
            (file("server: 'https://ada:hunter2@hook'", ""), "password in the URL"),
            (file("server: 'ftp://ada:hunter2@hook'", ""), "only https is allowed"),
            (file(good, "token: hunter2, client-key: [x]"), "line"),
            (file(good, "client-key-data: QQ=="), "must both be given"),
            (file(good, "client-key-data: '%'"), "client-key-data: "),
            (file(good, "client-key: missing.pem, client-certificate: missing.pem"), "missing.pem"),
            (
                file(good, "").replace("current-context: c", "current-context: d"),
                "context \"d\" does not exist",
            ),
            (file(good, "").replace("cluster: a,", "cluster: b,"), "cluster \"b\" does not exist"),
            ("clusters: 7".to_owned(), "hook.kubeconfig"),
        ];
        for (text, expected) in table {
            let error = Access::parse(Path::new("/x/hook.kubeconfig"), &text).unwrap_err().to_string();
            assert!(error.contains(expected), "{expected}: {error}");
            assert!(!error.contains("hunter2"), "{expected}");
        }
    }
}
