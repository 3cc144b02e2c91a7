//! Shared by `trireme server` and `trireme agent`: the configuration file, and defaults detected from the machine.

pub mod foreign_options;
pub mod keys;
mod name_server;
mod options_file;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base::Secret;
use base::config_file;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

pub use options_file::parse;

/// Reads a YAML configuration file. Without a path it returns the defaults; unknown fields are errors.
pub fn read<T: clap::Args + DeserializeOwned + Default>(path: Option<&Path>) -> Result<T> {
    let Some(path) = path else { return Ok(T::default()) };
    let text = std::fs::read(path)
        .and_then(config_file::decode)
        .with_context(|| format!("read {}", path.display()))?;
    parse(&text).with_context(|| format!("invalid configuration file {}", path.display()))
}

/// Checks the options with which a machine joins a cluster. `role`: that of its token.
pub fn check_join(urls: &[String], token: Option<&Secret>, role: &str) -> Result<()> {
    for url in urls {
        let is_valid = |uri: http::Uri| https::host_and_port(&uri).is_ok() && matches!(uri.path(), "" | "/");
        ensure!(
            url.parse().is_ok_and(is_valid),
            "invalid --join {url:?}: must be like https://192.0.2.10:6443"
        );
    }
    let parsed = token.map(|token| token.expose().parse::<pki::JoinToken>()).transpose();
    parsed
        .map(drop)
        .with_context(|| format!("invalid token: create one with `trireme admin token create --role {role}`"))
}

/// Returns the given token, or the content of the token file.
pub fn token(given: Option<Secret>, file: Option<&Path>) -> Result<Option<Secret>> {
    match (given, file) {
        (Some(_), Some(_)) => bail!("--token and --token-file are mutually exclusive"),
        (None, Some(file)) => match std::fs::read(file).and_then(config_file::decode) {
            Ok(text) => Ok(Some(text.trim().into())),
            // Only joining needs the token, so its file may be deleted afterwards.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                tracing::info!(file = %file.display(), "token file does not exist; a token is needed only to join");
                Ok(None)
            }
            Err(error) => Err(error).with_context(|| format!("read {}", file.display())),
        },
        (given, None) => Ok(given),
    }
}

/// Returns the host name in lower case, as node names require.
pub fn host_name() -> Result<String> {
    let name = rustix::system::uname().nodename().to_string_lossy().to_lowercase();
    if name.is_empty() || name == "(none)" {
        bail!("this machine has no host name: set --name");
    }
    Ok(name)
}

/// The machine's resolv.conf. It can name a resolver that only processes of the machine itself can reach.
pub const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Interval at which a resolv.conf is checked for changes.
const RESOLV_CONF_INTERVAL: Duration = Duration::from_secs(1);

/// Returns `/etc/resolv.conf`, or that of systemd-resolved if the former has only loopback addresses, which pods
/// cannot reach.
pub fn resolv_conf() -> PathBuf {
    resolv_conf_of([RESOLV_CONF, "/run/systemd/resolve/resolv.conf"].map(PathBuf::from))
}

fn resolv_conf_of([usual, of_resolved]: [PathBuf; 2]) -> PathBuf {
    let servers = name_servers(&usual).unwrap_or_default();
    let is_local = !servers.is_empty() && servers.iter().all(|server| server.ip().is_loopback());
    if is_local && of_resolved.exists() { of_resolved } else { usual }
}

/// Returns the name servers in a resolv.conf(5), with port 53. A missing file has none.
pub fn name_servers(path: &Path) -> Result<Vec<SocketAddr>> {
    let text = match base::system_file::read(path) {
        Ok(text) => config_file::normalize(&text),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
    };
    Ok(name_server::parse_all(&text))
}

/// Returns the current result of `read`, which is called again when one of the `files` changes. A file that is being written
/// has no servers, so the last ones stay until there are others. Must be called in a runtime.
pub fn follow_name_servers(
    files: Vec<PathBuf>,
    read: impl Fn() -> Result<Vec<SocketAddr>> + Send + Sync + 'static,
) -> Result<watch::Receiver<Vec<SocketAddr>>> {
    // Unlike inotify, this also notices a changed link, a new mount and a missing directory.
    let contents = move || files.iter().map(|file| std::fs::read(file).ok()).collect::<Vec<_>>();
    let mut seen = contents();
    let (sender, receiver) = watch::channel(read()?);
    let sources = Arc::new((contents, read));
    tokio::spawn(async move {
        while tokio::time::timeout(RESOLV_CONF_INTERVAL, sender.closed()).await.is_err() {
            let sources = sources.clone();
            let check = tokio::task::spawn_blocking(move || {
                let current = sources.0();
                ((current != seen).then(&sources.1), current)
            });
            let Ok((result, current)) = check.await else { return };
            seen = current;
            match result {
                Some(Ok(servers)) if !servers.is_empty() && servers != *sender.borrow() => {
                    tracing::info!(?servers, "upstream name servers changed");
                    sender.send_replace(servers);
                }
                Some(Err(error)) => tracing::warn!("keeping the last upstream name servers: {error:#}"),
                _ => {}
            }
        }
    });
    Ok(receiver)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Args, Debug, Default, serde::Deserialize, PartialEq)]
    #[serde(deny_unknown_fields, default)]
    struct Sample {
        name: Option<String>,
    }

    #[test]
    fn errors_name_the_file_and_the_unknown_field() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c.yaml");
        std::fs::write(&path, "name: a\n").unwrap();
        assert_eq!(read::<Sample>(Some(&path)).unwrap(), Sample { name: Some("a".into()) });
        std::fs::write(&path, "nmae: a\n").unwrap();
        let error = format!("{:#}", read::<Sample>(Some(&path)).unwrap_err());
        assert!(error.contains("nmae") && error.contains("c.yaml"), "{error}");
    }

    #[test]
    fn name_servers_are_read_and_other_lines_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("resolv.conf");
        assert!(name_servers(&path).unwrap().is_empty());
        std::fs::write(&path, b"# B\xfcro\nsearch a\nnameserver 10.0.0.2\r\nnameserver none\n").unwrap();
        assert_eq!(name_servers(&path).unwrap(), [SocketAddr::from(([10, 0, 0, 2], 53))]);
    }

    #[test]
    fn a_resolver_on_this_machine_is_replaced_by_its_name_servers() {
        let dir = tempfile::tempdir().unwrap();
        let [usual, of_resolved] = ["usual", "resolved"].map(|name| dir.path().join(name));
        let chosen = || resolv_conf_of([usual.clone(), of_resolved.clone()]);
        std::fs::write(&usual, "nameserver 127.0.0.53\n").unwrap();
        assert_eq!(chosen(), usual, "systemd-resolved does not run");
        std::fs::write(&of_resolved, "nameserver 10.0.0.2\n").unwrap();
        assert_eq!(chosen(), of_resolved);
        for other in ["nameserver 127.0.0.53\nnameserver 10.0.0.2\n", "search example.org\n", ""] {
            std::fs::write(&usual, other).unwrap();
            assert_eq!(chosen(), usual, "{other:?}");
        }
    }
}
