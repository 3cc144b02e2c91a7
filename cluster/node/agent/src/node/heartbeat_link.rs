//! The connection for heartbeats: its [stream](rules::heartbeats), and the move to another server.
//!
//! Invariant: a stream that has never answered costs no heartbeat. A patch takes its place within the heartbeat's time limit.

use std::time::Duration;

use client::{Duplex, Servers};
use rules::heartbeats::{Answer, BEAT, MEDIA_TYPE};
use tokio::time::{Instant, timeout};

/// Number of intervals after which a server that has refused a stream is asked again.
const REFUSAL_PAUSE: u32 = 30;
/// This many streams in a row that fail while patches work count as a refusal. A proxy may buffer or reject them.
const ATTEMPTS: u32 = 3;

/// Reason why a heartbeat was not acknowledged.
#[derive(Debug, thiserror::Error)]
pub(super) enum BeatError {
    #[error("the stream has ended")]
    Ended,
    #[error(transparent)]
    Request(#[from] kube::Error),
}

impl BeatError {
    pub fn is_server_error(&self) -> bool {
        match self {
            BeatError::Ended => true,
            BeatError::Request(kube::Error::Api(status)) => status.code >= 500,
            BeatError::Request(_) => false,
        }
    }
}

enum Stream {
    Closed,
    Open(Duplex),
    /// A new stream gave no answer. The next patch shows whether the server works.
    Failed,
    Refused(Instant),
}

pub(super) struct Link {
    pub client: kube::Client,
    own: Servers,
    /// The connection with the agent's watches.
    main: Servers,
    lease_path: String,
    interval: Duration,
    stream: Stream,
    /// See [`ATTEMPTS`].
    failed_streams: u32,
    /// Server that has opened or refused the stream; `None` through another node.
    server: Option<String>,
    /// Server on which a heartbeat has failed since the last success.
    failed: Option<String>,
}

impl Link {
    pub fn new(main: Servers, lease_path: String, interval: Duration) -> Result<Link, client::ConnectError> {
        let (client, own) = main.connect_for_heartbeats()?;
        Ok(Link {
            client,
            own,
            main,
            lease_path,
            interval,
            stream: Stream::Closed,
            failed_streams: 0,
            server: None,
            failed: None,
        })
    }

    pub fn is_in_large_cluster(&self) -> bool {
        self.main.have_many_clients()
    }

    /// Sends a heartbeat on the stream, which it opens if necessary. Returns `None` if the server offers no stream.
    /// A new stream must answer within `first_limit`.
    pub async fn beat(&mut self, first_limit: Duration) -> Result<Option<Answer>, BeatError> {
        // The client also leaves its connection when the credentials or the servers change.
        if self.server != self.own.current() {
            self.stream = Stream::Closed;
        }
        if matches!(self.stream, Stream::Refused(at) if at.elapsed() < self.interval * REFUSAL_PAUSE) {
            return Ok(None);
        }
        let Stream::Open(stream) = std::mem::replace(&mut self.stream, Stream::Closed) else {
            return Ok(self.first_beat(first_limit).await);
        };
        let Some((stream, answer)) = stream.exchange(BEAT).await else {
            self.failed = self.failed.take().or_else(|| self.server.clone());
            return Err(BeatError::Ended);
        };
        self.stream = Stream::Open(stream);
        Ok(Some(Answer::from_bytes(answer)))
    }

    async fn first_beat(&mut self, limit: Duration) -> Option<Answer> {
        let opened = timeout(limit, self.open()).await;
        self.server = self.own.current();
        if let Ok(Ok(answer)) = opened {
            self.failed_streams = 0;
            return answer;
        }
        tracing::debug!(?opened, "the heartbeat stream does not answer, sending a patch");
        self.stream = Stream::Failed;
        Some(Answer::Refused)
    }

    /// Opens a stream and sends a heartbeat. Returns `None` if the server offers no stream.
    async fn open(&mut self) -> Result<Option<Answer>, BeatError> {
        match Duplex::open(&self.client, &self.lease_path, MEDIA_TYPE).await? {
            Ok(stream) => {
                let (stream, answer) = stream.exchange(BEAT).await.ok_or(BeatError::Ended)?;
                self.stream = Stream::Open(stream);
                Ok(Some(Answer::from_bytes(answer)))
            }
            Err(code) if code.is_server_error() => Err(BeatError::Ended),
            Err(code) => {
                tracing::debug!(%code, "the server offers no heartbeat stream, sending patches");
                self.stream = Stream::Refused(Instant::now());
                Ok(None)
            }
        }
    }

    /// Leaves a server that does not acknowledge heartbeats.
    pub fn failed(&mut self) {
        self.failed = self.failed.take().or_else(|| self.own.current());
        self.stream = Stream::Closed;
        self.own.switch();
    }

    /// The main connection has all the watches: it moves only when another server has proved to be better.
    pub fn succeeded(&mut self) {
        if matches!(self.stream, Stream::Failed) {
            self.failed_streams = self.failed_streams.saturating_add(1);
            self.server = self.own.current();
            self.stream =
                if self.failed_streams < ATTEMPTS { Stream::Closed } else { Stream::Refused(Instant::now()) };
        }
        let failed = self.failed.take();
        if failed.is_some() && failed == self.main.current() && failed != self.own.current() {
            self.main.switch();
        }
    }
}
