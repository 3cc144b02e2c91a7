//! The place where an addition takes part in admission. It runs after the built-in plugins, and before policies and webhooks.

use std::fmt::Debug;

use api::Status;
use api::json::Value;
use api::writes::delete::DeleteOptions;
use futures::future::BoxFuture;

use super::Attributes;
use super::handles::Handles;
use crate::storage::{Object, Store, View};
use crate::write::{Stored, TxnAdditions, Write};

/// A check that may read the newest state or call the authorizers. It is `None` for a request that needs none.
pub type Check<'a> = Option<BoxFuture<'a, Result<(), Status>>>;

/// The part of an addition in admission. Each step does nothing by default.
pub trait AdmissionExtension: Debug + Sync {
    /// Changes an object before it is prepared. Runs again after a webhook or policy has changed it.
    fn mutate(&self, _attributes: &Attributes<'_>, _object: &mut Value) {}

    /// Validates a prepared object. May add preconditions and operations to its transaction.
    fn validate(
        &self,
        _attributes: &Attributes<'_>,
        _object: &Value,
        _additions: &mut TxnAdditions,
    ) -> Result<(), Status> {
        Ok(())
    }

    /// Checks a valid object, or one that is not stored, such as a Binding.
    fn check<'a>(&self, _attributes: &'a Attributes<'a>, _object: &'a Value) -> Check<'a> {
        None
    }

    /// Checks the deletion of one object. May add preconditions and operations to its transaction.
    fn check_deletion<'a>(
        &self,
        _attributes: &'a Attributes<'a>,
        _old: &'a Stored,
        _options: &'a DeleteOptions,
        _additions: &'a mut TxnAdditions,
    ) -> Check<'a> {
        None
    }

    /// Checks the deletion of a collection as a whole. The view is linearizable.
    fn check_collection<'a>(
        &self,
        _handles: &'a Handles,
        _write: &'a Write<'a>,
        _view: &'a View,
        _objects: &'a [Object],
        _options: &'a DeleteOptions,
    ) -> Check<'a> {
        None
    }

    /// Checks an Eviction after mutating webhooks have changed it.
    fn check_eviction<'a>(&self, _attributes: &'a Attributes<'a>, _eviction: &'a Value) -> Check<'a> {
        None
    }

    /// Returns whether the server must not delete this object together with another one.
    fn is_protected(&self, _key: &str, _object: &Value) -> bool {
        false
    }

    /// Returns work that runs once when the server starts.
    fn start<'a>(&self, _store: &'a Store) -> Option<BoxFuture<'a, ()>> {
        None
    }
}

pub(super) async fn run(check: Check<'_>) -> Result<(), Status> {
    match check {
        Some(check) => check.await,
        None => Ok(()),
    }
}

pub(super) async fn check(
    extensions: &[&dyn AdmissionExtension],
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<(), Status> {
    for extension in extensions {
        run(extension.check(attributes, object)).await?;
    }
    Ok(())
}
