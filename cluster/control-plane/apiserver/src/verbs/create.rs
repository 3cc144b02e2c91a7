//! The verb `create`.

use api::Status;
use registry::write::Write;

use super::call::Call;
use super::sent::SentObject;
use crate::authz::Authorizers;
use crate::reply::Reply;
use registry::authorization::{Attributes, Target};

pub(crate) async fn create(call: &Call) -> Result<Reply, Status> {
    let sent = SentObject::read(call).await?;
    let manager = call.field_manager();
    let write = call.write(&manager, None)?;
    let mut committed = call.writer().create_from(&write, sent.generates_name, &|| sent.take()).await?;
    committed.warnings.splice(0..0, sent.warnings);
    call.committed_reply(committed).await
}

/// Authorizes `create` for other verbs that create an object.
pub(super) async fn authorize_create(
    authorizers: &Authorizers,
    write: &Write<'_>,
    name: &str,
) -> Result<(), Status> {
    let resource = write.resource;
    let target = Target::resource(&resource.group, &resource.plural, write.namespace, name);
    let attributes = Attributes { verb: "create", target: target.with(&resource.version, "") };
    authorizers.require(write.user, &attributes).await
}
