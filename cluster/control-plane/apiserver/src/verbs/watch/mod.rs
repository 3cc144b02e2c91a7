//! The verb `watch`: the existing objects (if requested), then every change, in one stream. It ends at its timeout,
//! when the server stops, or with an ERROR event.
//!
//! `start`: its first revision; `encode`, `pace`: its events; `network_feed`, `ownership`, `pod_identities`: reduced objects

mod encode;
mod network_feed;
mod ownership;
mod pace;
pub(crate) mod pod_identities;
mod start;

use api::well_known::EARLY_BOOKMARK_HEADER;
use registry::pipeline::Writer;
use registry::served::{ServedCell, is_outdated_definition};
use registry::storage::{
    ReadError, Revision, WatchError, WatchItem, WatchRequest, WatchStream, read_error_status,
};
use std::sync::Arc;
use std::time::Duration;

use api::{Resource, Status};
use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt, stream};
use http::StatusCode;
use rand::RngExt;
use store::{PREFETCH_DISTANCE, WatchEnd};
use tokio::time::{Instant, Sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::call::Call;
use super::encoding_cache::EncodingCache;
use super::leases;

use super::select::Selection;
use crate::authz::AuthorizedRequest;
use crate::fairness::{Fairness, WatchGuard};
use crate::metrics::{LongRunning, Metrics};
use crate::proxy_wait::{NodeWatch, ProxyWaits};
use crate::reply::socket::{self, Content};
use crate::reply::{self, ApiBody, BoxError, Reply, StallMonitor};
use crate::request::{MediaType, Negotiated, Query};
use encode::{Encoder, Initial, Part, error_event};
use pace::{BOOKMARK_INTERVAL, NodeBookmarks, Pacer};
use registry::failure::expired;
use start::{Start, resolve_start};

/// Events that are available together are sent together, up to this size in bytes. All events of one revision are sent
/// together, whatever their size.
const MAX_BATCH_BYTES: usize = 64 << 10;
/// A watch without timeoutSeconds ends after 30 to 60 minutes (Kubernetes' --min-request-timeout), so that the load
/// is distributed again after a restart.
const MIN_TIMEOUT_SECONDS: u64 = 1800;

/// State that the watches of a server share.
pub(crate) struct Watches {
    pub encodings: EncodingCache,
    /// Counts the watches, because each makes writes more expensive.
    pub fairness: Arc<Fairness>,
    pub proxy_waits: Arc<ProxyWaits>,
    /// Has a clone for each open watch of the pod network.
    pub network_feeds: Arc<()>,
    pub stall_monitor: Arc<StallMonitor>,
    pub metrics: Arc<Metrics>,
    /// Ends all watches.
    pub stop: CancellationToken,
}

pub(crate) async fn watch(call: &Call, watches: &Watches) -> Result<Reply, Status> {
    let part = if ownership::is_requested(&call.request) {
        Part::Ownership
    } else if network_feed::is_requested(call) {
        Part::Network
    } else {
        Part::Negotiated
    };
    start_watch(call, watches, part).await
}

/// Watches the identities of pods.
pub(crate) async fn watch_pod_identities(
    writer: &Arc<Writer>,
    watches: &Watches,
    mut permitted: AuthorizedRequest,
) -> Result<Reply, Status> {
    pod_identities::redirect_to_pods(&mut permitted)?;
    start_watch(&Call::new(writer, permitted).await?, watches, Part::PodIdentity).await
}

async fn start_watch(call: &Call, watches: &Watches, part: Part) -> Result<Reply, Status> {
    call.store().check_contact()?;
    let selection = Selection::from_request(call)?.with_cache(&watches.encodings);
    let query = &call.request.query;
    let encoder = Encoder::new(call, &watches.encodings, part)?;
    let accept = encoder.accept;
    if part == Part::Ownership {
        ownership::check_request(accept, &selection)?;
    }
    let mut reply = reply::bytes(StatusCode::OK, content_type(accept), Bytes::new());
    let start = match resolve_start(call, &watches.encodings, &selection, part).await {
        Err(status) if status.code == 410 => return Ok(only_error(reply, accept, &status)),
        start => start?,
    };
    let request = WatchRequest {
        prefix: selection.prefix.clone(),
        from: start.from,
        field: selection.watch_index_field(),
    };
    let bookmarks = query.flag("allowWatchBookmarks");
    let events = match leases::watch(call, &selection, request) {
        Ok(mut events) => {
            events.set_progress_interval(bookmarks.then_some(BOOKMARK_INTERVAL));
            if start.is_resumed {
                events.repeat_start_revision();
            }
            events
        }
        Err(WatchError::NoQuorum { reason }) => {
            return Err(read_error_status(&ReadError::NoQuorum { reason }));
        }
        Err(WatchError::Compacted(compacted)) => return Ok(only_error(reply, accept, &expired(&compacted))),
    };
    if part == Part::Network {
        network_feed::ignore_unsent_events(call, &watches.encodings, &events);
    }
    let timeout = timeout(query)?;
    // Watches indexed by a field's value are not counted: an event costs only those that it matches.
    let is_counted = selection.watch_index_field().is_none();
    let watcher_count = is_counted.then(|| watches.fairness.watchers.add(&call.request.info));
    let resource = &call.resource;
    let node = if bookmarks { call.user.node() } else { None };
    let state = WatchState {
        encoder,
        definition_changed: Box::pin(definition_changed(call.writer().served.clone(), call.resource.clone())),
        selection,
        bookmarks,
        sent: start.from,
        bookmark_revision: start.from,
        last_event_revision: start.from,
        is_bookmark_due: call.request.headers.contains_key(EARLY_BOOKMARK_HEADER),
        listing_since: None,
        node_bookmarks: node.map(|node| NodeBookmarks::new(&watches.network_feeds, node)),
        pacer: (part == Part::Network).then(|| Pacer::new(&watches.network_feeds)),
        _node: network_feed::register_node(call, &watches.proxy_waits, start.from),
        start,
        events,
        deadline: Box::pin(tokio::time::sleep(timeout)),
        // Each poll locks the token, so each watch has its own.
        stop: Box::pin(watches.stop.child_token().cancelled_owned()),
        count: watches.metrics.watch_events(&resource.group, &resource.version, &resource.plural),
        _open: watches.metrics.long_running(&call.request.info),
        _watcher_count: watcher_count,
        ended: false,
    };
    let pieces = watches.stall_monitor.monitor(stream::unfold(Box::new(state), WatchState::next));
    *reply.body_mut() = ApiBody::stream(pieces);
    match socket::is_websocket_request(&call.request) {
        true => socket::upgrade_to_websocket(&call.request, Content::Events, reply, watches.stop.clone()),
        false => Ok(reply),
    }
}

/// Ends a watch with an ERROR event.
fn only_error(mut reply: Reply, accept: Negotiated, status: &Status) -> Reply {
    *reply.body_mut() = ApiBody::full(error_event(accept.media_type, status));
    reply
}

fn content_type(accept: Negotiated) -> &'static str {
    match accept.media_type {
        MediaType::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        _ => accept.content_type(),
    }
}

/// Returns the time after which the watch ends.
pub(super) fn timeout(query: &Query) -> Result<Duration, Status> {
    Ok(match query.number("timeoutSeconds")? {
        Some(seconds) if seconds > 0 => Duration::from_secs(seconds),
        _ => Duration::from_secs(MIN_TIMEOUT_SECONDS + rand::rng().random_range(0..MIN_TIMEOUT_SECONDS)),
    })
}

/// Returns when a changed definition affects the custom resource. Clients then have to start a new watch.
async fn definition_changed(served: Arc<ServedCell>, resource: Arc<Resource>) {
    if resource.custom.is_none() {
        return std::future::pending().await;
    }
    let mut changes = served.changes();
    loop {
        let serving = served.get();
        let now = serving.resource_set.get(&resource.group, &resource.version, &resource.plural);
        if now.is_none_or(|now| !Arc::ptr_eq(now, &resource)) || changes.changed().await.is_err() {
            return;
        }
    }
}

/// State of one watch.
struct WatchState {
    encoder: Encoder,
    selection: Selection,
    bookmarks: bool,
    start: Start,
    /// Every event up to this revision was processed.
    sent: Revision,
    /// Revision of the last bookmark.
    bookmark_revision: Revision,
    /// Revision of the last event that the client was sent.
    last_event_revision: Revision,
    /// The next progress notice becomes a bookmark. The first arrives after catching up, later ones when a bookmark is due.
    is_bookmark_due: bool,
    /// Set while some initial events were sent, and more follow.
    listing_since: Option<Instant>,
    /// Set if the client is a node that gets bookmarks.
    node_bookmarks: Option<NodeBookmarks>,
    pacer: Option<Pacer>,
    events: WatchStream,
    deadline: std::pin::Pin<Box<Sleep>>,
    stop: std::pin::Pin<Box<WaitForCancellationFutureOwned>>,
    definition_changed: std::pin::Pin<Box<dyn Future<Output = ()> + Send>>,
    count: prometheus::IntCounter,
    _open: LongRunning,
    _node: Option<NodeWatch>,
    _watcher_count: Option<WatchGuard>,
    ended: bool,
}

impl WatchState {
    /// Returns the next piece of the body. The state is boxed, because this future would hold two copies of it.
    async fn next(mut self: Box<Self>) -> Option<(Result<Bytes, BoxError>, Box<Self>)> {
        if self.ended {
            return None;
        }
        let mut batch = Batch::default();
        self.add_initial_events(&mut batch);
        if !self.start.initial.is_empty() {
            // The initial events may outlast the history and the timeout. The client must not have to list again then.
            self.events.start_queueing();
            self.listing_since.get_or_insert_with(Instant::now);
        } else if let Some(since) = self.listing_since.take().filter(|_| self.bookmarks) {
            let now = Instant::now();
            let deadline = self.deadline.deadline();
            if deadline <= now || now - since > BOOKMARK_INTERVAL {
                self.deadline.as_mut().reset(deadline.max(now + 2 * BOOKMARK_INTERVAL));
            }
        }
        while batch.is_empty() && !self.ended {
            if let Some(pacer) = &mut self.pacer {
                if let Some(item) = self.events.next().now_or_never() {
                    self.handle_item(item, &mut batch).await;
                    continue;
                }
                pacer.pause().await;
            }
            let item = tokio::select! {
                item = self.events.next() => item,
                () = self.deadline.as_mut() => {
                    self.advance_node(&mut batch).await;
                    self.add_last_bookmark(&mut batch);
                    None
                }
                () = self.stop.as_mut() => None,
                () = self.definition_changed.as_mut() => {
                    self.send_available(&mut batch).await;
                    None
                }
            };
            self.pacer.iter_mut().for_each(Pacer::record_wake_up);
            self.handle_item(item, &mut batch).await;
        }
        // A client that received only some events of a revision would resume after all of them.
        while !self.ended && (batch.len() < MAX_BATCH_BYTES || self.events.is_within_revision()) {
            match self.events.next().now_or_never() {
                Some(item) => self.handle_item(item, &mut batch).await,
                None => break,
            }
        }
        let bytes = batch.into_bytes()?;
        Some((Ok(bytes), self))
    }

    fn add_initial_events(&mut self, batch: &mut Batch) {
        while batch.len() < MAX_BATCH_BYTES {
            match self.start.initial.pop_front() {
                Some(object) => {
                    if let Some(Initial::Stored(later)) = self.start.initial.get(PREFETCH_DISTANCE) {
                        later.prefetch();
                    }
                    self.count.inc();
                    match self.encoder.initial(object) {
                        Ok(line) => batch.push(line),
                        Err(why) => {
                            batch.push(error_event(self.encoder.accept.media_type, &why.into()));
                            self.ended = true;
                            return;
                        }
                    }
                }
                None => {
                    self.start.initial.shrink_to_fit();
                    if std::mem::take(&mut self.start.ends_with_bookmark) && self.bookmarks {
                        batch.push(self.encoder.bookmark(self.start.from, true));
                    }
                    return;
                }
            }
        }
    }

    /// Sends the events that are already available.
    async fn send_available(&mut self, batch: &mut Batch) {
        while !self.ended
            && let Some(Some(item)) = self.events.next().now_or_never()
        {
            self.handle_item(Some(item), batch).await;
        }
    }

    async fn handle_item(&mut self, item: Option<Result<WatchItem, WatchEnd>>, batch: &mut Batch) {
        match item {
            Some(Ok(WatchItem::Event(event))) => {
                self.sent = event.revision;
                match self.encoder.event(&self.selection, &event).await {
                    Ok(Some(line)) => {
                        self.count.inc();
                        self.last_event_revision = event.revision;
                        batch.push(line);
                    }
                    // A long history may have only events that are filtered out.
                    Ok(None) => tokio::task::coop::consume_budget().await,
                    // The client resumes, and gets this event by the new definition.
                    Err(status) if is_outdated_definition(&status) => self.ended = true,
                    Err(status) => {
                        batch.push(error_event(self.encoder.accept.media_type, &status));
                        self.ended = true;
                    }
                }
            }
            Some(Ok(WatchItem::Progress(revision))) => self.progress(revision, batch),
            Some(Err(WatchEnd::Compacted)) => {
                let status = Status::expired(format!("too old resource version: {}", self.sent));
                batch.push(error_event(self.encoder.accept.media_type, &status));
                self.ended = true;
            }
            // The client resumes from the last event that it received.
            Some(Err(WatchEnd::NoQuorum | WatchEnd::Shutdown)) | None => self.ended = true,
        }
    }

    /// Advances the watch of a node to the current revision. Its last bookmark may be older than the history of a busy cluster.
    async fn advance_node(&mut self, batch: &mut Batch) {
        if self.node_bookmarks.is_some() {
            while !self.ended
                && (batch.is_empty() || self.events.is_within_revision())
                && let Some(item) = self.events.next().now_or_never()
            {
                self.handle_item(item, batch).await;
            }
            self.sent = self.sent.max(self.events.drained_revision().unwrap_or(0));
        }
    }

    /// Lets the client resume after the events that were filtered out. The history may lose them before it reconnects.
    fn add_last_bookmark(&self, batch: &mut Batch) {
        let is_behind = self.sent > self.bookmark_revision.max(self.last_event_revision);
        if self.bookmarks && is_behind && !self.ended && !self.events.is_within_revision() {
            batch.push(self.encoder.bookmark(self.sent, false));
        }
    }

    fn progress(&mut self, revision: Revision, batch: &mut Batch) {
        self.sent = self.sent.max(revision);
        let is_due = std::mem::replace(&mut self.is_bookmark_due, true);
        if let Some(times) = &self.node_bookmarks {
            self.events.set_progress_interval(Some(times.next(jiff::Timestamp::now())));
        }
        // Proxies and client libraries end a silent watch. The watches of nodes are too many for repeated bookmarks.
        let is_useful = self.sent > self.bookmark_revision || self.node_bookmarks.is_none();
        if self.bookmarks && is_due && is_useful {
            self.bookmark_revision = self.sent;
            batch.push(self.encoder.bookmark(self.sent, false));
        }
    }
}

/// Lines that are sent together. A single one is not copied.
#[derive(Default)]
struct Batch {
    lines: Vec<Bytes>,
    bytes: usize,
}

impl Batch {
    fn push(&mut self, line: Bytes) {
        self.bytes += line.len();
        self.lines.push(line);
    }

    fn len(&self) -> usize {
        self.bytes
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn into_bytes(mut self) -> Option<Bytes> {
        if self.lines.len() <= 1 {
            return self.lines.pop();
        }
        let mut joined = BytesMut::with_capacity(self.bytes);
        self.lines.iter().for_each(|line| joined.extend_from_slice(line));
        Some(joined.freeze())
    }
}
