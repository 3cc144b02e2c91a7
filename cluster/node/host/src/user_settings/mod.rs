//! The settings with which the programs of a local cluster's user reach the outside: proxy, CAs, mirrors and logins.
//!
//! A daemon cannot see a later environment of its user, so each `up` records the variables in a file. Daemons read that file,
//! and the user's own files, at each use. The caller of sudo has credentials that are as powerful as root, so the files that
//! its settings name in turn are opened as root.
//!
//! - `docker`: proxy, mirrors and CAs of a Docker engine; `logins`: logins of Docker and Podman

pub mod docker;
mod logins;
pub mod registries;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use base::Secret;
use https::{Proxies, Url};
use serde::{Deserialize, Serialize};

use super::caller::{self, SudoUser};

const PROXY_VARIABLES: [&str; 3] = ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY"];
const OTHER_VARIABLES: [&str; 6] = [
    "NO_PROXY",
    "SSL_CERT_FILE",
    "DOCKER_CONFIG",
    "REGISTRY_AUTH_FILE",
    "XDG_CONFIG_HOME",
    "XDG_RUNTIME_DIR",
];

/// Variables of an environment. Those of proxies may contain passwords.
type Variables = BTreeMap<String, Secret>;

fn names_proxy(variables: &Variables) -> bool {
    variables.keys().any(|name| PROXY_VARIABLES.contains(&name.to_uppercase().as_str()))
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UserSettings {
    home: Option<PathBuf>,
    /// The caller of sudo, with whose rights the user's files are read.
    user: Option<SudoUser>,
    variables: Variables,
    /// Registry configuration from the cluster's own file.
    pub registries: Option<Secret>,
    /// Registries for which pods may use the user's login.
    #[serde(default)]
    pub logins: Vec<String>,
    /// Further registries that the user has named in options of the cluster.
    #[serde(default)]
    pub named_registries: Vec<String>,
}

impl UserSettings {
    /// Returns the settings of the user who has run this program.
    pub fn from_caller() -> UserSettings {
        let mut variables = Variables::new();
        let lower_case = PROXY_VARIABLES.into_iter().chain(["NO_PROXY"]).map(str::to_lowercase);
        for name in PROXY_VARIABLES.into_iter().chain(OTHER_VARIABLES).map(str::to_owned).chain(lower_case) {
            let Ok(value) = std::env::var(&name) else { continue };
            let path = std::path::absolute(&value).ok().filter(|_| !name.to_uppercase().ends_with("_PROXY"));
            variables.insert(name, path.map_or(value, |path| path.display().to_string()).into());
        }
        variables.extend(std::env::var("PATH").ok().map(|path| ("PATH".to_owned(), path.into())));
        UserSettings {
            home: caller::home().ok(),
            user: caller::sudo_user(),
            variables,
            ..UserSettings::default()
        }
    }

    /// Reads the file that `up` has written.
    pub fn read(path: &Path) -> Result<UserSettings> {
        let parse = || anyhow::Ok(serde_json::from_slice(&std::fs::read(path)?)?);
        parse().with_context(|| format!("read {}, which `trireme local up` writes", path.display()))
    }

    /// Returns the proxy for a URL, and the place that names it: the user's variables if one is set, else Docker's settings.
    pub fn proxy(&self, url: &Url) -> Result<Option<(Url, String)>> {
        let of_docker = if names_proxy(&self.variables) { None } else { docker::proxy_variables(self) };
        let (variables, source) = match &of_docker {
            Some((variables, file)) => (variables, file.display().to_string()),
            None => (&self.variables, "the environment of `trireme local up`".to_owned()),
        };
        // An invalid value fails only the URLs that would use it.
        let other_scheme = if url.scheme() == "https" { "HTTP_PROXY" } else { "HTTPS_PROXY" };
        let variable = |name: &str| {
            let value = variables.get(name).filter(|_| !name.eq_ignore_ascii_case(other_scheme));
            value.map(|value| value.expose().clone())
        };
        let any_proxy = |name: &str| {
            if PROXY_VARIABLES.contains(&name) { Some("proxy".to_owned()) } else { variable(name) }
        };
        if Proxies::from_variables(None, any_proxy)?.for_url(url).is_none() {
            return Ok(None);
        }
        let proxies = Proxies::from_variables(None, variable).with_context(|| source.clone())?;
        Ok(proxies.for_url(url).map(|proxy| (proxy.clone(), source)))
    }

    /// Returns the file of additional CAs.
    pub fn ca_file(&self) -> Option<PathBuf> {
        self.path("SSL_CERT_FILE").filter(|path| path.is_file())
    }

    /// Returns a path below the user's directory of configurations.
    pub fn config_path(&self, below: &str) -> Option<PathBuf> {
        Some(self.path("XDG_CONFIG_HOME").or_else(|| self.home_path(".config"))?.join(below))
    }

    /// Returns the text of a file; `None` if it is missing, or if the user cannot read it.
    pub fn read_file(&self, path: &Path) -> Option<String> {
        let read = || Ok(std::fs::read(path).map(base::config_file::to_text));
        match caller::with_rights(self.user, read).ok()? {
            Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
                tracing::warn!(path = %path.display(), %error, "file of the user not read");
                None
            }
            text => text.ok(),
        }
    }

    fn read_json(&self, path: &Path) -> Option<serde_json::Value> {
        let parsed = serde_json::from_str(&self.read_file(path)?);
        parsed.inspect_err(|error| tracing::warn!(path = %path.display(), %error, "invalid JSON")).ok()
    }

    fn path(&self, variable: &str) -> Option<PathBuf> {
        self.variables.get(variable).map(Secret::expose).filter(|path| !path.is_empty()).map(PathBuf::from)
    }

    fn home_path(&self, below: &str) -> Option<PathBuf> {
        Some(self.home.as_ref()?.join(below))
    }
}

#[cfg(test)]
impl UserSettings {
    /// Returns the settings of a user whose home has these files.
    pub fn with_files(home: &Path, files: &[(&str, &str)]) -> UserSettings {
        for (path, text) in files {
            base::atomic_file::create_parents(&home.join(path)).unwrap();
            std::fs::write(home.join(path), text).unwrap();
        }
        UserSettings { home: Some(home.to_owned()), ..UserSettings::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variables_of_the_user_precede_the_settings_of_docker() {
        let daemon = (".config/docker/daemon.json", r#"{"proxies": {"https-proxy": "http://daemon:1"}}"#);
        let unit = (
            ".config/systemd/user/docker.service.d/proxy.conf",
            "[Service]\n#Environment=HTTPS_PROXY=old\nEnvironment=\"NO_PROXY=a\" \"HTTPS_PROXY=http://u:%%40@unit:1\"",
        );
        for (files, variable, expected) in [
            (&[unit][..], None, Some("http://u:%40@unit:1/")),
            (&[unit, daemon], None, Some("http://daemon:1/")),
            (&[daemon], Some("own:1"), Some("http://own:1/")),
            (&[daemon], Some(""), None),
        ] {
            let home = tempfile::tempdir().unwrap();
            let mut settings = UserSettings::with_files(home.path(), files);
            settings.variables.extend(variable.map(|value| ("https_proxy".to_owned(), value.into())));
            let found = settings.proxy(&"https://registry.example".parse().unwrap()).unwrap();
            assert_eq!(found.as_ref().map(|(proxy, _)| proxy.as_str()), expected);
        }
    }

    #[test]
    fn an_invalid_proxy_fails_only_the_urls_that_would_use_it() {
        let variables = [("http_proxy".to_owned(), "socks5://a".into())].into();
        let settings = UserSettings { variables, ..UserSettings::default() };
        let is_refused = |url: &str| settings.proxy(&url.parse().unwrap()).is_err();
        assert_eq!(["http://r", "https://r", "http://localhost"].map(is_refused), [true, false, false]);
    }
}
