//! Request context: the inputs that the stages of a request cannot compute.

use crate::user::User;

/// Time, random values, and the user and namespace of a request.
#[derive(Clone, Debug)]
pub struct Ctx {
    pub now: jiff::Timestamp,
    /// A new UUID for a created object.
    pub uid: String,
    /// Five random characters of [`crate::meta::NAME_ALPHABET`], for `generateName`.
    pub name_suffix: String,
    /// The namespace of the request path.
    pub namespace: Option<String>,
    pub user: User,
    pub dry_run: bool,
}
