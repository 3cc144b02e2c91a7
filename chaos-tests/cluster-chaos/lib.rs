//! Chaos tests of the whole cluster: real servers, agents and containers under a seeded schedule of faults. The applications in the
//! cluster record what they observe, and invariants judge that by docs/operate/failures.md.
//!
//! | path | content |
//! |---|---|
//! | `command.rs` | options, and the runs of several seeds |
//! | `trial.rs` | one run: set-up, faults, healing, verdict |
//! | `lab.rs` | the cluster, with a disk for each host |
//! | `workload.rs`, `guests/witness.rs`, `records.rs` | the applications, their program, and what they have recorded |
//! | `pod_objects.rs` | the times at which their Pod objects were deleted |
//! | `streams.rs` | logs and `exec` on the node behind NAT |
//! | `user/` | a user who changes, deletes and restores things during the faults |
//! | `kinds/`, `guests/machine.rs` | faults that need such a cluster; the others are in the crate `faults` |
//! | `invariants/` | one invariant per file; `bounds.rs` and `times.rs` calculate what the faults may cause |
//! | `healing.rs`, `declarations.rs`, `leaks.rs` | the state after the faults |
//! | `shrink.rs` | search for the smallest schedule that fails |

mod bounds;
mod command;
mod declarations;
mod healing;
mod invariants;
mod kinds;
mod lab;
mod leaks;
mod pod_objects;
mod records;
mod shrink;
mod streams;
mod times;
mod trial;
mod user;
mod workload;

pub use command::{Options, run};
