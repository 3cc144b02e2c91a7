//! Handles that every controller uses during one term of leadership.

use crate::caches::Caches;
use client::{QueueMetrics, Recorder};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Context of a controller during one term of leadership. Clones are cheap. What only one controller needs (a
/// setting, the heartbeats of the nodes) is an argument of its `run` function instead.
#[derive(Clone)]
pub struct ControllerContext {
    /// Client whose writes carry the epoch of this term.
    pub client: kube::Client,
    pub caches: Arc<Caches>,
    /// Metrics of the work queues.
    pub metrics: QueueMetrics,
    /// Cancelled when the term ends.
    pub stop: CancellationToken,
}

impl ControllerContext {
    /// Returns a context whose requests admission attributes to a service account in `kube-system`.
    pub fn acting_as(&self, account: &'static str) -> Self {
        Self { client: client::as_controller(&self.client, account), ..self.clone() }
    }

    /// Returns a recorder of Events for `component`.
    pub fn recorder(&self, component: &str) -> Recorder {
        Recorder::new(self.client.clone(), component, "")
    }
}
