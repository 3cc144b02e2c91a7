//! CEL expressions of admission policies: semantics, cost, and policy decisions.

mod expressions;
mod mutating;
mod support;
mod types;
mod validating;
