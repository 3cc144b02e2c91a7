//! Filters and scores of kube-scheduler's plugins. Each type is built once for a decision, from the columns and counters of
//! the cluster state, and then answers for one node in constant time.
//!
//! Filters that depend on other pods also take a *change*: the effect of pods that preemption removes from the node, or
//! that are nominated for it. The default change is none.
//!
//! | file | plugins |
//! |---|---|
//! | `node_rules.rs` | NodeUnschedulable, TaintToleration, NodeAffinity, NodeDeclaredFeatures |
//! | `node_resources.rs` | NodeResourcesFit, NodeResourcesBalancedAllocation |
//! | `exclusive_use.rs` | NodePorts, VolumeRestrictions |
//! | `volumes/`, `volume_limits.rs` | VolumeBinding, VolumeZone; NodeVolumeLimits |
//! | `topology_spread.rs`, `pod_affinity.rs` | PodTopologySpread, InterPodAffinity |
//! | `image_locality.rs` | ImageLocality |

pub(crate) mod exclusive_use;
pub(crate) mod image_locality;
pub(crate) mod node_resources;
pub(crate) mod node_rules;
pub(crate) mod pod_affinity;
pub(crate) mod topology_spread;
pub(crate) mod volume_limits;
pub(crate) mod volumes;

/// Highest score of a plugin; the lowest is 0.
pub(crate) const MAX_SCORE: i64 = 100;
