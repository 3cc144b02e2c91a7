//! Enabled plugins: Kubernetes' defaults, changed by `--enable-admission-plugins` and `--disable-admission-plugins`.

use std::collections::BTreeSet;

/// Plugins that can be enabled and disabled, with Kubernetes' names. DeleteProtection is Trireme's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Plugin {
    AlwaysPullImages,
    CertificateApproval,
    CertificateSigning,
    CertificateSubjectRestriction,
    ClusterTrustBundleAttest,
    DefaultIngressClass,
    DefaultStorageClass,
    DefaultTolerationSeconds,
    DeleteProtection,
    DenyServiceExternalIps,
    EventRateLimit,
    ImagePolicyWebhook,
    LimitRanger,
    NodeRestriction,
    OwnerReferencesPermissionEnforcement,
    PersistentVolumeClaimResize,
    PodNodeSelector,
    PodSecurity,
    PodTolerationRestriction,
    PodTopologyLabels,
    ServiceAccount,
    StorageObjectInUseProtection,
    TaintNodesByCondition,
}

/// Name, plugin, enabled by default. NodeRestriction is enabled, as in kubeadm's configuration.
const TABLE: [(&str, Plugin, bool); 23] = [
    ("AlwaysPullImages", Plugin::AlwaysPullImages, false),
    ("CertificateApproval", Plugin::CertificateApproval, true),
    ("CertificateSigning", Plugin::CertificateSigning, true),
    ("CertificateSubjectRestriction", Plugin::CertificateSubjectRestriction, true),
    ("ClusterTrustBundleAttest", Plugin::ClusterTrustBundleAttest, true),
    ("DefaultIngressClass", Plugin::DefaultIngressClass, true),
    ("DefaultStorageClass", Plugin::DefaultStorageClass, true),
    ("DefaultTolerationSeconds", Plugin::DefaultTolerationSeconds, true),
    ("DeleteProtection", Plugin::DeleteProtection, true),
    ("DenyServiceExternalIPs", Plugin::DenyServiceExternalIps, false),
    ("EventRateLimit", Plugin::EventRateLimit, false),
    ("ImagePolicyWebhook", Plugin::ImagePolicyWebhook, false),
    ("LimitRanger", Plugin::LimitRanger, true),
    ("NodeRestriction", Plugin::NodeRestriction, true),
    ("OwnerReferencesPermissionEnforcement", Plugin::OwnerReferencesPermissionEnforcement, false),
    ("PersistentVolumeClaimResize", Plugin::PersistentVolumeClaimResize, true),
    ("PodNodeSelector", Plugin::PodNodeSelector, false),
    ("PodSecurity", Plugin::PodSecurity, true),
    ("PodTolerationRestriction", Plugin::PodTolerationRestriction, false),
    ("PodTopologyLabels", Plugin::PodTopologyLabels, true),
    ("ServiceAccount", Plugin::ServiceAccount, true),
    ("StorageObjectInUseProtection", Plugin::StorageObjectInUseProtection, true),
    ("TaintNodesByCondition", Plugin::TaintNodesByCondition, true),
];

/// Plugins that are always enabled, because the server's own guarantees depend on them.
const ALWAYS: [&str; 8] = [
    "MutatingAdmissionPolicy",
    "MutatingAdmissionWebhook",
    "NamespaceLifecycle",
    "Priority",
    "ResourceQuota",
    "RuntimeClass",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionWebhook",
];

/// Set of the enabled plugins.
#[derive(Clone, Debug)]
pub struct EnabledPlugins(BTreeSet<Plugin>);

impl Default for EnabledPlugins {
    fn default() -> Self {
        Self(TABLE.iter().filter(|(.., enabled)| *enabled).map(|(_, plugin, _)| *plugin).collect())
    }
}

impl EnabledPlugins {
    /// Returns Kubernetes' defaults with some plugins enabled and others disabled.
    ///
    /// # Errors
    /// A name is unknown or in both lists, or the plugin cannot be disabled.
    pub fn switched(enable: &[String], disable: &[String]) -> Result<Self, String> {
        let mut enabled = Self::default();
        let find = |name: &String| TABLE.iter().find(|(known, ..)| known == name).map(|(_, p, _)| *p);
        for name in enable {
            match find(name) {
                _ if disable.contains(name) => {
                    return Err(format!("the admission plugin {name} is both enabled and disabled"));
                }
                Some(plugin) => _ = enabled.0.insert(plugin),
                None if ALWAYS.contains(&name.as_str()) => {}
                None => return Err(format!("there is no admission plugin {name}")),
            }
        }
        for name in disable {
            match find(name) {
                Some(plugin) => _ = enabled.0.remove(&plugin),
                None if ALWAYS.contains(&name.as_str()) => {
                    return Err(format!("the admission plugin {name} cannot be disabled"));
                }
                None => return Err(format!("there is no admission plugin {name}")),
            }
        }
        Ok(enabled)
    }

    pub fn has(&self, plugin: Plugin) -> bool {
        self.0.contains(&plugin)
    }
}
