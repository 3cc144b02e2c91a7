//! Settings of the node lifecycle controller, with the names and meanings of kube-controller-manager.

use std::time::Duration;

/// Default grace period of a node whose machine answers nobody.
pub(super) const SILENT_GRACE: Duration = Duration::from_secs(5);
/// Default grace period in all other cases: that of Kubernetes.
pub(super) const KUBERNETES_GRACE: Duration = Duration::from_secs(50);
/// Toleration of pods that set none, unless an option changes it.
pub(super) const DEFAULT_TOLERATION: Duration = Duration::from_secs(300);

/// Detection of unreachable nodes, and the eviction rate for pods of unhealthy nodes.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeMonitoring {
    /// Time without a heartbeat after which a node is unreachable. `None`: it depends on whether its machine answers.
    pub monitor_grace_period: Option<Duration>,
    /// Interchangeable pods with the default toleration get an extra replica after seconds.
    pub replaces_early: bool,
    /// Default fencing of pods that must not run twice. `None`: the annotation of `kube-system` decides.
    pub fence_by_default: Option<bool>,
    /// Annotates the workloads that a rule of an earlier release has fenced.
    pub upgrades_fencing: bool,
    /// Time that a new node has until its first status.
    pub startup_grace_period: Duration,
    /// Number of nodes per second and zone whose pods are evicted, while the zone is healthy.
    pub eviction_rate: f64,
    /// Eviction rate while the zone is unhealthy; 0 in zones of up to [`Self::large_cluster_size_threshold`]
    /// nodes.
    pub secondary_eviction_rate: f64,
    /// Zones with more nodes than this are large.
    pub large_cluster_size_threshold: usize,
    /// Share of nodes that are not ready, from 0 to 1, above which a zone is unhealthy.
    pub unhealthy_zone_threshold: f64,
}

impl NodeMonitoring {
    /// Returns the time after which a node is unreachable if its machine answers nobody.
    pub(crate) fn silent_grace(&self) -> Duration {
        self.monitor_grace_period.unwrap_or(SILENT_GRACE)
    }

    /// Returns the time after which any node without heartbeats is unreachable.
    pub(super) fn longest_grace(&self) -> Duration {
        self.monitor_grace_period.unwrap_or(KUBERNETES_GRACE)
    }
}

impl Default for NodeMonitoring {
    fn default() -> Self {
        Self {
            monitor_grace_period: None,
            replaces_early: true,
            fence_by_default: None,
            upgrades_fencing: false,
            startup_grace_period: Duration::from_secs(60),
            eviction_rate: 0.1,
            secondary_eviction_rate: 0.01,
            large_cluster_size_threshold: 50,
            unhealthy_zone_threshold: 0.55,
        }
    }
}
