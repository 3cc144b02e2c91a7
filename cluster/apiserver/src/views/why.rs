//! `.../RESOURCE/NAME/why`: the answer of `trireme why`.

use api::Status;
use http::StatusCode;

use crate::in_process::ApiService;
use crate::reply::{self, Reply};
use crate::request::{Negotiated, RequestInfo};
use crate::services::Services;

pub(super) async fn explain(
    services: &Services,
    info: &RequestInfo,
    api: ApiService,
) -> Result<Reply, Status> {
    let explain = services.cfg.explain.ok_or_else(Status::no_such_path)?;
    let answer = explain(api, [&info.resource, &info.namespace, &info.name].map(String::clone)).await?;
    Ok(reply::value(StatusCode::OK, Negotiated::JSON, &answer, false))
}
