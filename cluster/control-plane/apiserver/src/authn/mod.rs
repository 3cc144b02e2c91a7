//! Authentication: front proxy, client certificate, bearer token (static, service account, bootstrap, JWT of a configured
//! issuer, webhook), otherwise anonymous if allowed; then impersonation.
//!
//! - `request_header`: users sent by a front proxy; `token`: bearer tokens; `websocket`:
//!   bearer tokens of clients that cannot set headers; `node_certificate`: certificates of nodes outside of their dates
//! - `static_tokens`, `service_account`, `bootstrap`, `jwt`, `webhook`: token authenticators
//! - `settings`: configuration and its reload; `impersonate`, `impersonated`, `constrained`: user impersonation; `last_used`: dates of
//!   use of legacy tokens; `metrics`

mod authenticated;
mod bootstrap;
mod constrained;
mod impersonate;
mod impersonated;
mod jwt;
mod last_used;
mod metrics;
mod node_certificate;
pub(crate) mod request_header;
mod service_account;
mod settings;
mod static_tokens;
mod token;
mod token_cache;
mod webhook;
mod websocket;

pub(crate) use authenticated::Authenticated;
pub use settings::AuthenticationError;
pub(crate) use settings::{Authn, Settings};
pub(crate) use token::{TokenError, authenticate_token};

use std::sync::Arc;
use std::time::Instant;

use api::{Status, User};
use registry::authorization::Authorizer;

use crate::request::{Request, RequestInfo};

/// Second request stage: a request with an authenticated user. Only [`authenticate`] creates it.
pub(crate) struct AuthenticatedRequest {
    request: Request,
    user: Arc<User>,
}

impl AuthenticatedRequest {
    pub(crate) fn info(&self) -> &RequestInfo {
        &self.request.info
    }

    pub(crate) fn request(&self) -> &Request {
        &self.request
    }

    pub(crate) fn user(&self) -> &User {
        &self.user
    }

    pub(crate) fn into_parts(self) -> (Request, Arc<User>) {
        (self.request, self.user)
    }
}

/// Authenticates a request. Returns 401 if its credentials are invalid.
pub(crate) async fn authenticate(
    authn: &Arc<Authn>,
    authorizer: &dyn Authorizer,
    mut request: Request,
) -> Result<AuthenticatedRequest, Status> {
    let begun = Instant::now();
    let found = match request_header::take_user(&mut request) {
        Ok(Some(user)) => Ok(Arc::new(user.authenticated())),
        Ok(None) => authenticate_credentials(authn, &request).await,
        Err(status) => Err(status),
    };
    let result = match &found {
        Ok(_) => "success",
        Err(status) if status.code == 401 => "failure",
        Err(_) => "error",
    };
    authn.metrics.attempt(result, begun);
    let user = with_controller(found?, &mut request);
    // The user and the impersonated user are set only here, once per request.
    _ = request.stage_results.user.set(user.clone());
    let user = match impersonate::impersonated_user(authorizer, &request, &user).await?.map(Arc::new) {
        Some(other) => {
            _ = request.stage_results.impersonated.set(other.clone());
            other
        }
        None => user,
    };
    // Credentials are removed, so that they are not forwarded to backends.
    request.headers.remove(http::header::AUTHORIZATION);
    websocket::strip(&mut request.headers);
    impersonated::strip(&mut request.headers);
    Ok(AuthenticatedRequest { request, user })
}

/// Adds the service account that the controller manager names. That grants nothing: it may create tokens for each of them.
fn with_controller(user: Arc<User>, request: &mut Request) -> Arc<User> {
    if user.name != api::user::CONTROLLER_MANAGER {
        return user;
    }
    let header = request.headers.remove(api::user::CONTROLLER_HEADER);
    let Some(name) = header.as_ref().and_then(|value| value.to_str().ok()) else { return user };
    let account = User::of_service_account("kube-system", name).authenticated();
    Arc::new(User { controller: Some(Box::new(account)), ..User::clone(&user) })
}

async fn authenticate_credentials(authn: &Arc<Authn>, request: &Request) -> Result<Arc<User>, Status> {
    if let Some(certificate) = &request.peer.client_certificate {
        authn.metrics.client_certificate(certificate.remaining_validity());
        if let Some(out_of_date) = &certificate.out_of_date {
            // Boxed, so that this rare case does not enlarge the future of every request.
            Box::pin(node_certificate::check(authn, out_of_date)).await?;
        }
    }
    match &request.peer.user {
        Some(user) => Ok(user.clone()),
        None => authenticate_without_certificate(authn, request).await.map(Arc::new),
    }
}

async fn authenticate_without_certificate(authn: &Arc<Authn>, request: &Request) -> Result<User, Status> {
    let token = match request_header::bearer_token(request) {
        Some(token) => Some(token.to_owned()),
        None => websocket::bearer_token(&request.headers).map_err(|why| {
            tracing::debug!(why, "rejected the token of a WebSocket");
            Status::unauthorized()
        })?,
    };
    match token {
        // Not among the token authenticators: TokenReviews must not accept it.
        Some(token)
            if authn.settings.accepts_certificate_tokens && token.starts_with(pki::CERTIFICATE_TOKEN) =>
        {
            let user = authn.pki.user_of_certificate_token(&token, rustls_pki_types::UnixTime::now());
            user.map(User::authenticated).map_err(|why| {
                tracing::debug!(why, "rejected the token of a certificate");
                Status::unauthorized()
            })
        }
        Some(token) => {
            let found = authenticate_token(authn, &token, &[]).await?;
            if let Some(stale) = found.stale {
                request.stage_results.context.notes.annotate("authentication.k8s.io/stale-token", stale);
            }
            Ok(found.user.authenticated())
        }
        None if authn.allows_anonymous(&request.info.path) => Ok(User::anonymous()),
        None => Err(Status::unauthorized()),
    }
}
