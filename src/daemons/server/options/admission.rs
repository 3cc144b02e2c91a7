//! Admission options of `trireme server`: plugins by name, and Kubernetes' AdmissionConfiguration.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Error, Result, bail};
use api::json::Value;
use apiserver::{AdmissionConfig, EventLimits, ImagePolicy, WebhookCredentials};
use kinds::admission::pod_security;
use kinds::admission::quota::LimitedResource;
use serde::Deserialize;

/// `apiserver.config.k8s.io/v1` AdmissionConfiguration.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Configuration {
    api_version: String,
    kind: String,
    #[serde(default)]
    plugins: Vec<Plugin>,
}

/// Configuration of one plugin, inline or in another file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Plugin {
    name: String,
    path: Option<PathBuf>,
    configuration: Option<Value>,
}

/// Versions of the file.
const VERSIONS: [&str; 2] = ["apiserver.config.k8s.io/v1", "apiserver.k8s.io/v1alpha1"];

/// Returns the enabled plugins and their configuration.
pub fn config(enable: &[String], disable: &[String], file: Option<&Path>) -> Result<AdmissionConfig> {
    let mut config = AdmissionConfig::switched(enable, disable).map_err(Error::msg)?;
    let Some(file) = file else { return config.complete().map_err(Error::msg) };
    let configuration: Configuration = parse(file)?;
    let path = file.display();
    if !VERSIONS.contains(&configuration.api_version.as_str())
        || configuration.kind != "AdmissionConfiguration"
    {
        bail!("{path} is not an AdmissionConfiguration of apiserver.config.k8s.io/v1");
    }
    for plugin in configuration.plugins {
        let value = match (plugin.configuration, plugin.path) {
            (Some(value), None) => value,
            (None, Some(path)) => parse(&file.parent().unwrap_or(Path::new("")).join(path))?,
            _ => bail!("{path}: the plugin {} requires either a path or a configuration", plugin.name),
        };
        configure(&mut config, &plugin.name, file, value)
            .with_context(|| format!("{path}: {}", plugin.name))?;
    }
    config.complete().map_err(Error::msg)
}

/// Sets the configuration of one plugin. Paths in it are relative to `file`.
fn configure(config: &mut AdmissionConfig, plugin: &str, file: &Path, value: Value) -> Result<()> {
    match plugin {
        "EventRateLimit" => config.event_limits = EventLimits::from_value(&value).map_err(Error::msg)?,
        "ImagePolicyWebhook" => {
            config.image_policy = Some(ImagePolicy::from_value(&value).map_err(Error::msg)?)
        }
        "MutatingAdmissionWebhook" => config.mutating_credentials = webhook_credentials(file, value)?,
        "ValidatingAdmissionWebhook" => config.validating_credentials = webhook_credentials(file, value)?,
        "PodNodeSelector" => config.node_selectors = read::<NodeSelectors>(value)?.selectors,
        "PodSecurity" => {
            config.pod_security = pod_security::Configuration::from_value(&value).map_err(|errors| {
                Error::msg(Vec::from_iter(errors.iter().map(ToString::to_string)).join("; "))
            })?;
        }
        "PodTolerationRestriction" => {
            let kinds = [("podtolerationrestriction.admission.k8s.io/v1alpha1", "Configuration")];
            config.cluster_tolerations = read(without_kind(value, &kinds)?)?;
        }
        "ResourceQuota" => {
            let kinds = [
                ("apiserver.config.k8s.io/v1", "ResourceQuotaConfiguration"),
                ("resourcequota.admission.k8s.io/v1", "Configuration"),
                ("resourcequota.admission.k8s.io/v1beta1", "Configuration"),
                ("resourcequota.admission.k8s.io/v1alpha1", "Configuration"),
            ];
            config.limited_resources = read::<QuotaLimits>(without_kind(value, &kinds)?)?.limited_resources;
        }
        _ => bail!("the admission plugin has no configuration"),
    }
    Ok(())
}

/// Configuration of the webhook plugins.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct WebhookAdmission {
    #[serde(default)]
    kube_config_file: PathBuf,
}

fn webhook_credentials(file: &Path, value: Value) -> Result<WebhookCredentials> {
    let kinds = [("apiserver.config.k8s.io/v1", "WebhookAdmissionConfiguration")];
    let kubeconfig = read::<WebhookAdmission>(without_kind(value, &kinds)?)?.kube_config_file;
    if kubeconfig.as_os_str().is_empty() {
        return Ok(WebhookCredentials::default());
    }
    let path = file.parent().unwrap_or(Path::new("")).join(kubeconfig);
    Ok(WebhookCredentials::read(&path)?)
}

/// Configuration of the plugin PodNodeSelector, which has no version.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeSelectors {
    #[serde(rename = "podNodeSelectorPluginConfig")]
    selectors: BTreeMap<String, String>,
}

/// Configuration of the plugin ResourceQuota.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct QuotaLimits {
    #[serde(default)]
    limited_resources: Vec<LimitedResource>,
}

fn read<T: serde::de::DeserializeOwned>(value: Value) -> Result<T> {
    Ok(api::json::from_value(value)?)
}

/// Removes apiVersion and kind, which must be one of `kinds`.
fn without_kind(mut value: Value, kinds: &[(&str, &str)]) -> Result<Value> {
    let mut take = |field: &str| {
        let removed = value.as_object_mut().and_then(|fields| fields.remove(field));
        removed.and_then(|text| text.as_str().map(str::to_owned)).unwrap_or_default()
    };
    let version = take("apiVersion");
    let kind = take("kind");
    if !kinds.contains(&(version.as_str(), kind.as_str())) {
        bail!("no kind {kind:?} is registered for version {version:?}");
    }
    Ok(value)
}

fn parse<T: serde::de::DeserializeOwned>(path: &Path) -> Result<T> {
    let text = std::fs::read(path)
        .map(base::config_file::to_text)
        .with_context(|| format!("read {}", path.display()))?;
    base::config_file::read(&text).with_context(|| format!("invalid configuration file {}", path.display()))
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn the_file_has_the_format_of_kubernetes() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("admission.yaml");
        let text = "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins:\n- name: PodSecurity\n  path: pod-security.yaml\n";
        std::fs::write(&file, text).unwrap();
        let own = dir.path().join("pod-security.yaml");
        let head = "apiVersion: pod-security.admission.config.k8s.io/v1\nkind: PodSecurityConfiguration\n";
        std::fs::write(
            &own,
            format!("{head}defaults: {{enforce: baseline}}\nexemptions: {{namespaces: [kube-system]}}\n"),
        )
        .unwrap();
        let read = config(&[], &[], Some(&file)).unwrap();
        assert_eq!(read.pod_security.defaults.enforce.to_string(), "baseline:latest");
        assert!(read.pod_security.exempts_namespace("kube-system"));
        std::fs::write(&own, format!("{head}defaults: {{enforce: nothing}}\n")).unwrap();
        let error = format!("{:#}", config(&[], &[], Some(&file)).unwrap_err());
        assert!(error.contains("defaults.enforce: Invalid value: \"nothing\""), "{error}");
        assert!(config(&["NoSuchPlugin".to_owned()], &[], None).is_err());

        let limited = ["EventRateLimit".to_owned()];
        let error = config(&limited, &[], None).unwrap_err().to_string();
        assert!(error.contains("needs a configuration"), "{error}");
        let text = "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins:\n- name: EventRateLimit\n  configuration: {apiVersion: eventratelimit.admission.k8s.io/v1alpha1, kind: Configuration, limits: [{type: User, qps: 1, burst: 2}]}\n";
        std::fs::write(&file, text).unwrap();
        assert!(config(&limited, &[], Some(&file)).is_ok());
    }

    #[test]
    fn plugins_are_configured() {
        let configured = |plugin: &str, value: Value| {
            let mut config = AdmissionConfig::default();
            configure(&mut config, plugin, Path::new("admission.yaml"), value).map(|()| config)
        };
        let scope = json!({"scopeName": "PriorityClass", "operator": "In", "values": ["critical"]});
        let quota = json!({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "ResourceQuotaConfiguration",
            "limitedResources": [{"resource": "pods", "matchScopes": [scope]}],
        });
        assert_eq!(configured("ResourceQuota", quota).unwrap().limited_resources[0].match_scopes, [scope]);
        let selectors = json!({"podNodeSelectorPluginConfig": {"clusterDefaultNodeSelector": "a=b"}});
        let selectors = configured("PodNodeSelector", selectors).unwrap().node_selectors;
        assert_eq!(selectors["clusterDefaultNodeSelector"], "a=b");
        let tolerations = json!({
            "apiVersion": "podtolerationrestriction.admission.k8s.io/v1alpha1", "kind": "Configuration",
            "default": [{"key": "a", "operator": "Exists"}],
        });
        let config = configured("PodTolerationRestriction", tolerations).unwrap();
        assert_eq!(config.cluster_tolerations.default.len(), 1);
        let other = json!({"apiVersion": "v1", "kind": "Pod"});
        assert!(configured("ResourceQuota", other).unwrap_err().to_string().contains("no kind \"Pod\""));
        assert!(
            configured("NodeRestriction", json!({}))
                .unwrap_err()
                .to_string()
                .contains("has no configuration")
        );
    }
}
