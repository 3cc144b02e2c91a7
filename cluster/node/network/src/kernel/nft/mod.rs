//! Encoder for nf_tables: turns typed expressions and verdicts into one atomic batch of netlink messages.
//!
//! Supports only the parts of nf_tables that this crate uses, for the families `ip` and `ip6`.
//! - `numbers.rs` constants of the kernel's interface
//! - `expression.rs` expressions and verdicts of rules
//! - `dump.rs` reads base chains, and removes tables; `inspect.rs` reads the rules of other programs
//! - `batch.rs` transactions on tables, chains, rules, sets and their elements; `features.rs` what the kernel lacks for one

mod batch;
mod dump;
mod expression;
mod features;
mod inspect;
mod numbers;

pub use batch::{Batch, Element, Hook, Part, SetKind, Value};
pub use dump::{BaseChain, dump_base_chains, remove_tables};
pub use expression::{Comparison, DynsetOp, Expression, FibSide, Field, Register, Verdict};
#[cfg(test)]
pub use features::missing_expression;
pub use inspect::{Action, Chains, Rule, Scope, dump_table};
pub use numbers::hook;

#[cfg(test)]
mod tests;
