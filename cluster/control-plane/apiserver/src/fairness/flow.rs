//! Flow schemas at run time, and priority levels with the lock around their seats and queues.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use http::HeaderMap;
use http::header::{HeaderName, HeaderValue};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::metrics::FlowMetrics;
use super::objects::{Distinguisher, FlowSchema, PolicyRules};
use super::queues::{LimitPolicy, QueueSet};
use super::retry::DroppedRequestsTracker;
use super::time::{Clock, Nanos};
use super::work::max_seats_per_request;
use crate::request::RequestInfo;

const FLOW_SCHEMA: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const PRIORITY_LEVEL: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// A flow schema with its priority level.
pub(crate) struct Flow {
    pub(super) name: String,
    pub(super) rules: Vec<PolicyRules>,
    pub(super) method: Option<Distinguisher>,
    pub(super) level: Arc<Level>,
    pub(super) metrics: FlowMetrics,
    schema_uid: HeaderValue,
    level_uid: HeaderValue,
}

impl std::fmt::Debug for Flow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.level.name, self.name)
    }
}

impl Flow {
    pub(super) fn new(schema: FlowSchema, level: Arc<Level>, level_uid: &str, metrics: FlowMetrics) -> Self {
        // The server generates uids; an object that is not stored yet has none.
        let header = |uid: &str| HeaderValue::from_str(uid).unwrap_or(HeaderValue::from_static(""));
        Self {
            schema_uid: header(&schema.metadata.uid),
            level_uid: header(level_uid),
            name: schema.metadata.name,
            rules: schema.spec.rules,
            method: schema.spec.distinguisher_method,
            level,
            metrics,
        }
    }

    /// Returns response headers with the classification: uids only, so that they reveal no names.
    pub(super) fn headers(&self) -> HeaderMap {
        let headers = [(FLOW_SCHEMA, &self.schema_uid), (PRIORITY_LEVEL, &self.level_uid)];
        headers.into_iter().map(|(name, uid)| (name, uid.clone())).collect()
    }
}

/// A waiting or executing request, as the dumps show it.
pub(super) struct ActiveRequest {
    pub flow: Arc<Flow>,
    pub info: Arc<RequestInfo>,
    pub user: String,
    /// Wakes the request while it is queued.
    pub wake: Option<oneshot::Sender<()>>,
}

impl ActiveRequest {
    /// Lets the request execute. If its task has stopped waiting, its ticket is returned at once.
    pub(super) fn begin(&mut self) {
        if let Some(wake) = self.wake.take() {
            // A request that stopped waiting returns its ticket, whether it was queued or already had a seat.
            let _ = wake.send(());
        }
    }
}

/// A priority level, shared by the flows of any number of schemas.
pub(super) struct Level {
    pub name: String,
    pub set: Mutex<QueueSet<ActiveRequest>>,
    pub dropped_requests: Mutex<DroppedRequestsTracker>,
    /// Maximum number of seats per request.
    pub max_seats_per_request: AtomicU32,
    clock: Clock,
    /// Set while a task waits for lingering seats.
    release_scheduled: AtomicBool,
}

impl Level {
    pub(super) fn new(name: &str, limit_policy: LimitPolicy, limit: usize, clock: Clock) -> Self {
        Self {
            name: name.to_owned(),
            set: Mutex::new(QueueSet::new(limit_policy, limit, clock.now())),
            dropped_requests: Mutex::default(),
            max_seats_per_request: AtomicU32::new(1),
            clock,
            release_scheduled: AtomicBool::new(false),
        }
    }

    /// Applies a new configuration of queues or seats.
    pub(super) fn configure(
        &self,
        set: &mut QueueSet<ActiveRequest>,
        limit_policy: LimitPolicy,
        limit: usize,
    ) {
        set.configure(self.clock.now(), limit_policy, limit, ActiveRequest::begin);
        self.max_seats_per_request.store(max_seats_per_request(limit), Ordering::Relaxed);
    }

    /// Schedules the release of lingering seats to queued requests. Only needed while requests are queued: otherwise
    /// the next request finds the free seats.
    pub(super) fn schedule_release(self: &Arc<Self>, next: Option<Nanos>) {
        let Some(next) = next else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if self.release_scheduled.swap(true, Ordering::AcqRel) {
            return;
        }
        let level = self.clone();
        runtime.spawn(async move {
            let mut next = Some(next);
            while let Some(at) = next {
                tokio::time::sleep(level.clock.until(at)).await;
                let mut set = level.set.lock();
                set.release(level.clock.now(), ActiveRequest::begin);
                next = set.next_release();
                if next.is_none() {
                    // Under the lock: the next request to queue then sees that no task is waiting.
                    level.release_scheduled.store(false, Ordering::Release);
                }
            }
        });
    }
}
