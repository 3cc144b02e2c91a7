//! Kubernetes' `EncryptionConfiguration` (apiserver.config.k8s.io/v1): resources and their encryption providers.
//!
//! Validated with Kubernetes' rules. All providers are supported except `kms` v1, which is deprecated in Kubernetes.
//! A key of `aesgcm`, `aescbc` or `secretbox` is used as a key-encryption key: it wraps the data keys of the keyring
//! instead of encrypting objects, so the number of writes per key is not limited. Whatever cipher a provider is named
//! after, keys are wrapped and objects encrypted with AES-256-GCM (see `wrap`, `envelope`), because CBC would not
//! detect changes. Unencrypted objects can always be read, also without `identity` among the providers.

use api::formats::byte_string;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;

use super::kms::Plugin;
use super::metrics::Metrics;
use super::rules::{Pattern, Provider, Rule, Rules};
use super::wrap::Kek;

const MAX_FILE_BYTES: u64 = 1 << 20;
/// Key lengths in bytes, for AES and for secretbox.
const AES_LENGTHS: &[usize] = &[16, 24, 32];
const SECRETBOX_LENGTHS: &[usize] = &[32];
/// Kubernetes' default for a KMS provider's `timeout`.
const KMS_TIMEOUT: Duration = Duration::from_secs(3);

/// Reason for rejecting the file of `--encryption-provider-config`.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Cause.
        source: std::io::Error,
    },
    /// The file is not YAML or JSON of this type.
    #[error("{path} is not a valid EncryptionConfiguration: {reason}")]
    Syntax {
        /// Path of the file.
        path: PathBuf,
        /// Cause.
        reason: String,
    },
    /// The file has invalid values.
    #[error("{path} is invalid: {}", .problems.join("; "))]
    Invalid {
        /// Path of the file.
        path: PathBuf,
        /// Field and reason of each problem.
        problems: Vec<String>,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Document {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    resources: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    #[serde(default)]
    resources: Vec<String>,
    #[serde(default)]
    providers: Vec<ProviderEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ProviderEntry {
    aesgcm: Option<Keys>,
    aescbc: Option<Keys>,
    secretbox: Option<Keys>,
    identity: Option<Empty>,
    kms: Option<Kms>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Empty {}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    #[serde(default)]
    keys: Vec<Key>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Key {
    #[serde(default)]
    name: String,
    #[serde(default)]
    secret: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Kms {
    #[serde(rename = "apiVersion", default)]
    api_version: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    endpoint: String,
    cachesize: Option<i64>,
    timeout: Option<String>,
}

/// Validation errors, with their fields.
#[derive(Default)]
struct Problems(Vec<String>);

impl Problems {
    fn add(&mut self, field: &str, why: impl std::fmt::Display) {
        self.0.push(format!("{field}: {why}"));
    }
}

/// Reads the file. Its bytes are compared to detect changes.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, ConfigError> {
    let failed = |source| ConfigError::Read { path: path.to_owned(), source };
    let length = std::fs::metadata(path).map_err(failed)?.len();
    if length > MAX_FILE_BYTES {
        return Err(ConfigError::Syntax {
            path: path.to_owned(),
            reason: format!("it has {length} bytes, the limit is {MAX_FILE_BYTES}"),
        });
    }
    std::fs::read(path).map_err(failed)
}

/// Parses the rules of a file. KMS plugins of `before` with unchanged settings are kept.
pub(crate) fn parse(
    path: &Path,
    bytes: &[u8],
    before: &Rules,
    metrics: &Metrics,
) -> Result<Rules, ConfigError> {
    let form = |reason: String| ConfigError::Syntax { path: path.to_owned(), reason };
    let text = base::config_file::to_text(bytes);
    let document: Document = base::config_file::read(&text).map_err(|e| form(e.to_string()))?;
    // Kubernetes still reads the second name, which older guides use.
    let kinds = [("apiserver.config.k8s.io/v1", "EncryptionConfiguration"), ("v1", "EncryptionConfig")];
    if !kinds.contains(&(document.api_version.as_str(), document.kind.as_str())) {
        return Err(form(format!(
            "apiVersion apiserver.config.k8s.io/v1 and kind EncryptionConfiguration are needed, not {:?} and {:?}",
            document.api_version, document.kind
        )));
    }
    let mut found = Found { problems: Problems::default(), kms_names: Vec::new(), before, metrics };
    if document.resources.is_empty() {
        found.problems.add("resources", "Required value: at least one resources is required");
    }
    let rules = document.resources.iter().enumerate().map(|(i, entry)| {
        let at = format!("resources[{i}]");
        check_resources(&entry.resources, &format!("{at}.resources"), &mut found.problems);
        if entry.providers.is_empty() {
            found
                .problems
                .add(&format!("{at}.providers"), "Required value: at least one provider is required");
        }
        let mut providers = Vec::new();
        for (j, provider) in entry.providers.iter().enumerate() {
            let at = format!("{at}.providers[{j}]");
            providers.extend(provider_of(provider, &at, &mut found));
        }
        Rule { resources: entry.resources.iter().map(|r| Pattern::parse(r)).collect(), providers }
    });
    let rules: Vec<Rule> = rules.collect();
    match found.problems.0.is_empty() {
        true => Ok(Rules::new(rules)),
        false => Err(ConfigError::Invalid { path: path.to_owned(), problems: found.problems.0 }),
    }
}

/// Kubernetes' rules for resource names.
fn check_resources(resources: &[String], at: &str, problems: &mut Problems) {
    if resources.is_empty() {
        problems.add(at, "Required value: at least one resource is required");
    }
    for (i, name) in resources.iter().enumerate() {
        let (resource, group) = name.split_once('.').unwrap_or((name, ""));
        let why = match (resource, group) {
            _ if name.chars().any(char::is_uppercase) => "resource name should not contain capital letters",
            _ if name == "*" => {
                "use '*.' to encrypt all the resources from core API group or *.* to encrypt all resources"
            }
            ("apiserveripinfo" | "serviceipallocations" | "servicenodeportallocations", "") => {
                "resources which do not have REST API/s cannot be encrypted"
            }
            (_, "events.k8s.io") => {
                "'*.events.k8s.io' objects are stored using the 'events' API group. Use 'events' instead in the config file"
            }
            (_, "extensions") => "'extensions' group has been removed and cannot be used for encryption",
            (resource, "*") if resource != "*" => {
                "encrypting the same resource across groups is not supported"
            }
            _ => continue,
        };
        problems.add(&format!("{at}[{i}]"), format!("Invalid value: {name:?}: {why}"));
    }
    let patterns: Vec<Pattern> = resources.iter().map(|r| Pattern::parse(r)).collect();
    let pairs =
        || patterns.iter().enumerate().flat_map(|(i, a)| patterns[i + 1..].iter().map(move |b| (a, b)));
    if pairs().any(|(a, b)| a == b) {
        problems.add(at, "Invalid value: the same resource cannot be specified multiple times");
    } else if pairs().any(|(a, b)| a.overlaps(b)) {
        problems.add(
            at,
            "Invalid value: using overlapping resources such as 'secrets' and '*.' in the same resource list is not allowed as they will be masked",
        );
    }
}

/// State of parsing a file.
struct Found<'b> {
    problems: Problems,
    kms_names: Vec<String>,
    before: &'b Rules,
    metrics: &'b Metrics,
}

fn provider_of(entry: &ProviderEntry, at: &str, found: &mut Found<'_>) -> Vec<Provider> {
    let problems = &mut found.problems;
    let given = [
        entry.aesgcm.is_some(),
        entry.aescbc.is_some(),
        entry.secretbox.is_some(),
        entry.identity.is_some(),
        entry.kms.is_some(),
    ];
    match given.iter().filter(|g| **g).count() {
        1 => {}
        0 => problems.add(at, "Invalid value: provider does not contain any of the expected providers: KMS, AESGCM, AESCBC, Secretbox, Identity"),
        _ => problems.add(
            at,
            "Invalid value: more than one provider specified in a single element, should split into different list elements",
        ),
    }
    let mut providers = Vec::new();
    for (keys, name, lengths) in [
        (&entry.aesgcm, "aesgcm", AES_LENGTHS),
        (&entry.aescbc, "aescbc", AES_LENGTHS),
        (&entry.secretbox, "secretbox", SECRETBOX_LENGTHS),
    ] {
        let Some(Keys { keys }) = keys else { continue };
        let at = format!("{at}.{name}.keys");
        if keys.is_empty() {
            problems.add(&at, "Required value: at least one keys is required");
        }
        for (i, key) in keys.iter().enumerate() {
            let kek = kek_of(key, lengths, &format!("{at}[{i}]"), problems);
            providers.extend(kek.map(|kek| Provider::Key { name: format!("{name}:{}", key.name), kek }));
        }
    }
    if let Some(kms) = &entry.kms {
        providers.extend(kms_of(kms, &format!("{at}.kms"), found));
    }
    if entry.identity.is_some() {
        providers.push(Provider::Identity);
    }
    providers
}

fn kek_of(key: &Key, lengths: &[usize], at: &str, problems: &mut Problems) -> Option<Arc<Kek>> {
    if key.name.is_empty() {
        problems.add(&format!("{at}.name"), "Required value: name is a mandatory field for a key");
    }
    let at = format!("{at}.secret");
    if key.secret.is_empty() {
        problems.add(&at, "Required value: secret is a mandatory field for a key");
        return None;
    }
    let Ok(secret) = byte_string::decode(&key.secret) else {
        problems.add(&at, "Invalid value: \"REDACTED\": secrets must be base64 encoded");
        return None;
    };
    if !lengths.contains(&secret.len()) {
        let why = format!(
            "Invalid value: \"REDACTED\": secret is not of the expected length, got {}, expected one of {lengths:?}",
            secret.len()
        );
        problems.add(&at, why);
        return None;
    }
    Some(Arc::new(Kek::new(&secret).ok()?))
}

fn kms_of(kms: &Kms, at: &str, found: &mut Found<'_>) -> Option<Provider> {
    let problems = &mut found.problems;
    let names = &mut found.kms_names;
    let before = problems.0.len();
    match kms.api_version.as_str() {
        "v2" => {}
        other => problems.add(
            &format!("{at}.apiVersion"),
            format!(
                "Unsupported value: {other:?}: supported values: \"v2\" (v1 is deprecated in Kubernetes)"
            ),
        ),
    }
    if kms.name.is_empty() {
        problems.add(&format!("{at}.name"), "Required value: name is a mandatory field for a provider");
    }
    if kms.name.contains(':') {
        let why =
            format!("Invalid value: {0:?}: invalid KMS provider name {0}, must not contain ':'", kms.name);
        problems.add(&format!("{at}.name"), why);
    }
    if names.contains(&kms.name) {
        let why =
            format!("Invalid value: {0:?}: duplicate KMS provider name {0}, names must be unique", kms.name);
        problems.add(&format!("{at}.name"), why);
    }
    names.push(kms.name.clone());
    if kms.cachesize.is_some() {
        problems.add(&format!("{at}.cachesize"), "Invalid value: cachesize is not supported in v2");
    }
    let timeout = match &kms.timeout {
        None => Some(KMS_TIMEOUT),
        Some(text) => api::formats::duration::parse(text).filter(|d| !d.is_zero()),
    };
    if timeout.is_none() {
        problems.add(&format!("{at}.timeout"), "Invalid value: timeout should be a positive value");
    }
    let socket = kms.endpoint.strip_prefix("unix://").filter(|p| p.starts_with(['/', '@']));
    if socket.is_none() {
        let why = match kms.endpoint.as_str() {
            "" => "Required value: endpoint is a mandatory field for a kms".to_owned(),
            other => format!(
                "Invalid value: {other:?}: unsupported endpoint for KMS provider, only unix:///PATH and unix://@NAME are supported"
            ),
        };
        problems.add(&format!("{at}.endpoint"), why);
    }
    let plugin = Plugin::new(&kms.name, socket?, timeout?, found.metrics);
    (problems.0.len() == before).then(|| Provider::Kms(found.before.reuse_plugin(plugin)))
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    fn parsed(resources: &str) -> Result<Rules, String> {
        let text = format!(
            "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n{resources}"
        );
        let metrics = Metrics::new(&prometheus::Registry::new()).unwrap();
        parse(Path::new("/f"), text.as_bytes(), &Rules::default(), &metrics).map_err(|e| e.to_string())
    }

    fn providers(text: &str) -> Result<Rules, String> {
        parsed(&format!("- resources: [secrets]\n  providers: {text}"))
    }

    #[test]
    fn valid_kubernetes_configurations_are_accepted() {
        let key = STANDARD.encode([7; 32]);
        let rules = parsed(&format!(
            "- resources: [configmaps, pandas.bears.example]\n  providers:\n  - aesgcm: {{keys: [{{name: k1, secret: {key}}}]}}\n  - identity: {{}}\n\
             - resources: ['*.apps']\n  providers: [{{identity: {{}}}}]\n\
             - resources: [nodes]\n  providers: [{{aescbc: {{keys: [{{name: k1, secret: {key}}}]}}}}]\n\
             - resources: [services]\n  providers: [{{secretbox: {{keys: [{{name: k1, secret: {key}}}]}}}}]\n\
             - resources: ['*.*']\n  providers:\n  - kms: {{apiVersion: v2, name: vault, endpoint: 'unix:///run/kms.sock', timeout: 1m0.5s}}\n"
        ))
        .unwrap();
        let name = |key: &str| rules.of(key).and_then(Provider::name);
        assert_eq!(name("/core/configmaps/a/b").as_deref(), Some("aesgcm:k1"));
        assert_eq!(name("/bears.example/pandas/b").as_deref(), Some("aesgcm:k1"));
        assert_eq!(name("/apps/deployments/a/b"), None);
        assert_eq!(name("/core/nodes/a").as_deref(), Some("aescbc:k1"));
        assert_eq!(name("/core/services/a/b").as_deref(), Some("secretbox:k1"));
        assert_eq!(name("/core/secrets/a/b").as_deref(), Some("kms:vault"));
        assert!(rules.kek(&Kek::new(&[7; 32]).unwrap().id).is_some());
    }

    #[test]
    fn config_errors_name_the_invalid_field() {
        let table = [
            ("[]", "resources[0].providers: Required value"),
            ("[{}]", "resources[0].providers[0]: Invalid value: provider does not contain any"),
            ("[{identity: {}, aesgcm: {keys: []}}]", "more than one provider specified in a single element"),
            ("[{aescbc: {keys: []}}]", "aescbc.keys: Required value: at least one keys is required"),
            ("[{aescbc: {keys: [{name: a, secret: c2hvcnQ=}]}}]", "got 5, expected one of [16, 24, 32]"),
            (
                "[{secretbox: {keys: [{name: a, secret: c2l4dGVlbiBieXRlcyEhIQ==}]}}]",
                "secretbox.keys[0].secret: Invalid value: \"REDACTED\": secret is not of the expected length, got 16, expected one of [32]",
            ),
            ("[{aesgcm: {keys: []}}]", "aesgcm.keys: Required value: at least one keys is required"),
            (
                "[{aesgcm: {keys: [{name: a, secret: '%%'}]}}]",
                "keys[0].secret: Invalid value: \"REDACTED\": secrets must be base64",
            ),
            ("[{aesgcm: {keys: [{name: a, secret: c2hvcnQ=}]}}]", "got 5, expected one of [16, 24, 32]"),
            ("[{aesgcm: {keys: [{secret: ''}]}}]", "keys[0].name: Required value"),
            ("[{kms: {name: a, endpoint: 'unix:///s'}}]", "kms.apiVersion: Unsupported value: \"\""),
            (
                "[{kms: {apiVersion: v1, name: a, endpoint: 'unix:///s'}}]",
                "kms.apiVersion: Unsupported value: \"v1\"",
            ),
            ("[{kms: {apiVersion: v2, name: 'a:b', endpoint: 'unix:///s'}}]", "must not contain ':'"),
            (
                "[{kms: {apiVersion: v2, name: a, endpoint: 'tcp://s'}}]",
                "kms.endpoint: Invalid value: \"tcp://s\"",
            ),
            (
                "[{kms: {apiVersion: v2, name: a, endpoint: 'unix:///s', timeout: 0s}}]",
                "kms.timeout: Invalid value",
            ),
            (
                "[{kms: {apiVersion: v2, name: a, endpoint: 'unix:///s', cachesize: 5}}]",
                "cachesize is not supported in v2",
            ),
            (
                "[{kms: {apiVersion: v2, name: a, endpoint: 'unix:///s'}}, {kms: {apiVersion: v2, name: a, endpoint: 'unix:///t'}}]",
                "duplicate KMS provider name a",
            ),
            ("[{rot13: {}}]", "is not a valid EncryptionConfiguration"),
        ];
        for (text, expected) in table {
            let why = providers(text).expect_err(text);
            assert!(why.contains(expected), "{text}: {why}");
        }
    }

    #[test]
    fn invalid_resource_names_are_rejected() {
        let table = [
            ("[]", "resources[0].resources: Required value"),
            ("['*']", "use '*.' to encrypt all"),
            ("[Secrets]", "capital letters"),
            ("['secrets.*']", "across groups"),
            ("['*.extensions']", "'extensions' group has been removed"),
            ("[events.events.k8s.io]", "Use 'events' instead"),
            ("[serviceipallocations]", "do not have REST API/s"),
            ("[secrets, secrets]", "specified multiple times"),
            ("[secrets, '*.']", "overlapping resources"),
            ("['*.*', deployments.apps]", "overlapping resources"),
        ];
        for (resources, expected) in table {
            let why = parsed(&format!("- resources: {resources}\n  providers: [{{identity: {{}}}}]"))
                .expect_err(resources);
            assert!(why.contains(expected), "{resources}: {why}");
        }
    }

    #[test]
    fn config_errors_do_not_contain_keys() {
        let key = STANDARD.encode([7; 31]);
        let why = providers(&format!("[{{aesgcm: {{keys: [{{name: a, secret: {key}}}]}}}}]")).unwrap_err();
        assert!(!why.contains(&key), "{why}");
        let why =
            providers(&format!("[{{aesgcm: {{keys: [{{name: a, secret: {key}, more: 1}}]}}}}]")).unwrap_err();
        assert!(!why.contains(&key), "{why}");
    }
}
