//! Restores under another name. The copy grants the original's name no access, takes none of its traffic, and repeats none of its jobs.
//!
//! A copy with a label by which Argo CD tracks objects gets the annotations that keep Argo CD from pruning it.

use api::Status;
use api::json::{Value, ensure, get_mut, items_mut, set, text};
use api::well_known::NAMESPACE_NAME_LABEL;

use super::order::{Stage, stage};
use super::prepare::{drop_addresses, drop_keys};
use crate::object::ObjectName;

/// The place to which objects are restored.
pub(super) struct Destination<'a> {
    root: &'a ObjectName,
    new_name: Option<&'a str>,
}

impl<'a> Destination<'a> {
    pub(super) fn new(root: &'a ObjectName, new_name: Option<&'a str>) -> Result<Self, Status> {
        let problem = match (new_name, stage(root)) {
            (None, _) => None,
            (Some(name), _) if name.is_empty() || name == root.name => {
                Some("choose a name that differs from the original")
            }
            (Some(name), _) if root.is_namespace() => (!api::formats::names::subdomain(name).is_empty())
                .then_some("the name is not valid for a namespace"),
            (_, Stage::Scopes) => Some("its name is fixed"),
            _ if root.is_volume() => Some("restore its claim under another name"),
            (_, Stage::Pods | Stage::ReplicaSets | Stage::Workloads) => Some(
                "its pods would have the labels of the original's, and get their traffic. For data, restore the claim",
            ),
            _ => is_route(root).then_some(TAKES_TRAFFIC),
        };
        match problem {
            Some(problem) => Err(Status::bad_request(format!(
                "cannot restore {root} as {:?}: {problem}",
                new_name.unwrap_or_default()
            ))),
            None => Ok(Self { root, new_name }),
        }
    }

    pub(super) fn is_beside(&self) -> bool {
        self.new_name.is_some()
    }

    /// Returns the name that an object gets; `None` if it has no place beside the original.
    pub(super) fn name_of(&self, old: &ObjectName) -> Option<ObjectName> {
        match self.new_name {
            None => Some(old.clone()),
            Some(name) if old == self.root => Some(ObjectName { name: name.to_owned(), ..old.clone() }),
            Some(name) if self.root.is_namespace() && old.namespace == self.root.name => {
                Some(ObjectName { namespace: name.to_owned(), ..old.clone() })
            }
            Some(_) => None,
        }
    }

    /// Changes a prepared object for its new name. Returns a note about other changes.
    pub(super) fn adapt(
        &self,
        name: &ObjectName,
        object: &mut Value,
    ) -> Result<Option<&'static str>, TakesTraffic> {
        let Some(new) = self.new_name else { return Ok(None) };
        if is_route(name) || object["metadata"]["labels"][api::well_known::BUILT_IN_GATEWAY].is_string() {
            return Err(TakesTraffic);
        }
        set(object, "metadata.name", name.name.as_str());
        if !name.namespace.is_empty() {
            set(object, "metadata.namespace", name.namespace.as_str());
        }
        prevent_pruning(object);
        let old = self.root.name.as_str();
        let unchanged = object.clone();
        let note = match (name.group.as_str(), name.resource.as_str()) {
            ("", "namespaces") => {
                rename_in_selectors(object, old, new);
                return Ok(None);
            }
            ("", "services") => {
                drop_addresses(object);
                drop_keys(object, "spec", &["externalIPs", "loadBalancerIP"]);
                "with new addresses"
            }
            ("batch", _) => {
                set(object, "spec.suspend", true);
                "suspended"
            }
            ("rbac.authorization.k8s.io", "rolebindings") if self.root.is_namespace() => {
                items_mut(object, "subjects").for_each(|subject| rename_subject(subject, old, new));
                "for the ServiceAccounts of the new namespace"
            }
            _ if self.root.is_namespace() => {
                get_mut(object, "spec").into_iter().for_each(|spec| rename_in_selectors(spec, old, new));
                "its selectors name the new namespace"
            }
            _ => return Ok(None),
        };
        Ok((*object != unchanged).then_some(note))
    }
}

pub(super) const TAKES_TRAFFIC: &str = "it could take the traffic of the original";

/// An object that gets no copy, for the reason [`TAKES_TRAFFIC`].
#[derive(Debug)]
pub(super) struct TakesTraffic;

/// Argo CD can track the objects of an application by a label. It would delete a copy with that label, because Git lacks it.
fn prevent_pruning(object: &mut Value) {
    let labels = &object["metadata"]["labels"];
    if ["app.kubernetes.io/instance", "argocd.argoproj.io/instance"]
        .iter()
        .any(|key| labels[*key].is_string())
    {
        let annotations = ensure(object, "metadata.annotations");
        annotations.insert("argocd.argoproj.io/sync-options".to_owned(), "Prune=false,Delete=false".into());
        annotations.insert("argocd.argoproj.io/compare-options".to_owned(), "IgnoreExtraneous".into());
    }
}

fn is_route(name: &ObjectName) -> bool {
    matches!(name.resource.as_str(), "ingresses" | "gateways" | "listenersets" | "virtualservices")
        || name.resource.ends_with("routes")
}

fn rename_subject(subject: &mut Value, old: &str, new: &str) {
    if text(subject, "namespace") == old {
        set(subject, "namespace", new);
    }
    let mut parts: Vec<_> = text(subject, "name").split(':').collect();
    if matches!(parts[..], ["system", "serviceaccount" | "serviceaccounts", namespace, ..] if namespace == old)
    {
        parts[2] = new;
        let name = parts.join(":");
        set(subject, "name", name);
    }
}

/// Replaces the value of the label with a namespace's name, at any depth.
fn rename_in_selectors(value: &mut Value, old: &str, new: &str) {
    if text(value, "key") == NAMESPACE_NAME_LABEL {
        items_mut(value, "values")
            .filter(|name| name.as_str() == Some(old))
            .for_each(|name| *name = new.into());
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| rename_in_selectors(item, old, new)),
        Value::Object(members) => {
            for (key, member) in members.iter_mut() {
                if key == NAMESPACE_NAME_LABEL && member.as_str() == Some(old) {
                    *member = new.into();
                }
                rename_in_selectors(member, old, new);
            }
        }
        _ => {}
    }
}
