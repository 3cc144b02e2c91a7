//! TokenReview: authenticates a token.

use std::sync::Arc;

use api::Status;
use api::json::{Value, json};

use super::access_review::strings;
use super::access_review::text;
use crate::authn::{Authenticated, Authn, TokenError, authenticate_token};

/// Returns the status of a TokenReview.
pub(super) async fn review_token(authn: &Arc<Authn>, review: &Value) -> Result<Value, Status> {
    let token = text(&review["spec"], "token");
    if token.is_empty() {
        return Err(Status::bad_request("token is required for TokenReview in authentication"));
    }
    let audiences = strings(&review["spec"]["audiences"]);
    match authenticate_token(authn, token, &audiences).await {
        Ok(Authenticated { user, audiences, .. }) => {
            let mut status = json!({"authenticated": true, "user": user.authenticated()});
            if !audiences.is_empty() {
                status["audiences"] = audiences.into();
            }
            Ok(status)
        }
        Err(TokenError::Rejected(reasons)) => {
            let error = match reasons.as_slice() {
                [one] => one.clone(),
                many => format!("[{}]", many.join(", ")),
            };
            Ok(json!({"user": {}, "error": error}))
        }
        Err(TokenError::Failed(status)) => Err(status),
    }
}
