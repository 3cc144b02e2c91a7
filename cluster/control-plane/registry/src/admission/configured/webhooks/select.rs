//! Selects the webhooks that are called for a request.

use std::sync::Arc;

use api::json::Value;
use api::{Resource, Status};

use super::super::matching::{Gvr, Subject};
use super::Hook;
use crate::admission::Attributes;
use crate::served::ServedCell;
use crate::write::Operation;

/// A webhook whose rules match a request.
pub(crate) struct Matched {
    pub hook: Arc<Hook>,
    /// Index among all mutating or all validating webhooks.
    pub index: usize,
    /// Resource in whose version the webhook gets the objects: the request's own, or an equivalent one.
    pub resource: Arc<Resource>,
}

/// Returns the webhooks whose rules match a request. Costs nothing if there are none.
pub(crate) fn matching_webhooks(hooks: &[Arc<Hook>], attributes: &Attributes<'_>) -> Vec<Matched> {
    if hooks.is_empty() || attributes.is_exempt() {
        return Vec::new();
    }
    let own = attributes.resource();
    let subject = subject(attributes);
    let mut others = None::<Vec<Arc<Resource>>>;
    let mut found = Vec::new();
    for (index, hook) in hooks.iter().enumerate() {
        if hook.criteria.matching_resource(&subject, &[]).is_some() {
            found.push(Matched { hook: hook.clone(), index, resource: own.clone() });
            continue;
        }
        let others =
            others.get_or_insert_with(|| equivalents(&attributes.handles.served, own, subject.subresource));
        let resources: Vec<Gvr<'_>> = others.iter().map(|resource| gvr(resource)).collect();
        let wanted = hook.criteria.matching_resource(&subject, &resources);
        let resource = wanted.and_then(|wanted| others.iter().find(|resource| gvr(resource) == wanted));
        if let Some(resource) = resource {
            found.push(Matched { hook: hook.clone(), index, resource: resource.clone() });
        }
    }
    found
}

/// Returns the request attributes that rules match.
pub(crate) fn subject<'a>(attributes: &Attributes<'a>) -> Subject<'a> {
    let own = attributes.resource();
    Subject {
        operation: attributes.operation,
        group: &own.group,
        version: &own.version,
        resource: &own.plural,
        subresource: attributes.subresource(),
        namespace: attributes.namespace(),
        name: attributes.name,
    }
}

pub(crate) fn gvr(resource: &Resource) -> Gvr<'_> {
    Gvr { group: &resource.group, version: &resource.version, resource: &resource.plural }
}

/// Returns the other resources that serve the same stored objects.
pub(crate) fn equivalents(served: &ServedCell, own: &Resource, subresource: &str) -> Vec<Arc<Resource>> {
    let served = served.get();
    let is_same = |other: &&Arc<Resource>| {
        other.storage.group == own.storage.group
            && other.storage.plural == own.storage.plural
            && (other.version != own.version || other.group != own.group)
            && (subresource.is_empty() || other.subresource(subresource).is_some())
    };
    served.resource_set.iter().filter(is_same).cloned().collect()
}

/// Labels of the request's namespace, looked up when a selector first needs them.
#[derive(Default)]
pub(crate) struct Labels(Option<Value>);

impl Labels {
    pub(crate) fn of(
        &mut self,
        attributes: &Attributes<'_>,
        object: Option<&Value>,
    ) -> Result<&Value, Status> {
        let writes = matches!(attributes.operation, Operation::Create | Operation::Update);
        let is_new = attributes.is_namespaces() && attributes.subresource().is_empty() && writes;
        if let Some(object) = object.filter(|_| is_new) {
            // A mutation may have changed the labels.
            self.0 = Some(object["metadata"]["labels"].clone());
        }
        if self.0.is_none() {
            let name = attributes.namespace();
            let found = attributes.view.get(&format!("/core/namespaces/{name}"));
            let found = found.ok_or_else(|| Status::not_found("", "namespaces", name))?;
            let namespace: Value = found.parse_value()?;
            self.0 = Some(namespace["metadata"]["labels"].clone());
        }
        Ok(self.0.get_or_insert_default())
    }
}

impl Matched {
    /// Returns whether the selectors match the request.
    pub(super) fn selects(
        &self,
        attributes: &Attributes<'_>,
        labels: &mut Labels,
        object: Option<&Value>,
        old: Option<&Value>,
    ) -> Result<bool, Status> {
        let criteria = &self.hook.criteria;
        if !criteria.selects_object(object, old).map_err(Status::internal)? {
            return Ok(false);
        }
        // Namespace selectors never exclude objects without a namespace.
        if attributes.namespace().is_empty() || !criteria.selects_namespaces() {
            return Ok(true);
        }
        criteria.selects_namespace(labels.of(attributes, object)?).map_err(Status::internal)
    }
}
