//! The verb `get`.

use api::Status;
use http::StatusCode;

use super::call::Call;
use super::encoding_cache::{EncodingCache, Form};
use super::leases;
use crate::reply::{self, Reply};
use crate::request::{MediaType, Representation};

pub(crate) async fn get(call: &Call, encodings: &EncodingCache) -> Result<Reply, Status> {
    call.store().check_contact()?;
    leases::refresh_one(call).await;
    let view = leases::served(call, call.view().await?);
    let object = view.get(&call.key()).ok_or_else(|| call.not_found())?;
    let is_whole = call.accept.representation == Representation::Object
        && call.resource.custom.is_none()
        && call.resource.is_storage_version();
    if is_whole && call.accept.media_type == MediaType::Protobuf {
        let encode = || call.protobuf(&object.bytes()?);
        let body = encodings.get_or_encode(Form::ProtobufResponse, &object, encode)?;
        return Ok(reply::bytes(StatusCode::OK, call.accept.content_type(), body));
    }
    call.object_reply(StatusCode::OK, object.bytes()?).await
}
