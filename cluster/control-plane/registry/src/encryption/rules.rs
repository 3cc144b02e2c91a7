//! Rules that select the encryption provider of each resource.

use std::sync::Arc;

use super::keyring::{CLUSTER, WrappedDek};
use super::kms::Plugin;
use super::wrap::Kek;
use crate::encryption::history_key::HistoryKey;

/// Fields that are encrypted with their object (key prefix, field). All others stay in plain text, because the store
/// uses them to find watches.
const SECRET_FIELDS: [(&str, &str); 1] = [("/core/secrets/", "type")];

/// Source of key-encryption keys.
#[derive(Clone, Debug)]
pub(crate) enum Provider {
    /// Not encrypted.
    Identity,
    /// The cluster's own keys.
    Cluster,
    /// A key in the configuration file, named by provider and key (`aesgcm:k1`).
    Key { name: String, kek: Arc<Kek> },
    /// A KMS plugin.
    Kms(Arc<Plugin>),
}

impl Provider {
    /// Returns the provider's name in the keyring.
    pub(crate) fn name(&self) -> Option<String> {
        match self {
            Provider::Identity => None,
            Provider::Cluster => Some(CLUSTER.to_owned()),
            Provider::Key { name, .. } => Some(name.clone()),
            Provider::Kms(plugin) => Some(format!("kms:{}", plugin.name)),
        }
    }
}

/// Resources of one rule: `secrets`, `*.apps`, `*.` (the core group) or `*.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pattern {
    /// `None`: every group.
    pub group: Option<String>,
    /// `None`: every resource.
    pub resource: Option<String>,
}

impl Pattern {
    /// Parses the form used in the configuration file.
    pub(crate) fn parse(text: &str) -> Self {
        let (resource, group) = text.split_once('.').unwrap_or((text, ""));
        let any = |part: &str| Some(part.to_owned()).filter(|p| p != "*");
        Self { group: any(group), resource: any(resource) }
    }

    /// Returns whether a resource can match both patterns.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let same = |a: &Option<String>, b: &Option<String>| a.is_none() || b.is_none() || a == b;
        same(&self.group, &other.group) && same(&self.resource, &other.resource)
    }

    fn matches(&self, group: &str, resource: &str) -> bool {
        self.group.as_deref().is_none_or(|g| g == group)
            && self.resource.as_deref().is_none_or(|r| r == resource)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Rule {
    pub resources: Vec<Pattern>,
    /// The first one encrypts; the others are only used to decrypt.
    pub providers: Vec<Provider>,
}

/// Ordered rules. The first that matches a resource applies.
#[derive(Clone, Debug)]
pub(crate) struct Rules(Vec<Rule>);

impl Default for Rules {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}

impl Rules {
    /// Adds the default rule: Secrets are encrypted with the cluster's own keys.
    pub(crate) fn new(mut rules: Vec<Rule>) -> Self {
        rules.push(Rule { resources: vec![Pattern::parse("secrets")], providers: vec![Provider::Cluster] });
        Self(rules)
    }

    /// Returns the provider that encrypts the object at a key, or `None` if it is not encrypted.
    pub(crate) fn of(&self, key: &str) -> Option<&Provider> {
        let (group, resource) = resource_of(key)?;
        let rule = self.0.iter().find(|r| r.resources.iter().any(|p| p.matches(group, resource)))?;
        rule.providers.first().filter(|p| !matches!(p, Provider::Identity))
    }

    /// Returns the providers that encrypt new writes.
    pub(crate) fn writers(&self) -> Vec<Provider> {
        let mut seen = Vec::new();
        let mut writers: Vec<Provider> = Vec::new();
        for provider in self.0.iter().filter_map(|r| r.providers.first()) {
            if let Some(name) = provider.name().filter(|name| !seen.contains(name)) {
                seen.push(name);
                writers.push(provider.clone());
            }
        }
        writers
    }

    /// Returns whether a rule names this provider, for writes or only for reads.
    pub(crate) fn has_provider(&self, name: &str) -> bool {
        self.0.iter().flat_map(|r| &r.providers).any(|provider| provider.name().as_deref() == Some(name))
    }

    /// Returns whether the rules have the key or the plugin that wraps a data key.
    pub(crate) fn has_kek_of(&self, dek: &WrappedDek) -> bool {
        self.0.iter().flat_map(|r| &r.providers).any(|provider| match provider {
            Provider::Key { kek, .. } => kek.id == dek.kek,
            other => other.name().as_ref() == Some(&dek.provider),
        })
    }

    /// Returns the key-encryption key with this ID from the configuration file.
    pub(crate) fn kek(&self, id: &str) -> Option<Arc<Kek>> {
        self.0.iter().flat_map(|r| &r.providers).find_map(|provider| match provider {
            Provider::Key { kek, .. } if kek.id == id => Some(kek.clone()),
            _ => None,
        })
    }

    pub(crate) fn plugins(&self) -> impl Iterator<Item = &Arc<Plugin>> {
        self.0.iter().flat_map(|r| &r.providers).filter_map(|provider| match provider {
            Provider::Kms(plugin) => Some(plugin),
            _ => None,
        })
    }

    /// Returns the existing plugin if it has the same settings, otherwise the new one.
    pub(crate) fn reuse_plugin(&self, plugin: Plugin) -> Arc<Plugin> {
        self.plugins().find(|p| p.has_same_settings(&plugin)).cloned().unwrap_or_else(|| Arc::new(plugin))
    }
}

/// Returns group (empty for the core group) and resource of a key, or `None` if it is not an API object. An entry of
/// the history has those of its object.
fn resource_of(key: &str) -> Option<(&str, &str)> {
    let key = HistoryKey::parse(key).map_or(key, |entry| entry.object);
    let mut parts = key.strip_prefix('/')?.splitn(3, '/');
    let (group, resource, _) = (parts.next()?, parts.next()?, parts.next()?);
    match group {
        "trireme" => None,
        "core" => Some(("", resource)),
        group => Some((group, resource)),
    }
}

/// Returns the resource name of a key for metrics.
pub(crate) fn resource_name(key: &str) -> &str {
    resource_of(key).map_or("", |(_, resource)| resource)
}

/// Returns whether a field of the object at a key is encrypted with it.
pub fn is_secret_field(key: &str, field: &str) -> bool {
    SECRET_FIELDS.iter().any(|(prefix, name)| *name == field && key.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_encryption_rule_wins() {
        let kek = Arc::new(Kek::new(&[1; 32]).unwrap());
        let named = |name: &str| Provider::Key { name: format!("aesgcm:{name}"), kek: kek.clone() };
        let rule = |resources: &[&str], provider: Provider| Rule {
            resources: resources.iter().map(|r| Pattern::parse(r)).collect(),
            providers: vec![provider],
        };
        let rules = Rules::new(vec![
            rule(&["events", "pods"], Provider::Identity),
            rule(&["configmaps", "pandas.bears.example"], named("a")),
            rule(&["*.apps"], named("b")),
            rule(&["*."], named("c")),
            rule(&["*.*"], named("d")),
        ]);
        let table = [
            ("/core/events/ns/x", None),
            ("/core/configmaps/ns/x", Some("aesgcm:a")),
            ("/bears.example/pandas/x", Some("aesgcm:a")),
            ("/apps/deployments/ns/x", Some("aesgcm:b")),
            ("/core/nodes/x", Some("aesgcm:c")),
            ("/core/secrets/ns/x", Some("aesgcm:c")),
            ("/bears.example/others/x", Some("aesgcm:d")),
            ("/trireme/servers/x", None),
            ("/trireme/history/apps/deployments/ns/x/update-1-a", Some("aesgcm:b")),
            ("/odd", None),
        ];
        for (key, expected) in table {
            assert_eq!(rules.of(key).and_then(Provider::name).as_deref(), expected, "{key}");
        }
        let default = Rules::default();
        assert_eq!(default.of("/core/secrets/ns/x").and_then(Provider::name).as_deref(), Some(CLUSTER));
        assert!(default.of("/core/configmaps/ns/x").is_none());
        assert!(default.of("/apps/secrets/ns/x").is_none());
    }
}
