//! `PUT` and `DELETE /localVolumes/NAME`: creates or removes the directory of a local volume, for the cluster's
//! provisioner.

use http::{Method, Response, StatusCode};

use super::response::{Body, json, text};
use crate::volumes::{Layout, local};

/// `PUT` returns the path of the directory on this node.
pub async fn serve(layout: &Layout, method: &Method, name: String) -> Response<Body> {
    let (layout, creates) = (layout.clone(), method == Method::PUT);
    let work = move || match creates {
        true => local::create(&layout, &name).map(|path| serde_json::json!({ "path": path })),
        false => local::remove(&layout, &name).map(|()| serde_json::json!({})),
    };
    match tokio::task::spawn_blocking(work).await {
        Ok(Ok(result)) => json(&result),
        Ok(Err(e)) if e.kind() == std::io::ErrorKind::InvalidInput => {
            text(StatusCode::BAD_REQUEST, &e.to_string())
        }
        Ok(Err(e)) if e.kind() == std::io::ErrorKind::ResourceBusy => {
            text(StatusCode::CONFLICT, &e.to_string())
        }
        Ok(Err(e)) => text(StatusCode::INTERNAL_SERVER_ERROR, &e.to_string()),
        Err(e) => text(StatusCode::INTERNAL_SERVER_ERROR, &e.to_string()),
    }
}
