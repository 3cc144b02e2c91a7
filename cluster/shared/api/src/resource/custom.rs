//! Parts of a custom resource that come from its CustomResourceDefinition.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use super::SelectableField;
use crate::json::Value;
use crate::schema::{self, Schema};

/// The parts of a custom resource that come from its definition.
#[derive(Clone)]
pub struct Custom {
    /// Name of the definition: `PLURAL.GROUP`.
    pub definition: String,
    /// The element of `spec.versions`.
    pub version: Value,
    /// Data shared by all versions of the definition.
    pub family: Arc<Family>,
}

/// Data shared by all versions of a CustomResourceDefinition.
pub struct Family {
    /// Store revision at which the definition got its current form. It says nothing about the form of objects: encryption
    /// and servers of release 0.3 store those of an earlier form at later revisions.
    pub revision: u64,
    /// Newest known revision of the definition that has this form. It is set after `terminating`.
    pub newest_revision: AtomicU64,
    /// `spec.conversion.webhook`, when the strategy is `Webhook`.
    pub webhook: Option<Value>,
    /// The definition's whole `spec`; `accepted_names` is its `status.acceptedNames`.
    pub spec: Value,
    pub accepted_names: Value,
    /// Set while the definition is being deleted: creates are rejected. May be set while watches are open, which
    /// continue until the last object is deleted.
    pub terminating: AtomicBool,
    /// Selectable fields of the stored version.
    pub stored_fields: Vec<SelectableField>,
    pub members: Vec<Member>,
}

/// One version of a family, served or not.
pub struct Member {
    pub name: String,
    pub given: Value,
    pub schema: OnceLock<Arc<Schema>>,
}

impl Family {
    /// Returns the schema of a version, built on first use.
    pub fn schema(&self, version: &str) -> Option<Arc<Schema>> {
        let member = self.members.iter().find(|m| m.name == version)?;
        Some(member.schema.get_or_init(|| Arc::new(schema::from_crd(&member.given.detached()))).clone())
    }
}
