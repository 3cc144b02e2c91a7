//! The connection for heartbeats: its [stream](rules::heartbeats), and the move to another server.

use std::time::Duration;

use client::{Duplex, Servers};
use rules::heartbeats::{Answer, BEAT, MEDIA_TYPE};
use tokio::time::Instant;

/// Time after which a server that has refused a stream is asked again.
const REFUSAL_PAUSE: Duration = Duration::from_secs(30);

/// Reason why a heartbeat was not acknowledged.
#[derive(Debug, thiserror::Error)]
pub(super) enum BeatError {
    #[error("the stream has ended")]
    Ended,
    #[error("the server responds with {0}")]
    Unavailable(http::StatusCode),
    #[error(transparent)]
    Request(#[from] kube::Error),
}

impl BeatError {
    pub fn is_server_error(&self) -> bool {
        match self {
            BeatError::Ended | BeatError::Unavailable(_) => true,
            BeatError::Request(kube::Error::Api(status)) => status.code >= 500,
            BeatError::Request(_) => false,
        }
    }
}

enum Stream {
    Closed,
    Open(Duplex),
    Refused(Instant),
}

pub(super) struct Link {
    pub client: kube::Client,
    own: Servers,
    /// The connection with the agent's watches.
    main: Servers,
    lease_path: String,
    stream: Stream,
    /// Server that has opened or refused the stream; `None` through another node.
    server: Option<String>,
    /// Server on which a heartbeat has failed since the last success.
    failed: Option<String>,
}

impl Link {
    pub fn new(main: Servers, lease_path: String) -> Result<Link, client::ConnectError> {
        let (client, own) = main.connect_separately()?;
        Ok(Link { client, own, main, lease_path, stream: Stream::Closed, server: None, failed: None })
    }

    /// Sends a heartbeat on the stream, which it opens if necessary. Returns `None` if the server offers no stream.
    pub async fn beat(&mut self) -> Result<Option<Answer>, BeatError> {
        // The client also leaves its connection when the credentials or the servers change.
        if self.server != self.own.current() {
            self.stream = Stream::Closed;
        }
        if matches!(self.stream, Stream::Refused(at) if at.elapsed() < REFUSAL_PAUSE) {
            return Ok(None);
        }
        let stream = match std::mem::replace(&mut self.stream, Stream::Closed) {
            Stream::Open(stream) => Some(stream),
            Stream::Closed | Stream::Refused(_) => self.open().await?,
        };
        let Some(stream) = stream else { return Ok(None) };
        let Some((stream, answer)) = stream.exchange(BEAT).await else {
            self.failed = self.failed.take().or_else(|| self.server.clone());
            return Err(BeatError::Ended);
        };
        self.stream = Stream::Open(stream);
        Ok(Some(Answer::from_bytes(answer)))
    }

    async fn open(&mut self) -> Result<Option<Duplex>, BeatError> {
        let opened = Duplex::open(&self.client, &self.lease_path, MEDIA_TYPE).await?;
        self.server = self.own.current();
        match opened {
            Ok(stream) => Ok(Some(stream)),
            Err(code) if code.is_server_error() => Err(BeatError::Unavailable(code)),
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
        let failed = self.failed.take();
        if failed.is_some() && failed == self.main.current() && failed != self.own.current() {
            self.main.switch();
        }
    }
}
