//! Directories of local volumes, for the cluster's provisioner.
//!
//! - `PUT /localVolumes/NAME` creates one, and returns its `path`.
//! - `PUT /localVolumes/.sizes` takes the sizes of volumes, sets their quotas, and returns their usage.
//! - `DELETE /localVolumes/NAME` removes it; with `keep=true`, its data is kept for a time. With `withdraw=true`, it only
//!   takes back an unfinished restore or copy.
//! - `PUT /localVolumes/NAME/restore` moves kept data back, or returns the reason in `missing`.
//! - `PUT /localVolumes/NAME/copy?of=SOURCE` creates it as a copy. It returns `pending` until it answers like a restore.
//! - `GET /localVolumes/NAME/kept` returns the state of its data; with `copy=true`, also a `copyProblem`.
//! - `DELETE /localVolumes/NAME/kept` erases its kept data.

use std::io;

use axum::Router;
use axum::extract::{Path, State};
use axum::response::Response;
use axum::routing::{get, put};
use http::{StatusCode, Uri};
use rules::volume_usage::SIZES_ROUTE;
use serde_json::{Value, json};

use super::response::{self, Query, text};
use crate::volumes::{CopyProgress, KeptVolumes};

/// Returns the routes below `/localVolumes`.
pub fn router<S>(volumes: KeptVolumes) -> Router<S> {
    Router::new()
        .route("/{name}", put(create).delete(delete))
        .route(&format!("/{SIZES_ROUTE}"), put(apply_sizes))
        .route("/{name}/restore", put(restore))
        .route("/{name}/copy", put(copy))
        .route("/{name}/kept", get(report).delete(purge))
        .with_state(volumes)
}

async fn create(volumes: State<KeptVolumes>, name: Path<String>) -> Response {
    respond(volumes.create(&name).await.map(|path| json!({ "path": path })))
}

async fn apply_sizes(volumes: State<KeptVolumes>, body: bytes::Bytes) -> Response {
    match serde_json::from_slice(&body) {
        Ok(sizes) => respond(volumes.apply_sizes(sizes).await.map(|reports| json!(reports))),
        Err(error) => text(StatusCode::BAD_REQUEST, &error.to_string()),
    }
}

async fn delete(volumes: State<KeptVolumes>, name: Path<String>, uri: Uri) -> Response {
    let query = Query::of(&uri);
    if query.flag(&["withdraw"]) {
        return respond(volumes.withdraw(&name).await.map(|()| json!({})));
    }
    let keeps_data = query.flag(&["keep"]);
    respond(volumes.delete(&name, keeps_data).await.map(|()| json!({})))
}

async fn restore(volumes: State<KeptVolumes>, name: Path<String>) -> Response {
    respond(volumes.restore(&name).await.map(|outcome| json!({ "missing": outcome.err() })))
}

async fn copy(volumes: State<KeptVolumes>, name: Path<String>, uri: Uri) -> Response {
    let query = Query::of(&uri);
    respond(volumes.copy(&name, query.get("of").unwrap_or_default()).await.map(|progress| match progress {
        CopyProgress::Pending => json!({ "pending": true }),
        CopyProgress::Done => json!({}),
        CopyProgress::Failed(reason) => json!({ "missing": reason }),
    }))
}

async fn report(volumes: State<KeptVolumes>, name: Path<String>, uri: Uri) -> Response {
    let mut outcome = volumes.report(&name).await.map(|found| json!(found));
    if Query::of(&uri).flag(&["copy"])
        && let Ok(body) = &mut outcome
        && body["state"] != "missing"
        && let Some(problem) = volumes.copy_problem(&name).await
    {
        body["copyProblem"] = problem.to_string().into();
    }
    respond(outcome)
}

async fn purge(volumes: State<KeptVolumes>, name: Path<String>) -> Response {
    respond(volumes.purge(&name).await.map(|purged| json!(purged)))
}

pub fn respond(result: io::Result<Value>) -> Response {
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
