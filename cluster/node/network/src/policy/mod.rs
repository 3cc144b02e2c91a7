//! NetworkPolicies: each node filters the connections from and to its own pods in nftables.
//!
//! - `rules.rs` pure: the rules of one NetworkPolicy
//! - `cluster_rules.rs` pure: those of a cluster-wide policy; `cluster_watches.rs` the watches of these
//! - `nodes.rs` pure: nodes as peers
//! - `directory.rs` pure: pods of other nodes and namespaces, and the pods that rules select
//! - `plan.rs` pure: chains and sets for the pods of this node; `ruling.rs` pure: their result for one connection
//! - `ruleset.rs` the fixed chains of a table, and the encoding of rules and sets; `table.rs` writes the difference
//!   between two plans
//! - `enforcer.rs` chooses the table that a plan is written to
//! - `peers.rs` the watches of pods and namespaces; `controller.rs` applies all changes
//! - `gate.rs` delays a new pod until its policies are in force
//!
//! Invariants:
//! - without a policy in the cluster there is no table, and no watch of pods or namespaces;
//! - the rules of running pods are written only from complete lists of a server. Until these arrive, the table of an
//!   earlier process stays in force, and new pods get a provisional table from the last known objects;
//! - every packet is checked, not only the first of a connection.

mod cluster_rules;
mod cluster_watches;
mod controller;
mod directory;
mod enforcer;
mod gate;
mod nodes;
mod peers;
pub(crate) mod plan;
mod pod_index;
mod rules;
mod ruleset;
mod ruling;
mod table;

pub use cluster_rules::ClusterPolicy;
pub use cluster_watches::{GROUP as CLUSTER_POLICY_GROUP, KINDS as CLUSTER_POLICY_KINDS};
pub use controller::{PolicyConfig, start};
pub use directory::Directory;
pub use gate::PolicyGate;
pub use nodes::NodeIdentity;
pub use plan::{Inputs, Plan, plan};
pub use rules::Direction;
pub use ruling::{PolicyName, Ruling};
pub use table::remove_tables;

#[cfg(test)]
mod tests;
