//! Fault injection into a cluster of real processes in network namespaces, with clients of its Kubernetes API as
//! workload.
//!
//! The seed determines the order of faults and calls, not their timing.
//!
//! | file | content |
//! |---|---|
//! | `run.rs` | one run: cluster, workload, faults, invariants |
//! | `plan.rs` | order of the faults, from the seed |
//! | `upgrade.rs` | rolling upgrade from the previous release, back, and again |
//! | `rollback.rs` | history and delete protection across these three steps |
//! | `inject.rs`, `recovery.rs` | starts and heals each fault; waits until the servers are ready |
//! | `cluster.rs` | the cluster: starts it with `trireme local up`, accesses its processes, links and disks |
//! | `workload.rs`, `state.rs` | starts clients and watchers in the cluster's network; their shared state |
//! | `clients.rs`, `watchers.rs` | one client, one watcher |
//! | `objects.rs` | translates calls into API requests, and responses into outcomes |
//! | `connection.rs` | HTTPS connection to one server |
//! | `recorder.rs`, `summary.rs` | history of the run, and its key figures |

mod clients;
mod cluster;
mod connection;
mod inject;
mod objects;
pub mod plan;
mod recorder;
mod recovery;
mod rollback;
pub mod run;
mod state;
pub mod summary;
mod upgrade;
mod watchers;
mod workload;
