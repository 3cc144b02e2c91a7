//! Deletes an object that cannot be read, because its key is lost or its bytes are damaged: Kubernetes'
//! `ignoreStoreReadErrorWithClusterBreakingPotential`.
//!
//! Such an object's finalizers and preconditions are unknown and therefore not checked, and admission is skipped.
//! This requires a separate permission, and is refused for objects that can be read.

use api::json::Value;
use api::{FieldError, Status};
use http::StatusCode;
use store::{Op, Precondition, Txn};

use crate::authz::Authorizers;
use crate::reply::{self, Reply};
use crate::verbs::call::Call;
use registry::authorization::{Attributes, Target};
use registry::failure::write_error_status;

const VERB: &str = "unsafe-delete-ignore-read-errors";
const OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";

pub(super) async fn delete(call: &Call, authorizers: &Authorizers) -> Result<Reply, Status> {
    let group = &call.resource.group;
    let plural = &call.resource.plural;
    let name = call.name();
    let target = Target::resource(group, plural, call.namespace(), name);
    authorizers.require(&call.user, &Attributes { verb: VERB, target }).await?;
    let view = call.store().fresh_view().await?;
    let object = view.get(&call.key()).ok_or_else(|| call.not_found())?;
    if object.parse::<Value>().is_ok() {
        let why = "is exclusively used to delete corrupt object(s), try again by removing this option";
        return Err(Status::invalid(group, plural, name, vec![FieldError::invalid(OPTION, true, why)]));
    }
    tracing::warn!(key = %object.key, user = call.user.name, "deleting an unreadable object");
    let preconditions =
        vec![Precondition::AtRevision { key: object.key.to_string(), revision: object.revision }];
    let ops = vec![Op::Delete { key: object.key.to_string() }];
    call.writer()
        .propose(Txn { preconditions, ops }, store::Priority::High)
        .await
        .map_err(write_error_status)?;
    let status = Status::success(group, plural, name, "");
    Ok(reply::value(StatusCode::OK, call.accept.without_table(), &status.to_json(), call.pretty()))
}
