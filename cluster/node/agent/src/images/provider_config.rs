//! Configuration of credential provider plugins: the kubelet's `CredentialProviderConfig`, from a file or a directory
//! of files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::formats::duration::parse as duration;
use base::Secret;
use serde::Deserialize;

const API_GROUP: &str = "kubelet.config.k8s.io/";
/// Supported versions of the plugin protocol. They differ only in name, except for tokens.
const PROTOCOLS: [&str; 3] = [
    "credentialprovider.kubelet.k8s.io/v1",
    "credentialprovider.kubelet.k8s.io/v1beta1",
    "credentialprovider.kubelet.k8s.io/v1alpha1",
];

/// Error of a configuration file.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{path}: {source}")]
    File { path: PathBuf, source: std::io::Error },
    #[error("{path}: invalid CredentialProviderConfig: {reason}")]
    Format { path: PathBuf, reason: String },
    #[error("credential provider {name:?}: {reason}")]
    Provider { name: String, reason: String },
    #[error("{0}: no credential provider configuration (*.yaml, *.yml or *.json) found")]
    Empty(PathBuf),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    #[serde(default)]
    providers: Vec<Provider>,
}

/// One plugin.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Provider {
    /// Also the name of its program.
    pub name: String,
    /// Patterns of the images for which it is called, see [`super::keyring::matches`].
    #[serde(default)]
    pub match_images: Vec<String>,
    /// Duration in Go's notation.
    default_cache_duration: Option<String>,
    #[serde(default)]
    pub api_version: String,
    #[serde(default)]
    pub args: Vec<String>,
    #[serde(default)]
    pub env: Vec<Variable>,
    /// Set if it requires a token of the pod's service account.
    pub token_attributes: Option<TokenAttributes>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Variable {
    pub name: String,
    #[serde(default)]
    pub value: Secret,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TokenAttributes {
    pub service_account_token_audience: String,
    pub cache_type: CacheType,
    pub require_service_account: bool,
    #[serde(default)]
    pub required_service_account_annotation_keys: Vec<String>,
    #[serde(default)]
    pub optional_service_account_annotation_keys: Vec<String>,
}

/// Scope of a cached response that was obtained with a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum CacheType {
    /// Only for the same token.
    Token,
    /// For all pods of the service account.
    ServiceAccount,
}

impl Provider {
    /// Cache duration of responses without one of their own.
    pub fn default_cache(&self) -> Duration {
        self.default_cache_duration.as_deref().and_then(duration).unwrap_or_default()
    }

    fn check(&self) -> Result<(), String> {
        let name = self.name.as_str();
        if name.is_empty() || name == "." || name == ".." || name.contains(['/', ' ']) {
            return Err("the name must be the file name of a program in the plugin directory".into());
        }
        if !PROTOCOLS.contains(&self.api_version.as_str()) {
            return Err(format!(
                "unsupported apiVersion {:?}: use one of {}",
                self.api_version,
                PROTOCOLS.join(", ")
            ));
        }
        if self.match_images.is_empty() {
            return Err("matchImages must have at least one entry".into());
        }
        match self.default_cache_duration.as_deref().map(duration) {
            Some(Some(_)) => {}
            Some(None) => return Err("defaultCacheDuration must be a duration like 12h or 1m30s".into()),
            None => return Err("defaultCacheDuration is missing".into()),
        }
        let Some(token) = &self.token_attributes else { return Ok(()) };
        let required = &token.required_service_account_annotation_keys;
        let optional = &token.optional_service_account_annotation_keys;
        if self.api_version != PROTOCOLS[0] {
            return Err(format!("tokenAttributes require apiVersion {}", PROTOCOLS[0]));
        }
        if token.service_account_token_audience.is_empty() {
            return Err("tokenAttributes.serviceAccountTokenAudience is missing".into());
        }
        if !token.require_service_account && !required.is_empty() {
            return Err("requiredServiceAccountAnnotationKeys require requireServiceAccount".into());
        }
        let keys: BTreeSet<&String> = required.iter().chain(optional).collect();
        if keys.len() < required.len() + optional.len() {
            return Err("duplicate annotation key in tokenAttributes".into());
        }
        Ok(())
    }
}

/// Reads a file, or all files of a directory in the order of their names.
pub fn read(path: &Path) -> Result<Vec<Provider>, ConfigError> {
    let io_error = |path: &Path| {
        let path = path.to_owned();
        move |source| ConfigError::File { path, source }
    };
    let mut files = vec![path.to_owned()];
    if std::fs::metadata(path).map_err(io_error(path))?.is_dir() {
        let entries = std::fs::read_dir(path).map_err(io_error(path))?;
        let all =
            entries.map(|e| e.map(|e| e.path())).collect::<Result<Vec<_>, _>>().map_err(io_error(path))?;
        let fits = |file: &PathBuf| base::config_file::has_manifest_ending(&file.to_string_lossy());
        files = all.into_iter().filter(fits).collect();
        files.sort();
        if files.is_empty() {
            return Err(ConfigError::Empty(path.to_owned()));
        }
    }
    let mut providers: Vec<Provider> = Vec::new();
    for file in files {
        let text = std::fs::read(&file).map(base::config_file::to_text).map_err(io_error(&file))?;
        let found = parse(&text).map_err(|reason| ConfigError::Format { path: file, reason })?;
        for provider in found {
            let is_duplicate = providers.iter().any(|known| known.name == provider.name);
            let checked = if is_duplicate { Err("duplicate name".to_owned()) } else { provider.check() };
            checked.map_err(|reason| ConfigError::Provider { name: provider.name.clone(), reason })?;
            providers.push(provider);
        }
    }
    Ok(providers)
}

fn parse(text: &str) -> Result<Vec<Provider>, String> {
    let file: File = base::config_file::read(text).map_err(|e| e.to_string())?;
    if file.kind != "CredentialProviderConfig" || !file.api_version.starts_with(API_GROUP) {
        return Err(format!("unexpected kind {} of {}", file.kind, file.api_version));
    }
    if file.providers.is_empty() { Err("no providers".to_owned()) } else { Ok(file.providers) }
}

/// Validates a CredentialProviderConfig, or a directory of them.
pub fn check(path: &Path) -> Result<(), ConfigError> {
    read(path).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "apiVersion: kubelet.config.k8s.io/v1\nkind: CredentialProviderConfig\nproviders:\n";
    const GOOD: &str = "- name: ecr\n  matchImages: ['*.dkr.ecr.*.amazonaws.com']\n  defaultCacheDuration: 12h\n  \
                        apiVersion: credentialprovider.kubelet.k8s.io/v1\n";

    #[test]
    fn files_of_a_directory_are_read_in_order() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(read(dir.path()), Err(ConfigError::Empty(_))));
        std::fs::write(dir.path().join("b.yaml"), format!("{HEAD}{GOOD}  args: [get]\n")).unwrap();
        std::fs::write(dir.path().join("a.json"), format!("{HEAD}{}", GOOD.replace("ecr\n", "gcr\n")))
            .unwrap();
        std::fs::write(dir.path().join("notes.txt"), "-").unwrap();
        let found = read(dir.path()).unwrap();
        let names: Vec<(&str, Duration)> =
            found.iter().map(|p| (p.name.as_str(), p.default_cache())).collect();
        assert_eq!(names, [("gcr", Duration::from_secs(43_200)), ("ecr", Duration::from_secs(43_200))]);
        std::fs::write(dir.path().join("c.yaml"), format!("{HEAD}{GOOD}")).unwrap();
        assert!(read(dir.path()).unwrap_err().to_string().contains("duplicate name"));
    }

    #[test]
    fn invalid_configurations_are_rejected_with_the_reason() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c.yaml");
        let token =
            "  tokenAttributes: {serviceAccountTokenAudience: a, cacheType: Token, requireServiceAccount: ";
        for (text, expected) in [
            (format!("{HEAD}{}", GOOD.replace("12h", "soon")), "defaultCacheDuration"),
            (format!("{HEAD}{}", GOOD.replace("ecr\n", "../sh\n")), "file name of a program"),
            (format!("{HEAD}{}", GOOD.replace("k8s.io/v1\n", "k8s.io/v9\n")), "apiVersion"),
            (format!("{HEAD}{GOOD}  arguments: []\n"), "arguments"),
            (format!("{HEAD}{GOOD}  env: [TOKEN=s3cret]\n"), "line"),
            (format!("{HEAD}{GOOD}  env: [{{name: T, value: s3cret, from: x}}]\n"), "from"),
            (
                format!("{HEAD}{GOOD}{token}false, requiredServiceAccountAnnotationKeys: [x]}}\n"),
                "requireServiceAccount",
            ),
            (format!("{HEAD}{GOOD}").replace("kind: C", "kind: X"), "XredentialProviderConfig"),
            (
                "apiVersion: kubelet.config.k8s.io/v1\nkind: CredentialProviderConfig\n".to_owned(),
                "no providers",
            ),
        ] {
            std::fs::write(&path, text).unwrap();
            let error = read(&path).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("s3cret"), "{expected}: {error}");
        }
    }
}
