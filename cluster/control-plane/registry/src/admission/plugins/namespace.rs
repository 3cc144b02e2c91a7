//! NamespaceLifecycle: rejects creates in namespaces that do not exist or are being terminated. A precondition on the
//! namespace's revision makes this safe against a concurrent deletion. A new namespace is created together with its
//! `default` service account.

use api::json::{Value, json};
use api::status::Cause;
use api::writes::steps::{default, prepare_create};
use api::{Ctx, Status};
use kinds::ResourceSet;
use serde::Deserialize;
use serde::de::IgnoredAny;
use store::{Op, Precondition, Put};

use crate::admission::Attributes;
use crate::storage::{Object, View};
use crate::write::{TxnAdditions, Write, encoded};

/// Namespaces that cannot be deleted, because the cluster depends on them.
const UNDELETABLE: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];

/// Fields of a Namespace that show whether it is being terminated.
#[derive(Deserialize)]
struct Lifecycle {
    metadata: Deletion,
    #[serde(default)]
    status: Phase,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Deletion {
    deletion_timestamp: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Phase {
    phase: String,
}

/// Returns the namespace of the write; fails if it does not exist or is being terminated.
pub(crate) fn require_active(write: &Write<'_>, view: &View, object: &Value) -> Result<Object, Status> {
    let namespace = write.namespace;
    let found = view
        .get(&format!("/core/namespaces/{namespace}"))
        .ok_or_else(|| Status::not_found("", "namespaces", namespace))?;
    // Performance: every create runs this check, and few namespaces are terminating, so most need not be parsed.
    if !found.contains_text("deletionTimestamp")? && !found.contains_text("Terminating")? {
        return Ok(found);
    }
    let state: Lifecycle = found.parse()?;
    if state.metadata.deletion_timestamp.is_some() || state.status.phase == "Terminating" {
        let why =
            format!("unable to create new content in namespace {namespace} because it is being terminated");
        let cause = Cause {
            reason: "NamespaceTerminating".into(),
            message: format!("namespace {namespace} is being terminated"),
            field: "metadata.namespace".into(),
        };
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        return Err(
            Status::forbidden(&write.resource.group, &write.resource.plural, name, why).with_cause(cause)
        );
    }
    Ok(found)
}

pub(crate) fn check_create(
    attributes: &Attributes<'_>,
    object: &Value,
    additions: &mut TxnAdditions,
) -> Result<(), Status> {
    let write = attributes.write;
    if !write.storage.namespaced {
        return Ok(());
    }
    let namespace = require_active(write, attributes.view, object)?;
    let key = namespace.key.to_string();
    let revision = namespace.revision;
    additions.preconditions.push(Precondition::AtRevision { key, revision });
    Ok(())
}

pub(crate) fn with_default_account(
    attributes: &Attributes<'_>,
    object: &Value,
    additions: &mut TxnAdditions,
) -> Result<(), Status> {
    let namespace = object["metadata"]["name"].as_str().unwrap_or_default();
    let account =
        default_account(&attributes.handles.served.get().resource_set, attributes.write, namespace)?;
    if let Some(account) = account.filter(|account| attributes.view.get(&account.key).is_none()) {
        additions.preconditions.push(Precondition::Absent { key: account.key.clone() });
        additions.ops.push(Op::Put(account));
    }
    Ok(())
}

/// Returns the `default` service account of a new namespace; `None` if service accounts are not served.
pub(crate) fn default_account(
    resource_set: &ResourceSet,
    write: &Write<'_>,
    namespace: &str,
) -> Result<Option<Put>, Status> {
    let Some(accounts) = resource_set.get("", "v1", "serviceaccounts") else { return Ok(None) };
    let mut account = json!({
        "apiVersion": "v1", "kind": "ServiceAccount",
        "metadata": {"name": "default", "namespace": namespace},
    });
    let ctx = Ctx { namespace: Some(namespace.to_owned()), ..write.ctx() };
    default(accounts, &mut account);
    prepare_create(accounts, &mut account, &ctx)?;
    encoded(accounts, accounts.key(namespace, "default"), &account).map(Some)
}

pub(crate) fn check_delete(write: &Write<'_>, object: &Value) -> Result<(), Status> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    let is_namespace = write.storage.kind == "Namespace" && write.storage.group.is_empty();
    match is_namespace && UNDELETABLE.contains(&name) {
        true => Err(Status::forbidden("", "namespaces", name, "this namespace may not be deleted")),
        false => Ok(()),
    }
}
