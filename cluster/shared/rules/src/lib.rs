//! Rules of the cluster that the API server, the scheduler, the controllers and the agents share, so that all decide alike.
//!
//! Every function is pure: it takes API objects, and does no I/O.
//!
//! Map
//! - `placement.rs` node selectors, node affinity, taints and tolerations
//! - `volumes.rs` binding of claims to persistent volumes; `keep_data.rs` the data of deleted local volumes
//! - `resource_claims.rs` ResourceClaims of pods, and taints of devices
//! - `volume_space.rs` space of nodes for local volumes; `volume_usage.rs` usage of these volumes
//! - `eviction/` disruption budgets in an eviction
//! - `volume_transfer.rs` moves and restores of local volumes
//! - `rolls.rs` annotations of rolls for changes of configuration
//! - `published.rs` ports of Services on the host of a local cluster
//! - `nodes.rs` which nodes run an agent, its address and its intervals; `heartbeats.rs` the format of its heartbeats
//! - `trials.rs` results of the trials of a node, and their conditions
//! - `fencing/` pods that must not run twice, their times on an unreachable node, and their conditions

pub mod eviction;
pub mod fencing;
pub mod heartbeats;
pub mod keep_data;
pub mod nodes;
pub mod placement;
pub mod published;
pub mod resource_claims;
pub mod rolls;
pub mod trials;
pub mod volume_space;
pub mod volume_transfer;
pub mod volume_usage;
pub mod volumes;
