//! Chaos tests of the replicated store: run clusters under faults, record a history, check it against invariants.
//!
//! Guarantees
//! - A simulated run is deterministic: the same seed gives the same history.
//! - Invariants depend on the history only, not on where it was recorded.
//! - A history that cannot be decided counts as a violation.
//!
//! | path | content |
//! |---|---|
//! | `main.rs` | command line: `sim`, `live`, `cluster`, `check` |
//! | `history.rs` | history format: one JSON record per line |
//! | `invariants/` | one invariant per file, and the linearizability checker |
//! | `sim/` | simulator: real stores in one thread, on simulated time, network and disks |
//! | `live/` | fault injection and workload for a cluster of real processes |
//! | `cluster-chaos/`, `chaos-controllers/`, `test-support/`, `lint/` | crates of their own: chaos tests of whole clusters and of controllers; helpers for the tests of all crates; rules for the source tree |
//! | `e2e/` | end-to-end tests, of the root package |

pub mod history;
pub mod invariants;
pub mod live;
pub mod sim;
