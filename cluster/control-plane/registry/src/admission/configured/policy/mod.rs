//! ValidatingAdmissionPolicy and MutatingAdmissionPolicy: selects the policies for a request, evaluates them and
//! applies the results.
//!
//! - `index`: compiled policies and bindings; `select`: those that match a request
//! - `params`: parameters of a binding; `permission`: authorization to write policies with parameters
//! - `validating`, `mutating`: the two kinds of policies
//!
//! The expressions are evaluated by `kinds::admission::policy`.

mod index;
mod mutating;
mod params;
mod permission;
mod select;
mod validating;

pub use index::{PREFIXES, Policies, Stored};
pub(crate) use mutating::mutate;
pub(crate) use params::check_keys;
pub(crate) use permission::check as check_permission;
pub(crate) use select::may_match_any;
pub(crate) use validating::check;

/// Runs an evaluation. If an earlier one of the policy was slow, runs it so that it does not block other requests,
/// because expressions may take up to a second.
fn run<T>(was_slow: bool, evaluation: impl FnOnce() -> T) -> T {
    crate::request::offload::run_blocking_if(was_slow, evaluation)
}
