//! Configuration of the admission plugins.

use std::collections::BTreeMap;

use kinds::admission::pod_security;
use kinds::admission::quota::LimitedResource;

use super::enabled::{EnabledPlugins, Plugin};
use super::{AdmissionExtension, ClusterTolerations, DefaultTolerations, EventLimits, ImagePolicy};
use crate::webhook::WebhookCredentials;

/// Enabled plugins and their configuration.
#[derive(Clone, Debug, Default)]
pub struct AdmissionConfig {
    pub enabled: EnabledPlugins,
    /// Defaults and exemptions of the plugin PodSecurity.
    pub pod_security: pod_security::Configuration,
    /// Limits of the plugin EventRateLimit.
    pub event_limits: EventLimits,
    /// Webhook of the plugin ImagePolicyWebhook.
    pub image_policy: Option<ImagePolicy>,
    /// Credentials for the webhooks of the plugin MutatingAdmissionWebhook.
    pub mutating_credentials: WebhookCredentials,
    /// Credentials for the webhooks of the plugin ValidatingAdmissionWebhook.
    pub validating_credentials: WebhookCredentials,
    /// Resources for which the plugin ResourceQuota requires a quota.
    pub limited_resources: Vec<LimitedResource>,
    /// Node selectors of the plugin PodNodeSelector: `clusterDefaultNodeSelector`, and the permitted ones by namespace.
    pub node_selectors: BTreeMap<String, String>,
    /// Tolerations of the plugin PodTolerationRestriction for namespaces without annotations.
    pub cluster_tolerations: ClusterTolerations,
    /// Tolerations that the plugin DefaultTolerationSeconds adds to pods.
    pub default_tolerations: DefaultTolerations,
    /// Creates namespaces without the ServiceAccount `default`, because its controller is disabled.
    pub omits_default_account: bool,
    pub extensions: Vec<&'static dyn AdmissionExtension>,
}

impl AdmissionConfig {
    /// Returns Kubernetes' defaults with some plugins enabled and others disabled.
    ///
    /// # Errors
    /// A name is unknown or in both lists, or the plugin cannot be disabled.
    pub fn switched(enable: &[String], disable: &[String]) -> Result<Self, String> {
        Ok(Self { enabled: EnabledPlugins::switched(enable, disable)?, ..Self::default() })
    }

    /// Checks that each enabled plugin has its required configuration.
    ///
    /// # Errors
    /// The plugin whose configuration is missing.
    pub fn complete(self) -> Result<Self, String> {
        let has = |plugin| self.enabled.has(plugin);
        let lacking = [
            ("EventRateLimit", has(Plugin::EventRateLimit) && self.event_limits.is_empty()),
            ("ImagePolicyWebhook", has(Plugin::ImagePolicyWebhook) && self.image_policy.is_none()),
        ];
        match lacking.iter().find(|(_, lacks)| *lacks) {
            Some((name, _)) => Err(format!(
                "the admission plugin {name} needs a configuration: give it in the --admission-control-config-file"
            )),
            None => Ok(self),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugins_are_enabled_and_disabled_by_name() {
        let names = |list: &[&str]| list.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>();
        let config =
            AdmissionConfig::switched(&names(&["AlwaysPullImages"]), &names(&["PodSecurity"])).unwrap();
        assert!(config.enabled.has(Plugin::AlwaysPullImages) && !config.enabled.has(Plugin::PodSecurity));
        assert!(config.enabled.has(Plugin::NodeRestriction));
        for (enable, disable) in [("Nothing", ""), ("", "ResourceQuota"), ("PodSecurity", "PodSecurity")] {
            let list = |name: &str| names(&[name]).into_iter().filter(|n| !n.is_empty()).collect::<Vec<_>>();
            assert!(AdmissionConfig::switched(&list(enable), &list(disable)).is_err(), "{enable} {disable}");
        }
    }
}
