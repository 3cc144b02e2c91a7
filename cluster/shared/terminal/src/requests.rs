//! Requests to the API that several commands send.

use std::time::{Duration, Instant};

pub use crate::errors::api_error;
use anyhow::{Context, Result};
use http::Request;
use jiff::Timestamp;
use pki::{JoinToken, TokenOptions};
use serde_json::Value;

/// Path of the Secrets that hold join tokens.
pub const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
/// A new cluster with an encryption configuration refuses Secrets until it has made its first key.
const FIRST_KEY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(200);

/// Builds a request to any path, with an optional JSON body.
pub fn request(method: &str, path: &str, body: Option<&serde_json::Value>) -> Result<Request<Vec<u8>>> {
    let bytes = body.map(serde_json::to_vec).transpose()?.unwrap_or_default();
    let built = Request::builder().method(method).uri(path).header("content-type", "application/json");
    Ok(built.body(bytes)?)
}

/// Returns the time of a server's clock, in whole seconds. The client needs no credentials.
pub async fn server_time(client: &kube::Client) -> Result<Timestamp> {
    let response = client.send(request("GET", "/livez", None)?.map(Into::into)).await.map_err(api_error)?;
    let date = response.headers().get(http::header::DATE).context("the server does not report its time")?;
    Ok(jiff::fmt::rfc2822::parse(date.to_str()?)?.timestamp())
}

/// Creates a join token. It is valid when this function returns.
pub async fn create_token(
    client: &kube::Client,
    ca_hash: [u8; 32],
    terms: &TokenOptions,
) -> Result<JoinToken> {
    let token = JoinToken::generate(ca_hash);
    let body = token.secret_object(terms);
    let deadline = Instant::now() + FIRST_KEY_TIMEOUT;
    loop {
        match client.request::<Value>(request("POST", SECRETS, Some(&body))?).await {
            Err(kube::Error::Api(status)) if status.code == 503 && Instant::now() < deadline => {
                tokio::time::sleep(RETRY).await
            }
            created => return created.map(|_| token).map_err(api_error),
        }
    }
}
