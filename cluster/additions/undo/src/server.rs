//! Connects the history, its views and delete protection to a server.

use std::sync::Arc;

use api::Status;
use api::json::Value;
use api::writes::delete::DeleteOptions;
use apiserver::View;
use futures::future::BoxFuture;
use registry::admission::enabled::Plugin;
use registry::admission::{AdmissionExtension, Attributes, Check, Handles};
use registry::storage::{self, Object, Store};
use registry::write::{Operation, Stored, TxnAdditions, Write};

use crate::history::{History, HistoryLimits};
use crate::{protection, reserved_claims, views};

/// Adds the history, undo and delete protection to a server.
///
/// # Errors
/// A metric of the history is already registered.
pub fn register(config: &mut apiserver::Config, limits: HistoryLimits) -> Result<(), prometheus::Error> {
    let history = Arc::new(History::new(limits, &config.registry)?);
    for view in [View::History, View::Purge, View::Data, View::Deletion, View::Deleted, View::Undo] {
        let history = history.clone();
        config.extensions.add_view(view, move |request| {
            let history = history.clone();
            Box::pin(async move { views::serve(view, &history, &request).await })
        });
    }
    config.extensions.recorder = Some(history);
    config.admission.extensions.push(&UndoAdmission);
    Ok(())
}

#[derive(Debug)]
struct UndoAdmission;

impl AdmissionExtension for UndoAdmission {
    fn mutate(&self, attributes: &Attributes<'_>, object: &mut Value) {
        if attributes.target() == ("apps", "deployments", "") && attributes.has(Plugin::DeleteProtection) {
            protection::keep_in_rollback(attributes, object);
        }
    }

    fn validate(
        &self,
        attributes: &Attributes<'_>,
        object: &Value,
        additions: &mut TxnAdditions,
    ) -> Result<(), Status> {
        if attributes.target() == ("", "persistentvolumeclaims", "")
            && attributes.operation == Operation::Create
        {
            reserved_claims::check(attributes, additions)?;
        }
        if attributes.has(Plugin::DeleteProtection) {
            protection::warn_if_lifted(attributes, object);
        }
        // The index is kept also while the plugin is disabled: other servers may have it enabled.
        protection::mark(attributes, object, additions);
        Ok(())
    }

    fn check_deletion<'a>(
        &self,
        attributes: &'a Attributes<'a>,
        old: &'a Stored,
        options: &'a DeleteOptions,
        additions: &'a mut TxnAdditions,
    ) -> Check<'a> {
        Some(Box::pin(protection::check_deletion(attributes, old, options, additions)))
    }

    fn check_collection<'a>(
        &self,
        handles: &'a Handles,
        write: &'a Write<'a>,
        view: &'a storage::View,
        objects: &'a [Object],
        options: &'a DeleteOptions,
    ) -> Check<'a> {
        Some(Box::pin(protection::check_collection(handles, write, view, objects, options)))
    }

    fn check_eviction<'a>(&self, attributes: &'a Attributes<'a>, eviction: &'a Value) -> Check<'a> {
        Some(Box::pin(protection::check_eviction(attributes, eviction)))
    }

    fn is_protected(&self, key: &str, object: &Value) -> bool {
        protection::is_protected(key, object)
    }

    fn start<'a>(&self, store: &'a Store) -> Option<BoxFuture<'a, ()>> {
        Some(Box::pin(protection::rebuild(store)))
    }
}
