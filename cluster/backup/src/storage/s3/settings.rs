//! Credentials and settings for S3, from the environment variables and files that all S3 clients use.
//!
//! Without keys, the credentials are those of a role: from a web identity token, a container's endpoint, or the cloud's
//! metadata service.

use std::collections::HashMap;
use std::path::PathBuf;

use object_store::aws::{AmazonS3ConfigKey as Key, AwsCredential};

use crate::storage::StorageError;

const DEFAULT_REGION: &str = "us-east-1";
/// Variables that say where the credentials of a role come from.
const ROLE_VARIABLES: [(&str, Key); 8] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", Key::RoleArn),
    ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", Key::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", Key::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", Key::ContainerAuthorizationTokenFile),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", Key::MetadataEndpoint),
];

pub(super) struct Settings {
    /// `None`: those of a role.
    pub keys: Option<AwsCredential>,
    pub role: HashMap<Key, String>,
    pub region: String,
    /// URL of another service than that of AWS.
    pub endpoint: Option<String>,
    /// File with the CA certificates of the service.
    pub ca_file: Option<PathBuf>,
}

impl Settings {
    /// Environment variables override the files. `variable` returns an environment variable.
    pub(super) fn load(variable: impl Fn(&str) -> Option<String>) -> Result<Settings, StorageError> {
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
        let home = variable("HOME").unwrap_or_else(|| "/root".to_owned());
        let file = |name: &str, default: &str| {
            variable(name).map_or_else(|| PathBuf::from(&home).join(default), PathBuf::from)
        };
        let credentials = read(&file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"), &[&profile])?;
        let config = file("AWS_CONFIG_FILE", ".aws/config");
        let mut config = read(&config, &[&format!("profile {profile}"), &profile])?;
        let mut credential = |name: &str| credentials.get(name).cloned().or_else(|| config.remove(name));
        // A key from the environment never goes with a secret from a file.
        let keys = match variable("AWS_ACCESS_KEY_ID") {
            Some(key) => (Some(key), variable("AWS_SECRET_ACCESS_KEY"), variable("AWS_SESSION_TOKEN")),
            None => (
                credential("aws_access_key_id"),
                credential("aws_secret_access_key"),
                credential("aws_session_token"),
            ),
        };
        let role = ROLE_VARIABLES
            .iter()
            .filter_map(|(name, key)| Some((*key, variable(name)?.trim_end_matches('/').to_owned())));
        let role: HashMap<Key, String> = role.collect();
        let has = |keys: &[Key]| keys.iter().all(|key| role.contains_key(key));
        let has_role = has(&[Key::WebIdentityTokenFile, Key::RoleArn])
            || has(&[Key::ContainerCredentialsRelativeUri])
            || has(&[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile])
            || !variable("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let keys = match keys {
            (Some(key_id), Some(secret_key), token) => Some(AwsCredential { key_id, secret_key, token }),
            // A misspelt profile must not select the role.
            (None, None, _) if has_role && (profile == "default" || !config.is_empty()) => None,
            _ => return Err(StorageError::NoCredentials),
        };
        let mut setting = |variables: &[&str], key: &str| {
            variables.iter().find_map(|name| variable(name)).or_else(|| config.remove(key))
        };
        Ok(Settings {
            keys,
            role,
            region: setting(&["AWS_REGION", "AWS_DEFAULT_REGION"], "region")
                .unwrap_or_else(|| DEFAULT_REGION.to_owned()),
            endpoint: setting(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], "endpoint_url"),
            ca_file: setting(&["AWS_CA_BUNDLE"], "ca_bundle").map(PathBuf::from),
        })
    }
}

/// Returns the keys of the first of these sections that the file has. A missing file has none.
fn read(path: &std::path::Path, sections: &[&str]) -> Result<HashMap<String, String>, StorageError> {
    let text = match std::fs::read(path).and_then(base::config_file::decode) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(HashMap::new()),
        text => {
            text.map_err(|source| StorageError::File { action: "read", path: path.to_owned(), source })?
        }
    };
    Ok(sections.iter().map(|name| section(&text, name)).find(|keys| !keys.is_empty()).unwrap_or_default())
}

fn section(text: &str, name: &str) -> HashMap<String, String> {
    let header =
        |line: &str| line.trim().strip_prefix('[')?.strip_suffix(']').map(|name| name.trim().to_owned());
    let after = text.lines().skip_while(|line| header(line).as_deref() != Some(name)).skip(1);
    let lines = after.take_while(|line| header(line).is_none()).filter(|line| !line.starts_with(['#', ';']));
    let pair = |line: &str| {
        line.split_once('=').map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()))
    };
    lines.filter_map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_overrides_the_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        std::fs::write(path("c"), "[default]\naws_access_key_id = A\naws_secret_access_key=S\n[x]\naws_access_key_id=X\naws_secret_access_key=Y\n").unwrap();
        std::fs::write(
            path("f"),
            "[default]\nregion = r1\n# region = r0\n[profile x]\nendpoint_url = http://x\nca_bundle=/ca\n",
        )
        .unwrap();
        let load = |more: &[(&str, &str)]| {
            let mut variables: HashMap<String, String> =
                more.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            variables.entry("AWS_SHARED_CREDENTIALS_FILE".into()).or_insert(path("c"));
            variables.entry("AWS_CONFIG_FILE".into()).or_insert(path("f"));
            Settings::load(|name| variables.get(name).cloned())
        };
        let summary = |settings: Settings| {
            let endpoint = settings.endpoint.unwrap_or_default();
            let keys = settings.keys.unwrap();
            [keys.key_id, keys.secret_key, settings.region, endpoint].join(" ")
        };
        assert_eq!(summary(load(&[]).unwrap()), "A S r1 ");
        assert_eq!(summary(load(&[("AWS_PROFILE", "x")]).unwrap()), "X Y us-east-1 http://x");
        let own = [("AWS_ACCESS_KEY_ID", "E"), ("AWS_SECRET_ACCESS_KEY", "F"), ("AWS_REGION", "r2")];
        assert_eq!(summary(load(&own).unwrap()), "E F r2 ");
        assert!(matches!(load(&own[..1]), Err(StorageError::NoCredentials)));
        let none = [("AWS_SHARED_CREDENTIALS_FILE", "/nonexistent/file")];
        assert!(load(&none).unwrap().keys.is_none());
        for no_role in [("AWS_EC2_METADATA_DISABLED", "true"), ("AWS_PROFILE", "misspelt")] {
            assert!(matches!(load(&[none[0], no_role]), Err(StorageError::NoCredentials)));
        }
    }
}
