//! RBAC rules: matching requests, and comparing the permissions of two sets of rules.

use base::deadline;
use serde::{Deserialize, Serialize};

use super::attributes::{Attributes, Target};

/// A rule of a Role or ClusterRole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyRule {
    pub verbs: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
    #[serde(rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub non_resource_urls: Vec<String>,
}

fn has(list: &[String], word: &str) -> bool {
    list.iter().any(|w| w == "*" || w == word)
}

impl PolicyRule {
    pub fn allows(&self, attributes: &Attributes<'_>) -> bool {
        if !has(&self.verbs, attributes.verb) {
            return false;
        }
        match &attributes.target {
            Target::Url(path) => self.non_resource_urls.iter().any(|pattern| url_matches(pattern, path)),
            Target::Resource { group, resource, subresource, name, .. } => {
                has(&self.api_groups, group)
                    && self.resources.iter().any(|r| resource_matches(r, resource, subresource))
                    && (self.resource_names.is_empty() || self.resource_names.iter().any(|n| n == name))
            }
        }
    }

    /// Returns whether this rule grants all permissions of `one`, a rule with a single value per field.
    fn covers(&self, one: &PolicyRule) -> bool {
        let all = |mine: &[String], theirs: &[String]| theirs.iter().all(|w| has(mine, w));
        if !all(&self.verbs, &one.verbs) {
            return false;
        }
        if !one.non_resource_urls.is_empty() {
            return one.non_resource_urls.iter().all(|u| {
                self.non_resource_urls.iter().any(|mine| mine == u || mine == "*" || url_covers(mine, u))
            });
        }
        let resources = one.resources.iter().all(|theirs| {
            let (resource, subresource) = theirs.split_once('/').unwrap_or((theirs, ""));
            self.resources.iter().any(|mine| mine == theirs || resource_matches(mine, resource, subresource))
        });
        let names = self.resource_names.is_empty()
            || (!one.resource_names.is_empty()
                && one.resource_names.iter().all(|n| self.resource_names.contains(n)));
        all(&self.api_groups, &one.api_groups) && resources && names
    }

    /// Splits the rule into rules with one verb, group, resource and name each. Their number is the product of the
    /// list lengths, so they are generated lazily.
    fn split(&self) -> impl Iterator<Item = PolicyRule> {
        let one = |word: &String| vec![word.clone()];
        let urls = self.verbs.iter().flat_map(move |verb| {
            self.non_resource_urls.iter().map(move |url| PolicyRule {
                verbs: one(verb),
                non_resource_urls: one(url),
                ..Default::default()
            })
        });
        let groups =
            self.verbs.iter().flat_map(move |verb| self.api_groups.iter().map(move |group| (verb, group)));
        let resources = groups.flat_map(move |of| self.resources.iter().map(move |resource| (of, resource)));
        // A rule without names results in one rule without a name.
        let names = 0..self.resource_names.len().max(1);
        let resources = resources.flat_map(move |((verb, group), resource)| {
            names.clone().map(move |name| PolicyRule {
                verbs: one(verb),
                api_groups: one(group),
                resources: one(resource),
                resource_names: self.resource_names.get(name).cloned().into_iter().collect(),
                ..Default::default()
            })
        });
        urls.chain(resources)
    }
}

/// Maximum number of missing permissions that are reported.
const MAX_UNCOVERED_RULES: usize = 1000;

/// Returns the permissions in `wanted` that `held` does not grant.
pub fn uncovered(held: &[PolicyRule], wanted: &[PolicyRule]) -> Vec<PolicyRule> {
    let is_covered = |one: &PolicyRule| {
        deadline::check();
        held.iter().any(|rule| rule.covers(one))
    };
    // A rule can be covered as a whole only if it is about either resources or URLs.
    let is_plain = |rule: &PolicyRule| rule.resources.is_empty() || rule.non_resource_urls.is_empty();
    let open = wanted.iter().filter(|rule| !is_plain(rule) || !is_covered(rule));
    open.flat_map(PolicyRule::split).filter(|one| !is_covered(one)).take(MAX_UNCOVERED_RULES).collect()
}

fn resource_matches(pattern: &str, resource: &str, subresource: &str) -> bool {
    match subresource {
        _ if pattern == "*" => true,
        // An access review may have the subresource in the name of its resource, as in `pods/log`.
        "" => pattern == resource,
        _ => {
            let parent = pattern.strip_suffix(subresource).and_then(|rest| rest.strip_suffix('/'));
            parent.is_some_and(|parent| parent == "*" || parent == resource)
        }
    }
}

fn url_matches(pattern: &str, path: &str) -> bool {
    pattern == "*"
        || pattern == path
        || pattern.strip_suffix('*').is_some_and(|prefix| path.starts_with(prefix.trim_end_matches('*')))
}

fn url_covers(mine: &str, theirs: &str) -> bool {
    mine.strip_suffix('*').is_some_and(|prefix| theirs.trim_end_matches('*').starts_with(prefix))
}
