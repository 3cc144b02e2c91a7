//! Authorization: `system:masters` may do everything; then the Node and RBAC authorizers decide, or those in
//! `--authorization-config`.
//!
//! - `chain`: the chain of authorizers; `config`: the configuration file; [`registry::authorization`]: decisions and
//!   rules
//! - `node`, `rbac`, `webhook`: the authorizers; `policy`, `policy_table`, `bootstrap`: default roles and bindings
//! - `metrics`

mod bootstrap;
mod chain;
mod config;
mod metrics;
mod node;
mod policy;
mod policy_table;
mod rbac;
#[cfg(test)]
mod tests;
mod webhook;

pub use chain::AuthorizationError;
pub(crate) use chain::{Authorizers, ConfiguredAuthorizers};
pub(crate) use policy::bootstrap_objects;

use api::{Status, User};
use registry::authorization::Attributes;

use crate::authn::AuthenticatedRequest;
use crate::request::Request;

/// Third request stage: an authorized request. Only [`authorize`] creates it.
pub(crate) struct AuthorizedRequest {
    pub request: Request,
    pub user: std::sync::Arc<User>,
    _seal: (),
}

/// Paths that need no authorization: health checks run before the policy is loaded, and are harmless.
const ALWAYS_ALLOWED_PATHS: [&str; 3] = ["/healthz", "/livez", "/readyz"];

/// Authorizes a request; returns 403 if it is denied.
pub(crate) async fn authorize(
    authorizers: &Authorizers,
    identified: AuthenticatedRequest,
) -> Result<AuthorizedRequest, Status> {
    let always_allowed = {
        let info = identified.info();
        !info.is_resource
            && (ALWAYS_ALLOWED_PATHS.contains(&info.path.as_str())
                || info.path.starts_with("/trireme/v1/join/"))
    };
    if !always_allowed {
        let request = identified.request();
        let attributes = request.attributes();
        let decision = authorizers.decide(identified.user(), &attributes).await?;
        let outcome = decision.required(identified.user(), &attributes);
        // Set only here, once per request.
        _ = request.stage_results.decision.set(decision);
        outcome?;
        if is_session(request) && attributes.verb == "get" {
            // A WebSocket session starts with GET but has the same effect as a POST, so it needs `create` too.
            authorizers.require(identified.user(), &Attributes { verb: "create", ..attributes }).await?;
        }
    }
    let (request, user) = identified.into_parts();
    Ok(AuthorizedRequest { request, user, _seal: () })
}

fn is_session(request: &Request) -> bool {
    request.info.resource == "pods"
        && matches!(request.info.subresource.as_str(), "exec" | "attach" | "portforward")
}
