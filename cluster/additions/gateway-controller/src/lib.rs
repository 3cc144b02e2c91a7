//! The controller for Ingress and Gateway API, which runs in the servers. The crate `gateway` has the proxy.
//!
//! Invariants
//! - Servers carry no user traffic, and proxies have no credentials: the controller writes the routing table of each
//!   Gateway and IngressClass into a Secret, which the pods of its proxy mount.
//! - Planning is pure: the same objects yield the same bytes, so that a new leader changes nothing.
//! - A rule with a restriction that cannot be enforced keeps its place in the table and refuses its requests.
//! - Work and memory grow with the objects, not with products of their lists. An object past a limit is refused alone.
//!
//! Map
//! - `plan/` objects -> routing tables, workloads, statuses and warnings
//! - `controller/` watches the objects and executes plans
//! - `check.rs` reports how Ingresses would be served
//! - `backends.rs` computes the backends that a proxy should have

pub mod backends;
pub mod check;
pub mod controller;
mod plan;
#[cfg(test)]
mod tests;

#[cfg(test)]
test_support::sandbox!();
