//! The server's end of a [heartbeat stream](rules::heartbeats).
//!
//! Like a watch, it ends when the server stops or has lost the quorum, and after a time, so that it is authorized again.

use std::sync::Arc;

use api::Status;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::StatusCode;
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use registry::storage::Store;
use rules::heartbeats::{Answer, BEAT, MEDIA_TYPE};

use super::call::Call;
use super::watch::{Watches, timeout};
use crate::peers::heartbeats::{HeartbeatRelay, is_from_own_node};
use crate::reply::{self, ApiBody, BoxError, Reply};

pub(crate) fn heartbeat_stream(
    call: &Call,
    relay: &Arc<HeartbeatRelay>,
    watches: &Watches,
) -> Result<Reply, Status> {
    if !is_from_own_node(&call.request, &call.user) {
        return Err(Status::bad_request("only the node itself can send heartbeats, and not as a dry run"));
    }
    call.store().check_contact()?;
    // Each poll locks the token, so each stream has its own.
    let end =
        tokio::time::timeout(timeout(&call.request.query)?, watches.stop.child_token().cancelled_owned());
    let state = HeartbeatStream {
        beats: call.request.body.take(),
        node: call.name().into(),
        lease_key: call.key(),
        store: call.writer().store.clone(),
        relay: relay.clone(),
        lowered_at: None,
    };
    let answers = stream::unfold(state, HeartbeatStream::answer_next).take_until(end);
    let mut reply = reply::bytes(StatusCode::OK, MEDIA_TYPE, Bytes::new());
    *reply.body_mut() = ApiBody::stream(answers).keep(watches.metrics.long_running(&call.request.info));
    Ok(reply)
}

struct HeartbeatStream {
    beats: UnsyncBoxBody<Bytes, BoxError>,
    node: Arc<str>,
    lease_key: String,
    store: Arc<Store>,
    relay: Arc<HeartbeatRelay>,
    /// Revision of the last record that was reported with [`Answer::Lowered`].
    lowered_at: Option<u64>,
}

impl HeartbeatStream {
    /// Anything but a single heartbeat ends the stream.
    async fn answer_next(mut self) -> Option<(Result<Bytes, BoxError>, Self)> {
        let beat = self.beats.frame().await?.ok()?.into_data().ok()?;
        if beat != BEAT || self.store.check_contact().is_err() {
            return None;
        }
        // It refers to the connection's read buffer.
        drop(beat);
        // Boxed, so that a waiting stream stays small.
        let (version, lowered_at) = {
            let view = Box::pin(self.store.local_view()).await.ok()?;
            let version = view.get(&self.lease_key).map(|lease| lease.revision);
            (version, self.store.lease_lowered_at(&view, &self.lease_key))
        };
        let is_relayed = version.is_some() && self.relay.relay(self.node.clone()).await;
        let answer = match version.filter(|_| is_relayed) {
            Some(version) if lowered_at > self.lowered_at => {
                self.lowered_at = lowered_at;
                Answer::Lowered(version)
            }
            Some(version) => Answer::Renewed(version),
            None => Answer::Refused,
        };
        Some((Ok(Bytes::copy_from_slice(&answer.to_bytes())), self))
    }
}
