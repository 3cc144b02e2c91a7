//! User impersonation: limited to some requests if the user has such a permission, otherwise with the permission
//! `impersonate`.

use api::{Status, User};
use registry::authorization::{Attributes, Authorizer, Decision};

use super::constrained::{self, Constrained};
use super::impersonated::{ImpersonatedAttribute, build_user, impersonated_attributes};
use crate::request::Request;

/// Returns the impersonated user; none if the request has no impersonation headers.
pub(super) async fn impersonated_user(
    authorizer: &dyn Authorizer,
    request: &Request,
    user: &User,
) -> Result<Option<User>, Status> {
    let requested = impersonated_attributes(&request.headers)?;
    if requested.is_empty() {
        return Ok(None);
    }
    // Some views refuse constrained impersonation, and the wildcards of an administrator permit both sorts.
    if request.info.view.is_some() && authorize_unconstrained(authorizer, user, &requested).await.is_ok() {
        return Ok(Some(build_user(&requested)));
    }
    let constrained = constrained::impersonate(authorizer, user, &request.attributes(), &requested).await;
    let refusal = match constrained {
        Ok(Constrained { user, constraint }) => {
            // The impersonation is decided once per request.
            _ = request.stage_results.impersonation_constraint.set(constraint);
            return Ok(Some(user));
        }
        Err(refusal) => refusal,
    };
    match authorize_unconstrained(authorizer, user, &requested).await {
        Ok(()) => Ok(Some(build_user(&requested))),
        Err(unconstrained) => Err(refusal.unwrap_or(unconstrained)),
    }
}

/// Checks the permission `impersonate` for each attribute. It applies to all requests.
async fn authorize_unconstrained(
    authorizer: &dyn Authorizer,
    user: &User,
    requested: &[ImpersonatedAttribute],
) -> Result<(), Status> {
    for one in requested {
        let attributes = Attributes { verb: "impersonate", target: one.target() };
        let decision = authorizer.authorize(user, &attributes).await?;
        // An authorizer's error denies the impersonation like a refusal: there is no fallback.
        let decision = Decision { error: String::new(), ..decision };
        decision.required(user, &attributes)?;
    }
    Ok(())
}
