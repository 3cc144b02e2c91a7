//! `registries.yaml`: mirrors, credentials and certificates of registries, in the format of k3s and RKE2.

use super::{UserSettings, docker};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use base::Secret;
use base::config_file::{Content, Node};
use runtime::{HostConfig, Mirror, RegistryAuth, RegistryConfig};
use serde::Deserialize;

/// Default path. The file is optional.
pub const DEFAULT_FILE: &str = "/etc/trireme/registries.yaml";

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct File {
    mirrors: BTreeMap<String, Option<MirrorEntry>>,
    configs: BTreeMap<String, ConfigEntry>,
    /// The older form of `configs.HOST.auth`.
    auths: BTreeMap<String, Auth>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct MirrorEntry {
    #[serde(alias = "endpoints")]
    endpoint: Vec<String>,
    #[serde(alias = "rewrites")]
    rewrite: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ConfigEntry {
    auth: Option<Auth>,
    tls: Option<Tls>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Auth {
    username: String,
    password: Secret,
    /// `USER:PASSWORD` in Base64.
    auth: Secret,
    identity_token: Secret,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Tls {
    ca_file: String,
    cert_file: String,
    key_file: String,
    insecure_skip_verify: bool,
}

/// Registry configuration in the runtime's types.
#[derive(Debug, Default, PartialEq)]
pub struct Registries {
    pub mirrors: BTreeMap<String, Vec<Mirror>>,
    pub hosts: BTreeMap<String, HostConfig>,
}

/// Reads `given`, or the default file if it exists.
pub fn read(given: Option<&Path>) -> Result<Registries> {
    let path = given.unwrap_or(Path::new(DEFAULT_FILE));
    let text = match std::fs::read(path).map(base::config_file::to_text) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && given.is_none() => {
            return Ok(Registries::default());
        }
        Err(error)
            if error.kind() == std::io::ErrorKind::PermissionDenied
                && given.is_none()
                && runtime::rootless::is_rootless() =>
        {
            tracing::warn!(
                path = DEFAULT_FILE,
                "registry configuration not used: it is not readable without root"
            );
            return Ok(Registries::default());
        }
        text => text.with_context(|| format!("read {}", path.display()))?,
    };
    parse(&text).with_context(|| format!("invalid registry configuration {}", path.display()))
}

/// Parses the text of such a file.
pub fn parse(text: &str) -> Result<Registries> {
    let mut file = read_known_keys(base::config_file::parse(text)?)?;
    for (host, auth) in file.auths {
        file.configs.entry(host).or_default().auth.get_or_insert(auth);
    }
    let mirrors = file.mirrors.into_iter().map(|(registry, entry)| {
        let entry = entry.unwrap_or_default();
        let rewrites: Vec<(String, String)> = entry.rewrite.into_iter().collect();
        let mirror = |url| Mirror { url, rewrites: rewrites.clone() };
        (host_name(&registry), entry.endpoint.into_iter().map(mirror).collect())
    });
    let mirrors = mirrors.collect();
    let hosts = file.configs.into_iter().map(|(host, entry)| {
        let config = host_config(entry).with_context(|| format!("configs: {host:?}"))?;
        Ok((host_name(&host), config))
    });
    Ok(Registries { mirrors, hosts: hosts.collect::<Result<_>>()? })
}

/// Ignores unknown keys with a warning, as files for k3s have those of containerd and Docker. A misspelling is an error.
fn read_known_keys(mut document: Node) -> Result<File> {
    loop {
        let error = match document.read() {
            Ok(file) => return Ok(file),
            Err(error) => error,
        };
        let unknown = error.reason.strip_prefix("unknown field `").and_then(|rest| rest.split_once('`'));
        let unknown = unknown.filter(|(_, advice)| !advice.contains("did you mean"));
        if !unknown.is_some_and(|(key, _)| remove_key(&mut document, key, error.line)) {
            return Err(error.into());
        }
        tracing::warn!("key of the registry configuration ignored: {error}");
    }
}

/// Removes a key in that line, and returns whether there was one.
fn remove_key(node: &mut Node, key: &str, line: Option<usize>) -> bool {
    let Content::Map(entries) = &mut node.content else { return false };
    match entries.iter().position(|entry| entry.key == key && Some(entry.line) == line) {
        Some(at) => entries.drain(at..=at).count() > 0,
        None => entries.iter_mut().any(|entry| remove_key(&mut entry.value, key, line)),
    }
}

/// Returns the host of a key, which people also write as a URL.
fn host_name(key: &str) -> String {
    key.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/').to_owned()
}

fn host_config(entry: ConfigEntry) -> Result<HostConfig> {
    let tls = entry.tls.unwrap_or_default();
    let path = |text: String| (!text.is_empty()).then(|| PathBuf::from(text));
    let identity = match (path(tls.cert_file), path(tls.key_file)) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => bail!("tls requires both cert_file and key_file, or neither"),
    };
    let auth = entry.auth.map(credentials).transpose()?.filter(|auth| *auth != RegistryAuth::default());
    Ok(HostConfig { auth, ca_file: path(tls.ca_file), identity, skip_verify: tls.insecure_skip_verify })
}

fn credentials(auth: Auth) -> Result<RegistryAuth> {
    let has_password = !auth.username.is_empty() && !auth.password.expose().is_empty();
    let (username, password) = if !has_password && !auth.identity_token.expose().is_empty() {
        (String::new(), auth.identity_token)
    } else if !has_password && !auth.auth.expose().is_empty() {
        let pair = runtime::image::go::user_and_password(auth.auth.expose());
        let (user, password) = pair.context("auth must be USER:PASSWORD in base64")?;
        (user, password.into())
    } else {
        (auth.username, auth.password)
    };
    Ok(RegistryAuth { username, password, token: None })
}

/// Adds the user's `registries.yaml`, and that of the cluster's file.
pub fn add_user_files(config: &mut RegistryConfig, settings: &UserSettings) -> Result<()> {
    let path = settings.config_path("trireme/registries.yaml");
    let of_user = path.and_then(|path| Some((settings.read_file(&path)?, path.display().to_string())));
    let of_cluster =
        settings.registries.iter().map(|text| (text.expose().clone(), "of the cluster".to_owned()));
    for (text, name) in of_user.into_iter().chain(of_cluster) {
        let found = parse(&text).with_context(|| format!("invalid registry configuration {name}"))?;
        config.mirrors.extend(found.mirrors);
        config.hosts.extend(found.hosts);
    }
    Ok(())
}

/// Returns whether the user has named the server of a URL as a registry or mirror: in an option, one of these files, or
/// Docker's settings.
pub fn is_named(settings: &UserSettings, server: &https::Url) -> bool {
    // Nodes report invalid files.
    let Registries { mirrors, hosts } = read(None).unwrap_or_default();
    let mut config = RegistryConfig { mirrors, hosts, ..RegistryConfig::default() };
    add_user_files(&mut config, settings).ok();
    let of_docker =
        ["registry-mirrors", "insecure-registries"].map(|key| docker::daemon_list(settings, key)).concat();
    let names = config.mirrors.keys().chain(config.hosts.keys()).chain(&of_docker);
    let endpoints = config.mirrors.values().flatten().map(|mirror| &mirror.url);
    let host = |url: &https::Url| match url.host_str() {
        Some("127.0.0.1" | "[::1]") => Some("localhost".to_owned()),
        other => other.map(str::to_owned),
    };
    // A name without a port stands for that of HTTP and that of HTTPS.
    let is_server = |name: &String| {
        let urls =
            ["http", "https"].map(|scheme| https::Url::parse(&format!("{scheme}://{}", host_name(name))));
        urls.iter().flatten().any(|url| {
            host(url) == host(server) && url.port_or_known_default() == server.port_or_known_default()
        })
    };
    names.chain(endpoints).chain(&settings.logins).chain(&settings.named_registries).any(is_server)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_k3s_is_accepted() {
        let text = r#"
mirrors:
  docker.io:
    endpoint:
      - "https://registry.example.com:5000"
    rewrite:
      "^rancher/(.*)": "mirrorproject/rancher-images/$1"
  "*":
configs:
  "registry.example.com:5000":
    auth:
      username: xxxxxx
      password: yyyyyy
      email: ops@example.com
    tls:
      cert_file: /c
      key_file: /k
      ca_file: /ca
  token.example:
    auth: {identity_token: t}
  "192.168.1.1:80":
    auth: {auth: "dTpwOnc="}
    tls: {insecure_skip_verify: true}
"#;
        let found = parse(text).unwrap();
        let hub = &found.mirrors["docker.io"][0];
        assert_eq!(hub.url, "https://registry.example.com:5000");
        assert_eq!(hub.rewrites[0].1, "mirrorproject/rancher-images/$1");
        assert!(found.mirrors["*"].is_empty());
        let auth = |username: &str, password: &str| {
            Some(RegistryAuth { username: username.into(), password: password.into(), token: None })
        };
        let host = &found.hosts["registry.example.com:5000"];
        assert_eq!((host.auth.clone(), host.ca_file.clone()), (auth("xxxxxx", "yyyyyy"), Some("/ca".into())));
        assert_eq!(host.identity, Some(("/c".into(), "/k".into())));
        assert_eq!(found.hosts["token.example"].auth, auth("", "t"));
        let last = &found.hosts["192.168.1.1:80"];
        assert_eq!((last.auth.clone(), last.skip_verify), (auth("u", "p:w"), true));
    }

    #[test]
    fn errors_name_the_invalid_part() {
        for (text, expected) in [
            ("mirror: {}", "mirror"),
            ("configs: {r: {tls: {cert_file: /c}}}", "key_file"),
            ("configs: {r: {auth: {auth: '???'}}}", "base64"),
        ] {
            let error = format!("{:#}", parse(text).unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
        assert!(read(Some(Path::new("/nowhere/registries.yaml"))).is_err());
    }
}
