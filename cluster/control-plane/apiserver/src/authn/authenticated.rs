//! Result of authentication.

use api::User;

/// An authenticated user, and those of the requested audiences for which its token is valid.
#[derive(Debug)]
pub(crate) struct Authenticated {
    pub user: User,
    pub audiences: Vec<String>,
    /// Audit annotation for a stale token, which its client should have refreshed.
    pub stale: Option<String>,
}
