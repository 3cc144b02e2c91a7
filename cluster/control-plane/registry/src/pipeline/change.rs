//! Writes of the server itself.

use std::sync::Arc;

use api::json::Value;
use api::{Resource, Status, User};

use super::{Decoded, Writer};
use crate::write::{Stored, Write};

/// Reference to an object that the server itself changes.
pub struct ObjectRef<'o> {
    pub group: &'o str,
    pub plural: &'o str,
    pub namespace: &'o str,
    pub name: &'o str,
    pub subresource: Option<&'o str>,
}

/// Returns the context of a write by the server itself.
pub fn server_write<'c>(resource: &'c Arc<Resource>, namespace: &'c str, user: &'c User) -> Write<'c> {
    Write {
        resource,
        storage: resource,
        subresource: None,
        namespace,
        user,
        manager: "trireme",
        dry_run: false,
        epoch: None,
        request: None,
    }
}

impl Writer {
    /// Updates an existing object as the server. `edit` returns whether it changed anything.
    pub async fn change(
        &self,
        object: &ObjectRef<'_>,
        edit: impl Fn(&mut Value) -> bool,
    ) -> Result<(), Status> {
        let served = self.served.get();
        let Some(kind) = served.resource_set.preferred(object.group, object.plural) else {
            return Err(Status::no_such_path());
        };
        let user = User::server();
        let mut write = server_write(kind, object.namespace, &user);
        write.subresource = object.subresource;
        self.edit(&write, object.name, edit).await
    }

    /// Updates an existing object. `edit` returns whether it changed anything.
    pub async fn edit(
        &self,
        write: &Write<'_>,
        name: &str,
        edit: impl Fn(&mut Value) -> bool,
    ) -> Result<(), Status> {
        let edit = &edit;
        self.attempt(|view| async move {
            let Some(old) = Stored::read(&view, &write.key(name))? else { return Ok(()) };
            let mut next = old.value.clone();
            if !edit(&mut next) {
                return Ok(());
            }
            let decoded = Decoded::new(write.resource, next, Vec::new());
            let admitted = decoded.admit(self, write, &view, Some(&old)).await?;
            let valid = admitted.validate(self, write, &view, Some(&old)).await?;
            valid.update(self, write, &view, old, false).await.map(|_| ())
        })
        .await
    }
}
