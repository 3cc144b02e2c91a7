//! Ends streamed responses whose clients accept no data.
//!
//! Such a client may still answer pings: its HTTP/2 flow control stops only the stream. A body is not polled meanwhile
//! and cannot end itself, so one task checks all of them.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use prometheus::{IntCounter, Registry};
use tokio::time::Instant;

use super::body::BoxError;

/// Time without accepted data after which a response ends.
const MAX_STALL: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

type Pieces = Pin<Box<dyn Stream<Item = Result<Bytes, BoxError>> + Send>>;

/// All monitored responses of a server.
pub(crate) struct StallMonitor {
    responses: Mutex<Responses>,
    ended: IntCounter,
}

#[derive(Default)]
struct Responses {
    by_id: HashMap<u64, Arc<Mutex<Response>>>,
    last_id: u64,
}

struct Response {
    /// `None` after the monitor has ended the response.
    pieces: Option<Pieces>,
    /// Time of the last piece, at first that of the start; `None` while the client waits for the next piece.
    stalled_since: Option<Instant>,
}

impl StallMonitor {
    pub(crate) fn new(registry: &Registry) -> Result<Arc<StallMonitor>, prometheus::Error> {
        let ended = IntCounter::new(
            "trireme_apiserver_stalled_responses_total",
            "Responses ended because the client accepted no data for a minute.",
        )?;
        registry.register(Box::new(ended.clone()))?;
        Ok(Arc::new(StallMonitor { responses: Mutex::default(), ended }))
    }

    /// Returns a stream of these pieces, which ends, and drops them, when the client accepts no data for a minute.
    pub(crate) fn monitor(
        self: &Arc<Self>,
        pieces: impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static,
    ) -> impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static {
        let response = Response { pieces: Some(Box::pin(pieces)), stalled_since: Some(Instant::now()) };
        let response = Arc::new(Mutex::new(response));
        let mut responses = self.responses.lock().unwrap_or_else(PoisonError::into_inner);
        responses.last_id += 1;
        let id = responses.last_id;
        responses.by_id.insert(id, response.clone());
        MonitoredPieces { monitor: self.clone(), id, response }
    }

    /// Ends stalled responses, until it is dropped.
    pub(crate) async fn run(&self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.end_stalled(Instant::now());
        }
    }

    fn end_stalled(&self, now: Instant) {
        let responses: Vec<_> = {
            let responses = self.responses.lock().unwrap_or_else(PoisonError::into_inner);
            responses.by_id.values().cloned().collect()
        };
        for response in responses {
            // A locked response is being polled: its client accepts data.
            let Ok(mut response) = response.try_lock() else { continue };
            let is_stalled = |since: Instant| now.duration_since(since) >= MAX_STALL;
            if !response.stalled_since.is_some_and(is_stalled) {
                continue;
            }
            let pieces = response.pieces.take();
            drop(response);
            if pieces.is_some() {
                self.ended.inc();
            }
        }
    }
}

struct MonitoredPieces {
    monitor: Arc<StallMonitor>,
    id: u64,
    response: Arc<Mutex<Response>>,
}

impl Stream for MonitoredPieces {
    type Item = Result<Bytes, BoxError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut response = self.response.lock().unwrap_or_else(PoisonError::into_inner);
        response.stalled_since = None;
        let Some(pieces) = &mut response.pieces else { return Poll::Ready(None) };
        let piece = ready!(pieces.as_mut().poll_next(context));
        response.stalled_since = Some(Instant::now());
        Poll::Ready(piece)
    }
}

impl Drop for MonitoredPieces {
    fn drop(&mut self) {
        let mut responses = self.monitor.responses.lock().unwrap_or_else(PoisonError::into_inner);
        responses.by_id.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt, stream};

    use super::*;

    #[tokio::test]
    async fn a_response_ends_when_its_client_accepts_no_data() {
        let monitor = StallMonitor::new(&Registry::new()).unwrap();
        let (kept, is_kept) = (Arc::new(()), |kept: &Arc<()>| Arc::strong_count(kept) > 1);
        let later = |seconds| Instant::now() + Duration::from_secs(seconds);
        let held = kept.clone();
        let pieces = stream::iter(["a", "b"]).map(|text| Ok(Bytes::from(text)));
        let mut reading =
            monitor.monitor(pieces.chain(stream::pending()).inspect(move |_| assert!(is_kept(&held))));
        assert!(reading.next().await.is_some());
        monitor.end_stalled(later(59));
        assert!(reading.next().await.is_some());
        // The client waits for events, however long.
        assert!(reading.next().now_or_never().is_none());
        monitor.end_stalled(later(3600));
        assert!(is_kept(&kept) && reading.next().now_or_never().is_none());

        let held = kept.clone();
        let pieces = stream::repeat_with(|| Ok(Bytes::from("a"))).inspect(move |_| assert!(is_kept(&held)));
        let mut stalled = monitor.monitor(pieces);
        drop(reading);
        assert!(stalled.next().await.is_some());
        monitor.end_stalled(later(61));
        assert!(!is_kept(&kept), "its memory is free");
        assert!(stalled.next().await.is_none());
        assert_eq!(monitor.ended.get(), 1);
        drop(stalled);
        assert!(monitor.responses.lock().unwrap().by_id.is_empty());
    }
}
