//! Deterministic simulator of a replicated store: a whole cluster in one thread, controlled by a seed.
//!
//! Time is tokio's paused clock, which jumps to the next timer when all tasks are idle. Network, disks and clocks are
//! implementations of the store's own traits. Tasks replace the store's threads (`store::BlockingExecutor::simulated`).
//!
//! | file | content |
//! |---|---|
//! | `batch.rs` | runs many seeds, each in a process of its own |
//! | `run.rs` | one run: cluster, clients, faults, recovery |
//! | `cluster.rs`, `process.rs` | members: start, kill, restart |
//! | `clients.rs`, `watchers.rs` | workload |
//! | `nemesis.rs` | injection of random faults |
//! | `scenario.rs`, `restore.rs` | long faults with an expected outcome; power failures in restore and recovery |
//! | `quiescence.rs` | single faults in a quiescent cluster |
//! | `removal.rs` | interrupted removals of members |
//! | `expect.rs` | steps that scenarios share |
//! | `observe.rs` | records leaders, states, logs and events of every member |
//! | `net/` | simulated network |
//! | `disk.rs` | simulated disk |
//! | `world.rs` | shared by a run: time, checksum, history |
//! | `rng.rs`, `entropy.rs` | randomness from the seed; `getrandom` for all libraries |

pub mod batch;
pub mod clients;
pub mod cluster;
pub mod disk;
pub mod entropy;
mod expect;
pub mod nemesis;
pub mod net;
pub mod observe;
pub mod process;
mod quiescence;
mod removal;
mod restore;
pub mod rng;
pub mod run;
pub mod scenario;
pub mod watchers;
pub mod world;
