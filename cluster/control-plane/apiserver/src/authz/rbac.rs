//! RBAC authorizer, with an index of roles and bindings that is updated by watching the store.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use api::selector::LabelSelector;
use serde::Deserialize;

use api::User;
use registry::authorization::{Attributes, Decision, PolicyRule, RoleRef, Target};

/// Key prefix of the indexed objects.
pub(crate) const PREFIX: &str = "/rbac.authorization.k8s.io/";

#[derive(Debug, Deserialize)]
struct Metadata {
    #[serde(default)]
    labels: HashMap<String, String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Role {
    metadata: Metadata,
    #[serde(default)]
    rules: Option<Vec<PolicyRule>>,
    aggregation_rule: Option<Aggregation>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Aggregation {
    #[serde(default, deserialize_with = "read_selectors")]
    cluster_role_selectors: Vec<LabelSelector>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Binding {
    #[serde(default)]
    subjects: Vec<Subject>,
    role_ref: RoleRef,
}

#[derive(Debug, Deserialize)]
struct Subject {
    kind: String,
    name: String,
    namespace: Option<String>,
}

/// Index of roles and bindings by subject: a decision evaluates only the bindings of the user and the user's groups,
/// regardless of the number of other bindings.
#[derive(Default)]
pub(crate) struct Index {
    cluster_roles: HashMap<String, Role>,
    /// Aggregated ClusterRoles, with the names of the roles whose rules they include.
    aggregated: HashMap<String, BTreeSet<String>>,
    roles: HashMap<String, HashMap<String, Role>>,
    cluster_bindings: Bindings,
    bindings: HashMap<String, Bindings>,
}

/// Bindings of one namespace, or all ClusterRoleBindings.
#[derive(Default)]
struct Bindings {
    all: HashMap<String, Arc<Binding>>,
    /// By user name; service accounts have their `system:serviceaccount:` names.
    users: HashMap<String, BindingsByName>,
    groups: HashMap<String, BindingsByName>,
}

type BindingsByName = BTreeMap<String, Arc<Binding>>;

impl Subject {
    /// Returns whether the subject is a group, and its key in the index.
    fn index_key(&self, binding_namespace: &str) -> Option<(bool, String)> {
        match self.kind.as_str() {
            "User" => Some((false, self.name.clone())),
            "Group" => Some((true, self.name.clone())),
            "ServiceAccount" => {
                let namespace = self.namespace.as_deref().unwrap_or(binding_namespace);
                Some((false, format!("system:serviceaccount:{namespace}:{}", self.name)))
            }
            _ => None,
        }
    }

    /// Returns whether the subject is the user or one of the user's groups. Must be fast: a binding can have
    /// thousands of subjects.
    fn matches(&self, user: &User, binding_namespace: &str) -> bool {
        match self.kind.as_str() {
            "User" => self.name == user.name,
            "Group" => user.is_in(&self.name),
            "ServiceAccount" => {
                let namespace = self.namespace.as_deref().unwrap_or(binding_namespace);
                let account = user.name.strip_prefix("system:serviceaccount:");
                let name = account.and_then(|rest| rest.strip_prefix(namespace)?.strip_prefix(':'));
                name == Some(self.name.as_str())
            }
            _ => false,
        }
    }
}

impl Bindings {
    /// Adds, replaces or removes a binding.
    fn set(&mut self, namespace: &str, name: &str, binding: Option<Binding>) {
        if let Some(old) = self.all.remove(name) {
            self.for_each_subject(&old, namespace, |map, subject| {
                if let Some(bindings) = map.get_mut(&subject) {
                    bindings.remove(name);
                    if bindings.is_empty() {
                        map.remove(&subject);
                    }
                }
            });
        }
        let Some(binding) = binding.map(Arc::new) else { return };
        self.for_each_subject(&binding, namespace, |map, subject| {
            map.entry(subject).or_default().insert(name.to_owned(), binding.clone());
        });
        self.all.insert(name.to_owned(), binding.clone());
    }

    fn for_each_subject(
        &mut self,
        binding: &Binding,
        namespace: &str,
        mut act: impl FnMut(&mut HashMap<String, BindingsByName>, String),
    ) {
        for (is_group, subject) in binding.subjects.iter().filter_map(|s| s.index_key(namespace)) {
            act(if is_group { &mut self.groups } else { &mut self.users }, subject);
        }
    }

    /// Returns the bindings of the user and of the user's groups.
    fn for_user<'i>(&'i self, user: &User) -> impl Iterator<Item = (&'i String, &'i Arc<Binding>)> {
        let own = self.users.get(&user.name);
        own.into_iter().chain(user.groups.iter().filter_map(|group| self.groups.get(group))).flatten()
    }
}

impl Binding {
    /// Returns the first subject that matches the user.
    fn matching_subject(&self, user: &User, namespace: &str) -> Option<&Subject> {
        self.subjects.iter().find(|subject| subject.matches(user, namespace))
    }
}

/// The binding that allowed a request, formatted as in Kubernetes.
struct GrantingBinding<'i> {
    /// Namespace of the binding; empty for a ClusterRoleBinding.
    namespace: &'i str,
    name: &'i str,
    role: &'i RoleRef,
    subject: &'i Subject,
}

impl fmt::Display for GrantingBinding<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { namespace, name, role, subject } = self;
        match *namespace {
            "" => write!(f, "ClusterRoleBinding {name:?}")?,
            _ => write!(f, "RoleBinding \"{name}/{namespace}\"")?,
        }
        write!(f, " of {} {:?} to {} ", role.kind, role.name, subject.kind)?;
        match (subject.kind.as_str(), subject.namespace.as_deref().unwrap_or(namespace)) {
            ("ServiceAccount", of) => write!(f, "\"{}/{of}\"", subject.name),
            _ => write!(f, "{:?}", subject.name),
        }
    }
}

impl Index {
    /// Updates the index with the object at `key`, or removes it. Objects that cannot be parsed grant nothing.
    pub(crate) fn set(&mut self, key: &str, value: Option<&[u8]>) {
        let Some((plural, rest)) = key.strip_prefix(PREFIX).and_then(|k| k.split_once('/')) else { return };
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        match plural {
            "clusterroles" => self.set_cluster_role(name, parsed(key, value)),
            "clusterrolebindings" => self.cluster_bindings.set("", name, parsed(key, value)),
            "roles" => {
                let roles = self.roles.entry(namespace.to_owned()).or_default();
                match parsed(key, value) {
                    Some(role) => _ = roles.insert(name.to_owned(), role),
                    None => _ = roles.remove(name),
                }
                if roles.is_empty() {
                    self.roles.remove(namespace);
                }
            }
            "rolebindings" => {
                let bindings = self.bindings.entry(namespace.to_owned()).or_default();
                bindings.set(namespace, name, parsed(key, value));
                if bindings.all.is_empty() {
                    self.bindings.remove(namespace);
                }
            }
            _ => {}
        }
    }

    fn set_cluster_role(&mut self, name: &str, role: Option<Role>) {
        self.cluster_roles.remove(name);
        self.aggregated.remove(name);
        for aggregated in self.aggregated.values_mut() {
            aggregated.remove(name);
        }
        let Some(role) = role else { return };
        for (other, aggregated) in &mut self.aggregated {
            if self.cluster_roles.get(other).is_some_and(|other| other.aggregates(&role)) {
                aggregated.insert(name.to_owned());
            }
        }
        if role.aggregation_rule.is_some() {
            let others = self.cluster_roles.iter().filter(|(_, other)| role.aggregates(other));
            let others = others.map(|(name, _)| name.clone()).collect();
            self.aggregated.insert(name.to_owned(), others);
        }
        self.cluster_roles.insert(name.to_owned(), role);
    }

    /// Returns the rules of a role as bound in `namespace`; empty if the role does not exist.
    pub(crate) fn rules_of(&self, role: &RoleRef, namespace: &str) -> Vec<PolicyRule> {
        let mut rules = Vec::new();
        self.visit_role(role, namespace, &mut |rule| {
            rules.push(rule.clone());
            false
        });
        rules
    }

    pub(crate) fn role_exists(&self, role: &RoleRef, namespace: &str) -> bool {
        match role.kind.as_str() {
            "ClusterRole" => self.cluster_roles.contains_key(&role.name),
            _ => self.roles.get(namespace).is_some_and(|r| r.contains_key(&role.name)),
        }
    }

    #[cfg(test)]
    pub(crate) fn allows(&self, user: &User, attributes: &Attributes<'_>) -> bool {
        self.decide(user, attributes).is_allowed()
    }

    /// Allows the request if a rule of one of the user's bindings does; the reason names the binding.
    pub(crate) fn decide(&self, user: &User, attributes: &Attributes<'_>) -> Decision {
        let namespace = match &attributes.target {
            Target::Resource { namespace, .. } => namespace,
            Target::Url(_) => "",
        };
        match self.visit(user, namespace, &mut |rule| rule.allows(attributes)) {
            Some(source) => Decision::allow(format!("RBAC: allowed by {source}")),
            None => Decision::no_opinion(""),
        }
    }

    /// Returns all rules of a user in a namespace; only cluster-wide ones if it is empty.
    pub(crate) fn rules_for(&self, user: &User, namespace: &str) -> Vec<PolicyRule> {
        let mut rules = Vec::new();
        self.visit(user, namespace, &mut |rule| {
            rules.push(rule.clone());
            false
        });
        rules
    }

    /// Calls `found` with each of the user's rules until it returns true; returns the source of that rule.
    fn visit<'i>(
        &'i self,
        user: &User,
        namespace: &'i str,
        found: &mut dyn FnMut(&PolicyRule) -> bool,
    ) -> Option<GrantingBinding<'i>> {
        let locals = self.bindings.get(namespace).filter(|_| !namespace.is_empty());
        let scopes = std::iter::once(("", &self.cluster_bindings)).chain(locals.map(|l| (namespace, l)));
        for (namespace, bindings) in scopes {
            for (name, binding) in bindings.for_user(user) {
                if self.visit_role(&binding.role_ref, namespace, found) {
                    let subject = binding.matching_subject(user, namespace)?;
                    return Some(GrantingBinding { namespace, name, role: &binding.role_ref, subject });
                }
            }
        }
        None
    }

    fn visit_role(
        &self,
        role: &RoleRef,
        namespace: &str,
        found: &mut dyn FnMut(&PolicyRule) -> bool,
    ) -> bool {
        match role.kind.as_str() {
            "ClusterRole" => self.visit_cluster_role(&role.name, found),
            "Role" => {
                let role = self.roles.get(namespace).and_then(|r| r.get(&role.name));
                role.is_some_and(|role| role.rules.iter().flatten().any(found))
            }
            _ => false,
        }
    }

    /// Visits the role's own rules and those of the roles that it aggregates. These apply as soon as the other role
    /// exists, not only after the controller has copied its rules.
    fn visit_cluster_role(&self, name: &str, found: &mut dyn FnMut(&PolicyRule) -> bool) -> bool {
        let aggregated = self.aggregated.get(name).into_iter().flatten().map(String::as_str);
        let roles = std::iter::once(name).chain(aggregated).filter_map(|name| self.cluster_roles.get(name));
        roles.into_iter().any(|role| role.rules.iter().flatten().any(&mut *found))
    }
}

impl Role {
    /// Returns whether this role's aggregation rule selects the other role.
    fn aggregates(&self, other: &Role) -> bool {
        let selectors = self.aggregation_rule.iter().flat_map(|rule| &rule.cluster_role_selectors);
        let label = |key: &str| other.metadata.labels.get(key).map(String::as_str);
        selectors.into_iter().any(|selector| selector.matches_by(label))
    }
}

/// Parses an object. If that fails, logs the error and returns none, so that the object grants nothing.
fn parsed<T: for<'de> Deserialize<'de>>(key: &str, value: Option<&[u8]>) -> Option<T> {
    match serde_json::from_slice(value?) {
        Ok(parsed) => Some(parsed),
        Err(error) => {
            tracing::error!(key, %error, "cannot parse a role or binding; it grants nothing");
            None
        }
    }
}

/// Reads the selectors of an aggregation rule. As in Kubernetes, a null entry is an empty selector.
fn read_selectors<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Vec<LabelSelector>, D::Error> {
    let selectors = Vec::<Option<_>>::deserialize(input)?;
    Ok(selectors.into_iter().map(|typed| LabelSelector::from_typed(&typed.unwrap_or_default())).collect())
}
