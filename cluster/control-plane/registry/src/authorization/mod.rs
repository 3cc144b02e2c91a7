//! Authorization as admission needs it: the attributes of a request, the decision of an [`Authorizer`], and RBAC rules.

mod attributes;
mod decision;
mod rules;

pub use attributes::{Attributes, Target};
pub use decision::{Decision, Verdict};
pub use rules::{PolicyRule, uncovered};

use api::{Status, User};
use futures::future::BoxFuture;
use serde::Deserialize;

/// Reference to the role of a binding.
#[derive(Clone, Debug, Deserialize)]
pub struct RoleRef {
    pub kind: String,
    pub name: String,
}

/// Decides whether users may do something. The API server implements it with its chain of authorizers.
pub trait Authorizer: Send + Sync {
    /// Returns the decision. An error means that the store cannot be read, not that the request is denied.
    fn authorize<'a>(
        &'a self,
        user: &'a User,
        attributes: &'a Attributes<'a>,
    ) -> BoxFuture<'a, Result<Decision, Status>>;

    /// Returns all RBAC rules of a user in a namespace; only cluster-wide ones if it is empty.
    fn rules_for(&self, user: &User, namespace: &str) -> Vec<PolicyRule>;

    /// Returns the rules of a role as bound in `namespace`; `None` if the role does not exist.
    fn rules_of(&self, role: &RoleRef, namespace: &str) -> Option<Vec<PolicyRule>>;
}
