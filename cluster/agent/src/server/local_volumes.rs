//! Directories of local volumes, for the cluster's provisioner.
//!
//! - `PUT /localVolumes/NAME` creates one, and returns its `path`.
//! - `DELETE /localVolumes/NAME` removes it; with `keep=true`, its data is kept for a time.
//! - `PUT /localVolumes/NAME/restore` moves kept data back, or returns the reason in `missing`. It has a path of its own, because
//!   release 0.2 would ignore a parameter and create an empty directory.

use std::io;

use axum::Router;
use axum::extract::{Path, State};
use axum::response::Response;
use axum::routing::put;
use http::{StatusCode, Uri};
use serde_json::{Value, json};

use super::response::{self, Query, text};
use crate::volumes::KeptVolumes;

/// Returns the routes below `/localVolumes`.
pub fn router<S>(volumes: KeptVolumes) -> Router<S> {
    Router::new()
        .route("/{name}", put(create).delete(delete))
        .route("/{name}/restore", put(restore))
        .with_state(volumes)
}

async fn create(volumes: State<KeptVolumes>, name: Path<String>) -> Response {
    respond(volumes.create(&name).await.map(|path| json!({ "path": path })))
}

async fn delete(volumes: State<KeptVolumes>, name: Path<String>, uri: Uri) -> Response {
    let keeps_data = Query::of(&uri).flag(&["keep"]);
    respond(volumes.delete(&name, keeps_data).await.map(|()| json!({})))
}

async fn restore(volumes: State<KeptVolumes>, name: Path<String>) -> Response {
    respond(volumes.restore(&name).await.map(|outcome| json!({ "missing": outcome.err() })))
}

fn respond(result: io::Result<Value>) -> Response {
    let error = match result {
        Ok(body) => return response::json(&body),
        Err(error) => error,
    };
    let code = match error.kind() {
        io::ErrorKind::InvalidInput => StatusCode::BAD_REQUEST,
        io::ErrorKind::ResourceBusy => StatusCode::CONFLICT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    text(code, &error.to_string())
}
