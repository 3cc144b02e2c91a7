//! Stored policies and bindings, compiled when they are loaded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use api::json::Value;
use kinds::admission::policy::{MutatingPolicy, ValidatingPolicy};

use super::super::expressions::names_controller_manager;
use super::super::matching::Criteria;

pub(super) const VALIDATING: &str = "/admissionregistration.k8s.io/validatingadmissionpolicies/";
pub(super) const MUTATING: &str = "/admissionregistration.k8s.io/mutatingadmissionpolicies/";
const VALIDATING_BINDINGS: &str = "/admissionregistration.k8s.io/validatingadmissionpolicybindings/";
const MUTATING_BINDINGS: &str = "/admissionregistration.k8s.io/mutatingadmissionpolicybindings/";

/// Key prefixes of policies and bindings.
pub const PREFIXES: [&str; 4] = [VALIDATING, MUTATING, VALIDATING_BINDINGS, MUTATING_BINDINGS];

/// A validating or mutating policy.
pub struct Policy<P> {
    pub name: String,
    /// `matchConstraints`
    pub criteria: Criteria,
    /// `paramKind`: apiVersion and kind of its parameters.
    pub param_kind: Option<(String, String)>,
    pub ignores_failures: bool,
    pub names_controller_manager: bool,
    pub compiled: P,
    /// Set after a slow evaluation.
    pub is_slow: AtomicBool,
}

/// A binding of a validating or mutating policy.
pub struct Binding {
    pub name: String,
    pub policy: String,
    /// `matchResources`; none: everything that the policy matches.
    pub criteria: Option<Criteria>,
    pub param_ref: Option<ParamRef>,
    /// `validationActions`
    pub actions: Vec<String>,
}

/// `paramRef`: selects the parameters, and defines what happens if there are none.
pub struct ParamRef {
    pub name: String,
    pub namespace: String,
    /// Used if `name` is empty.
    pub selector: Value,
    /// `parameterNotFoundAction: Deny`
    pub must_exist: bool,
}

/// A policy with its bindings.
pub struct Bound<P> {
    pub policy: Arc<Policy<P>>,
    pub bindings: Vec<Arc<Binding>>,
}

/// A stored policy or binding.
#[derive(Clone)]
pub enum Stored {
    Validating(Arc<Policy<ValidatingPolicy>>),
    Mutating(Arc<Policy<MutatingPolicy>>),
    ValidatingBinding(Arc<Binding>),
    MutatingBinding(Arc<Binding>),
}

/// All policies that have a binding, sorted by name.
#[derive(Default)]
pub struct Policies {
    pub validating: Vec<Bound<ValidatingPolicy>>,
    pub mutating: Vec<Bound<MutatingPolicy>>,
}

impl Stored {
    /// Compiles the object at a key; `None` for other kinds.
    pub fn read(key: &str, object: &Value) -> Option<Self> {
        let prefix = PREFIXES.into_iter().find(|prefix| key.starts_with(prefix))?;
        Some(match prefix {
            VALIDATING => Self::Validating(policy(object, ValidatingPolicy::compile(object))),
            MUTATING => Self::Mutating(policy(object, MutatingPolicy::compile(object))),
            VALIDATING_BINDINGS => Self::ValidatingBinding(binding(object)),
            _ => Self::MutatingBinding(binding(object)),
        })
    }
}

impl Policies {
    /// Combines policies with their bindings. Both must be sorted by name.
    pub fn of<'s>(stored: impl Iterator<Item = &'s Stored>) -> Self {
        let mut validating = Vec::new();
        let mut mutating = Vec::new();
        let mut bindings: [BTreeMap<&str, Vec<Arc<Binding>>>; 2] = Default::default();
        for stored in stored {
            match stored {
                Stored::Validating(policy) => validating.push(policy.clone()),
                Stored::Mutating(policy) => mutating.push(policy.clone()),
                Stored::ValidatingBinding(b) => bindings[0].entry(&b.policy).or_default().push(b.clone()),
                Stored::MutatingBinding(b) => bindings[1].entry(&b.policy).or_default().push(b.clone()),
            }
        }
        Self { validating: bound(validating, &bindings[0]), mutating: bound(mutating, &bindings[1]) }
    }
}

fn bound<P>(policies: Vec<Arc<Policy<P>>>, bindings: &BTreeMap<&str, Vec<Arc<Binding>>>) -> Vec<Bound<P>> {
    let with_bindings = |policy: Arc<Policy<P>>| {
        let bindings = bindings.get(policy.name.as_str())?.clone();
        Some(Bound { policy, bindings })
    };
    policies.into_iter().filter_map(with_bindings).collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn policy<P>(object: &Value, compiled: P) -> Arc<Policy<P>> {
    let spec = &object["spec"];
    let kind = &spec["paramKind"];
    Arc::new(Policy {
        name: text(&object["metadata"]["name"]),
        criteria: Criteria::of_policy(&spec["matchConstraints"]),
        param_kind: kind.is_object().then(|| (text(&kind["apiVersion"]), text(&kind["kind"]))),
        ignores_failures: spec["failurePolicy"] == "Ignore",
        names_controller_manager: names_controller_manager(spec),
        compiled,
        is_slow: AtomicBool::new(false),
    })
}

fn binding(object: &Value) -> Arc<Binding> {
    let spec = &object["spec"];
    let resources = &spec["matchResources"];
    let param = &spec["paramRef"];
    let actions = spec["validationActions"].as_array().into_iter().flatten();
    Arc::new(Binding {
        name: text(&object["metadata"]["name"]),
        policy: text(&spec["policyName"]),
        criteria: resources.is_object().then(|| Criteria::of_policy(resources)),
        param_ref: param.is_object().then(|| ParamRef {
            name: text(&param["name"]),
            namespace: text(&param["namespace"]),
            selector: param["selector"].clone(),
            must_exist: param["parameterNotFoundAction"] == "Deny",
        }),
        actions: actions.map(text).collect(),
    })
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn only_policies_with_bindings_are_used() {
        let key = |kind: &str, name: &str| format!("/admissionregistration.k8s.io/{kind}/{name}");
        let policy = |name: &str| json!({"metadata": {"name": name}, "spec": {"matchConstraints": {}}});
        let binding = |name: &str, of: &str| json!({"metadata": {"name": name}, "spec": {"policyName": of}});
        let stored: Vec<Stored> = [
            (key("validatingadmissionpolicies", "a"), policy("a")),
            (key("validatingadmissionpolicies", "b"), policy("b")),
            (key("mutatingadmissionpolicies", "a"), policy("a")),
            (key("validatingadmissionpolicybindings", "x"), binding("x", "b")),
            (key("validatingadmissionpolicybindings", "y"), binding("y", "b")),
            (key("mutatingadmissionpolicybindings", "x"), binding("x", "other")),
        ]
        .iter()
        .filter_map(|(key, object)| Stored::read(key, object))
        .collect();
        assert_eq!(stored.len(), 6);
        let policies = Policies::of(stored.iter());
        let names: Vec<&str> = policies.validating.iter().map(|b| b.policy.name.as_str()).collect();
        assert_eq!(names, ["b"]);
        assert_eq!(policies.validating[0].bindings.len(), 2);
        assert!(policies.mutating.is_empty());
        assert!(Stored::read("/admissionregistration.k8s.io/others/a", &policy("a")).is_none());
    }
}
