//! Nodes run the commands in some annotations of a pod around the backups of its volumes.
//!
//! Invariant: only the creator of a pod, or a user with `pods/exec`, chooses these commands and their container. The
//! permissions to patch a pod, to write its status and to bind it all change annotations, and do not suffice.

use api::Status;
use api::json::Value;
use registry::admission::Attributes;
use registry::authorization::{self, Target};

use api::annotations::{AFTER_BACKUP, BACKUP_HOOK_CONTAINER, BEFORE_BACKUP};

/// The annotations that select code to run.
const HOOKS: [&str; 3] = [BEFORE_BACKUP, AFTER_BACKUP, BACKUP_HOOK_CONTAINER];

fn hooks(object: &Value) -> [Option<&str>; 3] {
    HOOKS.map(|key| object["metadata"]["annotations"][key].as_str())
}

/// Authorizes the update of a pod, or a Binding, whose annotations its pod gets.
pub(super) async fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let new = hooks(object);
    if new.iter().all(Option::is_none) || attributes.old.map(hooks) == Some(new) {
        return Ok(());
    }
    let target = Target::resource("", "pods", attributes.namespace(), attributes.name).with("v1", "exec");
    let access = authorization::Attributes { verb: "create", target };
    if attributes.handles.authorizer.authorize(attributes.write.user, &access).await?.is_allowed() {
        return Ok(());
    }
    Err(attributes.forbid("changing the backup hooks of a pod requires the permission to create pods/exec"))
}
