//! `.../RESOURCE/NAME/why`: the answer of `trireme why`.

use std::sync::Arc;

use api::{Status, User};
use http::StatusCode;

use crate::config::Explain;
use crate::in_process::ApiService;
use crate::reply::{self, Reply};
use crate::request::{Limit, Negotiated, Request};

pub(super) async fn explain(
    explain: Option<Explain>,
    examinations: &Limit,
    request: &Request,
    user: &User,
    api: ApiService,
) -> Result<Reply, Status> {
    let info = &request.info;
    let explain = explain.ok_or_else(Status::no_such_path)?;
    let permit = examinations.acquire(user)?;
    // The examination's thread owns the client, and continues if the user disconnects.
    let api = ApiService(Arc::new(move |parts, body| {
        let _permit = &permit;
        (api.0)(parts, body)
    }));
    let answer = explain(api, [&info.resource, &info.namespace, &info.name].map(String::clone)).await?;
    Ok(reply::value(StatusCode::OK, Negotiated::JSON, &answer, false))
}
