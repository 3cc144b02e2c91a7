//! Bearer token authentication: static tokens first, then those of this cluster, of configured issuers, then the webhook.

use std::sync::Arc;
use std::time::Instant;

use api::Status;
use api::json::Value;
use jiff::Timestamp;

use super::authenticated::Authenticated;
use super::bootstrap;
use super::jwt::{MAX_TOKEN_BYTES, unverified_claims};
use super::last_used::record_last_use;
use super::service_account::{self, TokenCheck};
use super::settings::Authn;
use registry::storage::View;

/// Reason why a token was not authenticated.
#[derive(Debug)]
pub(crate) enum TokenError {
    /// One error per authenticator. Shown only in the status of a TokenReview, never to the client that sent the
    /// token.
    Rejected(Vec<String>),
    /// The token could not be checked.
    Failed(Status),
}

impl From<Status> for TokenError {
    fn from(status: Status) -> Self {
        Self::Failed(status)
    }
}

impl From<TokenError> for Status {
    fn from(error: TokenError) -> Status {
        match error {
            TokenError::Rejected(reasons) => {
                tracing::debug!(?reasons, "rejected a bearer token");
                Status::unauthorized()
            }
            TokenError::Failed(status) => status,
        }
    }
}

/// Returns the user of a bearer token that is valid for one of `audiences` (empty: this API).
pub(crate) async fn authenticate_token(
    authn: &Arc<Authn>,
    token: &str,
    audiences: &[String],
) -> Result<Authenticated, TokenError> {
    if token.len() > MAX_TOKEN_BYTES {
        return Err(TokenError::Rejected(vec![format!("the token is longer than {MAX_TOKEN_BYTES} bytes")]));
    }
    if let Some(user) = authn.static_tokens.user(token)
        && let Some(audiences) = api_audiences(authn, audiences)
    {
        return Ok(Authenticated { user: user.clone(), audiences, stale: None });
    }
    let mut reasons = Vec::new();
    if let Some(found) = authenticate_cluster_token(authn, token, audiences, &mut reasons).await? {
        return Ok(found);
    }
    if let Some(found) = authenticate_jwt(authn, token, audiences, &mut reasons).await {
        return Ok(found);
    }
    if let Some(webhook) = &authn.webhook {
        match webhook.authenticate_token(token, audiences, &authn.settings.issuers).await {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => {}
            Err(why) => reasons.push(why),
        }
    }
    if reasons.is_empty() {
        reasons.push("invalid bearer token".to_owned());
    }
    Err(TokenError::Rejected(reasons))
}

/// Checks service-account and bootstrap tokens against the objects of this cluster.
async fn authenticate_cluster_token(
    authn: &Arc<Authn>,
    token: &str,
    audiences: &[String],
    reasons: &mut Vec<String>,
) -> Result<Option<Authenticated>, TokenError> {
    // The first view may lack the objects of a token that another replica has just issued.
    for fresh in [false, true] {
        let view = match fresh {
            false => authn.writer.store.local_view().await?,
            true => authn.writer.store.fresh_view().await?,
        };
        match check_cluster_token(authn, &view, token, audiences) {
            Ok(TokenCheck::Valid(found)) => return Ok(Some(found)),
            Ok(TokenCheck::ValidFirstUseToday(found, namespace, name)) => {
                tokio::spawn(record_last_use(authn.clone(), namespace, name, service_account::today()));
                return Ok(Some(found));
            }
            Ok(TokenCheck::OtherIssuer) => return Ok(None),
            Ok(TokenCheck::NotFound(why)) if fresh => reasons.push(why),
            Ok(TokenCheck::NotFound(_)) => {}
            Err(why) => {
                reasons.push(why);
                return Ok(None);
            }
        }
    }
    Ok(None)
}

fn check_cluster_token(
    authn: &Authn,
    view: &View,
    token: &str,
    audiences: &[String],
) -> Result<TokenCheck, String> {
    match token.bytes().filter(|b| *b == b'.').count() {
        2 => service_account::check(authn, view, token, audiences),
        1 if bootstrap::is_bootstrap_token(token) => {
            Ok(match bootstrap::user_of_bootstrap_token(view, token) {
                Some(user) => match api_audiences(authn, audiences) {
                    Some(audiences) => TokenCheck::Valid(Authenticated { user, audiences, stale: None }),
                    None => return Err("the token is valid only for the audiences of this API".to_owned()),
                },
                None => TokenCheck::NotFound("no such bootstrap token".to_owned()),
            })
        }
        _ => Ok(TokenCheck::OtherIssuer),
    }
}

/// Audiences of a token that does not name any: those of this API. None if only other audiences are requested.
fn api_audiences(authn: &Authn, requested: &[String]) -> Option<Vec<String>> {
    let own = authn.settings.issuers.clone();
    let common: Vec<String> = match requested.is_empty() {
        true => own,
        false => requested.iter().filter(|a| own.contains(a)).cloned().collect(),
    };
    Some(common).filter(|common| !common.is_empty())
}

/// Checks a JWT of a configured issuer.
async fn authenticate_jwt(
    authn: &Arc<Authn>,
    token: &str,
    audiences: &[String],
    reasons: &mut Vec<String>,
) -> Option<Authenticated> {
    let issuers = authn.issuers();
    if issuers.is_empty() {
        return None;
    }
    let claims = unverified_claims(token).ok()?;
    let issuer = issuers.find(claims.get("iss").and_then(Value::as_str)?)?;
    let audiences = api_audiences(authn, audiences)?;
    let begun = Instant::now();
    let now = Timestamp::now();
    let checked = issuers.verify_token(&issuer, token, now.as_millisecond() as f64 / 1000.0).await;
    authn.metrics.jwt(issuer.url(), checked.is_ok(), begun);
    match checked {
        Ok(user) => Some(Authenticated { user, audiences, stale: None }),
        Err(why) => {
            reasons.push(why);
            None
        }
    }
}
