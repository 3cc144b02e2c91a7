//! Checks, repairs and prunes a repository.

pub(crate) mod check;
pub(crate) mod prune;
pub(crate) mod repair;
