//! State of a DaemonSet that the API does not store. A new leader starts without it.

use crate::common::objects::remaining;
use base::Backoff;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::DaemonSet;
use std::{collections::BTreeMap, time::Duration};

/// Delays between the replacements of failed pods on one node.
const FAILED_POD_BACKOFF: Backoff = Backoff::exact(Duration::from_secs(1), Duration::from_secs(900));

/// State of one generation of a DaemonSet.
#[derive(Default)]
pub(crate) struct Memory {
    uid: Option<String>,
    generation: Option<i64>,
    /// The rollout of this generation began under this leader.
    pub has_begun_rollout: bool,
    /// Number of replaced failed pods and time of the last replacement, by node.
    failures: BTreeMap<String, (u32, Timestamp)>,
}

impl Memory {
    /// Drops the state of earlier generations, and expired backoffs.
    pub fn refresh(&mut self, set: &DaemonSet, now: Timestamp) {
        let generation = set.metadata.generation;
        if self.uid != set.metadata.uid || self.generation != generation {
            let observed = set.status.as_ref().and_then(|status| status.observed_generation);
            *self = Self {
                uid: set.metadata.uid.clone(),
                generation,
                has_begun_rollout: observed != generation,
                failures: BTreeMap::new(),
            };
        }
        self.failures
            .retain(|_, (_, last)| remaining(*last, FAILED_POD_BACKOFF.longest() * 2, now).is_some());
    }

    /// Counts the replacement of a failed pod.
    pub fn count_failure(&mut self, node: &str, now: Timestamp) {
        let earlier = self.failures.get(node).map_or(0, |(count, _)| *count);
        self.failures.insert(node.to_owned(), (earlier.saturating_add(1), now));
    }

    /// Returns the time until a failed pod on the node may be replaced; `None` if it may be now.
    pub fn backoff(&self, node: &str, now: Timestamp) -> Option<Duration> {
        let (count, last) = self.failures.get(node)?;
        remaining(*last, FAILED_POD_BACKOFF.delay_after(*count), now)
    }
}
