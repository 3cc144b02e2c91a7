//! Objects that are still stored when their definition is created again: an earlier definition was removed without its finalizer.
//!
//! Those of a deleted namespace are removed, so that they never appear in another tenant's namespace of that name. The others are
//! served again, as in Kubernetes: they may own data, and this is the way to replace a definition that is stuck or unreadable.

use api::json::{Value, text};
use kinds::api_objects::custom_resource_definition::is_served;
use store::Op;

use crate::admission::Attributes;
use crate::storage::Object;
use crate::write::TxnAdditions;

/// Most objects that fit the transaction, each with its precondition.
const MAX_REMOVED: usize = 400;

pub(crate) fn check(attributes: &Attributes<'_>, definition: &Value, additions: &mut TxnAdditions) {
    if !is_served(definition) {
        return;
    }
    let view = attributes.view;
    let prefix = format!("/{}/{}/", text(definition, "spec.group"), text(definition, "spec.names.plural"));
    let has_outlived_namespace = |object: &Object| {
        object.key[prefix.len()..].split_once('/').is_some_and(|(namespace, _)| {
            let namespace = view.get(&format!("/core/namespaces/{namespace}"));
            namespace.is_none_or(|namespace| namespace.create_revision > object.revision)
        })
    };
    let mut kept = view.count(&prefix);
    for object in view.range(&prefix, None).filter(has_outlived_namespace).take(MAX_REMOVED) {
        additions.preconditions.push(object.precondition());
        additions.ops.push(Op::Delete { key: object.key.to_string() });
        kept -= 1;
    }
    if let Some(notes) = attributes.notes()
        && kept > 0
    {
        let name = api::meta::name(definition);
        notes.warn(format!(
            "an earlier definition has left objects ({kept}), which exist again: kubectl get {name} -A"
        ));
    }
}
