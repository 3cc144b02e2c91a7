//! Shared by `trireme server` and `trireme agent`: the configuration file, and defaults detected from the machine.

mod flags;
pub mod foreign_options;
pub mod keys;
mod options_file;

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use base::{Secret, config_file};
use serde::de::DeserializeOwned;

pub use flags::Flags;
pub use options_file::{Values, parse, parse_values};

/// Reads a YAML configuration file. Without a path it returns the defaults; unknown fields are errors.
pub fn read<T: clap::Args + DeserializeOwned + Default>(path: Option<&Path>) -> Result<T> {
    let Some(path) = path else { return Ok(T::default()) };
    let text =
        std::fs::read(path).map(config_file::to_text).with_context(|| format!("read {}", path.display()))?;
    parse(&text).with_context(|| format!("invalid configuration file {}", path.display()))
}

/// Refuses a path that begins with `~`, which would become a directory of that name.
pub fn check_path(path: &Path) -> Result<()> {
    ensure!(
        !path.starts_with("~"),
        "only a shell replaces ~, at the beginning of a word: write the whole path"
    );
    Ok(())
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
        (None, Some(file)) => match std::fs::read(file).map(config_file::to_text) {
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

/// Returns the value of `--cluster-domain`.
pub fn cluster_domain(given: Option<String>) -> Result<String> {
    let domain = given.unwrap_or_else(|| "cluster.local".to_owned());
    let is_valid =
        api::formats::names::subdomain_with_underscore(&domain.trim_matches('.').to_lowercase()).is_empty();
    ensure!(is_valid, "invalid --cluster-domain {domain:?}: must be a DNS name such as cluster.local");
    Ok(domain)
}

pub fn check_tracing_endpoint(given: Option<&str>) -> Result<()> {
    let Some(url) = given else { return Ok(()) };
    let is_url = url.parse::<http::Uri>().is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https")));
    ensure!(
        is_url,
        "invalid --tracing-endpoint {url:?}: must be the URL of an OTLP/HTTP receiver, such as http://collector:4318"
    );
    Ok(())
}

/// Returns the host name in lower case, as node names require.
pub fn host_name() -> Result<String> {
    let name = rustix::system::uname().nodename().to_string_lossy().to_lowercase();
    if name.is_empty() || name == "(none)" {
        bail!("this machine has no host name: set --name");
    }
    Ok(name)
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
}
