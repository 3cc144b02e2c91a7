//! Admission policies and match conditions: compiled once, evaluated for each request, without IO.
//!
//! If an evaluation needs a decision of the authorizer, it returns [`Ask`]. The caller queries the authorizer, adds
//! the result to the [`Decisions`] and evaluates again.
//!
//! - `input`: variables of a request; `run`: evaluation within a cost budget
//! - `conditions`: `matchConditions`; `validating`, `mutating`: the two kinds of policies
//! - `type_check`: type checking of a policy's expressions against the schemas of the matched kinds

mod conditions;
mod input;
mod mutating;
mod run;
mod type_check;
mod validating;

pub use conditions::{Conditions, Matched};
pub use input::{Decisions, Input, RequestParts, request};
pub use mutating::MutatingPolicy;
pub use type_check::{kinds as kinds_to_check, warnings as expression_warnings};
pub use validating::{Annotated, Validated, ValidatingPolicy, Verdict};

use api::cel::Check;

/// The result depends on a decision of the authorizer that is not known yet.
#[derive(Clone, Debug, PartialEq)]
pub struct Ask(pub Box<Check>);

/// Cost budget of all expressions of a policy and binding, in CEL cost units.
pub const BUDGET: u64 = 10_000_000;

/// Cost budget of all match conditions, in CEL cost units.
pub const CONDITIONS_BUDGET: u64 = 2_500_000;
