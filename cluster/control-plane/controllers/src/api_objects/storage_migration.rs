//! Migration of stored objects to the current encryption keys and encoding. The API servers do the work, one part per
//! request, because only they have access to the store; this controller requests it on one of them at a time.

use crate::{common::api_errors::error_message, context::ControllerContext};
use base::Backoff;
use kube::Client;
use serde::Deserialize;
use std::time::Duration;

const BACKOFF: Backoff = Backoff::exact(Duration::from_millis(100), Duration::from_secs(10));

#[derive(Deserialize)]
struct Progress {
    /// Work is left that cannot be done yet, for example because a server is down.
    pending: bool,
}

pub(crate) async fn run(context: ControllerContext) {
    context.stop.run_until_cancelled(migrate_forever(&context.client)).await;
}

async fn migrate_forever(client: &Client) {
    let mut backoff = BACKOFF;
    loop {
        match migrate(client, "").await {
            // The server answers the next request when there may be new work.
            Ok(Progress { pending: false }) => {
                backoff.reset();
                continue;
            }
            Ok(Progress { pending: true }) => {}
            Err(error) => tracing::warn!(error = error_message(&error), "storage migration failed, retrying"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Runs one pass. Returns whether all objects are encrypted with the current keys.
pub(crate) async fn is_complete(client: &Client) -> Result<bool, kube::Error> {
    Ok(!migrate(client, "?wait=false").await?.pending)
}

async fn migrate(client: &Client, query: &str) -> Result<Progress, kube::Error> {
    let request = http::Request::post(format!("/trireme/v1/storage/migrate{query}")).body(Vec::new());
    client.request(request.map_err(|error| kube::Error::Service(error.into()))?).await
}
