//! Client side of joining: finds a server, verifies that it belongs to the token's cluster, and sends the request.

mod http;
mod pin;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::well_known::MEMBERS_PATH;
use base::Backoff;
use serde_json::{Value, json};

use self::http::{RequestError, Response, message, post};
use super::error::PkiError;
use super::files::KeyFiles;
use super::keys::Pki;
use super::token::JoinToken;

/// Maximum time to wait for a server that responds.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(200), Duration::from_secs(3));
/// Part of the store's error message for a member that is still catching up. The response has no other indication of
/// it.
const CATCHING_UP: &str = "is not caught up yet";

/// Reason why joining failed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// No server responded. Contains the last error of each.
    #[error("no server could be reached: {}", .0.join("; "))]
    Unreachable(Vec<String>),
    /// The server's CA is not the token's: the connection is intercepted, or the token belongs to another cluster.
    #[error("the CA of {0} does not match the token")]
    WrongCa(String),
    /// The server refused the request.
    #[error("the server rejected the request ({status}): {message}")]
    Refused {
        /// HTTP status code.
        status: u16,
        /// Message of the Status.
        message: String,
    },
    /// The response does not parse.
    #[error("invalid response from the server: {0}")]
    InvalidResponse(#[from] serde_json::Error),
    /// The keys are invalid or cannot be stored.
    #[error(transparent)]
    Pki(#[from] PkiError),
}

impl JoinError {
    /// Returns whether the servers refused to promote the member only because it is still catching up.
    fn is_catching_up(&self) -> bool {
        matches!(self, JoinError::Unreachable(failures) if failures.iter().any(|f| f.contains(CATCHING_UP)))
    }
}

/// Fetches the cluster's keys with a server token and stores them in `dir`.
///
/// # Errors
/// See [`JoinError`].
pub async fn join_server(urls: &[String], token: &JoinToken, dir: &Path) -> Result<Pki, JoinError> {
    let tls = Arc::new(pin::pinned_client(token.ca_hash));
    let response =
        post_to_any(urls, &tls, Some(&token.bearer()), "/trireme/v1/join/server", &json!({})).await?;
    let files: KeyFiles = serde_json::from_slice(response.body())?;
    Ok(Pki::adopt(files, dir)?)
}

/// Asks the servers to add `addr` (`host:port` of the peer listener) as Raft member `id`. Returns when it is a voter,
/// or with `learner` when it is a learner. Becoming a voter takes as long as catching up. Can be repeated for the
/// same member.
///
/// # Errors
/// See [`JoinError`].
pub async fn join_member(
    urls: &[String],
    pki: &Pki,
    id: u64,
    addr: &str,
    learner: bool,
) -> Result<(), JoinError> {
    let identity = pki.issue_client("trireme:server", &["system:masters"])?;
    let tls = Arc::new(pki.client_tls(&identity)?);
    let member = |learner: bool| json!({"id": id, "addr": addr, "learner": learner});
    loop {
        match post_to_any(urls, &tls, None, MEMBERS_PATH, &member(learner)).await {
            Err(error) if !learner && error.is_catching_up() => {}
            response => return response.map(drop),
        }
        // Adding a learner succeeds at once if the cluster can reach it. In that case it only needs more time to
        // catch up.
        post_to_any(urls, &tls, None, MEMBERS_PATH, &member(true)).await?;
        tracing::info!("this server is still catching up with the cluster");
    }
}

/// Sends a request to the servers of this server's own cluster, with a server's identity. Returns the response body.
pub async fn post_to_servers(
    urls: &[String],
    pki: &Pki,
    path: &str,
    body: &Value,
) -> Result<bytes::Bytes, JoinError> {
    let identity = pki.issue_client("trireme:server", &["system:masters"])?;
    let tls = Arc::new(pki.client_tls(&identity)?);
    Ok(post_to_any(urls, &tls, None, path, body).await?.into_body())
}

/// Fetches the certificate (PEM) of the CA that a token pins, from a server that has a certificate of this CA. A node
/// trusts it while it requests its first certificate.
///
/// # Errors
/// See [`JoinError`].
pub async fn pinned_ca(urls: &[String], token: &JoinToken) -> Result<String, JoinError> {
    let tls = Arc::new(pin::pinned_client(token.ca_hash));
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let mut backoff = BACKOFF;
    loop {
        let mut failures = Vec::new();
        for url in urls {
            match http::pinned_authority(url, &tls, token.ca_hash).await {
                Ok(authority) => return Ok(authority),
                Err(RequestError::WrongCa) => return Err(JoinError::WrongCa(url.clone())),
                Err(RequestError::Failed(error)) => failures.push(format!("{url}: {error}")),
            }
        }
        let delay = backoff.next_delay();
        if Instant::now() + delay > deadline {
            return Err(JoinError::Unreachable(failures));
        }
        tokio::time::sleep(delay).await;
    }
}

/// Tries the servers in turn until one accepts or refuses. Servers that do not respond, or are temporarily
/// unavailable, are retried.
async fn post_to_any(
    urls: &[String],
    tls: &Arc<rustls::ClientConfig>,
    bearer: Option<&str>,
    path: &str,
    body: &Value,
) -> Result<Response, JoinError> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let mut backoff = BACKOFF;
    loop {
        let mut failures = Vec::new();
        for url in urls {
            match post(url, tls, bearer, path, body).await {
                Ok(response) if response.status().as_u16() < 300 => return Ok(response),
                Ok(response) if matches!(response.status().as_u16(), 409 | 429 | 503 | 504) => {
                    failures.push(format!("{url}: {}", message(&response)));
                }
                Ok(response) => {
                    return Err(JoinError::Refused {
                        status: response.status().as_u16(),
                        message: message(&response),
                    });
                }
                Err(RequestError::WrongCa) => return Err(JoinError::WrongCa(url.clone())),
                Err(RequestError::Failed(error)) => failures.push(format!("{url}: {error}")),
            }
        }
        let delay = backoff.next_delay();
        if Instant::now() + delay > deadline {
            return Err(JoinError::Unreachable(failures));
        }
        tracing::info!(failures = failures.join("; "), "no server is reachable yet; retrying");
        tokio::time::sleep(delay).await;
    }
}

#[cfg(test)]
mod tests {
    use store::MembershipError;

    use super::*;

    #[test]
    fn catching_up_error_is_recognized() {
        let no_quorum = MembershipError::NoQuorum { reason: "no leader is known".to_owned() };
        for (error, expected) in [
            (MembershipError::CatchingUp { id: 7, behind: Some(90_000) }, true),
            (MembershipError::CatchingUp { id: 7, behind: None }, true),
            (no_quorum, false),
            (MembershipError::Busy, false),
            (MembershipError::NotReady, false),
        ] {
            let failures = vec!["https://a: refused".to_owned(), format!("https://b: {error}")];
            assert_eq!(JoinError::Unreachable(failures).is_catching_up(), expected, "{error}");
        }
        assert!(!JoinError::WrongCa("https://a".to_owned()).is_catching_up());
    }
}
