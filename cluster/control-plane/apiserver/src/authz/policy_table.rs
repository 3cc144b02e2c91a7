//! Form of the bootstrap policy's table.

use api::json::{Value, json};

/// A policy rule; every field is a list separated by spaces.
pub(super) struct Rule {
    verbs: &'static str,
    groups: &'static str,
    resources: &'static str,
    names: &'static str,
    urls: &'static str,
}

impl Rule {
    pub(super) const fn of(verbs: &'static str, groups: &'static str, resources: &'static str) -> Self {
        Self { verbs, groups, resources, names: "", urls: "" }
    }

    pub(super) const fn named(
        verbs: &'static str,
        groups: &'static str,
        resources: &'static str,
        names: &'static str,
    ) -> Self {
        Self { verbs, groups, resources, names, urls: "" }
    }

    pub(super) const fn urls(verbs: &'static str, urls: &'static str) -> Self {
        Self { verbs, groups: "", resources: "", names: "", urls }
    }

    pub(super) fn object(&self) -> Value {
        let words = |list: &str| -> Vec<String> {
            list.split_whitespace().map(|w| if w == "core" { String::new() } else { w.to_owned() }).collect()
        };
        if !self.urls.is_empty() {
            return json!({"verbs": words(self.verbs), "nonResourceURLs": words(self.urls)});
        }
        let mut rule = json!({
            "verbs": words(self.verbs), "apiGroups": words(self.groups), "resources": words(self.resources),
        });
        if !self.names.is_empty() {
            rule["resourceNames"] = words(self.names).into();
        }
        rule
    }
}

/// A Role or, without a namespace, a ClusterRole.
pub(super) struct Role {
    pub namespace: &'static str,
    pub name: &'static str,
    /// Roles that aggregate this role's rules.
    pub aggregate_to: &'static str,
    /// Suffix of the `aggregate-to-` label whose roles this role aggregates.
    pub aggregates: &'static str,
    pub rules: &'static [Rule],
}

impl Role {
    pub(super) const fn new(name: &'static str, rules: &'static [Rule]) -> Self {
        Self { namespace: "", name, aggregate_to: "", aggregates: "", rules }
    }

    pub(super) const fn in_namespace(self, namespace: &'static str) -> Self {
        Self { namespace, ..self }
    }

    pub(super) const fn aggregated_to(self, aggregate_to: &'static str) -> Self {
        Self { aggregate_to, ..self }
    }

    pub(super) const fn aggregating(self, aggregates: &'static str) -> Self {
        Self { aggregates, ..self }
    }
}

/// A RoleBinding or, without a namespace, a ClusterRoleBinding.
pub(super) struct Binding {
    pub namespace: &'static str,
    pub name: &'static str,
    pub role_kind: &'static str,
    pub role: &'static str,
    pub subjects: &'static str,
}

impl Binding {
    /// Binds the ClusterRole of the same name.
    pub(super) const fn new(name: &'static str, subjects: &'static str) -> Self {
        Self { namespace: "", name, role_kind: "ClusterRole", role: name, subjects }
    }

    /// Binds a Role of this namespace instead.
    pub(super) const fn in_namespace(self, namespace: &'static str) -> Self {
        Self { namespace, role_kind: "Role", ..self }
    }

    pub(super) const fn of_role(self, role: &'static str) -> Self {
        Self { role, ..self }
    }
}
