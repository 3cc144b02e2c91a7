//! `.../RESOURCE/NAME/why`: the answer of `trireme why`.

use std::sync::Arc;

use api::{Status, User};
use http::StatusCode;

use crate::in_process::ApiService;
use crate::reply::{self, Reply};
use crate::request::{Negotiated, Request};
use crate::services::Services;

pub(super) async fn explain(
    services: &Services,
    request: &Request,
    user: &User,
    api: ApiService,
) -> Result<Reply, Status> {
    let info = &request.info;
    let explain = services.cfg.explain.ok_or_else(Status::no_such_path)?;
    let permit = services.open_requests.examinations.acquire(user)?;
    // The examination's thread owns the client, and continues if the user disconnects.
    let api = ApiService(Arc::new(move |parts, body| {
        let _permit = &permit;
        (api.0)(parts, body)
    }));
    let answer = explain(api, [&info.resource, &info.namespace, &info.name].map(String::clone)).await?;
    Ok(reply::value(StatusCode::OK, Negotiated::JSON, &answer, false))
}
