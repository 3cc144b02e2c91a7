//! Tells the API server through which revision the proxy rules match the EndpointSlices. Deleted pods wait for that.

use std::time::Duration;

use serde_json::json;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::backoff::BACKOFF;

const PATH: &str = "/trireme/v1/proxies/confirm";
const TIMEOUT: Duration = Duration::from_secs(3);

/// Sends each new value of `applied`, one request at a time. Ends with its sender.
pub async fn send_confirmations(client: kube::Client, mut applied: watch::Receiver<u64>) {
    while applied.changed().await.is_ok() {
        let mut backoff = BACKOFF;
        loop {
            let revision = *applied.borrow_and_update();
            match timeout(TIMEOUT, confirm(&client, revision)).await {
                Ok(Ok(())) => break,
                // A server of Kubernetes does not have the path.
                Ok(Err(kube::Error::Api(status))) if matches!(status.code, 403 | 404) => break,
                Ok(Err(error)) => tracing::debug!(%error, revision, "cannot confirm endpoints, retrying"),
                Err(_) => tracing::debug!(revision, "confirmation of endpoints timed out, retrying"),
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

async fn confirm(client: &kube::Client, revision: u64) -> kube::Result<()> {
    let request = http::Request::post(PATH).header(http::header::CONTENT_TYPE, "application/json");
    let request = request.body(json!({"revision": revision}).to_string().into_bytes());
    client.request_text(request.map_err(kube::Error::HttpError)?).await.map(drop)
}
